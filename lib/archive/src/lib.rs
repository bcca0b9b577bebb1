//! The tar archives in which files travel between clients and nodes. Either side may be untrusted.

mod read;
mod write;

pub use read::{Entry, for_each_entry, plain_path, write_content};
pub use write::Writer;

use std::io;

/// The name under which a directory stands for its contents.
pub const CONTENTS: &str = ".";
/// The size of the pieces in which files are read and written.
const BUFFER_BYTES: usize = 256 << 10;

/// Where `docker cp` puts its source.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Placement {
    /// In the destination, under the source's name.
    Inside,
    /// At the destination.
    Itself,
}

impl Placement {
    /// `existing` is the type of the destination, whose path was `typed`.
    pub fn of(
        is_source_directory: bool,
        existing: Option<std::fs::FileType>,
        typed: &str,
    ) -> io::Result<Self> {
        let rejected = |why: &str| Err(io::Error::other(why));
        match existing {
            Some(kind) if kind.is_dir() => Ok(Placement::Inside),
            Some(kind) if !kind.is_file() => rejected("it is neither a directory nor a file"),
            Some(_) if is_source_directory => rejected("cannot copy a directory to a file"),
            _ if !is_source_directory && typed.ends_with('/') => rejected("no such directory"),
            _ => Ok(Placement::Itself),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_is_placed_as_by_docker() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Some(dir.path().metadata().unwrap().file_type());
        let file = Some(tempfile::tempfile().unwrap().metadata().unwrap().file_type());
        for (is_directory, existing, typed, expected) in [
            (false, None, "new", Some(Placement::Itself)),
            (false, None, "new/", None),
            (false, file, "old", Some(Placement::Itself)),
            (false, directory, "old", Some(Placement::Inside)),
            (true, None, "new/", Some(Placement::Itself)),
            (true, file, "old", None),
            (true, directory, "old", Some(Placement::Inside)),
        ] {
            assert_eq!(Placement::of(is_directory, existing, typed).ok(), expected, "{typed}");
        }
    }
}
