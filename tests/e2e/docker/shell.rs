//! A shell in which `docker` stands for `rkubectl docker`.

use crate::cluster::{Cluster, at_a_terminal};
use crate::docker::compose_project::RKUBECTL;
use crate::run::{CommandOutput, finish};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Stdio};

/// Busybox with a web server as its entrypoint. The image `shell` has `sh` as its command instead, like Alpine.
pub const WEB: &str = "registry.rkube.local/web:1";
/// A command that ends at once on SIGTERM.
pub const WAIT: &str = "sh -c 'trap \"exit 3\" TERM; sleep 600 & wait'";

/// A user's shell, with a home directory that is also its working directory. The namespace is deleted on drop.
pub struct Shell<'a> {
    cluster: &'a Cluster,
    pub namespace: &'static str,
    pub home: tempfile::TempDir,
}

impl<'a> Shell<'a> {
    pub fn new(cluster: &'a Cluster, namespace: &'static str) -> Self {
        let shell = Shell { cluster, namespace, home: tempfile::tempdir().unwrap() };
        let flag = if namespace == "docker-run" {
            String::new()
        } else {
            format!("--namespace {namespace}")
        };
        std::fs::create_dir(shell.home.path().join("bin")).unwrap();
        shell.write("bin/docker", &format!("#!/bin/sh\nexec {RKUBECTL} {flag} docker \"$@\"\n"));
        std::fs::set_permissions(
            shell.home.path().join("bin/docker"),
            PermissionsExt::from_mode(0o755),
        )
        .unwrap();
        shell.ok(&format!(
            "printf 'FROM {WEB}\\nENTRYPOINT []\\nCMD [\"sh\"]' | docker build -q -t shell -"
        ));
        shell
    }

    pub fn write(&self, name: &str, content: &str) {
        std::fs::write(self.home.path().join(name), content).unwrap();
    }

    pub fn prepare(&self, mut command: Command) -> Command {
        let home = self.home.path();
        let path = format!("{}/bin:{}", home.display(), std::env::var("PATH").unwrap());
        command.current_dir(home).env("HOME", home).env("PATH", path).env_remove("DOCKER_CONFIG");
        command.env("KUBECONFIG", self.cluster.kubeconfig()).stdin(Stdio::null());
        command
    }

    pub fn command(&self, script: &str) -> Command {
        let mut command = self.prepare(Command::new("timeout"));
        command.args(["--foreground", "-k", "5", "180", "sh", "-ec", script]);
        command
    }

    pub fn run(&self, script: &str) -> CommandOutput {
        finish(&mut self.command(script), script)
    }

    /// Runs a script that must succeed, and returns its trimmed output.
    #[track_caller]
    pub fn ok(&self, script: &str) -> String {
        self.run(script).ok().trim().to_owned()
    }

    #[track_caller]
    pub fn fails(&self, script: &str, code: i32, message: &str) {
        let output = self.run(script);
        assert!(output.code == code && output.stderr.contains(message), "{script}: {output:?}");
    }

    /// Starts a command in the background, and waits for its first line of output.
    pub fn spawn(&self, line: &str) -> (Child, String) {
        let mut child =
            self.command(&format!("exec {line}")).stdout(Stdio::piped()).spawn().unwrap();
        let mut first = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut first).unwrap();
        (child, first)
    }

    /// Runs a command at a terminal, and types `input` into it.
    pub fn type_into(&self, line: &str, input: &str) -> CommandOutput {
        let (keyboard, mut keys) = std::io::pipe().unwrap();
        keys.write_all(input.as_bytes()).unwrap();
        finish(
            self.prepare(at_a_terminal(&format!("timeout --foreground 120 {line}")))
                .stdin(keyboard),
            line,
        )
    }

    pub fn objects(&self, kinds: &str) -> String {
        self.cluster.rkubectl(&["get", kinds, "-n", self.namespace, "-o", "name"]).ok()
    }
}

impl Drop for Shell<'_> {
    fn drop(&mut self) {
        self.cluster.rkubectl(&["delete", "namespace", self.namespace, "--wait=false"]);
    }
}
