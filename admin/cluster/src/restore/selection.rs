//! Chooses the backup of the objects. Only the user chooses between clusters, or a backup that is dated in the future.

use super::file_name;
use rkube_wire::backups::{ListedBackup, newest_of_each_cluster};

/// Why no backup is chosen.
#[derive(Debug, PartialEq)]
pub enum Undecided<'a> {
    /// The requested one does not exist.
    Missing,
    /// The newest backup of each cluster.
    SeveralClusters(Vec<&'a ListedBackup>),
    AllInFuture,
}

/// Returns a position in `backups`, which are in the order of `rkube backup list`.
pub fn select<'a>(
    backups: &'a [ListedBackup],
    requested: Option<&str>,
) -> Result<usize, Undecided<'a>> {
    if let Some(requested) = requested {
        let is_requested = |backup: &ListedBackup| file_name(&backup.path) == file_name(requested);
        return backups.iter().position(is_requested).ok_or(Undecided::Missing);
    }
    let newest = newest_of_each_cluster(backups);
    if newest.len() > 1 {
        return Err(Undecided::SeveralClusters(newest.into_values().collect()));
    }
    backups.iter().rposition(|backup| !backup.is_in_future).ok_or(Undecided::AllInFuture)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup(name: &str, cluster: &str, is_in_future: bool) -> ListedBackup {
        ListedBackup { path: format!("/b/{name}"), cluster: Some(cluster.into()), is_in_future }
    }

    #[test]
    fn only_a_request_selects_among_clusters() {
        let backups = [backup("1", "a", false), backup("2", "a", false), backup("3", "b", false)];
        let newest = vec![&backups[1], &backups[2]];
        assert_eq!(select(&backups, None), Err(Undecided::SeveralClusters(newest)));
        assert_eq!(select(&backups, Some("/copy/1")), Ok(0));
        assert_eq!(select(&backups, Some("4")), Err(Undecided::Missing));
    }

    #[test]
    fn only_a_request_selects_a_future_date() {
        let backups = [backup("9", "a", true), backup("1", "a", false)];
        assert_eq!(select(&backups, None), Ok(1));
        assert_eq!(select(&backups[..1], None), Err(Undecided::AllInFuture));
        assert_eq!(select(&backups, Some("9")), Ok(0));
    }
}
