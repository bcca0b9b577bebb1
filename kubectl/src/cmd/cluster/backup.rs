//! `cluster backup`.

use super::machine::{Machine, unchanged, words};
use super::site::Site;
use super::ssh::Login;
use crate::cmd::user::random;
use rkube_api::object::name;
use rkube_kubectl_core::context::Context;
use rkube_kubectl_core::error::{Error, Result};
use rkube_kubectl_core::io::read_text;
use rkube_process::file;
use std::path::{Path, PathBuf};

const PASSPHRASE: &str = "/etc/rkube/backup-passphrase";
const ENVIRONMENT: &str = "/etc/rkube/environment";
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
}

pub async fn run(ctx: &Context, login: &Login, args: &BackupArgs) -> Result<()> {
    let credentials = credentials(&args.location)?;
    let site = Site::open(ctx, login, "").await.map_err(unchanged)?;
    let member = choose(login, &site).await.map_err(unchanged)?;
    let mut flags = vec!["server", "--backup-volumes", "--backup-to", &args.location];
    flags.extend(["--backup-passphrase-file", PASSPHRASE]);
    flags.extend(args.schedule.iter().flat_map(|schedule| ["--backup-schedule", schedule]));
    member
        .run(&[&["rkube", "install", "--dry-run"], &flags[..]].concat())
        .await
        .map_err(unchanged)?;
    let existing = match member.settings["backup-passphrase-file"].as_str() {
        Some(file) => Some(member.ssh.run(&format!("head -n 1 {}", words([file]))).await?),
        None => None,
    };
    let passphrase =
        passphrase(ctx, &args.passphrase_file, existing.as_deref()).map_err(unchanged)?;

    // A first backup tests the new files, in the environment that the service would have.
    let others =
        format!("grep -vE '^({})=' {ENVIRONMENT} 2>/dev/null || true", CREDENTIALS.join("|"));
    let kept = if credentials.is_empty() {
        format!("cat {ENVIRONMENT} 2>/dev/null || true")
    } else {
        others
    };
    let new = format!("{PASSPHRASE}.new");
    let create = member.command(&[
        "rkube",
        "backup",
        "create",
        "--passphrase-file",
        &new,
        "--",
        &args.location,
    ]);
    let script = format!(
        "umask 077; trap 'rm -f {new} {ENVIRONMENT}.new' EXIT; read_line() {{ IFS= read -r line; printf '%s\\n' \"$line\"; }}; \
         read_line >{new}; {{ {kept}; echo; cat; }} | sed '/^$/d' >{ENVIRONMENT}.new; \
         systemd-run --quiet --wait --pipe --collect --property=EnvironmentFile={ENVIRONMENT}.new {create}; \
         mv {new} {PASSPHRASE}; mv {ENVIRONMENT}.new {ENVIRONMENT}"
    );
    let created = member.ssh.feed(&script, format!("{passphrase}\n{credentials}").as_bytes()).await;
    member.ssh.say(&format!("created {}", created.map_err(unchanged)?.trim()));
    member.run(&[&["rkube", "install"], &flags[..]].concat()).await?;
    member.ssh.say("backs up the cluster's objects and volumes on schedule");
    Ok(())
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

/// The member that has backups already, or else the first.
async fn choose(login: &Login, site: &Site) -> Result<Machine> {
    let names = Vec::from_iter(site.members.iter().map(name));
    if let Some(trouble) = names.iter().find_map(|name| site.trouble(name)) {
        return Err(Error::msg(format!(
            "{trouble}; this command restarts a member, so all must be healthy"
        )));
    }
    let machines =
        Machine::connect_all(login, names.iter().map(|name| site.destination(name))).await?;
    let chosen = machines
        .into_iter()
        .zip(names)
        .min_by_key(|(machine, _)| machine.settings["backup-to"].is_null());
    let (machine, name) = chosen.ok_or_else(|| Error::msg("the cluster has no members"))?;
    machine.check_identity(name, &site.entry.authority).map(|()| machine)
}

/// A passphrase is never replaced, because earlier backups need it.
fn passphrase(ctx: &Context, path: &Path, existing: Option<&str>) -> Result<String> {
    let first_line = |text: &str| text.lines().next().unwrap_or_default().to_owned();
    let (shown, existing) = (path.display(), existing.map(first_line));
    if !path.exists() {
        let new = existing.clone().map_or_else(random::<20>, Ok)?;
        file::write(path, format!("{new}\n").as_bytes(), file::PRIVATE)?;
        ctx.io.line(format!(
            "Wrote the passphrase to {shown}. Keep a copy: backups cannot be restored without it."
        ));
    }
    let own =
        first_line(&read_text(path).map_err(|error| Error::msg(format!("{shown}: {error}")))?);
    match existing.is_none_or(|existing| existing == own) {
        true => Ok(own),
        false => Err(Error::msg(format!(
            "the cluster's backups have another passphrase than {shown}; name a new file to get it"
        ))),
    }
}
