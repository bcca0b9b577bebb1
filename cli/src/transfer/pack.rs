//! Writes a local file or directory to an archive.

use rkube_archive::Writer;
use std::io::{self, Write};
use std::path::Path;
use walkdir::{DirEntry, WalkDir};

/// Packs `source` under `name`, without following any link. Fails at the end if it has a device.
pub fn pack(source: &Path, name: &Path, to: impl Write) -> io::Result<()> {
    let mut archive = Writer::new(to);
    for entry in WalkDir::new(source).follow_root_links(false).sort_by_file_name() {
        let entry = entry?;
        let mut name = name.to_owned();
        name.extend(entry.path().iter().skip(source.iter().count()));
        append(&mut archive, &name, &entry).map_err(|error| {
            io::Error::new(error.kind(), format!("{:?}: {error}", entry.path()))
        })?;
    }
    match archive.finish()?.first() {
        Some(device) => Err(io::Error::other(format!("{device:?}: devices are not copied"))),
        None => Ok(()),
    }
}

fn append(archive: &mut Writer<impl Write>, name: &Path, entry: &DirEntry) -> io::Result<()> {
    let metadata = entry.path().symlink_metadata()?;
    if metadata.is_symlink() {
        archive.append_link(name, &metadata, &entry.path().read_link()?)
    } else {
        archive.append(name, &metadata, entry.path())
    }
}
