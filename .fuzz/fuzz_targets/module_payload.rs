//! Any bytes as the payload of a JSON document or a Bloom filter.

#![no_main]

#[allow(dead_code)]
#[path = "../../tests/model/fuzz/targets.rs"]
mod targets;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| targets::module_payload(bytes));
