//! Quantities, durations, names and regular expressions in the syntax of Kubernetes and Go, which both `rkube-api` and
//! `rkube-cel` use, and a scanner for JSON text. `rkube-api` re-exports all but the names.

pub mod duration;
pub mod json_scan;
pub mod names;
pub mod quantity;
pub mod regexp;

/// Encodes bytes as lowercase hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(bytes)
}
