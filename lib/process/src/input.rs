//! Reads a user's file into memory, unless it is too large, as a dump or a disk image that was named by mistake is.

use std::fs::File;
use std::io::{Error, ErrorKind, Read, Result};
use std::path::Path;

pub const MAX_BYTES: usize = 64 << 20;

/// Reads at most [`MAX_BYTES`].
pub fn read_all(reader: impl Read) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if reader.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes)? > MAX_BYTES {
        return Err(Error::new(
            ErrorKind::FileTooLarge,
            format!("larger than {} MiB", MAX_BYTES >> 20),
        ));
    }
    Ok(bytes)
}

/// Like [`std::fs::read`], with that limit.
pub fn read(path: impl AsRef<Path>) -> Result<Vec<u8>> {
    read_all(File::open(path)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_input_is_rejected() {
        assert_eq!(read_all(std::io::repeat(0)).unwrap_err().to_string(), "larger than 64 MiB");
        assert_eq!(read_all(std::io::repeat(0).take(MAX_BYTES as u64)).unwrap().len(), MAX_BYTES);
    }
}
