//! A real Docker Engine, with its own namespaces, socket and files, and without a route out.

use crate::namespaces::unshare;
use crate::process::{append_to_log, kill_and_reap, read_log, spawn_with_log};
use crate::run::{eventually, run};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

/// The variable with the directory that `tests/docker/fetch.sh` has filled.
pub const PACKAGES_VARIABLE: &str = "RKUBE_DOCKER";

pub struct Engine {
    packages: PathBuf,
    dir: tempfile::TempDir,
    /// The process `unshare`.
    child: Child,
}

impl Engine {
    /// Starts the engine, and waits until it serves requests.
    pub fn start(packages: &Path) -> Self {
        let packages = packages.canonicalize().expect("the packages of `make docker-engine`");
        let dir = tempfile::Builder::new().prefix("rkube-docker-").tempdir().expect("a directory");
        std::fs::create_dir(dir.path().join("client")).expect("a directory");
        let plugins = packages.join("usr/libexec/docker/cli-plugins");
        std::os::unix::fs::symlink(plugins, dir.path().join("client/cli-plugins")).expect("a link");
        let log = dir.path().join("log");
        let path = format!("{}/usr/sbin:/usr/sbin:/usr/bin:/sbin:/bin", packages.display());
        let mut command = unshare();
        command.args([
            "env",
            "-i",
            &format!("PATH={path}"),
            "sh",
            "-c",
            include_str!("docker.sh"),
            "sh",
        ]);
        command.arg(dir.path()).arg(cgroup_of(dir.path()));
        let child = spawn_with_log(&mut command, append_to_log(&log));
        let mut engine = Engine { packages, dir, child };
        eventually("Docker Engine starts", 60, || {
            let log = read_log(&log);
            assert!(engine.child.try_wait().expect("a child").is_none(), "{log}");
            log.contains("API listen on").then_some(())
        });
        engine
    }

    /// The words of a command line that runs Docker's client for this engine.
    pub fn client_words(&self) -> [String; 5] {
        let dir = self.dir.path().display();
        [
            format!("{}/usr/bin/docker", self.packages.display()),
            "--host".into(),
            format!("unix://{dir}/docker.sock"),
            "--config".into(),
            format!("{dir}/client"),
        ]
    }

    /// The ancestor of all its processes, which is in its network namespace.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn client(&self) -> Command {
        let [program, arguments @ ..] = self.client_words();
        let mut command = Command::new(program);
        command.args(arguments);
        command
    }
}

fn cgroup_of(dir: &Path) -> &str {
    dir.file_name().and_then(|name| name.to_str()).expect("a name")
}

impl Drop for Engine {
    /// The kernel kills all processes in the namespaces, whose cgroups can be removed soon after.
    fn drop(&mut self) {
        kill_and_reap(&mut self.child);
        let pattern = format!("*/{}*", cgroup_of(self.dir.path()));
        let delete =
            ["/sys/fs/cgroup", "-ignore_readdir_race", "-type", "d", "-path", &pattern, "-delete"];
        let deadline = Instant::now() + Duration::from_secs(10);
        while run("find", &delete).code != 0 && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}
