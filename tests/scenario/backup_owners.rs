//! Several clusters at one backup location, and backups that are dated in the future.

use crate::backup::{backup, failure, pass_file, printed, run, until};
use crate::server::{self, Server};
use std::path::Path;

pub const TESTS: &[(&str, fn())] = &[("a_location_has_one_owner", a_location_has_one_owner)];

const FLAGS: [&str; 3] = ["--backup-to=bk", "--backup-passphrase-file=pass", "--backup-volumes"];

/// A server with scheduled backups, which is first restored from a backup if one is given.
fn start(dir: &Path, restored_from: Option<&str>) -> Server {
    Server::start_with(|data, port| {
        if let Some(file) = restored_from {
            run(
                dir,
                &format!("restore {file} --passphrase-file=pass --data-dir={}", data.display()),
            );
        }
        let mut command = server::command(data, port);
        command.args(FLAGS).current_dir(dir);
        command
    })
}

fn await_backup(server: &Server) {
    until("it has created a backup", || server.log().contains("backed up to"));
}

fn cluster_of(server: &Server) -> String {
    let uid = server.rkubectl(&["get", "ns", "kube-system", "-o", "jsonpath={.metadata.uid}"]);
    printed(uid)[..8].to_owned()
}

fn last_listed(dir: &Path, arguments: &str) -> String {
    run(dir, &format!("list {arguments}")).lines().last().unwrap().to_owned()
}

fn a_location_has_one_owner() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    pass_file(dir);
    let rename = |from: &str, to: &str| std::fs::rename(dir.join(from), dir.join(to)).unwrap();
    let restore = |arguments: &str| {
        backup(dir, &format!("restore {arguments} --passphrase-file=pass --data-dir=new"))
    };
    let owner = start(dir, None);
    await_backup(&owner);
    let cluster = cluster_of(&owner);
    drop(owner);
    let named = run(dir, "list bk");
    assert!(named.contains(&format!("-cluster-{cluster}-")), "{named}");
    // Release 0.3 wrote such names.
    let unnamed = named.replace(&format!("cluster-{cluster}-"), "");
    rename(&named, &unnamed);

    let other = start(dir, None);
    let rejection = "bk has the backups of another cluster";
    until("why reports the location", || {
        String::from_utf8_lossy(&other.rkubectl(&["why", "-A"]).stdout).contains(rejection)
    });
    assert!(other.log().contains(rejection), "{}", other.log());
    let create = format!("create --passphrase-file=pass --data-dir={}", other.data().display());
    assert!(failure(&mut backup(dir, &format!("{create} bk"))).contains(rejection));
    let settings = ["get", "secret", "-n", "kube-system", "rkube-volume-backup"];
    assert!(String::from_utf8_lossy(&other.rkubectl(&settings).stderr).contains("not found"));
    assert_eq!(run(dir, "list bk"), unnamed);

    // Release 0.3 would have let the other cluster write. Its backup is the last, whichever second each has.
    let foreign = run(dir, &format!("{create} elsewhere"));
    let foreign_cluster = cluster_of(&other);
    drop(other);
    let intruder = format!("bk{}", &foreign["elsewhere".len()..]);
    let intruder = intruder.replace(&format!("cluster-{foreign_cluster}-"), "");
    rename(&foreign, &intruder);
    assert_eq!(last_listed(dir, "bk"), intruder);
    let error = failure(&mut restore(&intruder));
    assert!(error.contains("several clusters") && error.contains(&unnamed), "{error}");
    let error = failure(&mut restore(&format!("{intruder} --cluster={cluster}")));
    assert!(error.contains(&format!("of cluster {foreign_cluster}, not of {cluster}")), "{error}");
    assert!(!dir.join("new").exists());

    let successor = start(dir, Some(&unnamed));
    await_backup(&successor);
    printed(successor.rkubectl(&settings));
    drop(successor);

    let of_owner = format!("bk --cluster={cluster}");
    let newest = last_listed(dir, &of_owner);
    let future = format!("bk/rkube-29990101T000000Z-cluster-{cluster}-manual.backup");
    rename(&unnamed, &future);
    assert_eq!(last_listed(dir, &of_owner), newest);
    assert!(failure(&mut restore(&future)).contains("in the future"));
    let report = printed(restore(&format!("{future} --allow-future-date")).output().unwrap());
    assert!(report.starts_with(&format!("Restored cluster {cluster}")), "{report}");
}
