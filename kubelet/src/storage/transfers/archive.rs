//! Exports and imports tar archives with GNU tar.

use super::program::{Program, View};
use super::session::Session;
use super::staging::{self, Stage};
use crate::host::rooted::Handle;
use crate::storage::tree::Walker;
use anyhow::{Context, Result, ensure};
use flate2::read::MultiGzDecoder;
use rkube_streaming::link::CHUNK_BYTES;
use rkube_wire::volumes::tasks::Subject;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;
use tokio_util::sync::CancellationToken;

const OPTIONS: [&str; 7] = [
    "--file=-",
    "--numeric-owner",
    "--xattrs",
    "--xattrs-include=user.*",
    "--xattrs-include=system.posix_acl_*",
    "--xattrs-include=security.capability",
    "--directory",
];
/// The exit code of tar if files changed while it read them.
const FILES_CHANGED: i32 = 1;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

pub fn export(session: &Session, subject: &Subject) -> Result<()> {
    let mut stages = Stage::scan(session, &[subject])?;
    let lock = session.lock(&subject.namespace)?;
    staging::copy(session, &mut stages)?;
    drop(lock);
    let stage = &stages[0];
    create(session, &stage.dir.path.join(staging::DATA), stage.view(), subject.live)
}

/// Exports a directory that no pod uses.
pub fn export_directory(session: &Session, dir: &Path) -> Result<()> {
    let view = View { source: dir.into(), target: dir.into(), writable: false };
    create(session, dir, Some(view), false)
}

fn create(session: &Session, dir: &Path, view: Option<View>, is_live: bool) -> Result<()> {
    let mut tar = Program::new("tar", &[])?;
    tar.command.args(OPTIONS).arg(dir).args(["--create", "--sparse", "--sort=name", "."]);
    tar.view = view;
    let exit = tar.run(&session.to.closed, |_, output| {
        io::copy(&mut BufReader::with_capacity(CHUNK_BYTES, output), &mut &session.to).map(drop)
    })?;
    match exit.code {
        Some(FILES_CHANGED) if is_live => Ok(session.warn(exit.message)?),
        _ => exit.check(),
    }
}

/// Extracts an archive, which may be compressed with gzip, into an empty directory.
pub fn import(cancelled: &CancellationToken, data: &Path, archive: impl Read + Send) -> Result<()> {
    let mut tar = Program::new("tar", &["--bounding-set=-mknod,-sys_admin"])?;
    tar.command.args(OPTIONS).arg(data).args(["--extract", "--ignore-zeros", "--block-number"]);
    tar.view = Some(View { source: data.into(), target: data.into(), writable: true });
    let mut is_complete = false;
    let exit = tar.run(cancelled, |input, output| {
        std::thread::scope(|scope| {
            scope.spawn(|| is_complete = ends_with_trailer(BufReader::new(output)));
            decompress(archive, input)
        })
    })?;
    exit.check()?;
    ensure!(is_complete, "the input is not a complete tar archive, plain or with gzip");
    let root = Handle::open(data)?;
    let walked = Walker::default().pass(&root, &mut |_, _| Ok(()));
    walked.context("the archive's files could not be backed up or moved")?;
    Ok(root.sync_file_system()?)
}

fn decompress(mut archive: impl Read, mut to: impl Write) -> io::Result<()> {
    let mut magic = Vec::new();
    archive.by_ref().take(GZIP_MAGIC.len() as u64).read_to_end(&mut magic)?;
    let whole = magic.chain(archive);
    let mut plain: Box<dyn Read> =
        if magic == GZIP_MAGIC { Box::new(MultiGzDecoder::new(whole)) } else { Box::new(whole) };
    io::copy(&mut BufReader::with_capacity(CHUNK_BYTES, &mut plain), &mut to)?;
    Ok(())
}

/// tar accepts an archive that ends after any member. With `--block-number`, it reports the blocks of zeros that are in
/// the place of a header, and the end of its input. A complete archive ends with two such blocks.
fn ends_with_trailer(output: impl BufRead) -> bool {
    let mut zero_blocks = [None, None];
    let mut end = None;
    for line in super::program::short_lines(output) {
        let Some((block, event)) =
            line.strip_prefix("block ").and_then(|rest| rest.split_once(": "))
        else {
            continue;
        };
        match event {
            "** Block of NULs **" => zero_blocks = [zero_blocks[1], block.parse::<u64>().ok()],
            "** End of File **" => end = block.parse::<u64>().ok(),
            _ => {}
        }
    }
    let [Some(trailer_start), Some(_)] = zero_blocks else { return false };
    end == Some(trailer_start + 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn archive_is_rejected_if_a_backup_could_not_copy_its_nesting() {
        let import_nested = |levels: usize| {
            let files = tempfile::tempdir().unwrap();
            std::fs::create_dir_all(files.path().join("d/".repeat(levels))).unwrap();
            let tar = Command::new("tar").args(["--create", "d"]).current_dir(&files).output();
            let target = tempfile::tempdir().unwrap();
            import(&CancellationToken::new(), target.path(), &tar.unwrap().stdout[..])
        };
        import_nested(256).unwrap();
        let error = format!("{:#}", import_nested(257).unwrap_err());
        assert!(error.contains("nested more than 256 levels"), "{error}");
    }

    #[test]
    fn archive_is_rejected_unless_it_ends_with_its_trailer() {
        const BLOCK: usize = 512;
        let files = tempfile::tempdir().unwrap();
        std::fs::write(files.path().join("1-zeros"), [0; 3 * BLOCK]).unwrap();
        std::fs::write(files.path().join("2-orders"), "text").unwrap();
        let create = ["--create", "--format=gnu", "--blocking-factor=1", "1-zeros", "2-orders"];
        let archive = Command::new("tar").args(create).current_dir(&files).output().unwrap().stdout;
        let concatenated = [&archive[..], &archive[..]].concat();
        let is_accepted = |blocks: &usize| {
            let target = tempfile::tempdir().unwrap();
            import(&CancellationToken::new(), target.path(), &concatenated[..blocks * BLOCK])
                .is_ok()
        };
        assert_eq!(Vec::from_iter((0..=concatenated.len() / BLOCK).filter(is_accepted)), [8, 16]);
    }
}
