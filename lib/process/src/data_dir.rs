//! The default data directories, in which rkube stores a cluster and rkubectl looks for its kubeconfig.

use std::ffi::OsString;
use std::path::PathBuf;

/// The data directory of root and of the system service.
pub const SYSTEM: &str = "/var/lib/rkube";

/// The data directory of a user other than root, by the XDG Base Directory Specification.
pub fn of_user() -> Option<PathBuf> {
    from_variables(std::env::var_os("XDG_DATA_HOME"), std::env::var_os("HOME"))
}

/// The specification requires ignoring a relative path.
fn from_variables(data_home: Option<OsString>, home: Option<OsString>) -> Option<PathBuf> {
    let absolute = |path: Option<OsString>| path.map(PathBuf::from).filter(|p| p.is_absolute());
    let base = absolute(data_home).or_else(|| Some(absolute(home)?.join(".local/share")))?;
    Some(base.join("rkube"))
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn only_absolute_paths_select_the_users_directory() {
        let of = |data: &str, home: &str| from_variables(Some(data.into()), Some(home.into()));
        assert_eq!(of("/data", "/home/a"), Some("/data/rkube".into()));
        assert_eq!(of("data", "/home/a"), Some("/home/a/.local/share/rkube".into()));
        assert_eq!(of("", ""), None);
    }
}
