//! A pass as a stream: a line of JSON for each change, each extent's bytes after its line, and `null` at the end.

use super::{Change, Mirror};
use std::io::{self, BufRead, Read, Write};

/// Enough for a directory with several million names.
const MAX_LINE_BYTES: u64 = 512 << 20;

pub fn write(to: &mut impl Write, change: &Change, content: Option<impl Read>) -> io::Result<()> {
    serde_json::to_writer(&mut *to, change)?;
    to.write_all(b"\n")?;
    if let (Change::Extent { length, .. }, Some(content)) = (change, content) {
        // A file that has shrunk is sent again by the next pass.
        io::copy(&mut content.chain(io::repeat(0)).take(*length), to)?;
    }
    Ok(())
}

pub fn end(to: &mut impl Write) -> io::Result<()> {
    to.write_all(b"null\n").and_then(|()| to.flush())
}

/// Applies one pass. A truncated one is an error.
pub fn read(from: &mut impl BufRead, mirror: &mut Mirror) -> io::Result<()> {
    loop {
        let mut line = Vec::new();
        from.take(MAX_LINE_BYTES).read_until(b'\n', &mut line)?;
        let Some(change) = serde_json::from_slice(&line)? else { return Ok(()) };
        let length = if let Change::Extent { length, .. } = change { length } else { 0 };
        mirror.apply(change, Some(from.take(length)))?;
    }
}
