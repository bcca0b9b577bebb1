//! The `nft` and `ip` syntax for each IP family.

use rkube_api::family::Family;

/// The keywords for an IP family.
pub trait FamilyKeywords: Sized {
    /// The nftables keyword, in expressions and as a table's family.
    fn word(self) -> &'static str;
    /// The nftables address type.
    fn addresses(self) -> &'static str;
    /// The loopback range.
    fn loopback(self) -> &'static str;
    /// The suffix for `ip addr add` that makes an address usable immediately.
    fn nodad(self) -> &'static str;

    /// The qualified name of this family's table.
    fn table(self, name: &str) -> String {
        format!("{} {name}", self.word())
    }
}

fn either(family: Family, v4: &'static str, v6: &'static str) -> &'static str {
    match family {
        Family::V4 => v4,
        Family::V6 => v6,
    }
}

impl FamilyKeywords for Family {
    fn word(self) -> &'static str {
        either(self, "ip", "ip6")
    }

    fn addresses(self) -> &'static str {
        either(self, "ipv4_addr", "ipv6_addr")
    }

    fn loopback(self) -> &'static str {
        either(self, "127.0.0.0/8", "::1")
    }

    fn nodad(self) -> &'static str {
        either(self, "", " nodad")
    }
}
