//! Reads a password from the terminal, without showing it.

use crate::error::{Error, INTERRUPTED, Result};
use crate::io::Io;
use crate::platform::RawTerminal;

/// Shows `text`, and reads a line. `None` if stdin is not a terminal.
pub fn prompt(io: &Io, text: &str) -> Result<Option<String>> {
    let Some(terminal) = RawTerminal::enter() else { return Ok(None) };
    io.print_err(text);
    let typed = read_raw_line(io);
    drop(terminal);
    io.note("");
    typed.map(Some)
}

/// Reads a line from a terminal in raw mode.
fn read_raw_line(io: &Io) -> Result<String> {
    let mut typed = Vec::new();
    loop {
        match io.read_chunk(1)?[..] {
            [b'\r' | b'\n'] => return Ok(String::from_utf8_lossy(&typed).into()),
            // The end of the input, Ctrl-C or Ctrl-D.
            [] | [3 | 4] => return Err(Error::Exit(INTERRUPTED)),
            // Backspace removes one character, with the continuation bytes of its UTF-8 encoding.
            [8 | 127] => while typed.pop().is_some_and(|byte| byte & 0xc0 == 0x80) {},
            [byte, ..] => typed.push(byte),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_can_be_corrected() {
        assert_eq!(read_raw_line(&Io::memory("sü\x7fe\x08ecret\r").0).unwrap(), "secret");
        assert!(read_raw_line(&Io::memory("s\x03").0).is_err());
    }
}
