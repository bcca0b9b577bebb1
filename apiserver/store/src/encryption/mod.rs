//! Encryption at rest: the cipher, and the re-encryption of the files with a new key.

pub mod cipher;
pub mod rekey;
