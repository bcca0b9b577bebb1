//! `rkube snapshot`: saves the cluster state to a file, and restores a new cluster from one.

use crate::args::{SnapshotCommand, SnapshotRestoreArgs, SnapshotSaveArgs};
use crate::backup::access::{self, Access};
use crate::backup::jobs;
use crate::client;
use anyhow::{Context, Result, bail, ensure};
use http_body_util::BodyExt;
use jiff::Timestamp;
use kube::client::Body;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use rkube_apiserver::membership::restoration::Restoration;
use rkube_apiserver::membership::snapshot_file::{self, Summary};
use rkube_apiserver::membership::store_setup::{self, REVISIONS_SKIPPED};
use rkube_apiserver::pki::shared_keys::SharedKeys;
use rkube_apiserver::{ApiServerConfig, HexId};
use rkube_process::file::{PRIVATE, Replacement, sync_parent};
use rkube_process::{dir, host};
use rkube_wire::backups::{Changes, FORMER_MEMBER_PREFIX, Omission, RESTORE_RECORD};
use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Runs a subcommand of `rkube snapshot`.
pub async fn run(command: SnapshotCommand) -> Result<()> {
    match command {
        SnapshotCommand::Save(args) => save(&args).await,
        SnapshotCommand::Restore(args) => restore(&args),
        SnapshotCommand::Status(args) => {
            print!("{}", format_summary(&snapshot_file::check(&args.file)?));
            Ok(())
        }
    }
}

fn format_summary(summary: &Summary) -> String {
    format!(
        "revision  {}\nobjects   {}\nsize      {} bytes\nsha256    {}\ncluster   {}\nsaved     {} by rkube {}\n",
        summary.revision,
        summary.objects,
        summary.bytes,
        summary.sha256,
        summary.cluster_id,
        summary.created,
        summary.version,
    )
}

/// Streams a snapshot from a running cluster.
pub async fn download(client: &kube::Client) -> Result<Body> {
    let request = http::Request::get("/rkube/v1/snapshot").body(Body::empty())?;
    client::send(client, request).await.context("failed to request a snapshot")
}

async fn save(args: &SnapshotSaveArgs) -> Result<()> {
    ensure!(!args.file.is_dir(), "{} is a directory", args.file.display());
    let writing = || format!("failed to write {}", args.file.display());
    let replacement = Replacement::new(&args.file, PRIVATE).with_context(writing)?;
    let mut body = download(&client::admin(&args.admin).await?).await?;
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame.context("failed to receive the snapshot")?.into_data() {
            replacement.file().write_all(&data).with_context(writing)?;
        }
    }
    let summary = snapshot_file::check(replacement.path())?;
    replacement.commit().with_context(writing)?;
    print!("{}", format_summary(&summary));
    Ok(())
}

/// Creates or truncates a file that only its owner can read, because it will hold unencrypted Secrets.
fn create_private(path: &Path) -> Result<File> {
    let mut options = OpenOptions::new();
    let file = options.write(true).create(true).truncate(true).mode(PRIVATE).open(path);
    file.with_context(|| format!("failed to write {}", path.display()))
}

/// Verifies a snapshot while writing its state to the given writer.
type Extract<'a> = &'a dyn Fn(&mut dyn Write) -> Result<Summary>;

/// What a cluster is restored from.
pub struct Source<'a> {
    pub extract: Extract<'a>,
    /// The lost cluster's keys, if they were saved.
    pub keys: Option<&'a SharedKeys>,
    /// Who had access to the lost cluster in the end, if that is known.
    pub access: Option<&'a Access>,
    /// Changes the objects before the cluster is created, and after its unfinished work is held.
    pub edit: &'a mut dyn FnMut(&mut Restoration, &mut Changes) -> Result<()>,
}

/// The report for the user.
pub struct Restored {
    summary: String,
    pub changes: Changes,
}

impl fmt::Display for Restored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.summary)?;
        let Changes { omissions, held } = &self.changes;
        for (heading, entries) in [("Not restored", omissions), ("Waiting for you", held)] {
            for Omission { what, why } in entries {
                writeln!(f, "{heading}: {what}; {why}.")?;
            }
        }
        Ok(())
    }
}

fn restore(args: &SnapshotRestoreArgs) -> Result<()> {
    let source = Source {
        extract: &|out| Ok(snapshot_file::extract(&args.file, out)?),
        keys: None,
        access: None,
        edit: &mut |_, _| Ok(()),
    };
    print!("{}", restore_from(source, &args.data.data_dir, args.encryption_key_file.clone())?);
    Ok(())
}

/// Creates a single-member cluster in a data directory.
pub fn restore_from(
    source: Source<'_>,
    data_dir: &Path,
    encryption_key: Option<PathBuf>,
) -> Result<Restored> {
    let mut config = ApiServerConfig::new(data_dir);
    config.member_name = host::name("");
    config.advertise_address = host::address();
    config.encryption_key = encryption_key;
    let summary = (source.extract)(&mut std::io::sink())?;
    ensure_empty(&config)?;
    let present = rkube_apiserver::pki::ca_in(&config)?;
    let saved_keys = source.keys;
    if let (Some(present), Some(saved)) = (&present, saved_keys) {
        let dir = config.pki_dir();
        ensure!(
            *present == saved.ca_certificate,
            "{} holds the keys of another cluster",
            dir.display()
        );
    }
    let has_keys = present.is_some() || saved_keys.is_some();
    let staged = Staged::new(&config)?;
    let (identity, changes) = staged.fill(source, &config, has_keys)?;
    if let Some(saved) = saved_keys {
        saved.save(&staged.0.join("pki"))?;
    }
    staged.commit(&config.store_dir())?;

    let about_keys = if present.is_some() {
        "The existing keys are kept: agent certificates and kubeconfigs remain valid."
    } else if has_keys {
        "The keys are restored too: agent certificates and kubeconfigs remain valid."
    } else {
        "A snapshot holds no keys: new ones are generated at the first start. Agents must join again, \
         and kubeconfigs of the lost cluster are no longer valid."
    };
    let dir = config.data_dir.display();
    let cluster = HexId(identity.cluster_id);
    let revision = summary.revision + REVISIONS_SKIPPED;
    let summary = format!(
        "{}restored  into {dir} as cluster {cluster}, from revision {revision} on\n{about_keys}\n\
         Start it: rkube server --data-dir {dir}. Other members join it with empty data directories.\n",
        format_summary(&summary)
    );
    Ok(Restored { summary, changes })
}

/// The directory that a new ext4 file system has.
const LOST_AND_FOUND: &str = "lost+found";

/// Fails if the data directory holds anything but keys, former members and the files of this machine's node.
fn ensure_empty(config: &ApiServerConfig) -> Result<()> {
    let store = config.store_dir();
    if store_setup::member_in(config)?.is_some() {
        bail!(
            "{} already contains a member; restore into a data directory without one",
            config.data_dir.display()
        );
    }
    for (dir, allowed) in [
        (
            &config.data_dir,
            &[
                "server",
                "server.restoring",
                "agent",
                "admin.kubeconfig",
                RESTORE_RECORD,
                LOST_AND_FOUND,
            ][..],
        ),
        (&store, &["pki", "lock"][..]),
    ] {
        let entries = match std::fs::read_dir(dir) {
            Ok(entries) => entries,
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => continue,
            Err(e) => return Err(e).with_context(|| format!("failed to read {}", dir.display())),
        };
        for entry in entries {
            let name = entry?.file_name();
            let is_former_member = name.to_string_lossy().starts_with(FORMER_MEMBER_PREFIX);
            if !is_former_member && !allowed.iter().any(|allowed| name == *allowed) {
                bail!(
                    "{} is not empty: it contains {}; only keys (server/pki) are allowed",
                    dir.display(),
                    name.to_string_lossy()
                );
            }
        }
    }
    Ok(())
}

/// A staging directory next to the store's directory, which makes the restore atomic across a crash.
struct Staged(PathBuf);

impl Staged {
    fn new(config: &ApiServerConfig) -> Result<Self> {
        let dir = config.data_dir.join("server.restoring");
        match std::fs::remove_dir_all(&dir) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                return Err(e).with_context(|| format!("failed to remove {}", dir.display()));
            }
            _ => {}
        }
        dir::make_private(&dir)?;
        Ok(Staged(dir))
    }

    fn fill(
        &self,
        source: Source<'_>,
        config: &ApiServerConfig,
        nodes_stay: bool,
    ) -> Result<(store_setup::Identity, Changes)> {
        let state = self.0.join("state");
        let mut out = create_private(&state)?;
        (source.extract)(&mut out)?;
        drop(out);
        let mut restoration = Restoration::read(&state).context("failed to read the snapshot")?;
        if !nodes_stay {
            restoration.release_node_names();
        }
        let held = jobs::hold(&mut restoration, Timestamp::now())?;
        let mut changes = Changes { held, omissions: Vec::new() };
        access::apply(&mut restoration, source.access, &mut changes)?;
        (source.edit)(&mut restoration, &mut changes)?;
        let identity =
            restoration.create(&self.0, config).context("failed to restore the snapshot")?;
        std::fs::remove_file(&state)?;
        copy_keys(&config.pki_dir(), &self.0.join("pki"))?;
        Ok((identity, changes))
    }

    /// Atomically replaces the store's directory. The old directory, whose keys were copied, is removed on drop.
    fn commit(self, target: &Path) -> Result<()> {
        let attempt = || -> std::io::Result<()> {
            File::open(&self.0)?.sync_all()?;
            if target.exists() {
                renameat2(AT_FDCWD, &self.0, AT_FDCWD, target, RenameFlags::RENAME_EXCHANGE)?;
            } else {
                std::fs::rename(&self.0, target)?;
            }
            sync_parent(target)
        };
        attempt().with_context(|| {
            format!("failed to move the restored cluster into {}", target.display())
        })
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        // The next attempt removes anything that remains.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn copy_keys(from: &Path, to: &Path) -> Result<()> {
    let entries = match std::fs::read_dir(from) {
        Ok(entries) => entries,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(e) => return Err(e).with_context(|| format!("failed to read {}", from.display())),
    };
    let copy = |entry: std::fs::DirEntry| -> std::io::Result<()> {
        let target = to.join(entry.file_name());
        std::fs::copy(entry.path(), &target)?;
        File::open(&target)?.sync_all()
    };
    std::fs::create_dir_all(to)?;
    for entry in entries {
        copy(entry?).with_context(|| format!("failed to copy the keys in {}", from.display()))?;
    }
    Ok(File::open(to)?.sync_all()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::DataDir;

    fn tree(dir: &Path) -> Vec<String> {
        let mut names: Vec<String> = std::fs::read_dir(dir)
            .map(|entries| {
                entries.map(|e| e.unwrap().file_name().to_string_lossy().into_owned()).collect()
            })
            .unwrap_or_default();
        names.sort();
        names
    }

    #[test]
    fn an_invalid_file_is_rejected_before_anything_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("f");
        std::fs::write(&file, "rubbish\n").unwrap();
        let data_dir = dir.path().join("data");
        let args = SnapshotRestoreArgs {
            data: DataDir { data_dir: data_dir.clone() },
            encryption_key_file: None,
            file,
        };
        let error = restore(&args).unwrap_err().to_string();
        assert!(error.contains("not a snapshot"), "{error}");
        assert!(!data_dir.exists());
    }

    #[test]
    fn restore_requires_an_empty_directory() {
        let dir = tempfile::tempdir().unwrap();
        let config = ApiServerConfig::new(dir.path().join("data"));
        ensure_empty(&config).unwrap();
        std::fs::create_dir_all(config.pki_dir()).unwrap();
        std::fs::create_dir_all(config.data_dir.join("agent")).unwrap();
        std::fs::create_dir_all(config.data_dir.join("lost+found")).unwrap();
        ensure_empty(&config).unwrap();
        std::fs::write(config.data_dir.join("notes"), "").unwrap();
        let error = ensure_empty(&config).unwrap_err().to_string();
        assert!(error.contains("contains notes"), "{error}");
        std::fs::remove_file(config.data_dir.join("notes")).unwrap();
        let wal = config.store_dir().join("wal");
        std::fs::create_dir_all(&wal).unwrap();
        std::fs::write(wal.join("0"), "x").unwrap();
        let error = ensure_empty(&config).unwrap_err().to_string();
        assert!(error.contains("contains wal"), "{error}");
    }

    #[test]
    fn a_restore_keeps_the_keys_and_is_atomic() {
        let dir = tempfile::tempdir().unwrap();
        let config = ApiServerConfig::new(dir.path());
        let pki = config.pki_dir();
        std::fs::create_dir_all(&pki).unwrap();
        std::fs::write(pki.join("ca.key"), "key").unwrap();
        // An interrupted restore changes nothing, and the next attempt starts from scratch.
        let staged = Staged::new(&config).unwrap();
        std::fs::write(staged.0.join("half"), "").unwrap();
        std::mem::forget(staged);
        ensure_empty(&config).unwrap();
        let staged = Staged::new(&config).unwrap();
        assert_eq!(tree(&staged.0), [""; 0]);
        std::fs::create_dir(staged.0.join("wal")).unwrap();
        copy_keys(&pki, &staged.0.join("pki")).unwrap();
        staged.commit(&config.store_dir()).unwrap();
        assert_eq!(tree(&config.data_dir), ["server"]);
        assert_eq!(tree(&config.store_dir()), ["pki", "wal"]);
        assert_eq!(std::fs::read_to_string(pki.join("ca.key")).unwrap(), "key");
    }
}
