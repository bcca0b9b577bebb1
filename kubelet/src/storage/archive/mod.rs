//! Copies between tar archives and a tree of files that a container controls, for `docker cp`. All functions do disk I/O.
//!
//! # Guarantees
//!
//! - No path or link leads out of the root, whatever the container changes meanwhile.
//! - Nothing is read or written on a file system of the kernel, and no device is opened or created.
//! - A file replaces another only once it is complete.

mod extract;
mod pack;
#[cfg(test)]
mod tests;

pub use extract::{extract, place};
pub use pack::{pack, pack_selected};

use std::io;
use std::path::Path;

fn at(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{path:?}: {error}"))
}
