//! See `rkube_net::fuzzing::dns`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| rkube_net::fuzzing::dns(bytes));
