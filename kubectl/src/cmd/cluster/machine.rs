//! What a machine has installed, and the commands that run on it.

use super::restore_record::RestoreRecord;
use super::ssh::{Login, Ssh};
use rkube_api::authority::ca_hashes;
use rkube_kubectl_core::error::{Error, Result};
use rkube_why::remedy::quote;
use rkube_wire::backups::RESTORE_RECORD;
use serde::de::DeserializeOwned;
use serde_json::Value;

const PROBE: &str = r#"uname -m; uname -n; if [ -d /run/systemd/system ]; then echo systemd; else echo; fi; \
    echo "$(command -v apt-get || command -v dnf)"; \
    echo "$(sed -n 's/^ExecStart=//p' /etc/systemd/system/rkube.service 2>/dev/null)"; \
    cat /etc/rkube/config.yaml 2>/dev/null || true"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Server,
    Agent,
}

impl Role {
    pub fn name(self) -> &'static str {
        if self == Role::Server { "server" } else { "agent" }
    }
}

pub struct Machine {
    pub ssh: Ssh,
    /// The name of its node and member.
    pub name: String,
    /// As `uname -m` prints it.
    pub architecture: String,
    /// The path of apt-get or dnf, or empty.
    pub package_manager: String,
    /// The directory of the installed service's programs, and its role.
    pub service: Option<(String, Role)>,
    /// The content of its configuration file.
    pub settings: Value,
    /// The CAs of the cluster whose data it has.
    pub authority: String,
    /// `None` unless its cluster stems from `cluster restore`.
    pub restore: Option<RestoreRecord>,
}

/// Joins the words of a command for the shell.
pub fn words(all: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    Vec::from_iter(all.into_iter().map(|word| quote(word.as_ref()))).join(" ")
}

/// Whether two bundles have a CA in common. During a rotation, a bundle has two.
pub fn is_same_cluster(one: &str, other: &str) -> bool {
    let other = ca_hashes(other);
    ca_hashes(one).split(',').any(|hash| !hash.is_empty() && other.contains(hash))
}

/// Reports the errors of all machines, not only of the first.
pub fn all<T>(results: impl IntoIterator<Item = Result<T>>) -> Result<Vec<T>> {
    let mut errors = Vec::new();
    let values = results
        .into_iter()
        .filter_map(|one| one.map_err(|error| errors.push(error)).ok())
        .collect();
    Error::collect(errors).map(|()| values)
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
        all(results)
    }

    async fn examine(ssh: Ssh) -> Result<Self> {
        let output = ssh.run(&PROBE.replace("\\\n", "")).await?;
        let [architecture, host, init, manager, command, config] =
            output.splitn(6, '\n').collect::<Vec<_>>()[..]
        else {
            return Err(ssh.error("unexpected output of the shell"));
        };
        if init.is_empty() {
            return Err(
                ssh.error("it has no systemd; docs/install.md describes the installation by hand")
            );
        }
        let settings = rkube_api::yaml::parse_value(config.trim_start_matches('\u{feff}'));
        let settings =
            settings.map_err(|error| ssh.error(&format!("/etc/rkube/config.yaml: {error}")))?;
        let service = command.split_once("/rkube ").map(|(dir, arguments)| {
            (
                dir.to_owned(),
                if arguments.starts_with("server") { Role::Server } else { Role::Agent },
            )
        });
        let mut machine = Machine {
            name: settings["node-name"].as_str().map_or_else(|| host.to_lowercase(), Into::into),
            architecture: architecture.into(),
            package_manager: manager.into(),
            authority: String::new(),
            restore: None,
            service,
            settings,
            ssh,
        };
        let dir = quote(machine.data_dir());
        let read = format!(
            "cat {dir}/{RESTORE_RECORD} 2>/dev/null || true; echo; cat {dir}/server/pki/ca.crt {dir}/agent/pki/ca.crt 2>/dev/null || true"
        );
        let output = machine.ssh.run(&read).await?;
        let (record, authority) = output.split_once('\n').unwrap_or_default();
        machine.authority = authority.into();
        if !record.is_empty() {
            let invalid =
                |error| machine.ssh.error(&format!("{dir}/{RESTORE_RECORD} is invalid: {error}"));
            machine.restore = Some(serde_json::from_str(record).map_err(invalid)?);
        }
        Ok(machine)
    }

    pub async fn write_record(&self, record: &RestoreRecord) -> Result<()> {
        let dir = quote(self.data_dir());
        let file = format!("{dir}/{RESTORE_RECORD}");
        let content = serde_json::json!(record).to_string();
        // An interrupted connection also ends the input.
        let script = format!(
            "umask 077; mkdir -p {dir}; cat >{file}.new; [ $(wc -c <{file}.new) = {} ]; sync {file}.new; mv {file}.new {file}",
            content.len()
        );
        self.ssh.feed(&script, content.as_bytes()).await.map(drop)
    }

    /// The ID of the rehearsal to which it belongs.
    pub fn rehearsal(&self) -> Option<&str> {
        self.restore.as_ref().filter(|record| record.is_rehearsal).map(|record| &*record.id)
    }

    pub fn data_dir(&self) -> &str {
        self.settings["data-dir"].as_str().unwrap_or("/var/lib/rkube")
    }

    pub fn role(&self) -> Option<Role> {
        self.service.as_ref().map(|(_, role)| *role)
    }

    /// The script that runs the installed `rkube` or `rkubectl`, which is the first word.
    pub fn command(&self, command: &[&str]) -> String {
        self.command_in(self.service.as_ref().map_or("/usr/bin", |(dir, _)| dir), command)
    }

    /// Like [`Self::command`], with the programs in another directory.
    pub fn command_in(&self, programs: &str, command: &[&str]) -> String {
        let data = quote(self.data_dir());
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
        if self.name != name {
            return Err(self.ssh.error(&format!(
                "its name is {}, not {name}; if only its host name has changed, set node-name in /etc/rkube/config.yaml",
                self.name
            )));
        }
        self.check_data_owner(&member.authority, self.rehearsal() == member.rehearsal())
    }

    /// Fails if the data directory belongs to another cluster than the one with this CA. A rehearsal has the CA of its
    /// original, so `is_same_copy` tells those apart.
    pub fn check_data_owner(&self, authority: &str, is_same_copy: bool) -> Result<()> {
        if self.authority.is_empty() {
            return Ok(());
        }
        let dir = self.data_dir();
        if !is_same_cluster(&self.authority, authority) {
            return Err(self.ssh.error(&format!("{dir} has the data of another cluster")));
        }
        if !is_same_copy {
            let owner =
                if self.rehearsal().is_some() { "a rehearsal" } else { "the original cluster" };
            return Err(self
                .ssh
                .error(&format!("{dir} has the data of {owner}, which is another cluster")));
        }
        Ok(())
    }
}
