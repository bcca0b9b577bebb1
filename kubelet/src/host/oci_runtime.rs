//! Chooses the default OCI runtime of the managed containerd: crun where it works, because it starts containers faster,
//! and otherwise runc.
//!
//! containerd creates a container with the runtime of its sandbox, so a pod keeps its runtime when the choice changes.

use crate::host::cgroup::Cgroups;
use crate::host::files::read_optional_text;
use anyhow::{Context as _, Result, anyhow, bail};
use rkube_process::programs::{self, RUN_TIMEOUT, Version, parse_version};
use serde_json::json;
use std::ffi::OsStr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::{fmt, fs, io};
use tokio::process::Command;

/// The runtime handler for runc, which the managed containerd always has.
pub const RUNC_HANDLER: &str = "runc";
/// The oldest crun that was tested.
const MIN_CRUN: Version = (1, 8);
/// An older crun rejects version 1.2 of the OCI specification, which a containerd after 1.6 may use.
const MIN_CRUN_AFTER_CONTAINERD_1_6: Version = (1, 15);
/// The loaded profiles, each as `NAME (MODE)`.
const APPARMOR_PROFILES: &str = "/sys/kernel/security/apparmor/profiles";
/// The name of the trial container and of its cgroup.
const TRIAL: &str = "crun-trial";

/// The value of `--oci-runtime`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum OciRuntime {
    #[default]
    Auto,
    Crun,
    Runc,
}

impl fmt::Display for OciRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Auto => "auto",
            Self::Crun => "crun",
            Self::Runc => "runc",
        })
    }
}

/// The chosen runtime.
#[derive(Debug, PartialEq, Eq)]
pub enum Choice {
    /// crun, with its file.
    Crun(PathBuf),
    /// runc, with the reason.
    Runc(String),
}

impl OciRuntime {
    /// Applies the setting to `crun`, which yields crun's file or the reason why crun cannot be used.
    ///
    /// # Errors
    /// The setting requires crun, which cannot be used. The error states the cause and the remedy.
    pub async fn choose(self, crun: impl Future<Output = Result<PathBuf>>) -> Result<Choice> {
        if self == Self::Runc {
            return Ok(Choice::Runc("--oci-runtime=runc is set".into()));
        }
        match crun.await {
            Ok(file) => Ok(Choice::Crun(file)),
            Err(cause) if self == Self::Auto => Ok(Choice::Runc(format!("{cause:#}"))),
            Err(cause) => Err(anyhow!(
                "--oci-runtime=crun cannot be applied: {cause:#}; correct that, or remove the setting"
            )),
        }
    }
}

/// The file of the crun in `path`, if it suits the containerd there and this host's AppArmor. Otherwise the reason.
pub async fn find_crun(path: &OsStr) -> Result<PathBuf> {
    let file = programs::find(path, "crun").context("crun is not in PATH")?;
    let about = async |program| {
        let output = programs::run(path, program, &["--version"]).await;
        output.with_context(|| format!("`{program} --version` failed"))
    };
    let (crun, containerd) = tokio::try_join!(about("crun"), about("containerd"))?;
    check_release(&crun, &containerd)?;
    check_profiles(&read_optional_text(APPARMOR_PROFILES)?)?;
    std::path::absolute(file).context("failed to locate crun")
}

/// Checks crun by the output of `--version` of both programs.
fn check_release(crun: &str, containerd: &str) -> Result<()> {
    let version = |output: &str| output.split_whitespace().find_map(parse_version);
    let (major, minor) = match version(containerd) {
        Some((1, ..=6)) => MIN_CRUN,
        _ => MIN_CRUN_AFTER_CONTAINERD_1_6,
    };
    if version(crun) < Some((major, minor)) {
        bail!("this containerd needs crun {major}.{minor} or later");
    }
    // Such a build would not confine containers as their pods specify.
    match ["+SECCOMP", "+CAP"].into_iter().find(|feature| !crun.contains(feature)) {
        Some(feature) => Err(anyhow!("crun was built without {feature}")),
        None => Ok(()),
    }
}

/// Under `no_new_privs`, crun stacks a container's profile onto its own, and containerd's profile denies all signals to
/// that combined name.
fn check_profiles(profiles: &str) -> Result<()> {
    if profiles.lines().any(|profile| profile.starts_with("crun (")) {
        bail!(
            "crun has an AppArmor profile, under which the processes of a container without new privileges cannot \
             signal each other"
        );
    }
    Ok(())
}

/// Creates and deletes a container with `crun`, in the temporary directory `dir` and a cgroup below `cgroup_root`.
pub async fn try_crun(crun: &Path, dir: &Path, cgroup_root: &str) -> Result<()> {
    let cgroups = Cgroups::detect()?;
    cgroups.vacate_root()?;
    let cgroup = format!("{}/{TRIAL}", cgroup_root.trim_end_matches('/'));
    // Removing the cgroup kills the container, also one that a killed agent left.
    let remove = || cgroups.remove(&cgroup).and(crate::pod::volumes::remove(dir));
    let created = async {
        remove()?;
        write_bundle(dir, &cgroup)?;
        create(crun, dir).await
    };
    let created = created.await;
    created.and(remove()).context("crun failed to create a container")
}

/// Writes a container that uses what differs between hosts: namespaces, mounts, a limit and device rules.
fn write_bundle(dir: &Path, cgroup: &str) -> io::Result<()> {
    fs::create_dir_all(dir.join("rootfs"))?;
    // The container never starts, so its program only has to exist.
    fs::File::options().write(true).create_new(true).mode(0o755).open(dir.join("rootfs/init"))?;
    let mount = |kind, at| json!({"type": kind, "source": kind, "destination": at});
    let spec = json!({
        "ociVersion": "1.0.2",
        "root": {"path": "rootfs"},
        "process": {"cwd": "/", "args": ["/init"]},
        "mounts": [mount("proc", "/proc"), mount("tmpfs", "/dev")],
        "linux": {
            "namespaces": [{"type": "mount"}, {"type": "pid"}],
            "cgroupsPath": cgroup,
            "resources": {"cpu": {"shares": 1024}, "devices": [{"allow": false, "access": "rwm"}]},
        },
    });
    fs::write(dir.join("config.json"), spec.to_string())
}

async fn create(crun: &Path, dir: &Path) -> io::Result<()> {
    // The container inherits the standard streams, so a pipe would stay open.
    let log = dir.join("log");
    let mut command = Command::new(crun);
    command.arg("--root").arg(dir.join("state")).args(["create", TRIAL]).current_dir(dir);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(fs::File::create(&log)?);
    // With this variable, crun would relay the container's notifications to systemd.
    command.env_remove("NOTIFY_SOCKET").kill_on_drop(true);
    let status = tokio::time::timeout(RUN_TIMEOUT, command.status()).await??;
    let output = std::process::Output { status, stdout: Vec::new(), stderr: fs::read(log)? };
    if status.success() {
        Ok(())
    } else {
        Err(io::Error::other(rkube_process::child::failure(&output)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;
    use std::assert_matches;

    #[tokio::test]
    async fn auto_falls_back_to_runc_and_a_forced_crun_fails() {
        let works = || async { Ok(PathBuf::from("/bin/crun")) };
        let fails = || async { Err(anyhow!("it is broken")) };
        for setting in [OciRuntime::Auto, OciRuntime::Crun] {
            assert_eq!(setting.choose(works()).await.unwrap(), Choice::Crun("/bin/crun".into()));
        }
        assert_eq!(
            OciRuntime::Auto.choose(fails()).await.unwrap(),
            Choice::Runc("it is broken".into())
        );
        let error = OciRuntime::Crun.choose(fails()).await.error_text();
        assert!(
            error.starts_with("--oci-runtime=crun cannot be applied: it is broken;"),
            "{error}"
        );
        let forced = OciRuntime::Runc.choose(async { panic!("crun is examined") }).await;
        assert_matches!(forced, Ok(Choice::Runc(_)));
    }

    #[test]
    fn crun_must_suit_containerd_and_confine_containers() {
        let all = "+SELINUX +CAP +SECCOMP +EBPF";
        for (crun, features, containerd, error) in [
            ("1.8.1", all, "1.6.20~ds1", None),
            ("1.27", all, "v2.1.4", None),
            ("0.17", all, "1.6.20~ds1", Some("this containerd needs crun 1.8 or later")),
            ("1.14.1", all, "v1.7.24", Some("this containerd needs crun 1.15 or later")),
            ("1.8.1", all, "unknown", Some("this containerd needs crun 1.15 or later")),
            ("1.27", "+CAP +EBPF", "v2.1.4", Some("crun was built without +SECCOMP")),
        ] {
            let checked = check_release(
                &format!("crun version {crun}\nspec: 1.0.0\n{features}\n"),
                &format!("containerd github.com/containerd/containerd/v2 {containerd}"),
            );
            assert_eq!(
                checked.err().map(|error| error.to_string()).as_deref(),
                error,
                "crun {crun}, containerd {containerd}"
            );
        }
    }

    #[test]
    fn crun_must_have_no_apparmor_profile() {
        let others = "runc (unconfined)\ncri-containerd.apparmor.d (enforce)\ncrunch (enforce)\n";
        check_profiles("").unwrap();
        check_profiles(others).unwrap();
        let error = check_profiles(&format!("{others}crun (unconfined)\n")).error_text();
        assert!(error.starts_with("crun has an AppArmor profile"), "{error}");
    }

    #[tokio::test]
    async fn missing_crun_is_the_reason() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(find_crun(dir.path().as_os_str()).await.error_text(), "crun is not in PATH");
    }
}
