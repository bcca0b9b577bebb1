//! What a machine has installed, and the commands that run on it.

use super::facts::{self, PACKAGE_DIR};
use super::ssh::{Login, Ssh};
use rkube_api::authority::ca_hashes;
use rkube_api::shell::quote;
use rkube_cli::error::{Error, Result};
use rkube_wire::backups::RESTORE_RECORD;
use rkube_wire::machine::{Facts, RestoreRecord, Role};
use serde::de::DeserializeOwned;

/// Prints the architecture, the init system and the package manager on one line each. It needs no rkube.
const PLATFORM_SCRIPT: &str = "[ \"$(getconf LONG_BIT)\" != 32 ] || printf '32-bit '; uname -m; \
    if [ -d /run/systemd/system ]; then echo systemd; else echo; fi; \
    command -v apt-get || command -v dnf || echo";

pub struct Machine {
    pub ssh: Ssh,
    /// As `uname -m` prints it. It begins with `32-bit` for such a system, which may have a 64-bit kernel.
    pub architecture: String,
    /// The path of apt-get or dnf, or empty.
    pub package_manager: String,
    /// The state of its installation at the time of the connection.
    pub facts: Facts,
}

/// Joins the words of a command for the shell.
pub fn words(command: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    Vec::from_iter(command.into_iter().map(|word| quote(word.as_ref()))).join(" ")
}

/// Whether two bundles have a CA in common. During a rotation, a bundle has two.
pub fn is_same_cluster(first_bundle: &str, second_bundle: &str) -> bool {
    let second_hashes = ca_hashes(second_bundle);
    ca_hashes(first_bundle).split(',').any(|hash| !hash.is_empty() && second_hashes.contains(hash))
}

/// Reports the errors of all machines, not only of the first.
pub fn collect_results<T>(results: impl IntoIterator<Item = Result<T>>) -> Result<Vec<T>> {
    let mut values = Vec::new();
    let mut errors = Vec::new();
    for result in results {
        match result {
            Ok(value) => values.push(value),
            Err(error) => errors.push(error),
        }
    }
    Error::collect(errors)?;
    Ok(values)
}

/// Adds to an error that it occurred during the checks.
pub fn unchanged(error: Error) -> Error {
    match error {
        Error::Exit(_) => error,
        _ => Error::Plain(format!("{error}\nNothing was changed.")),
    }
}

impl Machine {
    pub async fn connect(login: &Login, destination: &str) -> Result<Self> {
        Self::examine(login.connect(destination).await?).await
    }

    pub async fn connect_all(
        login: &Login,
        destinations: impl Iterator<Item = &str>,
    ) -> Result<Vec<Self>> {
        let mut results = Vec::new();
        for destination in destinations {
            match Machine::connect(login, destination).await {
                Err(error @ Error::Exit(_)) => return Err(error),
                result => results.push(result),
            }
        }
        collect_results(results)
    }

    async fn examine(ssh: Ssh) -> Result<Self> {
        let output = ssh.run(PLATFORM_SCRIPT).await?;
        let [architecture, init_system, package_manager] = Vec::from_iter(output.lines())[..]
        else {
            return Err(ssh.error("unexpected output of the shell"));
        };
        if init_system.is_empty() {
            return Err(ssh.error(&format!(
                "it has no systemd; {} describes the installation by hand",
                rkube_process::manual::page("install.md")
            )));
        }
        let facts = facts::read(&ssh).await?;
        Ok(Machine {
            ssh,
            architecture: architecture.into(),
            package_manager: package_manager.into(),
            facts,
        })
    }

    pub async fn write_restore_record(&self, record: &RestoreRecord) -> Result<()> {
        let dir = quote(&self.facts.data_dir);
        let file = format!("{dir}/{RESTORE_RECORD}");
        let content = serde_json::json!(record).to_string();
        // An interrupted connection ends the input too, so the size is checked before the file is replaced.
        let script = format!(
            "umask 077; mkdir -p {dir}; cat >{file}.new; [ $(wc -c <{file}.new) = {} ]; sync {file}.new; mv {file}.new {file}",
            content.len()
        );
        self.ssh.feed(&script, content.as_bytes()).await.map(drop)
    }

    /// The name of its node and member.
    pub fn name(&self) -> &str {
        &self.facts.name
    }

    /// The ID of the rehearsal to which it belongs.
    pub fn rehearsal(&self) -> Option<&str> {
        let record = self.facts.restore.as_ref()?;
        record.is_rehearsal.then_some(&record.id)
    }

    /// `None` if the service is not installed.
    pub fn role(&self) -> Option<Role> {
        self.facts.service.as_ref().map(|service| service.role)
    }

    pub fn has_service(&self) -> bool {
        self.facts.service.is_some()
    }

    /// Whether its data directory has the state of a member or a node. Each keeps the CA of its cluster there.
    pub fn has_cluster_data(&self) -> bool {
        !self.facts.authority.is_empty()
    }

    /// The script that runs the installed `rkube` or `rkubectl`, which is the first word.
    pub fn command(&self, command: &[&str]) -> String {
        match &self.facts.service {
            Some(service) => self.command_in(&service.directory, command),
            None => self.command_in(PACKAGE_DIR, command),
        }
    }

    /// Like [`Self::command`], with the programs in another directory.
    pub fn command_in(&self, programs: &str, command: &[&str]) -> String {
        let data = quote(&self.facts.data_dir);
        format!(
            "env RKUBE_DATA_DIR={data} KUBECONFIG={data}/admin.kubeconfig {}/{}",
            quote(programs),
            words(command)
        )
    }

    pub async fn run(&self, command: &[&str]) -> Result<String> {
        self.ssh.run(&self.command(command)).await
    }

    /// Parses the JSON that a command has printed.
    pub fn parse<T: DeserializeOwned>(&self, output: &str) -> Result<T> {
        serde_json::from_str(output)
            .map_err(|error| self.ssh.error(&format!("unexpected output of a command: {error}")))
    }

    /// Fails unless this is the machine of that name in a member's cluster. An address may have passed to another one.
    pub fn check_identity(&self, name: &str, member: &Machine) -> Result<()> {
        if self.name() != name {
            return Err(self.ssh.error(&format!(
                "its name is {}, not {name}; if only its host name has changed, set node-name in /etc/rkube/config.yaml",
                self.name()
            )));
        }
        self.check_data_owner(&member.facts.authority, self.rehearsal() == member.rehearsal())
    }

    /// Fails if the data directory belongs to another cluster than the one with this CA. A rehearsal has the CA of its
    /// original, so `is_same_copy` distinguishes the two.
    pub fn check_data_owner(&self, authority: &str, is_same_copy: bool) -> Result<()> {
        if !self.has_cluster_data() {
            return Ok(());
        }
        let is_other_cluster = !is_same_cluster(&self.facts.authority, authority);
        if !is_other_cluster && is_same_copy {
            return Ok(());
        }
        let owner = match self.rehearsal() {
            Some(_) => DataOwner::Rehearsal,
            None if is_other_cluster => DataOwner::OtherCluster,
            None => DataOwner::Original,
        };
        Err(self.ssh.error(&owner.describe(&self.facts.data_dir, self.has_service())))
    }
}

/// The cluster whose data keeps a machine from being used.
#[derive(Clone, Copy)]
enum DataOwner {
    Rehearsal,
    /// The cluster of which the present one is a rehearsal.
    Original,
    OtherCluster,
}

impl DataOwner {
    /// The remedy deletes no data that a site may still depend on.
    fn describe(self, dir: &str, has_service: bool) -> String {
        let cleanup = format!("rkube cleanup --delete-data --yes --data-dir {}", quote(dir));
        let deletion = if has_service { "rkube uninstall --delete-data" } else { &cleanup };
        let owner = match self {
            DataOwner::Rehearsal => {
                format!(
                    "a rehearsal, which is another cluster; to delete it, run `{deletion}` there"
                )
            }
            DataOwner::Original => {
                "the original cluster, which is another cluster; a rehearsal needs spare machines"
                    .into()
            }
            DataOwner::OtherCluster if has_service => "another cluster".into(),
            DataOwner::OtherCluster => {
                format!(
                    "another cluster; if its volumes are no longer needed, run `{deletion}` there"
                )
            }
        };
        format!("{dir} has the data of {owner}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedy_for_foreign_data_works_without_the_service_and_spares_a_site() {
        let cleanup = Some("rkube cleanup --delete-data --yes --data-dir /data");
        for (owner, has_service, expected) in [
            (DataOwner::Rehearsal, false, cleanup),
            (DataOwner::Rehearsal, true, Some("rkube uninstall --delete-data")),
            (DataOwner::OtherCluster, false, cleanup),
            (DataOwner::OtherCluster, true, None),
            (DataOwner::Original, false, None),
        ] {
            let message = owner.describe("/data", has_service);
            assert_eq!(message.split('`').nth(1), expected, "{message}");
        }
    }
}
