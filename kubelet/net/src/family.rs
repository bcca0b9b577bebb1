//! How `nft` and `ip` spell the families of addresses.

use rkube_api::family::Family;

/// The words for a family.
pub trait Spelling: Sized {
    /// As nftables calls it, in an expression and as that of a table.
    fn word(self) -> &'static str;
    /// As nftables calls the type of its addresses.
    fn addresses(self) -> &'static str;
    /// The range of its loopback addresses.
    fn loopback(self) -> &'static str;
    /// What follows `ip addr add` for an address that is to be usable at once.
    fn at_once(self) -> &'static str;

    /// Its table of this name.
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

impl Spelling for Family {
    fn word(self) -> &'static str {
        either(self, "ip", "ip6")
    }

    fn addresses(self) -> &'static str {
        either(self, "ipv4_addr", "ipv6_addr")
    }

    fn loopback(self) -> &'static str {
        either(self, "127.0.0.0/8", "::1")
    }

    fn at_once(self) -> &'static str {
        either(self, "", " nodad")
    }
}
