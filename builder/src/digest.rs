//! SHA-256 digests as hexadecimal text, and random names.

use aws_lc_rs::digest::{Context, SHA256};
use serde::Serialize;
use std::io::{self, Read, Write};

/// An incremental SHA-256 hash.
pub struct Hasher(Context);

impl Hasher {
    pub fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    /// Adds a value with its length, so that no two sequences of values collide.
    pub fn field(&mut self, value: &[u8]) {
        self.0.update(&(value.len() as u64).to_le_bytes());
        self.0.update(value);
    }

    pub fn finish(self) -> String {
        rkube_api::hex(self.0.finish().as_ref())
    }
}

/// The digest of a value's JSON form.
pub fn of_value(value: &impl Serialize) -> String {
    let mut hasher = Hasher::new();
    hasher.field(&serde_json::to_vec(value).expect("keys consist of strings and numbers"));
    hasher.finish()
}

/// Copies a stream, and returns its digest and size.
pub fn copy(mut from: impl Read, mut to: impl Write) -> io::Result<(String, u64)> {
    let mut hasher = Hasher::new();
    let mut size = 0;
    let mut buffer = [0; 64 << 10];
    loop {
        let chunk = match from.read(&mut buffer)? {
            0 => return Ok((hasher.finish(), size)),
            length => &buffer[..length],
        };
        hasher.0.update(chunk);
        to.write_all(chunk)?;
        size += chunk.len() as u64;
    }
}

/// A name that no other directory, lease or snapshot has.
pub fn unique_name() -> String {
    format!("{:032x}", rand::random::<u128>())
}
