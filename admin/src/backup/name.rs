//! The file names of backups: `rkube-TIME-cluster-CLUSTER-CREATOR.backup`.
//!
//! The names of release 0.3 and earlier lack `cluster-CLUSTER-`.

use jiff::civil::DateTime;
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};
use std::fmt;

/// The creator of a backup that no schedule has created.
pub const MANUAL: &str = "manual";
const TIMESTAMP_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const CLUSTER_PREFIX: &str = "cluster-";
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(10);

/// Names are ordered by their time.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Name {
    /// By the clock of the creator.
    pub created: Timestamp,
    /// See [`super::identity`].
    pub cluster: Option<String>,
    /// The ID of a member, its [`interim_creator`], or [`MANUAL`].
    pub creator: String,
}

impl Name {
    /// Drops the fraction of a second, which the text lacks.
    pub fn new(time: Timestamp, cluster: &str, creator: &str) -> Self {
        let created = time - SignedDuration::from_nanos(time.subsec_nanosecond().into());
        Name { created, cluster: Some(cluster.into()), creator: creator.into() }
    }

    /// `None` if the name is not a backup's.
    pub fn parse(text: &str) -> Option<Self> {
        let (time, rest) = text.strip_prefix("rkube-")?.strip_suffix(".backup")?.split_once('-')?;
        let time = DateTime::strptime(TIMESTAMP_FORMAT, time).ok()?;
        let created = Offset::UTC.to_timestamp(time).ok()?;
        Some(match rest.strip_prefix(CLUSTER_PREFIX).and_then(|rest| rest.split_once('-')) {
            Some((cluster, creator)) => Name::new(created, cluster, creator),
            None => Name { created, cluster: None, creator: rest.into() },
        })
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rkube-{}-", self.created.strftime(TIMESTAMP_FORMAT))?;
        if let Some(cluster) = &self.cluster {
            write!(f, "{CLUSTER_PREFIX}{cluster}-")?;
        }
        write!(f, "{}.backup", self.creator)
    }
}

/// The creator of the backups with which a member follows changes between its scheduled ones. Release 0.3 takes it for
/// another member, so it lists these backups and keeps their images.
pub fn interim_creator(member: &str) -> String {
    format!("{member}-interim")
}

/// Whether a time is further ahead than the clocks of two machines normally differ.
pub fn is_in_future(time: Timestamp, now: Timestamp) -> bool {
    time.duration_since(now) > MAX_CLOCK_SKEW
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_with_and_without_a_cluster_are_parsed_and_written_again() {
        for (text, cluster, creator) in [
            ("rkube-20270105T120000Z-cluster-0a1b2c3d-manual.backup", Some("0a1b2c3d"), MANUAL),
            (
                "rkube-20270105T120000Z-cluster-0a1b-07dc-interim.backup",
                Some("0a1b"),
                "07dc-interim",
            ),
            ("rkube-20270105T120000Z-07dc91242dc25248.backup", None, "07dc91242dc25248"),
            ("rkube-20270105T120000Z-before-upgrade.backup", None, "before-upgrade"),
        ] {
            let name = Name::parse(text).unwrap();
            assert_eq!((name.cluster.as_deref(), name.creator.as_str()), (cluster, creator));
            assert_eq!(name.to_string(), text);
        }
        assert_eq!(Name::parse("images"), None);
    }
}
