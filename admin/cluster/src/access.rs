//! The secrets with which a machine reaches a backup location.

use super::machine::{Machine, words};
use super::passphrase;
use rkube_cli::error::{Error, Result};

pub const PASSPHRASE: &str = "/etc/rkube/backup-passphrase";
pub const ENVIRONMENT: &str = "/etc/rkube/environment";
/// A regular expression for the start of a line in [`ENVIRONMENT`].
const ANY_CREDENTIAL: &str = "(RKUBE_VOLUMES_)?AWS_";
const REQUIRED_VARIABLES: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
const REGION: &str = "AWS_REGION";
/// The credentials that nodes get instead, if they are set.
const VOLUME_VARIABLES: [&str; 2] =
    ["RKUBE_VOLUMES_AWS_ACCESS_KEY_ID", "RKUBE_VOLUMES_AWS_SECRET_ACCESS_KEY"];

#[derive(Clone)]
pub struct Access {
    pub location: String,
    pub passphrase: String,
    /// The lines for the service's environment.
    credentials: String,
}

impl Access {
    /// With the credentials of this shell, and without a passphrase yet.
    pub fn from_environment(location: &str) -> Result<Self> {
        Ok(Access {
            location: location.into(),
            passphrase: String::new(),
            credentials: credentials(location)?,
        })
    }

    /// Reads the secrets of a member that has scheduled backups.
    pub async fn of(member: &Machine) -> Result<Self> {
        let passphrase = passphrase::read_from(member).await?;
        let read_credentials =
            format!("grep -E '^{ANY_CREDENTIAL}' {ENVIRONMENT} 2>/dev/null || true");
        Ok(Access {
            location: rkube_why::object::plain(&member.facts.settings["backup-to"]),
            passphrase: passphrase.ok_or_else(|| member.ssh.error("it has no passphrase file"))?,
            credentials: member.ssh.run(&read_credentials).await?,
        })
    }

    /// Runs a script while the directory `$new`, in memory, has the files `passphrase` and `environment`.
    async fn with_files(&self, machine: &Machine, script: &str) -> Result<String> {
        let mut replaced_variables = Vec::new();
        for line in self.credentials.lines() {
            if let Some((variable, _)) = line.split_once('=') {
                replaced_variables.push(variable);
            }
        }
        // A former region must not apply to new credentials that have none.
        replaced_variables.push(REGION);
        let replaced = replaced_variables.join("|");
        let print_kept_variables = if self.credentials.is_empty() {
            format!("cat {ENVIRONMENT} 2>/dev/null || true")
        } else {
            format!("grep -vE '^({replaced})=' {ENVIRONMENT} 2>/dev/null || true")
        };
        let script = format!(
            "umask 077; new=$(mktemp -d /run/rkube-secrets.XXXXXX); trap 'rm -r $new' EXIT; trap 'exit 1' HUP PIPE TERM; \
             read_line() {{ IFS= read -r line; printf '%s\\n' \"$line\"; }}; read_line >$new/passphrase; \
             {{ {print_kept_variables}; echo; cat; }} | sed '/^$/d' >$new/environment; {script}"
        );
        let input = format!("{}\n{}", self.passphrase, self.credentials);
        machine.ssh.feed(&script, input.as_bytes()).await
    }

    /// Runs a subcommand of `rkube backup`, in the environment that the service would have.
    pub async fn run(&self, machine: &Machine, command: &str) -> Result<String> {
        // Files carry the output, because SELinux may forbid passing sshd's pipes to systemd.
        let command = words([command]);
        let script = format!(
            "printf '%s\\n' {command} >$new/script; touch $new/out $new/err; code=0; \
             systemd-run --quiet --wait --collect --property=EnvironmentFile=$new/environment \
             env RKUBE_BACKUP_PASSPHRASE_FILE=$new/passphrase sh -c \"sh $new/script >$new/out 2>$new/err\" || code=$?; \
             cat $new/out; cat $new/err >&2; exit $code"
        );
        self.with_files(machine, &script).await
    }

    /// Writes the service's files.
    pub async fn store(&self, member: &Machine) -> Result<()> {
        let script = format!(
            "cp $new/passphrase {PASSPHRASE}.new; cp $new/environment {ENVIRONMENT}.new; sync {PASSPHRASE}.new {ENVIRONMENT}.new; \
             mv {PASSPHRASE}.new {PASSPHRASE}; mv {ENVIRONMENT}.new {ENVIRONMENT}"
        );
        self.with_files(member, &script).await.map(drop)
    }
}

/// Deletes what [`Access::store`] has written to a machine. Returns whether a passphrase is elsewhere on it.
pub async fn delete_secrets(machine: &Machine) -> Result<bool> {
    let script = format!(
        "rm -f {PASSPHRASE}; if [ -e {ENVIRONMENT} ]; then sed -i -E '/^{ANY_CREDENTIAL}/d' {ENVIRONMENT}; \
         [ -s {ENVIRONMENT} ] || rm {ENVIRONMENT}; fi; rmdir /etc/rkube 2>/dev/null || true"
    );
    machine.ssh.run(&script).await?;
    let passphrase_file = machine.facts.settings["backup-passphrase-file"].as_str();
    Ok(passphrase_file.is_some_and(|file| file != PASSPHRASE))
}

/// The lines for the service's environment.
fn credentials(location: &str) -> Result<String> {
    if location.starts_with('/') {
        return Ok(String::new());
    }
    if !location.contains("://") {
        return Err(Error::msg("the location must be a URL, or an absolute path on the machines"));
    }
    let is_set = |name: &str| std::env::var_os(name).is_some();
    if is_set("AWS_SESSION_TOKEN") {
        return Err(Error::msg(
            "AWS_SESSION_TOKEN is set, so the credentials would expire; use permanent ones",
        ));
    }
    let mut names = Vec::from(REQUIRED_VARIABLES);
    if is_set(REGION) {
        names.push(REGION);
    }
    if VOLUME_VARIABLES.into_iter().any(is_set) {
        names.extend(VOLUME_VARIABLES);
    }
    let mut lines = String::new();
    for name in names {
        let value = std::env::var(name).unwrap_or_default();
        let can_be_quoted = !value.contains(['\'', '\n']);
        if value.is_empty() || !can_be_quoted {
            return Err(Error::msg(format!("set {name} in this shell")));
        }
        lines += &format!("{name}='{value}'\n");
    }
    Ok(lines)
}
