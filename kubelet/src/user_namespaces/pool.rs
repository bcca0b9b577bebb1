//! Decides which ranges of host IDs a node may give to pods.

use super::{IDS_PER_POD, IdRange};
use anyhow::{Context as _, Result, bail};
use nix::unistd::User;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::ops::Range;
use std::{fs, io};

/// The user whose subordinate IDs are for pods, as in upstream.
const OWNER: &str = "kubelet";
/// The pool if that user has no subordinate IDs. It is above the default ranges of `useradd`, systemd-nspawn and SSSD,
/// and below systemd's foreign IDs and the IDs that are negative as signed numbers.
const DEFAULT_POOL: Range<u64> = 0x7800_0000..0x7ffe_0000;

/// The host's files that restrict IDs. Each pair has the text for users and the text for groups.
pub struct HostIds {
    /// `/etc/subuid` and `/etc/subgid`.
    subordinate: [String; 2],
    /// The ID maps of the agent's own user namespace.
    maps: [String; 2],
    /// The user ID of [`OWNER`], by which the files of subordinate IDs may name it.
    owner_id: Option<String>,
}

impl HostIds {
    pub fn read() -> Result<Self> {
        let read = |path: &str| match fs::read_to_string(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
            text => text.with_context(|| format!("failed to read {path}")),
        };
        let owner = User::from_name(OWNER)
            .with_context(|| format!("failed to look up the user {OWNER}"))?;
        Ok(Self {
            subordinate: [read("/etc/subuid")?, read("/etc/subgid")?],
            maps: [read("/proc/self/uid_map")?, read("/proc/self/gid_map")?],
            owner_id: owner.map(|user| user.uid.to_string()),
        })
    }

    /// The ranges that are in the pool, belong to no other user, and exist in the agent's user namespace.
    ///
    /// # Errors
    /// There is no such range, or a line of [`OWNER`] is malformed.
    pub fn ranges(&self) -> Result<Vec<IdRange>> {
        let mut pools = [Vec::new(), Vec::new()];
        let mut foreign = Vec::new();
        for (text, pool) in self.subordinate.iter().zip(&mut pools) {
            for line in text.lines().map(str::trim).filter(|line| !line.starts_with('#')) {
                let Some((user, ids)) = line.split_once(':') else { continue };
                let ids = ids.split_once(':').and_then(|(first, count)| interval(first, count));
                if user == OWNER || Some(user) == self.owner_id.as_deref() {
                    pool.push(ids.with_context(|| {
                        format!("the line {line:?} in /etc/subuid or /etc/subgid is malformed")
                    })?)
                } else {
                    foreign.extend(ids)
                }
            }
        }
        if pools.iter().all(Vec::is_empty) {
            pools = [vec![DEFAULT_POOL], vec![DEFAULT_POOL]];
        }
        let maps = self.maps.each_ref().map(|map| mapped(map));
        // The first range contains the host's root, and the last one the invalid ID.
        let all = (1..u32::MAX / IDS_PER_POD).map(|index| IdRange { first: index * IDS_PER_POD });
        let mut ranges = Vec::from_iter(all.filter(|range| is_within(*range, &maps)));
        if ranges.is_empty() {
            let count: u64 = maps[0].iter().map(|ids| ids.end - ids.start).sum();
            bail!(
                "the agent runs in a user namespace with {count} IDs, and each pod needs {IDS_PER_POD} others; \
                 run the agent as the host's root"
            );
        }
        ranges.retain(|range| {
            let own = ids(*range);
            let overlaps = |other: &Range<u64>| other.start < own.end && own.start < other.end;
            is_within(*range, &pools) && !foreign.iter().any(overlaps)
        });
        if ranges.is_empty() {
            bail!(
                "this node has no IDs for pods; in both /etc/subuid and /etc/subgid, give the user {OWNER} a multiple \
                 of {IDS_PER_POD} IDs that start at a multiple of {IDS_PER_POD}, belong to no other user, and are \
                 mapped in the agent's user namespace"
            );
        }
        Ok(ranges)
    }
}

fn interval(first: &str, count: &str) -> Option<Range<u64>> {
    let first: u64 = first.parse().ok()?;
    Some(first..first.checked_add(count.parse().ok()?)?)
}

/// The IDs that exist inside a user namespace, from its `uid_map` or `gid_map`.
fn mapped(map: &str) -> Vec<Range<u64>> {
    let extent = |line: &str| {
        let mut fields = line.split_whitespace();
        interval(fields.next()?, fields.nth(1)?)
    };
    map.lines().filter_map(extent).collect()
}

fn ids(range: IdRange) -> Range<u64> {
    u64::from(range.first)..u64::from(range.first) + u64::from(IDS_PER_POD)
}

/// Whether one interval for users and one for groups contain the whole range. The kernel rejects a mapping that spans
/// two lines of the parent's map.
fn is_within(range: IdRange, intervals: &[Vec<Range<u64>>; 2]) -> bool {
    let own = ids(range);
    let contains = |outer: &Range<u64>| outer.start <= own.start && own.end <= outer.end;
    intervals.iter().all(|list| list.iter().any(contains))
}

/// Chooses a free range. The search starts at a position that depends on the pod's UID, so that a released range is
/// rarely reused at once, and nodes that share a kernel rarely choose the same one.
pub fn choose(ranges: &[IdRange], used: &BTreeSet<IdRange>, uid: &str) -> Result<IdRange> {
    let digest = Sha256::digest(uid);
    let start = usize::from(u16::from_be_bytes([digest[0], digest[1]]));
    let mut candidates = ranges.iter().cycle().skip(start).take(ranges.len());
    candidates.find(|range| !used.contains(range)).copied().with_context(|| {
        format!(
            "all {} ID ranges of this node are in use; give the user {OWNER} {IDS_PER_POD} subordinate IDs for each \
             pod in /etc/subuid and /etc/subgid",
            ranges.len()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;

    const HOST: &str = "         0          0 4294967295\n";

    /// The first ID of each range, divided by the size of a range.
    fn indexes(subuid: &str, subgid: &str, map: &str) -> Result<Vec<u32>> {
        let host = HostIds {
            subordinate: [subuid.into(), subgid.into()],
            maps: [map.into(), map.into()],
            owner_id: Some("990".into()),
        };
        Ok(host.ranges()?.iter().map(|range| range.first / IDS_PER_POD).collect())
    }

    #[test]
    fn default_pool_omits_the_subordinate_ids_of_other_users() {
        assert_eq!(
            indexes("ann:100000:65536\n", "", HOST).unwrap(),
            Vec::from_iter(0x7800..0x7ffe)
        );
        // One ID of the first range is a user ID of `ann`, and one of the second a group ID.
        let users = "ann:2013265900:21\n";
        let groups = "ann:2013396991:1\n";
        assert_eq!(indexes(users, groups, HOST).unwrap(), Vec::from_iter(0x7802..0x7ffe));
    }

    #[test]
    fn subordinate_ids_of_the_kubelet_user_replace_the_default_pool() {
        let both = |text| indexes(text, text, HOST);
        assert_eq!(both("# kubelet:0:1\nkubelet:65536:131072\n").unwrap(), vec![1, 2]);
        assert_eq!(both("990:100000:200000\nkubelet:655360:65536\n").unwrap(), vec![2, 3, 10]);
        assert_eq!(both("kubelet:65536:196608\nann:100000:65536\n").unwrap(), vec![3]);
        assert_eq!(both("kubelet:0:131072\n").unwrap(), vec![1], "the host's root is never mapped");
        assert_eq!(both("kubelet:4294836224:131072\n").unwrap(), vec![0xfffe]);
        assert_eq!(
            indexes("kubelet:65536:131072", "kubelet:131072:131072", HOST).unwrap(),
            vec![2]
        );
    }

    #[test]
    fn unusable_subordinate_ids_do_not_fall_back_to_the_default_pool() {
        for (subuid, subgid, words) in [
            ("kubelet:100000:65536", "kubelet:100000:65536", "no IDs for pods"),
            ("kubelet:65536:65536", "", "no IDs for pods"),
            ("kubelet:65536", "", "\"kubelet:65536\" in /etc/subuid or /etc/subgid is malformed"),
        ] {
            let error = indexes(subuid, subgid, HOST).error_text();
            assert!(error.contains(words), "{error}");
        }
    }

    #[test]
    fn ranges_must_be_mapped_in_the_agents_user_namespace() {
        let error = indexes("", "", "0 1000 1\n1 100000 65536\n").error_text();
        assert!(error.contains("a user namespace with 65537 IDs"), "{error}");
        let own = "kubelet:65536:1000000";
        let map = "0 1000 1\n1 500000 200000\n";
        assert_eq!(indexes(own, own, map).unwrap(), vec![1, 2]);
        assert!(indexes("", "", map).error_text().contains("no IDs for pods"));
    }

    #[test]
    fn every_range_is_chosen_once_before_the_pool_is_exhausted() {
        let ranges = [1, 2, 5].map(|index| IdRange { first: index * IDS_PER_POD });
        let mut used = BTreeSet::new();
        for _ in ranges {
            assert!(used.insert(choose(&ranges, &used, "uid").unwrap()));
        }
        assert!(choose(&ranges, &used, "uid").error_text().contains("all 3 ID ranges"));
    }
}
