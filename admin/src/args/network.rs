//! The cluster's ranges of addresses, as the command line names them.

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use ipnet::IpNet;
use rkube_api::family::{Dual, Family};

/// The families that a cluster has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum IpFamily {
    Ipv4,
    Ipv6,
    Dual,
}

/// Ranges of addresses; the same for all members and nodes.
#[derive(Clone, Debug, Args)]
pub struct ClusterNetwork {
    /// Which addresses pods and Services have, from the usual ranges; a cluster keeps those that it was made with
    #[arg(long, env = "RKUBE_IP_FAMILY", value_enum)]
    pub ip_family: Option<IpFamily>,
    /// Pods' addresses, one range a family, parted by a comma; each node gets a /24, of IPv6 a /64
    #[arg(long, env = "RKUBE_CLUSTER_CIDR", default_value = "10.42.0.0/16", default_value_ifs = [
        ("ip_family", "ipv6", "fd00:10:42::/56"),
        ("ip_family", "dual", "10.42.0.0/16,fd00:10:42::/56"),
    ])]
    pub cluster_cidr: Dual<IpNet>,
    /// Services' addresses, of the same families
    #[arg(long, env = "RKUBE_SERVICE_CIDR", default_value = "10.43.0.0/16", default_value_ifs = [
        ("ip_family", "ipv6", "fd00:10:43::/112"),
        ("ip_family", "dual", "10.43.0.0/16,fd00:10:43::/112"),
    ])]
    pub service_cidr: Dual<IpNet>,
}

impl ClusterNetwork {
    /// The cluster's families, the primary one first.
    pub fn families(&self) -> Dual<Family> {
        self.cluster_cidr.families()
    }

    /// Refuses ranges that don't go together.
    pub fn check(&self) -> Result<()> {
        let ClusterNetwork { ip_family, cluster_cidr: pods, service_cidr: services } = *self;
        ensure!(
            pods.families() == services.families(),
            "--cluster-cidr {pods} and --service-cidr {services} need the same families in the same order"
        );
        let is = match Family::ALL.map(|family| pods.has(family)) {
            [true, true] => IpFamily::Dual,
            [true, false] => IpFamily::Ipv4,
            [false, _] => IpFamily::Ipv6,
        };
        ensure!(
            ip_family.is_none_or(|named| named == is),
            "--ip-family is not that of --cluster-cidr {pods}"
        );
        if let Some((pods, services)) = pods.get(Family::V6).zip(services.get(Family::V6)) {
            ensure!(
                (1..=64).contains(&pods.prefix_len()),
                "--cluster-cidr {pods} has no /64 for each node"
            );
            ensure!(
                services.prefix_len() <= 120,
                "--service-cidr {services} is smaller than a /120"
            );
            ensure!(
                !pods.contains(&services) && !services.contains(&pods),
                "--cluster-cidr {pods} and --service-cidr {services} overlap"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::ClusterNetwork;
    use clap::Parser;

    #[derive(Parser)]
    struct Up {
        #[command(flatten)]
        network: ClusterNetwork,
    }

    #[test]
    fn ranges_follow_the_family_and_go_together() {
        for (flags, wanted) in [
            ("", "[10.43.0.0/16]"),
            ("--ip-family ipv6", "[fd00:10:43::/112]"),
            ("--ip-family dual", "[10.43.0.0/16,fd00:10:43::/112]"),
            ("--cluster-cidr fd01::/48 --service-cidr fd02::/64", "[fd02::/64]"),
            ("--cluster-cidr fd01::/48", "need the same families"),
            ("--ip-family dual --cluster-cidr fd01::/48,10.1.0.0/16", "in the same order"),
            (
                "--ip-family dual --cluster-cidr fd01::/48 --service-cidr fd02::/64",
                "is not that of",
            ),
            ("--ip-family ipv6 --cluster-cidr fd01::/80", "no /64 for each node"),
            ("--ip-family ipv6 --cluster-cidr fd00::/16", "overlap"),
        ] {
            let up = Up::parse_from(format!("up {flags}").split_whitespace());
            let found = up.network.check().map_or_else(
                |error| error.to_string(),
                |()| format!("[{}]", up.network.service_cidr),
            );
            assert!(found.contains(wanted), "{flags}: {found}");
        }
    }
}
