//! Finds the builds that nothing uses. A loaded image cannot be built again, so it is never among them.

use super::catalog::Catalog;
use super::name::{digest_of, qualified, repository};
use jiff::{SignedDuration, Timestamp};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// How many of the newest builds of a repository keep their names, even if nothing uses them.
const KEPT_BUILDS: usize = 10;
/// How long any other build keeps its name, so that its user can deploy it.
const MIN_BUILD_LIFETIME: SignedDuration = SignedDuration::from_hours(1);

/// How much the unused builds beyond the newest of each repository may occupy in one catalog.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Budget {
    pub bytes: u64,
    pub builds: usize,
}

/// The digests and the fully qualified names that pods and their templates mention.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct UsedImages(BTreeSet<String>);

impl UsedImages {
    pub fn add(&mut self, image: &str) {
        self.0.insert(digest_of(image).map_or_else(|| qualified(image), str::to_owned));
    }

    pub fn contains(&self, digest_or_name: &str) -> bool {
        self.0.contains(digest_or_name)
    }
}

impl Catalog {
    /// The digests of the builds that are used neither by digest nor by any name.
    pub fn unused_builds(&self, used: &UsedImages) -> BTreeSet<&String> {
        let used_names = self.names.iter().filter(|(name, _)| used.contains(name));
        let used_by_name = BTreeSet::from_iter(used_names.map(|(_, digest)| digest));
        let builds = self.images.iter().filter(|(_, entry)| entry.built.is_some());
        let digests = builds.map(|(digest, _)| digest);
        digests.filter(|digest| !used.contains(digest) && !used_by_name.contains(digest)).collect()
    }

    /// The names of the builds that are not among the newest of their repository, each with the time of its build.
    pub fn superseded_names(&self) -> Vec<(&String, Timestamp)> {
        let mut repositories = BTreeMap::<&str, BTreeMap<_, Vec<_>>>::new();
        for (name, digest) in &self.names {
            if let Some(built) = self.images.get(digest).and_then(|entry| entry.built) {
                let builds = repositories.entry(repository(name)).or_default();
                builds.entry((Reverse(built), digest)).or_default().push((name, built));
            }
        }
        let older = |builds: BTreeMap<_, Vec<_>>| builds.into_values().skip(KEPT_BUILDS).flatten();
        repositories.into_values().flat_map(older).collect()
    }

    /// The names of the superseded builds that are unused, old enough to expire, and beyond the budget. The oldest go first,
    /// and those that were once used last.
    pub fn expired_names(
        &self,
        used: &UsedImages,
        budget: Budget,
        now: Timestamp,
    ) -> BTreeSet<&String> {
        let unused = self.unused_builds(used);
        let mut names_by_build = BTreeMap::<_, Vec<&String>>::new();
        for (name, built) in self.superseded_names() {
            let digest = &self.names[name];
            if unused.contains(digest) && now.duration_since(built) >= MIN_BUILD_LIFETIME {
                let rank = Reverse((self.images[digest].was_used, built));
                names_by_build.entry((rank, digest)).or_default().push(name);
            }
        }
        let mut bytes = 0_u64;
        let mut expired = BTreeSet::new();
        for (position, ((_, digest), names)) in names_by_build.into_iter().enumerate() {
            bytes = bytes.saturating_add(self.images[digest].layer_bytes);
            if bytes > budget.bytes || position >= budget.builds {
                expired.extend(names);
            }
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::extensions::images::Entry;

    #[test]
    fn only_old_unused_builds_beyond_the_newest_of_a_repository_and_the_budget_expire() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let mut catalog = Catalog::default();
        let mut add = |digest: &str, name: &str, built| {
            catalog.publish(
                digest,
                &Entry { built, layer_bytes: 10, was_used: digest == "d2", ..Entry::default() },
                &[qualified(name)],
            );
        };
        for number in 0..15 {
            add(&format!("d{number}"), &format!("app:{number}"), Some(at(number)));
        }
        add("loaded", "app:loaded", None);
        add("other", "other:0", Some(at(0)));
        let mut used = UsedImages::default();
        used.add("app:0");
        used.add("rkube.local/app@d1");
        let expired = |second, bytes, builds| {
            let names = catalog.expired_names(&used, Budget { bytes, builds }, at(second));
            Vec::from_iter(names.iter().map(|name| name.trim_start_matches("docker.io/library/")))
        };
        assert_eq!(expired(3602, 0, 9), ["app:2"]);
        assert_eq!(expired(9999, 0, 9), ["app:2", "app:3", "app:4"]);
        assert_eq!(expired(9999, 29, 9), ["app:3"]);
        assert_eq!(expired(9999, 30, 1), ["app:3", "app:4"]);
        assert!(expired(9999, 30, 3).is_empty());
        assert_eq!(catalog.unused_builds(&used).len(), 14);
    }
}
