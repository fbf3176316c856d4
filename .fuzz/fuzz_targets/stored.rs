//! Any bytes as the records in a replica's store.

#![no_main]

#[allow(dead_code)]
#[path = "../../tests/model/fuzz/targets.rs"]
mod targets;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| targets::stored(bytes));
