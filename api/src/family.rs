//! IP families, and dual-stack values that hold one address or CIDR per family.

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt::{self, Display};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// An IP family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    V4,
    V6,
}

impl Family {
    /// Both families.
    pub const ALL: [Family; 2] = [Family::V4, Family::V6];

    /// The family of an address.
    pub fn of(ip: IpAddr) -> Self {
        if ip.is_ipv4() { Family::V4 } else { Family::V6 }
    }

    /// Parses the API's name of a family.
    pub fn named(name: &str) -> Option<Self> {
        Family::ALL.into_iter().find(|family| family.name() == name)
    }

    /// The API's name of the family.
    pub fn name(self) -> &'static str {
        match self {
            Family::V4 => "IPv4",
            Family::V6 => "IPv6",
        }
    }

    /// The other family.
    pub fn other(self) -> Self {
        match self {
            Family::V4 => Family::V6,
            Family::V6 => Family::V4,
        }
    }
}

impl Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A value with an IP family, such as an address or a CIDR.
pub trait OfFamily: Copy {
    fn family(self) -> Family;
}

impl OfFamily for IpAddr {
    fn family(self) -> Family {
        Family::of(self)
    }
}

impl OfFamily for IpNet {
    fn family(self) -> Family {
        Family::of(self.addr())
    }
}

impl OfFamily for Family {
    fn family(self) -> Family {
        self
    }
}

/// The address at `offset` from the network address.
pub fn nth(range: IpNet, offset: u32) -> IpAddr {
    match range.network() {
        IpAddr::V4(ip) => Ipv4Addr::from_bits(ip.to_bits().saturating_add(offset)).into(),
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits().saturating_add(offset.into())).into(),
    }
}

/// A node's pod CIDRs, once they are assigned.
pub fn pod_cidrs(node: &Node) -> Option<Dual<IpNet>> {
    let spec = node.spec.as_ref()?;
    let all = spec.pod_cidr.iter().chain(spec.pod_cidrs.iter().flatten());
    Dual::first_of(all.filter_map(|range| range.parse().ok()))
}

/// A single-stack or dual-stack value: a primary, and optionally a secondary of the other IP family. The text form is
/// comma-separated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Dual<T> {
    primary: T,
    secondary: Option<T>,
}

impl<T: OfFamily> Dual<T> {
    /// Takes the first value of each family; None if `all` is empty.
    pub fn first_of(all: impl IntoIterator<Item = T>) -> Option<Self> {
        let mut all = all.into_iter();
        let primary = all.next()?;
        Some(Dual { primary, secondary: all.find(|one| one.family() != primary.family()) })
    }

    /// The primary value, for uses that take only one.
    pub fn primary(self) -> T {
        self.primary
    }

    /// Both values, the primary first.
    pub fn iter(self) -> impl Iterator<Item = T> + Clone {
        std::iter::once(self.primary).chain(self.secondary)
    }

    /// The value of a family.
    pub fn get(self, family: Family) -> Option<T> {
        self.iter().find(|one| one.family() == family)
    }

    /// Whether there is a value of this family.
    pub fn has(self, family: Family) -> bool {
        self.get(family).is_some()
    }

    /// Maps each value. `to` must preserve the family.
    pub fn map<U: OfFamily>(self, to: impl Fn(T) -> U) -> Dual<U> {
        Dual { primary: to(self.primary), secondary: self.secondary.map(to) }
    }

    /// The families of the values.
    pub fn families(self) -> Dual<Family> {
        self.map(T::family)
    }

    /// Pairs the values that have the same family.
    pub fn zip<U: OfFamily>(self, others: Dual<U>) -> impl Iterator<Item = (T, U)> {
        self.iter().filter_map(move |one| Some((one, others.get(one.family())?)))
    }

    /// The values of these families, in the order of `families`.
    ///
    /// # Errors
    /// The family that has no value.
    pub fn select(self, families: Dual<Family>) -> Result<Self, Family> {
        let get = |family| self.get(family).ok_or(family);
        let primary = get(families.primary)?;
        Ok(Dual { primary, secondary: families.secondary.map(get).transpose()? })
    }

    /// The bind address for a server that is configured with `address`. With IPv6, an unspecified address becomes `::`,
    /// which covers both families.
    pub fn listen_address(self, address: IpAddr) -> IpAddr {
        if address.is_unspecified() && self.has(Family::V6) {
            Ipv6Addr::UNSPECIFIED.into()
        } else {
            address
        }
    }
}

impl<T: OfFamily> From<T> for Dual<T> {
    fn from(primary: T) -> Self {
        Dual { primary, secondary: None }
    }
}

impl<T: OfFamily + FromStr<Err: Display>> FromStr for Dual<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let read = |part: &str| part.trim().parse().map_err(|error| format!("{part:?}: {error}"));
        let all: Vec<T> = text.split(',').map(read).collect::<Result<_, _>>()?;
        let count = all.len();
        let dual = Dual::first_of(all).filter(|dual| dual.iter().count() == count);
        dual.ok_or_else(|| "expected one IPv4 value, one IPv6 value, or one of each".into())
    }
}

impl<T: Display> Display for Dual<T> {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}", self.primary)?;
        self.secondary.iter().try_for_each(|secondary| write!(f, ",{secondary}"))
    }
}

impl<T: Display> Serialize for Dual<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de, T: OfFamily + FromStr<Err: Display>> Deserialize<'de> for Dual<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranges(text: &str) -> Dual<IpNet> {
        text.parse().unwrap()
    }

    #[test]
    fn parsing_allows_at_most_one_value_per_family() {
        assert_eq!(ranges("FD00:0::/56, 10.42.0.0/16").to_string(), "fd00::/56,10.42.0.0/16");
        assert_eq!(serde_json::to_value(ranges("10.42.0.0/16")).unwrap(), "10.42.0.0/16");
        for bad in ["", "10.0.0.0/8,", "10.0.0.0/8,11.0.0.0/8", "10.0.0.0/8,fd00::/8,fc00::/8"] {
            assert!(bad.parse::<Dual<IpNet>>().is_err(), "{bad}");
        }
    }

    #[test]
    fn select_follows_the_requested_ip_family_order() {
        let both = ranges("10.0.0.0/8,fd00::/8");
        let turned = ranges("fd00::/8,10.0.0.0/8");
        assert_eq!(both.select(turned.families()), Ok(turned));
        assert_eq!(both.select(Family::V6.into()), Ok(ranges("fd00::/8")));
        assert_eq!(ranges("10.0.0.0/8").select(both.families()), Err(Family::V6));
    }
}
