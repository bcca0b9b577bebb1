//! Exports and imports tar archives with GNU tar.

use super::program::{Program, View};
use super::session::Session;
use super::staging::{self, Stage};
use crate::rooted::Handle;
use anyhow::Result;
use flate2::read::MultiGzDecoder;
use rkube_report::volumes::tasks::Subject;
use rkube_streaming::link::CHUNK_BYTES;
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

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
/// An archive ends with at least this many zeros.
const TRAILER_BYTES: usize = 1024;

pub fn export(session: &Session, subject: &Subject) -> Result<()> {
    let mut stages = Stage::scan(session, &[subject])?;
    let lock = session.lock(&subject.namespace)?;
    staging::copy(session, &mut stages)?;
    drop(lock);
    create(session, &stages[0].dir.path.join(staging::DATA), stages[0].view(), subject.live)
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
    let exit = tar.run(&session.to, |_, output| {
        io::copy(&mut BufReader::with_capacity(CHUNK_BYTES, output), &mut &session.to).map(drop)
    })?;
    match exit.code {
        Some(FILES_CHANGED) if is_live => Ok(session.warn(exit.message)?),
        _ => exit.check(),
    }
}

/// Extracts an archive, which may be compressed with gzip, into an empty directory.
pub fn import(session: &Session, data: &Path, mut archive: impl Read + Send) -> Result<()> {
    let mut tar = Program::new("tar", &["--bounding-set=-mknod,-sys_admin"])?;
    tar.command.args(OPTIONS).arg(data).args(["--extract", "--ignore-zeros"]);
    tar.view = Some(View { source: data.into(), target: data.into(), writable: true });
    let exit = tar.run(&session.to, |input, _| {
        let mut magic = Vec::new();
        archive.by_ref().take(2).read_to_end(&mut magic)?;
        match magic[..] {
            [0x1f, 0x8b] => forward(MultiGzDecoder::new(magic.chain(archive)), input),
            _ => forward(magic.chain(archive), input),
        }
    })?;
    exit.check()?;
    Ok(Handle::open(data)?.sync_file_system()?)
}

/// tar itself accepts an archive that ends after any member.
fn forward(mut archive: impl Read, mut to: impl Write) -> io::Result<()> {
    let (mut buffer, mut zeros) = (vec![0; CHUNK_BYTES], 0);
    while let count @ 1.. = archive.read(&mut buffer)? {
        let chunk = &buffer[..count];
        zeros = chunk.iter().rev().position(|byte| *byte != 0).unwrap_or(zeros + count);
        to.write_all(chunk)?;
    }
    match zeros >= TRAILER_BYTES {
        true => Ok(()),
        false => {
            Err(io::Error::other("the input is not a complete tar archive, plain or with gzip"))
        }
    }
}
