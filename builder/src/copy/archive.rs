//! Extracts the tar archives of `ADD`. As in Docker, the content decides whether a file is an archive, not its name.

use super::target::Target;
use crate::tree::{Attributes, is_portable_xattr};
use crate::users::Owner;
use anyhow::{Context as _, Result, bail};
use nix::libc::{S_IFBLK, S_IFCHR, S_IFIFO};
use nix::sys::stat::makedev;
use ruzstd::decoding::{FrameDecoder, StreamingDecoder};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Component, Path, PathBuf};
use tar::{EntryType, Header};

const BLOCK_BYTES: usize = 512;

/// The decompressed content of a file; `None` if it is not a tar archive.
pub fn open(path: &Path) -> io::Result<Option<impl Read + use<>>> {
    let mut file = BufReader::with_capacity(64 << 10, File::open(path)?);
    let mut content: Box<dyn Read> = match file.fill_buf()? {
        [0x1f, 0x8b, 8, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(file)),
        [b'B', b'Z', b'h', ..] => Box::new(bzip2::bufread::MultiBzDecoder::new(file)),
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Box::new(lzma_rust2::XzReader::new(file, true)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => match StreamingDecoder::new(file) {
            Ok(frame) => Box::new(ZstdFrames(Some(frame))),
            Err(_) => return Ok(None),
        },
        _ => Box::new(file),
    };
    let mut block = [0; BLOCK_BYTES];
    let is_archive = content.read_exact(&mut block).is_ok() && has_valid_checksum(&block);
    Ok(is_archive.then(|| io::Cursor::new(block).chain(content)))
}

fn has_valid_checksum(block: &[u8; BLOCK_BYTES]) -> bool {
    let mut header = Header::from_byte_slice(block).clone();
    let stored = header.cksum().ok();
    header.set_cksum();
    stored.is_some() && stored == header.cksum().ok()
}

/// Reads consecutive Zstandard frames as one stream.
struct ZstdFrames(Option<StreamingDecoder<BufReader<File>, FrameDecoder>>);

impl Read for ZstdFrames {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(frame) = &mut self.0 {
            let length = frame.read(buffer)?;
            if length > 0 || buffer.is_empty() || frame.get_mut().fill_buf()?.is_empty() {
                return Ok(length);
            }
            let next = self.0.take().map(|frame| StreamingDecoder::new(frame.into_inner()));
            self.0 = next.transpose().map_err(io::Error::other)?;
        }
        Ok(0)
    }
}

/// Extracts an archive into a directory. Files keep the archive's owners unless `owner` is set.
pub fn extract(
    archive: impl Read,
    target: &mut Target,
    directory: &Path,
    owner: Option<Owner>,
) -> Result<()> {
    target.create_directories(directory)?;
    let mut archive = tar::Archive::new(archive);
    for entry in archive.entries()? {
        let entry = entry?;
        let name = entry.path()?.into_owned();
        extract_entry(entry, &name, target, directory, owner)
            .with_context(|| format!("{name:?}"))?;
    }
    // A decoder verifies its checksum at the end of the stream.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    Ok(())
}

fn extract_entry(
    mut entry: tar::Entry<impl Read>,
    name: &Path,
    target: &mut Target,
    directory: &Path,
    owner: Option<Owner>,
) -> Result<()> {
    let path = below(directory, name)?;
    let header = entry.header().clone();
    if path == directory || header.entry_type() == EntryType::XGlobalHeader {
        return Ok(());
    }
    let (uid, gid) = match owner {
        Some(owner) => owner,
        // Some writers leave the fields blank, which other readers take as 0.
        None => (header.uid().unwrap_or(0).try_into()?, header.gid().unwrap_or(0).try_into()?),
    };
    let mtime = header.mtime().unwrap_or(0).try_into().unwrap_or(0);
    let mut attributes = Attributes { uid, gid, ..Attributes::new(header.mode()? & 0o7777, mtime) };
    // The tar crate cannot parse a record whose value has a line feed, such as a signature from macOS.
    for record in entry.pax_extensions()?.into_iter().flatten().flatten() {
        let key = record.key().unwrap_or_default();
        if key.starts_with("GNU.sparse.") {
            bail!("sparse files in the PAX format are not supported");
        }
        let name = key.strip_prefix("SCHILY.xattr.").filter(|name| is_portable_xattr(name));
        attributes.xattrs.extend(name.map(|name| (name.to_owned(), record.value_bytes().to_vec())));
    }
    let link = entry.link_name()?.unwrap_or_default().into_owned();
    let device = || -> io::Result<u64> {
        let major = header.device_major()?;
        let minor = header.device_minor()?;
        Ok(makedev(major.unwrap_or(0).into(), minor.unwrap_or(0).into()))
    };
    match header.entry_type() {
        EntryType::Directory => target.directory(&path, &attributes),
        // The oldest format marks a directory only by its name.
        EntryType::Regular if entry.path_bytes().ends_with(b"/") => {
            target.directory(&path, &attributes)
        }
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
            target.file(&path, &attributes, entry)
        }
        EntryType::Symlink => target.symlink(&path, &attributes, &link),
        EntryType::Link => target.hard_link(&path, &below(directory, &link)?),
        EntryType::Char => target.special(&path, &attributes, S_IFCHR, device()?),
        EntryType::Block => target.special(&path, &attributes, S_IFBLK, device()?),
        EntryType::Fifo => target.special(&path, &attributes, S_IFIFO, 0),
        other => bail!("the entry type {:?} is not supported", char::from(other.as_byte())),
    }
}

/// The path of an entry below the destination directory.
fn below(directory: &Path, name: &Path) -> Result<PathBuf> {
    let mut path = directory.to_owned();
    for component in name.components() {
        match component {
            Component::Normal(name) => path.push(name),
            Component::ParentDir if path == directory => {
                bail!("{name:?} is outside of the destination")
            }
            Component::ParentDir => drop(path.pop()),
            _ => {}
        }
    }
    Ok(path)
}
