//! Obtains the facts of a machine from its rkube.
//!
//! The frozen [`legacy`] module substitutes only for a program that does not exist, or that rejects the subcommand as unknown.
//! Any other failure is an error, because the frozen rules would silently omit the settings of later versions.

pub(super) mod legacy;

use super::ssh::Ssh;
use rkube_cli::error::Result;
use rkube_why::remedy::quote;
use rkube_wire::machine::{FACTS_COMMAND, Facts, SettingRules};

/// Where a package installs the programs.
pub const PACKAGE_DIR: &str = "/usr/bin";
/// Where `rkube install` copies programs that are not from a package.
const LOCAL_DIR: &str = "/usr/local/bin";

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
    let service = legacy::service(ssh).await?;
    if let Some(service) = &service
        && let Some(facts) = reported_by(ssh, &service.directory).await?
    {
        return Ok(facts);
    }
    legacy::facts(ssh, service).await
}

/// The rules of the rkube in a directory, which need not be installed.
pub async fn setting_rules(ssh: &Ssh, directory: &str) -> Result<SettingRules> {
    match reported_by(ssh, directory).await? {
        Some(facts) => Ok(facts.setting_rules),
        None => Ok(legacy::setting_rules()),
    }
}

/// `None` if the directory has no rkube, or one that lacks the subcommand.
async fn reported_by(ssh: &Ssh, directory: &str) -> Result<Option<Facts>> {
    let output = ssh.run(&script(directory)).await?;
    serde_json::from_str(&output).map_err(|error| {
        ssh.error(&format!("unexpected output of `rkube {FACTS_COMMAND}`: {error}"))
    })
}

/// Prints the facts, or `null` for a definite absence. The message and the exit code 2 are those of clap.
fn script(directory: &str) -> String {
    let program = quote(&format!("{directory}/rkube"));
    format!(
        "if [ ! -e {program} ]; then echo null; exit; fi; code=0; \
         {{ errors=$(NO_COLOR=1 {program} {FACTS_COMMAND} 2>&1 >&3) || code=$?; }} 3>&1; \
         case $code:$errors in 0:*) ;; 2:*\"unrecognized subcommand '{FACTS_COMMAND}'\"*) echo null ;; \
         *) printf '%s\\n' \"$errors\" >&2; exit $code ;; esac"
    )
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_program_or_subcommand_is_an_absence() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().to_str().unwrap();
        let output_after = |setup: &str| {
            let mut shell = std::process::Command::new("sh");
            shell.current_dir(directory).args(["-ec", &format!("{setup}; {}", script(directory))]);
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
        assert_eq!(output_after("true").unwrap(), "null\n");
        let unknown = "echo \"error: unrecognized subcommand 'machine-facts'\" >&2; exit 2";
        assert_eq!(output_of(unknown).unwrap(), "null\n");
        assert_eq!(output_of("echo warning >&2; echo {}").unwrap(), "{}\n");
        for failure in ["exit 1", "echo 'error: invalid value' >&2; exit 2", "kill -KILL $$"] {
            assert_eq!(output_of(failure), None, "{failure}");
        }
        assert_eq!(output_after("chmod -x rkube"), None);
    }
}
