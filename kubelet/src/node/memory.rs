//! The host's memory, from one read of `/proc/meminfo`.

use crate::host::files::read_text;
use std::io;

const MEMINFO: &str = "/proc/meminfo";

/// Amounts in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    pub total: u64,
    /// What programs can get without swapping.
    pub available: u64,
    pub free: u64,
    pub inactive_file: u64,
    pub anonymous: u64,
}

impl Memory {
    /// # Errors
    /// The file cannot be read, or lacks a field.
    pub fn read() -> io::Result<Self> {
        Self::parse(&read_text(MEMINFO)?)
    }

    fn parse(text: &str) -> io::Result<Self> {
        let bytes = |field: &str| {
            let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
            let kib = value.and_then(|value| value.strip_suffix("kB")?.trim().parse::<u64>().ok());
            kib.map(|kib| kib.saturating_mul(1024))
                .ok_or_else(|| io::Error::other(format!("{MEMINFO} has no amount for {field}")))
        };
        Ok(Self {
            total: bytes("MemTotal")?,
            available: bytes("MemAvailable")?,
            free: bytes("MemFree")?,
            inactive_file: bytes("Inactive(file)")?,
            anonymous: bytes("AnonPages")?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_file_is_an_error() {
        let text = "MemTotal:  5 kB\nMemFree: 1 kB\nInactive(file): 2 kB\nAnonPages: 3 kB\nMemAvailable: 40 kB";
        let memory = Memory::parse(text).unwrap();
        assert_eq!([memory.total, memory.available], [5 << 10, 40 << 10]);
        for length in 0..text.len() {
            assert!(Memory::parse(&text[..length]).is_err(), "{length}");
        }
    }
}
