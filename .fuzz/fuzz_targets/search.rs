//! Any bytes as the arguments of a search command.

#![no_main]

#[allow(dead_code)]
#[path = "../../tests/model/fuzz/targets.rs"]
mod targets;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| targets::search(bytes));
