//! See `rkube_streaming::fuzzing::spdy`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| rkube_streaming::fuzzing::spdy(bytes));
