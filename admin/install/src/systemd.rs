//! The systemd unit and queries about its state.

use crate::args::Role;
use anyhow::{Context, Result, ensure};
use rkube_process::oom::SCORE_ADJUSTMENT;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;

pub const UNIT_FILE: &str = "/etc/systemd/system/rkube.service";
pub const ENVIRONMENT_FILE: &str = "/etc/rkube/environment";

/// Whether systemd is this machine's init system.
pub fn is_running() -> bool {
    Path::new("/run/systemd/system").exists()
}

/// Returns the text of a unit that runs `command`.
pub fn unit(command: &str) -> String {
    format!(
        "# Written by rkube install, and rewritten by rkube upgrade. For changes: systemctl edit rkube
[Unit]
Description=rkube
Documentation=man:rkube(1)
Wants=network-online.target
After=network-online.target remote-fs.target containerd.service
StartLimitIntervalSec=0

[Service]
Type=exec
EnvironmentFile=-{ENVIRONMENT_FILE}
ExecStart={command}
Restart=always
RestartSec=3
# At a shutdown it ends its pods first; see --shutdown-grace.
TimeoutStopSec=660
# Containers outlive a restart, and one that is short of memory is no reason for one.
KillMode=process
OOMPolicy=continue
OOMScoreAdjust={SCORE_ADJUSTMENT}
Delegate=yes
LimitNOFILE=1048576
TasksMax=infinity

[Install]
WantedBy=multi-user.target
"
    )
}

/// Returns the command that the installed unit runs, or `None` if no unit is installed.
fn installed_command() -> Result<Option<String>> {
    let unit = match std::fs::read_to_string(UNIT_FILE) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        result => result.with_context(|| format!("failed to read {UNIT_FILE}"))?,
    };
    Ok(unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).map(String::from))
}

/// Returns the role that the installed unit runs, or `None` if no unit is installed.
pub fn role() -> Option<Role> {
    let command = installed_command().ok()??;
    let verb = command.split(' ').nth(1)?;
    [Role::Server, Role::Agent].into_iter().find(|role| role.name() == verb)
}

/// Returns the directory of the `rkube` that the installed unit runs, and its role. Unlike [`role`], this fails if the unit
/// is unreadable, and also reports a service whose arguments were edited.
pub fn service_directory_and_role() -> Result<Option<(String, Role)>> {
    let Some(command) = installed_command()? else { return Ok(None) };
    let Some((directory, arguments)) = command.split_once("/rkube ") else { return Ok(None) };
    let role = if arguments.starts_with("server") { Role::Server } else { Role::Agent };
    Ok(Some((directory.into(), role)))
}

/// Runs `systemctl` and returns its output. Does nothing on a machine without systemd.
pub fn systemctl(args: &[&str]) -> Result<String> {
    if is_running() { output("systemctl", args) } else { Ok(String::new()) }
}

/// Fails with the tail of the service's log if the service has exited since it was started.
pub fn check_alive() -> Result<()> {
    let state = systemctl(&["show", "--property=SubState,NRestarts", "rkube"])?;
    ensure!(
        state.lines().all(|line| ["SubState=running", "NRestarts=0"].contains(&line)),
        "the service has exited; systemd keeps restarting it until you run `rkube stop`:\n{}",
        log_tail()?
    );
    Ok(())
}

/// Returns the last lines of the service's log.
pub fn log_tail() -> Result<String> {
    output("journalctl", &["--sync"])?;
    output("journalctl", &["--identifier=rkube", "--lines=5", "--output=cat"])
}

fn output(program: &str, args: &[&str]) -> Result<String> {
    let ran = Command::new(program)
        .args(args)
        .output()
        .with_context(|| format!("failed to run {program}"))?;
    ensure!(
        ran.status.success(),
        "{program} {} failed: {}",
        args.join(" "),
        rkube_process::child::failure(&ran)
    );
    Ok(String::from_utf8_lossy(&ran.stdout).trim().to_owned())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_unit_is_protected_from_the_oom_killer() {
        assert!(super::unit("rkube agent").contains("\nOOMScoreAdjust=-999\n"));
    }
}
