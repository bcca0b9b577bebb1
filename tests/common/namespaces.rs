//! Linux namespaces that simulate a machine, and the network links between such machines.

use crate::run::{CommandOutput, finish, run};
use std::path::Path;
use std::process::{Command, Stdio};

/// The namespaces of a machine, as flags of both `unshare` and `nsenter`. Cgroups remain shared with the host.
const NAMESPACES: [&str; 4] = ["--net", "--pid", "--mount", "--ipc"];

/// Builds a command that runs its further arguments as PID 1 of new namespaces.
///
/// That process is the only child of `unshare`. When either of the two exits, the kernel kills all processes in the
/// namespaces.
pub fn unshare() -> Command {
    let mut command = Command::new("unshare");
    command.args(NAMESPACES);
    command.args(["--fork", "--kill-child", "--mount-proc", "--propagation", "private"]);
    command
}

/// Builds a command that runs its further arguments in the namespaces of the process with the PID `init`.
pub fn nsenter(init: &str) -> Command {
    let mut command = Command::new("nsenter");
    command.args(["--target", init]).args(NAMESPACES);
    command
}

/// Runs a command to completion in the namespaces of the process with the PID `init`.
pub fn run_inside(init: &str, command: &[&str]) -> CommandOutput {
    finish(nsenter(init).args(command).stdin(Stdio::null()), "nsenter")
}

/// The first line of a machine's scripts. It changes to `dir`, and ends with an `export` of rkube's environment.
///
/// `programs` contains rkube and rkubectl, and `data_dir` is relative to `dir`. The root cgroup is named after `dir`,
/// followed by `cgroup_suffix`, because concurrent runs share the host's cgroups.
pub fn script_prelude(dir: &Path, programs: &Path, data_dir: &str, cgroup_suffix: &str) -> String {
    format!(
        "cd {}; export PATH={}:$PATH RKUBE_DATA_DIR=$PWD/{data_dir} RKUBE_CGROUP_ROOT=/${{PWD##*/}}{cgroup_suffix} \
         KUBECONFIG=$PWD/{data_dir}/admin.kubeconfig",
        dir.display(),
        programs.display()
    )
}

/// Runs `ip` with these space-separated arguments, and asserts success.
#[track_caller]
pub fn ip(words: &str) {
    let args: Vec<&str> = words.split_whitespace().collect();
    run("ip", &args).ok();
}

/// Deletes a bridge or a veth pair, if it exists.
pub fn delete_link(name: &str) {
    run("ip", &["link", "delete", name]);
}
