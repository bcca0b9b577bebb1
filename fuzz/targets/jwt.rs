//! See `rkube_apiserver::fuzzing::jwt`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| rkube_apiserver::fuzzing::jwt(bytes));
