//! A Compose project of the busybox image, in a temporary directory.

use crate::cluster::Cluster;
use crate::run::{CommandOutput, finish};
use serde_json::Value;
use std::process::{Command, Stdio};

pub const RKUBECTL: &str = env!("CARGO_BIN_EXE_rkubectl");

/// Defines the anchors `once` and `server`. A server prints `GREETING`, serves /data, and exits with 7 soon after SIGTERM.
const TEMPLATES: &str = r#"
x-once: &once
  image: registry.rkube.local/web:1
  user: root
  entrypoint: [sh, -c]
x-server: &server
  <<: *once
  command: ['trap "sleep 0.5; echo bye; exit 7" TERM; mkdir -p /data; httpd -p 80 -h /data; echo "$$GREETING"; sleep 600 & wait']
"#;

/// The image of the templates.
pub const IMAGE: &str = "registry.rkube.local/web:1";

/// A whole file, in which `definitions` can use the templates.
pub fn compose_file(name: &str, definitions: &str) -> String {
    format!("name: {name}{TEMPLATES}{definitions}")
}

/// A project's directory. Its namespace is deleted on drop.
pub struct Project<'a> {
    cluster: &'a Cluster,
    name: &'static str,
    /// The value of `RKUBE_COMPOSE_BINDS`, unless it is empty.
    pub binds: &'static str,
    pub dir: tempfile::TempDir,
}

impl<'a> Project<'a> {
    pub fn new(cluster: &'a Cluster, name: &'static str, file: &str) -> Self {
        let project = Project { cluster, name, binds: "", dir: tempfile::tempdir().unwrap() };
        project.write(file);
        project
    }

    pub fn write(&self, file: &str) {
        self.file("compose.yaml", &compose_file(self.name, file));
    }

    pub fn file(&self, name: &str, content: &str) {
        let path = self.dir.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content).unwrap();
    }

    /// Runs a script in a service's first container, and returns its output.
    #[track_caller]
    pub fn sh(&self, service: &str, script: &str) -> String {
        finish(&mut self.command(&["exec", service, "sh", "-c", script]), script).ok()
    }

    pub fn prepare(&self, mut command: Command) -> Command {
        command
            .current_dir(self.dir.path())
            .env("KUBECONFIG", self.cluster.kubeconfig())
            .stdin(Stdio::null());
        if !self.binds.is_empty() {
            command.env("RKUBE_COMPOSE_BINDS", self.binds);
        }
        command
    }

    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = self.prepare(Command::new("timeout"));
        command.args(["--foreground", "-k", "5", "120", RKUBECTL, "compose"]).args(args);
        command
    }

    /// Runs `compose` with the words of `line`.
    pub fn compose(&self, line: &str) -> CommandOutput {
        finish(&mut self.command(&Vec::from_iter(line.split(' '))), line)
    }

    /// Runs a command that must succeed, and returns its progress output.
    #[track_caller]
    pub fn progress(&self, line: &str) -> String {
        let output = self.compose(line);
        assert_eq!(output.code, 0, "{output:?}");
        output.stderr
    }

    pub fn containers(&self) -> Vec<Value> {
        self.compose("ps -a --format json")
            .ok()
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    pub fn names(&self, kinds: &str) -> String {
        self.cluster
            .rkubectl(&[
                "get",
                kinds,
                "-n",
                self.name,
                "-l",
                "compose.rkube.dev/project",
                "-o",
                "name",
            ])
            .ok()
    }
}

impl Drop for Project<'_> {
    fn drop(&mut self) {
        self.cluster.rkubectl(&["delete", "namespace", self.name, "--wait=false"]);
    }
}

#[track_caller]
pub fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in:\n{text}");
    }
}
