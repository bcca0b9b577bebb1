//! The commands of restic 0.14 and later.

use super::omissions::Omissions;
use super::program::{Exit, Observer, Program, View};
use super::session::Session;
use crate::storage::local::Scratch;
use anyhow::{Context as _, Result, bail, ensure};
use rkube_wire::volumes::size_text;
use rkube_wire::volumes::tasks::{Repository, Snapshot};
use serde::Deserialize;
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The limit for commands that transfer no data. restic itself retries an unreachable bucket for 15 minutes.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The exit code of a backup that lacks some files.
const INCOMPLETE: i32 = 3;
const MIN_MINOR_VERSION: u32 = 14;

pub struct Restic<'a> {
    session: &'a Session,
    repository: &'a Repository,
    cache: Scratch<'a>,
}

/// A new snapshot.
pub struct Created {
    /// The start of its ID.
    pub id: String,
    /// The files that it lacks. `None` if restic has read all.
    pub omissions: Option<Omissions>,
    /// The sum of its files' sizes, including holes.
    pub bytes: u64,
}

/// An entry of a snapshot.
#[derive(Debug, Deserialize)]
pub struct Entry {
    /// Starts with a slash. Each byte that is not valid UTF-8 has become U+FFFD.
    pub path: String,
    #[serde(rename = "type")]
    pub kind: String,
    /// Only a file has one.
    #[serde(default)]
    pub size: u64,
}

/// A line of output with `--json`.
#[derive(Deserialize)]
#[serde(untagged)]
enum Message {
    Progress {
        percent_done: f64,
        #[serde(default)]
        total_bytes: u64,
    },
    Summary {
        snapshot_id: String,
        #[serde(default)]
        total_bytes_processed: u64,
    },
}

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("no space left on device")]
    Full,
    #[error(transparent)]
    Failed(#[from] anyhow::Error),
}

/// The output of `restic stats`.
#[derive(Deserialize)]
pub struct Statistics {
    pub total_size: u64,
    pub total_file_count: u64,
}

fn is_locked(exit: &Exit) -> bool {
    !exit.is_success() && exit.message.contains("already locked")
}

impl<'a> Restic<'a> {
    pub fn new(session: &'a Session, repository: &'a Repository) -> Result<Self> {
        if let Some(marker) = &repository.marker {
            let is_mounted = Path::new(marker)
                .try_exists()
                .with_context(|| format!("failed to read {marker}"))?;
            ensure!(
                is_mounted,
                "{marker} does not exist here; mount the same backup directory on every node, or use a bucket. If the \
                 directory has lost its content, create that file to start again"
            );
        }
        Ok(Restic { session, repository, cache: session.context.volumes.scratch()? })
    }

    /// This node's version, if it is earlier than 0.`minor_version`.
    fn version_before(&self, minor_version: u32) -> Result<Option<String>> {
        let output = self.query(&["version"])?;
        let version = output.split_whitespace().nth(1).unwrap_or_default();
        let numbers =
            Vec::from_iter(version.split('.').map_while(|number| number.parse::<u32>().ok()));
        let is_earlier = matches!(numbers[..], [0, minor, ..] if minor < minor_version);
        Ok(is_earlier.then(|| version.to_owned()))
    }

    /// Earlier versions of restic cannot open the repositories that later ones create.
    fn check_version(&self) -> Result<()> {
        if let Some(version) = self.version_before(MIN_MINOR_VERSION)? {
            bail!(
                "restic {version} is too old; install 0.{MIN_MINOR_VERSION} or later on every node"
            );
        }
        Ok(())
    }

    /// False for restic before 0.16, which replaces the bytes of a link's target that are not valid UTF-8.
    pub fn keeps_link_targets(&self) -> Result<bool> {
        Ok(self.version_before(16)?.is_none())
    }

    fn program(&self, arguments: &[&str]) -> Result<Program> {
        let mut program = Program::new("restic", &[])?;
        program.command.args(arguments).envs(&self.repository.environment);
        let cache = std::path::absolute(&self.cache.path)?;
        program.command.envs([("RESTIC_CACHE_DIR", &cache), ("TMPDIR", &cache), ("HOME", &cache)]);
        program.command.envs([("RESTIC_PROGRESS_FPS", "1"), ("TZ", "UTC")]);
        program.host = Some(self.repository.host.clone());
        Ok(program)
    }

    /// Reports the progress as `step`, and returns the other output.
    fn run(&self, program: &mut Program, step: &str, observe: Observer) -> Result<(Exit, String)> {
        let mut text = String::new();
        let read = |_, output| {
            for line in BufReader::new(output).lines() {
                let line = line?;
                if let Ok(Message::Progress { percent_done, total_bytes }) =
                    serde_json::from_str(&line)
                {
                    let total = size_text(total_bytes);
                    self.session
                        .progress(format!("{step}: {:.0} % of {total}", percent_done * 100.0))?;
                } else {
                    text += &(line + "\n");
                }
            }
            Ok(())
        };
        let exit = program.run_observed(&self.session.to.closed, read, observe)?;
        Ok((exit, text))
    }

    fn try_query(&self, arguments: &[&str]) -> Result<(Exit, String)> {
        let mut program = self.program(arguments)?;
        program.timeout = QUERY_TIMEOUT;
        self.run(&mut program, "", &mut |_| ())
    }

    fn query(&self, arguments: &[&str]) -> Result<String> {
        let (exit, output) = self.try_query(arguments)?;
        exit.check()?;
        Ok(output)
    }

    /// Runs a command that locks the repository.
    ///
    /// A cluster runs one at a time, so the locks with its host name are those of killed runs. Any other lock is removed
    /// only if restic considers it stale, which it does after 30 minutes without a renewal.
    fn modify(
        &self,
        program: &mut Program,
        step: &str,
        observe: Observer,
    ) -> Result<(Exit, String)> {
        self.session.progress(step)?;
        let (exit, output) = self.run(program, step, observe)?;
        if !is_locked(&exit) {
            return Ok((exit, output));
        }
        let other_holder = self.other_lock_holder()?;
        match other_holder {
            Some(_) => self.query(&["unlock"])?,
            None => self.query(&["unlock", "--remove-all"])?,
        };
        let (exit, output) = self.run(program, step, observe)?;
        if let Some(host) = other_holder
            && is_locked(&exit)
        {
            bail!(
                "restic on {host} has locked the repository; its lock expires 30 minutes after it has ended"
            );
        }
        Ok((exit, output))
    }

    /// The host name in a lock that is not this cluster's.
    fn other_lock_holder(&self) -> Result<Option<Value>> {
        for id in self.query(&["list", "locks", "--no-lock"])?.lines() {
            let lock = self.query(&["cat", "lock", id, "--no-lock"])?;
            let host = serde_json::from_str::<Value>(&lock)?["hostname"].take();
            if host != self.repository.host {
                return Ok(Some(host));
            }
        }
        Ok(None)
    }

    /// The snapshots, the newest last. `None` if the repository does not exist.
    pub fn snapshots(&self) -> Result<Option<Vec<Snapshot>>> {
        let (exit, output) = self.try_query(&["snapshots", "--json", "--no-lock"])?;
        if !exit.is_success() {
            self.check_version()?;
        }
        let reports = |text| exit.message.contains(text);
        let lacks_config = reports("unable to open config file");
        let is_not_found = reports("does not exist") || reports("no such file");
        if lacks_config && is_not_found {
            return Ok(None);
        }
        exit.check()?;
        // Some versions print an empty list as `null`.
        let mut snapshots =
            serde_json::from_str::<Option<Vec<Snapshot>>>(&output)?.unwrap_or_default();
        snapshots.sort_by_key(|snapshot| snapshot.time);
        Ok(Some(snapshots))
    }

    pub fn init(&self) -> Result<()> {
        self.session.progress("creating the repository")?;
        self.query(&["init"]).map(drop)
    }

    /// Checks that the repository has everything that its snapshots refer to. It reads the files' data only with such an option.
    pub fn check(&self, options: &[&str], cancelled: &CancellationToken) -> Result<Exit> {
        let mut program = self.program(&[&["check", "--quiet", "--no-lock"], options].concat())?;
        program.run(cancelled, |_, mut output| {
            std::io::copy(&mut output, &mut std::io::sink()).map(drop)
        })
    }

    /// Makes the index match the files that the repository has, so that the next backup uploads what is missing.
    pub fn repair_index(&self) -> Result<()> {
        let has_repair = self.query(&["--help"])?.contains("repair");
        let command: &[&str] = if has_repair { &["repair", "index"] } else { &["rebuild-index"] };
        self.modify_quietly(command, "repairing the repository")
    }

    /// Saves the entries of `dir`. With the path `.`, restic would lose the attributes of the volume's root.
    pub fn backup(&self, dir: &Path, view: Option<View>, options: &[&str]) -> Result<Created> {
        let mut program = self.program(&["backup", "--json"])?;
        program.command.args(options).current_dir(dir).args(crate::host::files::names(dir));
        let mut omissions = Omissions::new(dir, view.as_ref().map(|view| view.source.clone()));
        program.view = view;
        let (exit, output) =
            self.modify(&mut program, "uploading", &mut |line| omissions.observe(line))?;
        let is_incomplete = exit.code == Some(INCOMPLETE);
        if !is_incomplete {
            exit.check()?;
        }
        for line in output.lines() {
            if let Ok(Message::Summary { snapshot_id, total_bytes_processed }) =
                serde_json::from_str(line)
            {
                return Ok(Created {
                    id: snapshot_id.chars().take(8).collect(),
                    omissions: is_incomplete.then_some(omissions),
                    bytes: total_bytes_processed,
                });
            }
        }
        bail!("restic reported no snapshot")
    }

    fn modify_quietly(&self, arguments: &[&str], step: &str) -> Result<()> {
        let (exit, _) = self.modify(&mut self.program(arguments)?, step, &mut |_| ())?;
        exit.check()
    }

    /// Gives the snapshot a new ID.
    pub fn mark_incomplete(&self, id: &str) -> Result<()> {
        self.modify_quietly(
            &["tag", "--add", Snapshot::INCOMPLETE, id],
            "marking the backup as incomplete",
        )
    }

    /// Gives the snapshot a new ID.
    pub fn mark_complete(&self, id: &str) -> Result<()> {
        self.modify_quietly(&["tag", "--remove", Snapshot::INCOMPLETE, id], "completing the backup")
    }

    pub fn forget(&self, ids: &[&str]) -> Result<()> {
        self.modify_quietly(
            &[&["forget", "--quiet", "--prune"], ids].concat(),
            "deleting old backups",
        )
    }

    /// False for version 0.14, which fills the holes of sparse files with zeros.
    pub fn restores_holes(&self) -> Result<bool> {
        Ok(self.query(&["restore", "--help"])?.contains("--sparse"))
    }

    pub fn restore(&self, id: &str, target: &Path) -> Result<(), RestoreError> {
        let mut program = self.program(&["restore", "--json", "--no-lock", "--target"])?;
        program.command.arg(target);
        if self.restores_holes()? {
            program.command.arg("--sparse");
        }
        program.command.args(["--", id]);
        self.session.progress("downloading").map_err(anyhow::Error::from)?;
        let mut is_full = false;
        let mut observe = |line: &str| is_full |= line.contains("no space left on device");
        let (exit, _) = self.run(&mut program, "downloading", &mut observe)?;
        if is_full && !exit.is_success() {
            return Err(RestoreError::Full);
        }
        Ok(exit.check()?)
    }

    /// Passes each file, directory and other entry of a snapshot to `visit`.
    pub fn list_entries(&self, id: &str, mut visit: impl FnMut(Entry) + Send) -> Result<()> {
        let mut program = self.program(&["ls", "--json", "--no-lock", "--", id])?;
        let exit = program.run(&self.session.to.closed, |_, output| {
            // The first line describes the snapshot.
            for line in BufReader::new(output).lines().skip(1) {
                visit(serde_json::from_str(&line?)?);
            }
            Ok(())
        })?;
        exit.check()
    }

    pub fn statistics(&self, id: &str) -> Result<Statistics> {
        // It reads every directory of the snapshot, so the time limit of a query does not apply.
        let mut program = self.program(&["stats", "--json", "--no-lock", "--", id])?;
        let (exit, output) = self.run(&mut program, "", &mut |_| ())?;
        exit.check()?;
        Ok(serde_json::from_str(&output)?)
    }
}
