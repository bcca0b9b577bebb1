//! The commands of restic 0.14 and later.

use super::program::{Exit, HOST, Program, View};
use super::session::Session;
use crate::local::Scratch;
use anyhow::{Context as _, Result, ensure};
use rkube_report::volumes::size_text;
use rkube_report::volumes::tasks::{Repository, Snapshot};
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::time::Duration;

/// The limit for commands that transfer no data. restic itself retries an unreachable bucket for 15 minutes.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The exit code of a backup that lacks some files.
const INCOMPLETE: i32 = 3;

pub struct Restic<'a> {
    session: &'a Session,
    repository: &'a Repository,
    cache: Scratch<'a>,
}

impl<'a> Restic<'a> {
    pub fn new(session: &'a Session, repository: &'a Repository) -> Result<Self> {
        if let Some(marker) = &repository.marker {
            ensure!(
                Path::new(marker).exists(),
                "{marker} does not exist here; mount the same backup directory on every node, or use a bucket"
            );
        }
        Ok(Restic { session, repository, cache: session.context.volumes.scratch()? })
    }

    fn program(&self, arguments: &[&str]) -> Result<Program> {
        let mut program = Program::new("restic", &[])?;
        program.command.args(arguments).envs(&self.repository.environment);
        let cache = std::path::absolute(&self.cache.path)?;
        program.command.envs([("RESTIC_CACHE_DIR", &cache), ("TMPDIR", &cache), ("HOME", &cache)]);
        program.command.envs([("RESTIC_PROGRESS_FPS", "1"), ("TZ", "UTC")]);
        Ok(program)
    }

    /// Reports the progress as `step`, and returns the other output.
    fn run(&self, program: &mut Program, step: &str) -> Result<(Exit, String)> {
        let mut text = String::new();
        let exit = program.run(&self.session.to, |_, output| {
            for line in BufReader::new(output).lines() {
                let line = line?;
                let status: Value = serde_json::from_str(&line).unwrap_or_default();
                if let Some(share) = status["percent_done"].as_f64() {
                    let total = size_text(status["total_bytes"].as_u64().unwrap_or(0));
                    self.session.progress(format!("{step}: {:.0} % of {total}", share * 100.0))?;
                } else {
                    text += &(line + "\n");
                }
            }
            Ok(())
        })?;
        Ok((exit, text))
    }

    fn try_query(&self, arguments: &[&str]) -> Result<(Exit, String)> {
        let mut program = self.program(arguments)?;
        program.timeout = QUERY_TIMEOUT;
        self.run(&mut program, "")
    }

    fn query(&self, arguments: &[&str]) -> Result<String> {
        let (exit, output) = self.try_query(arguments)?;
        exit.check().map(|()| output)
    }

    /// Runs a command that locks the repository. rkube runs one at a time, so its locks are those of killed runs.
    fn modify(&self, program: &mut Program, step: &str) -> Result<(Exit, String)> {
        self.session.progress(step)?;
        let (exit, output) = self.run(program, step)?;
        if exit.code == Some(0) || !exit.message.contains("already locked") {
            return Ok((exit, output));
        }
        for id in self.query(&["list", "locks", "--no-lock"])?.lines() {
            let lock: Value =
                serde_json::from_str(&self.query(&["cat", "lock", id, "--no-lock"])?)?;
            let host = &lock["hostname"];
            ensure!(
                host == HOST,
                "restic on {host} has locked the repository; if it has ended, run `restic unlock`"
            );
        }
        self.query(&["unlock", "--remove-all"])?;
        self.run(program, step)
    }

    /// The snapshots, the newest last. `None` if the repository does not exist.
    pub fn snapshots(&self) -> Result<Option<Vec<Snapshot>>> {
        let (exit, output) = self.try_query(&["snapshots", "--json", "--no-lock"])?;
        let has = |text| exit.message.contains(text);
        if has("unable to open config file") && (has("does not exist") || has("no such file")) {
            return Ok(None);
        }
        exit.check()?;
        let mut snapshots =
            serde_json::from_str::<Option<Vec<Snapshot>>>(&output)?.unwrap_or_default();
        snapshots.sort_by_key(|snapshot| snapshot.time);
        Ok(Some(snapshots))
    }

    pub fn init(&self) -> Result<()> {
        self.session.progress("creating the repository")?;
        self.query(&["init"]).map(drop)
    }

    /// Saves the entries of `dir`, and returns the start of the snapshot's ID. With the path `.`, restic would lose the
    /// attributes of the volume's root.
    pub fn backup(&self, dir: &Path, view: Option<View>, options: &[&str]) -> Result<String> {
        let mut program = self.program(&["backup", "--json"])?;
        program.command.args(options).current_dir(dir).args(crate::files::names(dir));
        program.view = view;
        let (exit, output) = self.modify(&mut program, "uploading")?;
        match exit.code {
            Some(INCOMPLETE) if program.view.is_some() => self.session.warn(exit.message)?,
            _ => exit.check()?,
        }
        let mut messages =
            output.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let id = messages
            .find_map(|message| Some(message["snapshot_id"].as_str()?.get(..8)?.to_owned()));
        id.context("restic reported no snapshot")
    }

    pub fn forget(&self, ids: &[&str]) -> Result<()> {
        let mut program = self.program(&[&["forget", "--quiet", "--prune"], ids].concat())?;
        self.modify(&mut program, "deleting old backups")?.0.check()
    }

    pub fn restore(&self, id: &str, target: &Path) -> Result<()> {
        let mut program = self.program(&["restore", "--json", "--no-lock", "--target"])?;
        let has_sparse = self.query(&["restore", "--help"])?.contains("--sparse");
        program.command.arg(target).args(has_sparse.then_some("--sparse")).args(["--", id]);
        self.session.progress("downloading")?;
        self.run(&mut program, "downloading")?.0.check()
    }
}
