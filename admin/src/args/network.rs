//! The flags for the cluster's IP families and its pod and Service CIDRs.

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use ipnet::IpNet;
use rkube_api::family::{Dual, Family};

/// The IP families of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum IpFamily {
    Ipv4,
    Ipv6,
    Dual,
}

/// The cluster's address ranges, which must be the same on all members and nodes.
#[derive(Clone, Debug, Args)]
pub struct ClusterNetwork {
    /// IP family of pods and Services, which selects the default CIDRs; cannot be changed after the
    /// cluster is created
    #[arg(long, env = "RKUBE_IP_FAMILY", value_enum)]
    #[arg(value_name = "FAMILY", help_heading = "Cluster network")]
    pub ip_family: Option<IpFamily>,
    /// CIDRs for pod IPs, one per IP family, comma-separated. Each node gets a /24 (IPv4) or a /64
    /// (IPv6). With --ip-family ipv6 or dual, the IPv6 default is fd00:10:42::/56
    #[arg(long, env = "RKUBE_CLUSTER_CIDR", default_value = "10.42.0.0/16", default_value_ifs = [
        ("ip_family", "ipv6", "fd00:10:42::/56"),
        ("ip_family", "dual", "10.42.0.0/16,fd00:10:42::/56"),
    ])]
    #[arg(value_name = "CIDRS", help_heading = "Cluster network")]
    pub cluster_cidr: Dual<IpNet>,
    /// CIDRs for Service IPs, with the same IP families in the same order as --cluster-cidr. With
    /// --ip-family ipv6 or dual, the IPv6 default is fd00:10:43::/112
    #[arg(long, env = "RKUBE_SERVICE_CIDR", default_value = "10.43.0.0/16", default_value_ifs = [
        ("ip_family", "ipv6", "fd00:10:43::/112"),
        ("ip_family", "dual", "10.43.0.0/16,fd00:10:43::/112"),
    ])]
    #[arg(value_name = "CIDRS", help_heading = "Cluster network")]
    pub service_cidr: Dual<IpNet>,
}

impl ClusterNetwork {
    /// The cluster's IP families, the primary one first.
    pub fn families(&self) -> Dual<Family> {
        self.cluster_cidr.families()
    }

    /// Rejects CIDRs that are inconsistent with each other or with `--ip-family`.
    pub fn check(&self) -> Result<()> {
        let ClusterNetwork { ip_family, cluster_cidr: pods, service_cidr: services } = *self;
        ensure!(
            pods.families() == services.families(),
            "--cluster-cidr {pods} and --service-cidr {services} must have the same IP families in the same order"
        );
        let actual = match Family::ALL.map(|family| pods.has(family)) {
            [true, true] => IpFamily::Dual,
            [true, false] => IpFamily::Ipv4,
            [false, _] => IpFamily::Ipv6,
        };
        ensure!(
            ip_family.is_none_or(|named| named == actual),
            "--ip-family does not match the IP families of --cluster-cidr {pods}"
        );
        if let Some((pods, services)) = pods.get(Family::V6).zip(services.get(Family::V6)) {
            ensure!(
                (1..=64).contains(&pods.prefix_len()),
                "--cluster-cidr {pods} must have a prefix length from 1 to 64, because each node gets a /64"
            );
            ensure!(
                services.prefix_len() <= 120,
                "--service-cidr {services} is too small; use a prefix length of at most 120"
            );
        }
        self.check_disjoint(Family::V6)
    }

    /// Fails if the CIDRs of an IP family overlap. Earlier releases have created IPv4 clusters in which they do.
    pub fn check_disjoint(&self, family: Family) -> Result<()> {
        let Some(pods) = self.cluster_cidr.get(family) else { return Ok(()) };
        let Some(services) = self.service_cidr.get(family) else { return Ok(()) };
        ensure!(
            !pods.contains(&services) && !services.contains(&pods),
            "--cluster-cidr {pods} and --service-cidr {services} overlap"
        );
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
    fn cidrs_default_by_ip_family_and_inconsistent_ones_are_rejected() {
        for (flags, wanted) in [
            ("", "[10.43.0.0/16]"),
            ("--ip-family ipv6", "[fd00:10:43::/112]"),
            ("--ip-family dual", "[10.43.0.0/16,fd00:10:43::/112]"),
            ("--cluster-cidr fd01::/48 --service-cidr fd02::/64", "[fd02::/64]"),
            ("--cluster-cidr fd01::/48", "must have the same IP families"),
            ("--ip-family dual --cluster-cidr fd01::/48,10.1.0.0/16", "in the same order"),
            (
                "--ip-family dual --cluster-cidr fd01::/48 --service-cidr fd02::/64",
                "does not match",
            ),
            ("--ip-family ipv6 --cluster-cidr fd01::/80", "each node gets a /64"),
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
