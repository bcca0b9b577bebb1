//! Obtains the facts of a machine from its rkube.
//!
//! The module [`bare`] substitutes only for a program that does not exist. Any other failure is an error.

mod bare;

use super::ssh::Ssh;
use rkube_api::release;
use rkube_api::shell::quote;
use rkube_cli::error::Result;
use rkube_process::{manual, version};
use rkube_wire::machine::{FACTS_COMMAND, Facts, SettingRules};

/// Where a package installs the programs.
pub const PACKAGE_DIR: &str = "/usr/bin";
/// Where `rkube install` copies programs that are not from a package.
const LOCAL_DIR: &str = "/usr/local/bin";
/// What [`version_script`] prints for a missing program.
const ABSENT: &str = "absent";

/// If the machine has a service, the facts come from the program of that service, whose version defines the settings.
pub async fn read(ssh: &Ssh) -> Result<Facts> {
    for directory in [PACKAGE_DIR, LOCAL_DIR] {
        let Some(facts) = reported_by(ssh, directory).await? else { continue };
        let service_runs_another_program =
            facts.service.as_ref().is_some_and(|service| service.directory != directory);
        if !service_runs_another_program {
            return Ok(facts);
        }
    }
    // A unit that was written by hand may name a current rkube in any directory.
    let service = bare::service(ssh).await?;
    if let Some(service) = &service
        && let Some(facts) = reported_by(ssh, &service.directory).await?
    {
        return Ok(facts);
    }
    bare::facts(ssh, service).await
}

/// The rules of the rkube in a directory, which need not be installed.
pub async fn setting_rules(ssh: &Ssh, directory: &str) -> Result<SettingRules> {
    let facts = reported_by(ssh, directory).await?;
    let facts = facts.ok_or_else(|| ssh.error(&format!("{directory} has no rkube")))?;
    Ok(facts.setting_rules)
}

/// Fails if the version that a machine runs is more than one release behind the version `own`.
pub fn check_release(ssh: &Ssh, own: &str, running: &str) -> Result<()> {
    release::require_previous(own, running).map_err(|error| {
        ssh.error(&format!("{error}, as {} describes", manual::page("upgrade.md")))
    })
}

/// `None` if the directory has no rkube.
async fn reported_by(ssh: &Ssh, directory: &str) -> Result<Option<Facts>> {
    let program = quote(&format!("{directory}/rkube"));
    let output = ssh.run(&version_script(&program)).await?;
    if output.trim() == ABSENT {
        return Ok(None);
    }
    // The output is like `rkube 0.3.0 (85ef82b7c0de)`.
    check_release(ssh, version::RELEASE, output.split_whitespace().nth(1).unwrap_or_default())?;
    let output = ssh.run(&format!("{program} {FACTS_COMMAND}")).await?;
    serde_json::from_str(&output).map(Some).map_err(|error| {
        ssh.error(&format!("unexpected output of `rkube {FACTS_COMMAND}`: {error}"))
    })
}

/// Prints the version of a program, whose path is quoted, or [`ABSENT`].
fn version_script(program: &str) -> String {
    format!("if [ -e {program} ]; then {program} --version; else echo {ABSENT}; fi")
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_program_is_an_absence() {
        let dir = tempfile::tempdir().unwrap();
        let output_after = |setup: &str| {
            let mut shell = std::process::Command::new("sh");
            shell
                .current_dir(&dir)
                .args(["-ec", &format!("{setup}; {}", version_script("./rkube"))]);
            let output = shell.output().unwrap();
            output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
        };
        // The shell writes the program, because a file that this process has open for writing may be busy.
        let output_of = |body: &str| {
            output_after(&format!(
                "printf '%s\\n' '#!/bin/sh' {} >rkube; chmod +x rkube",
                quote(body)
            ))
        };
        assert_eq!(output_after("true").unwrap(), "absent\n");
        assert_eq!(output_of("echo warning >&2; echo rkube 0.3.0").unwrap(), "rkube 0.3.0\n");
        for failure in ["exit 1", "kill -KILL $$"] {
            assert_eq!(output_of(failure), None, "{failure}");
        }
        assert_eq!(output_after("chmod -x rkube"), None);
    }
}
