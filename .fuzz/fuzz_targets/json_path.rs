//! Any bytes as a JSON path, which all commands apply to a document.

#![no_main]

#[allow(dead_code)]
#[path = "../../tests/model/fuzz/targets.rs"]
mod targets;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| targets::json_path(bytes));
