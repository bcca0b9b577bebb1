//! Scheduled and manual backups, and restoring a cluster from one.

use crate::ports::free_port;
use crate::run::eventually;
use crate::server::{self, Server, within};
use jiff::{SignedDuration, Timestamp};
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

pub const TESTS: &[(&str, fn())] =
    &[("in_a_directory", in_a_directory), ("interim_backup_is_renewed", interim_backup_is_renewed)];

const CREDENTIALS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "key-id"), ("AWS_SECRET_ACCESS_KEY", "secret-key")];
const TIMEOUT: Duration = Duration::from_secs(120);

fn in_a_directory() {
    let dir = tempfile::tempdir().unwrap();
    lose_and_restore(dir.path(), "backups/daily");
}

/// A restart stands in for the wait of ten minutes.
fn interim_backup_is_renewed() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    pass_file(dir);
    let command = |data: &Path, port| {
        let mut command = server::command(data, port);
        command.args(["--backup-to=bk", "--backup-passphrase-file=pass", "--backup-keep=1"]);
        command.arg("--backup-schedule=@every 24h").current_dir(dir);
        command
    };
    let list = || Vec::from_iter(run(dir, "list bk").lines().map(String::from));
    let backdate = |path: &str, minutes| {
        let (_, rest) = path.split_once('Z').unwrap();
        let time = Timestamp::now() - SignedDuration::from_mins(minutes);
        let backdated = format!("bk/rkube-{}Z{rest}", time.strftime("%Y%m%dT%H%M%S"));
        std::fs::rename(dir.join(path), dir.join(&backdated)).unwrap();
        backdated
    };
    let mut server = Server::start_with(command);
    until("it has created a backup", || server.log().contains("backed up to"));
    let mut scheduled = String::new();
    server.kill_and_start_with(|data, port| {
        scheduled = backdate(&list()[0], 60);
        command(data, port)
    });
    until("an interim backup follows", || list().len() == 2);

    printed(server.rkubectl(&["create", "namespace", "wiki"]));
    let mut outdated = String::new();
    server.kill_and_start_with(|data, port| {
        outdated = backdate(&list()[1], 11);
        command(data, port)
    });
    until("the interim backup is replaced", || !list().contains(&outdated));
    let [first, interim] = list().try_into().unwrap();
    assert_eq!(first, scheduled);
    assert!(interim.ends_with("-interim.backup"), "{interim}");
    drop(server);

    let restored = Server::start_with(|data, port| {
        let data_dir = data.display();
        run(dir, &format!("restore {interim} --passphrase-file=pass --data-dir={data_dir}"));
        server::command(data, port)
    });
    printed(restored.rkubectl(&["get", "namespace", "wiki"]));
}

/// Tests backups to S3. The server is rclone, which verifies request signatures.
pub fn in_a_bucket() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("store/bucket")).unwrap();
    let address = format!("127.0.0.1:{}", free_port());
    let mut store = Command::new("setpriv")
        .args(
            "--pdeathsig KILL rclone serve s3 store --auth-key key-id,secret-key --addr".split(' '),
        )
        .arg(&address)
        .current_dir(&dir)
        .spawn()
        .unwrap();
    until("rclone 1.65 or newer listens", || std::net::TcpStream::connect(&address).is_ok());
    let place = format!("http://{address}/bucket/daily");
    lose_and_restore(dir.path(), &place);
    let mut list = backup(dir.path(), &format!("list {place}"));
    assert!(failure(list.env("AWS_SECRET_ACCESS_KEY", "wrong")).contains("403"));
    store.kill().unwrap();
    store.wait().unwrap();
}

pub fn until(what: &str, mut condition: impl FnMut() -> bool) {
    eventually(what, TIMEOUT.as_secs(), || condition().then_some(()));
}

pub fn backup(dir: &Path, args: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_rkube"));
    command.arg("backup").args(args.split(' ')).current_dir(dir).envs(CREDENTIALS);
    command
}

#[track_caller]
pub fn printed(output: Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

pub fn failure(command: &mut Command) -> String {
    let output = within(TIMEOUT, command);
    assert!(!output.status.success(), "{command:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Runs a subcommand of `rkube backup` that must succeed.
#[track_caller]
pub fn run(dir: &Path, args: &str) -> String {
    printed(within(TIMEOUT, &mut backup(dir, args)))
}

/// Writes the passphrase to the file `pass`.
pub fn pass_file(dir: &Path) {
    std::fs::write(dir.join("pass"), "twelve letters\n").unwrap();
}

fn lose_and_restore(dir: &Path, place: &str) {
    pass_file(dir);
    for (file, text) in [("notepad", "\u{feff}twelve letters\r\n"), ("wrong", "twelve others")] {
        std::fs::write(dir.join(file), text).unwrap();
    }
    let lost = Server::start_with(|data, port| {
        let mut command = server::command(data, port);
        command.args(["--backup-to", place, "--backup-passphrase-file=pass", "--backup-keep=2"]);
        command.arg("--backup-schedule=@every 1s").current_dir(dir).envs(CREDENTIALS);
        command
    });
    printed(lost.rkubectl(&["create", "secret", "generic", "kept", "--from-literal=a=b"]));
    let token = printed(lost.rkubectl(&["create", "token", "default"]));
    std::fs::copy(lost.kubeconfig(), dir.join("kubeconfig")).unwrap();
    let run = |args: String| run(dir, &args);
    let manual =
        run(format!("create {place} --passphrase-file=pass --data-dir={}", lost.data().display()));
    let made = || lost.log().matches("backed up to").count();
    let so_far = made();
    until("four more are created", || made() >= so_far + 4);
    until("two of them are retained", || run(format!("list {place}")).lines().count() == 3);
    let metrics = printed(lost.rkubectl(&["get", "--raw", "/metrics"]));
    let newest =
        metrics.lines().find_map(|line| line.strip_prefix("rkube_backup_timestamp_seconds "));
    assert!(newest.is_some_and(|seconds| seconds != "0"), "{newest:?}");
    drop(lost);

    let list = run(format!("list {place}"));
    assert_eq!(list.lines().next(), Some(&*manual));
    let restored = Server::start_with(|data, port| {
        let restore =
            format!("restore {} --data-dir={}", list.lines().last().unwrap(), data.display());
        let error = failure(backup(dir, &restore).arg("--passphrase-file=wrong"));
        assert!(error.contains("the passphrase is wrong"), "{error}");
        run(format!("{restore} --passphrase-file=notepad"));
        server::command(data, port)
    });
    let old = dir.join("kubeconfig").display().to_string();
    let server = restored.address();
    printed(restored.rkubectl(&[
        "--kubeconfig",
        &old,
        "--server",
        &server,
        "get",
        "secret",
        "kept",
    ]));
    let as_pod = [
        "--kubeconfig=/dev/null",
        "--insecure-skip-tls-verify",
        "--server",
        &server,
        "--token",
        &token,
    ];
    let who = printed(restored.rkubectl(&[&as_pod[..], &["auth", "whoami"]].concat()));
    assert!(who.contains("system:serviceaccount:default:default"), "{who}");
}
