//! The release and the commit of the running binary.
//!
//! Only the binaries embed the commit, so that a commit does not rebuild the libraries.

use std::sync::OnceLock;

/// The release, such as `0.2.0`.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Records the commit from which the binary was built, if the build knew it. Later calls have no effect.
pub fn set_commit(commit: Option<&'static str>) {
    if let Some(commit) = commit {
        COMMIT.get_or_init(|| commit);
    }
}

/// The full hash of the commit.
pub fn commit() -> Option<&'static str> {
    COMMIT.get().copied()
}

/// The version as `--version` prints it: `0.2.0 (85ef82b7c0de)`.
pub fn for_people() -> String {
    commit().map_or(RELEASE.into(), |commit| format!("{RELEASE} ({commit:.12})"))
}

/// The version that members report. It is one word, so that it fits a column: `0.2.0+85ef82b7c0de`.
pub fn of_member() -> String {
    with_commit(RELEASE, '+')
}

/// The version that the API and nodes report for a version of Kubernetes: `v1.37.0+rkube.0.2.0.85ef82b7c0de`.
pub fn of_kubernetes(api: &str) -> String {
    with_commit(&format!("{api}+rkube.{RELEASE}"), '.')
}

fn with_commit(version: &str, separator: char) -> String {
    // `RKUBE_COMMIT` can be any text, and clients reject a version that is not SemVer.
    let hash = commit().into_iter().flat_map(str::chars).filter(char::is_ascii_alphanumeric);
    match String::from_iter(hash.take(12)).as_str() {
        "" => version.into(),
        hash => format!("{version}{separator}{hash}"),
    }
}
