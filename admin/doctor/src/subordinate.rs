//! The subordinate user and group IDs of a user, which the users in the containers of a rootless cluster get.

use crate::finding::Finding;
use crate::setup::Setup;
use nix::unistd::{User, geteuid};

const SUBJECT: &str = "user IDs";
/// Images use IDs up to 65535, and the user's own ID becomes 0.
const MIN_COUNT: u64 = 65_535;

/// Consecutive IDs on the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdRange {
    pub first: u32,
    pub count: u32,
}

/// This user's ranges in `/etc/subuid` and in `/etc/subgid`.
pub fn ranges() -> [Vec<IdRange>; 2] {
    let owners = [user_name(), geteuid().to_string()];
    let read = |file| parse(&std::fs::read_to_string(file).unwrap_or_default(), &owners);
    ["/etc/subuid", "/etc/subgid"].map(read)
}

fn user_name() -> String {
    let known = User::from_uid(geteuid()).ok().flatten().map(|user| user.name);
    // A static binary does not find the users of a directory service.
    known.or_else(|| std::env::var("USER").ok()).unwrap_or_else(|| geteuid().to_string())
}

/// The ranges of these owners, without those that overlap an earlier one, which the kernel would reject.
fn parse(text: &str, owners: &[String]) -> Vec<IdRange> {
    let range = |line: &str| {
        let [owner, first, count] = Vec::from_iter(line.trim().split(':'))[..] else { return None };
        let range = IdRange { first: first.parse().ok()?, count: count.parse().ok()? };
        (range.count > 0 && owners.iter().any(|own| own == owner)).then_some(range)
    };
    let end = |range: &IdRange| range.first.saturating_add(range.count);
    let mut ranges: Vec<IdRange> = Vec::new();
    for new in text.lines().filter_map(range) {
        if ranges.iter().all(|old| end(old) <= new.first || end(&new) <= old.first) {
            ranges.push(new);
        }
    }
    ranges
}

pub(crate) fn check(setup: &Setup) -> Option<Finding> {
    if !setup.is_rootless() {
        return None;
    }
    let total = |ranges: Vec<IdRange>| ranges.iter().map(|r| u64::from(r.count)).sum::<u64>();
    let [users, groups] = ranges().map(total);
    let name = user_name();
    let count = users.min(groups);
    let detail = format!("{name} has {count} subordinate IDs in /etc/subuid and /etc/subgid");
    if count >= MIN_COUNT {
        return Some(Finding::ok(SUBJECT, detail));
    }
    let remedy = format!(
        "as root, run `usermod --add-subuids 1000000-1065535 --add-subgids 1000000-1065535 {name}`, \
         or choose another range if a user has that one"
    );
    Some(Finding::error(SUBJECT, format!("{detail}, and needs {MIN_COUNT}"), remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_found_by_name_and_by_id() {
        let text = "# comment\nother:100000:65536\nann:165536:65536\r\n1000:165536:65536\n\
                    1000:300000:10\nann:x:1\nann:5:0\n";
        let found = parse(text, &["ann".into(), "1000".into()]);
        let expected = [(165_536, 65_536), (300_000, 10)];
        assert_eq!(found, expected.map(|(first, count)| IdRange { first, count }));
    }
}
