//! Any bytes as commands on a small collection.

#![no_main]

#[allow(dead_code)]
#[path = "../../tests/model/fuzz/targets.rs"]
mod targets;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| targets::collections(bytes));
