//! `cluster backup`. Every member gets the settings, so that backups continue when one of them fails or is removed.

use super::machine::{Machine, unchanged, words};
use super::passphrase;
use super::site::Site;
use super::ssh::Login;
use rkube_api::object::name;
use rkube_kubectl_core::context::Context;
use rkube_kubectl_core::error::{Error, Result};
use std::path::PathBuf;

const PASSPHRASE: &str = "/etc/rkube/backup-passphrase";
const ENVIRONMENT: &str = "/etc/rkube/environment";
/// A regular expression for the start of a line in [`ENVIRONMENT`].
const ANY_CREDENTIAL: &str = "(RKUBE_VOLUMES_)?AWS_";
const CREDENTIALS: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_REGION"];

#[derive(clap::Args, Debug)]
pub struct BackupArgs {
    /// https://HOST/BUCKET/PREFIX for S3-compatible storage, with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION
    /// from this shell; or a directory that all machines have mounted
    location: String,
    /// File on this computer whose first line is the passphrase; created if it does not exist
    #[arg(long, value_name = "FILE")]
    passphrase_file: PathBuf,
    /// Schedule in CronJob syntax, in UTC; defaults to twice a day
    #[arg(long, value_name = "CRON")]
    schedule: Option<String>,
    /// Replace the cluster's passphrase; its earlier backups are then no longer listed, and need the earlier passphrase
    #[arg(long)]
    change_passphrase: bool,
}

/// What a member needs to create backups.
struct Setup {
    location: String,
    passphrase: String,
    /// The lines for the service's environment.
    credentials: String,
    /// Further flags of `rkube server`.
    flags: Vec<String>,
}

pub async fn run(ctx: &Context, login: &Login, args: &BackupArgs) -> Result<()> {
    let credentials = credentials(&args.location)?;
    let mut site = Site::open(ctx, login, "").await.map_err(unchanged)?;
    let mut flags = vec!["--backup-volumes".to_owned()];
    flags.extend(args.schedule.iter().map(|schedule| format!("--backup-schedule={schedule}")));
    let mut setup =
        Setup { location: args.location.clone(), passphrase: String::new(), credentials, flags };
    let check = async {
        let members = connect(login, &site).await?;
        for member in &members {
            member.run(&setup.install_command(&["--dry-run"])).await?;
        }
        let known = passphrase::Known::read(&site, &members).await?;
        setup.passphrase = known.choose(ctx, &args.passphrase_file, args.change_passphrase)?;
        for member in &members {
            setup.test(member).await?;
        }
        Ok(members)
    };
    let members = check.await.map_err(unchanged)?;
    for member in &members {
        setup.enable(&mut site, member).await?;
    }
    let entry = &site.entry;
    entry.ssh.show(&entry.command(&["rkubectl", "volume", "check-location"])).await
}

pub fn has_backups(machine: &Machine) -> bool {
    machine.settings["backup-to"].is_string()
}

/// Gives a member the settings of another one, which is about to be removed.
pub async fn hand_over(site: &mut Site, from: &Machine, to: &Machine) -> Result<()> {
    let settings = &from.settings;
    let mut flags =
        Vec::from_iter((settings["backup-volumes"] == true).then(|| "--backup-volumes".to_owned()));
    for key in ["backup-schedule", "backup-keep", "backup-verify-interval"] {
        if !settings[key].is_null() {
            flags.push(format!("--{key}={}", rkube_why::object::plain(&settings[key])));
        }
    }
    let setup = Setup {
        location: rkube_why::object::plain(&settings["backup-to"]),
        passphrase: passphrase::on(from)
            .await?
            .ok_or_else(|| from.ssh.error("it has no passphrase file"))?,
        credentials: from
            .ssh
            .run(&format!("grep -E '^{ANY_CREDENTIAL}' {ENVIRONMENT} 2>/dev/null || true"))
            .await?,
        flags,
    };
    // A directory that only `from` has would be created again on `to`, without the backups.
    if setup.location.starts_with('/') {
        let list = ["rkube", "backup", "list", "--", &setup.location];
        to.run(&list).await?;
    }
    setup.test(to).await?;
    setup.enable(site, to).await
}

/// Deletes the secrets that this command has written to a machine. Returns whether a passphrase is elsewhere on it.
pub async fn delete_secrets(machine: &Machine) -> Result<bool> {
    let script = format!(
        "rm -f {PASSPHRASE}; if [ -e {ENVIRONMENT} ]; then sed -i -E '/^{ANY_CREDENTIAL}/d' {ENVIRONMENT}; \
         [ -s {ENVIRONMENT} ] || rm {ENVIRONMENT}; fi; rmdir /etc/rkube 2>/dev/null || true"
    );
    machine.ssh.run(&script).await?;
    Ok(machine.settings["backup-passphrase-file"].as_str().is_some_and(|file| file != PASSPHRASE))
}

impl Setup {
    fn install_command<'a>(&'a self, options: &[&'a str]) -> Vec<&'a str> {
        let mut command = [&["rkube", "install"], options, &["server"]].concat();
        command.extend(["--backup-to", &self.location, "--backup-passphrase-file", PASSPHRASE]);
        command.extend(self.flags.iter().map(String::as_str));
        command
    }

    /// Writes the passphrase and the environment beside their files, runs `then`, and deletes what remains.
    async fn with_new_files(&self, member: &Machine, then: &str) -> Result<String> {
        let kept = if self.credentials.is_empty() {
            format!("cat {ENVIRONMENT} 2>/dev/null || true")
        } else {
            format!("grep -vE '^({})=' {ENVIRONMENT} 2>/dev/null || true", CREDENTIALS.join("|"))
        };
        let script = format!(
            "umask 077; trap 'rm -f {PASSPHRASE}.new {ENVIRONMENT}.new' EXIT; \
             read_line() {{ IFS= read -r line; printf '%s\\n' \"$line\"; }}; read_line >{PASSPHRASE}.new; \
             {{ {kept}; echo; cat; }} | sed '/^$/d' >{ENVIRONMENT}.new; {then}"
        );
        member
            .ssh
            .feed(&script, format!("{}\n{}", self.passphrase, self.credentials).as_bytes())
            .await
    }

    /// Creates a backup, in the environment that the service would have.
    async fn test(&self, member: &Machine) -> Result<()> {
        let file = format!("{PASSPHRASE}.new");
        let create = member.command(&[
            "rkube",
            "backup",
            "create",
            "--passphrase-file",
            &file,
            "--",
            &self.location,
        ]);
        let environment = words([format!("--property=EnvironmentFile={ENVIRONMENT}.new")]);
        let script = format!("systemd-run --quiet --wait --pipe --collect {environment} {create}");
        let created = self.with_new_files(member, &script).await?;
        member.ssh.say(&format!("created {}", created.trim()));
        Ok(())
    }

    /// Restarts a member with these settings, and waits until it is healthy.
    async fn enable(&self, site: &mut Site, member: &Machine) -> Result<()> {
        let keep = format!("mv {PASSPHRASE}.new {PASSPHRASE}; mv {ENVIRONMENT}.new {ENVIRONMENT}");
        self.with_new_files(member, &keep).await?;
        member.run(&self.install_command(&[])).await?;
        site.wait(|site| site.trouble(&member.name)).await?;
        let has_volumes = self.flags.iter().any(|flag| flag == "--backup-volumes");
        let volumes = if has_volumes { " and volumes" } else { "" };
        member.ssh.say(&format!("backs up the cluster's objects{volumes} on schedule"));
        Ok(())
    }
}

/// The lines for the service's environment.
fn credentials(location: &str) -> Result<String> {
    if location.starts_with('/') {
        return Ok(String::new());
    } else if !location.contains("://") {
        return Err(Error::msg("the location must be a URL, or an absolute path on the machines"));
    }
    let line = |name: &&str| match std::env::var(name) {
        Ok(value) if !value.is_empty() && !value.contains(['\'', '\n']) => {
            Ok(format!("{name}='{value}'\n"))
        }
        Err(_) if *name == "AWS_REGION" => Ok(String::new()),
        _ => Err(Error::msg(format!("set {name} in this shell"))),
    };
    if std::env::var_os("AWS_SESSION_TOKEN").is_some() {
        return Err(Error::msg(
            "AWS_SESSION_TOKEN is set, so the credentials would expire; use permanent ones",
        ));
    }
    CREDENTIALS.iter().map(line).collect()
}

/// All members, the leader last, so that it changes once.
async fn connect(login: &Login, site: &Site) -> Result<Vec<Machine>> {
    let mut members = Vec::from_iter(&site.members);
    members.sort_by_key(|member| member["status"]["role"] == "leader");
    let names = Vec::from_iter(members.into_iter().map(name));
    for name in &names {
        if let Some(trouble) = site.trouble(name) {
            return Err(Error::msg(format!(
                "{trouble}; this command restarts the members, so all must be healthy. If that machine is permanently \
                 gone, first run `rkubectl cluster remove {name} --lost`"
            )));
        }
    }
    site.connect(login, &names).await
}
