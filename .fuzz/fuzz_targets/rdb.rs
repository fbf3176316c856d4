//! Any bytes as an object: no panic, no memory beyond the bytes; what is a value comes back from its own dump.

#![no_main]

use libfuzzer_sys::fuzz_target;
use pontoon::keyspace::SlotTime;
use pontoon::keyspace::rdb::{decode, dump, unseal};
use pontoon::topology::Level;

const STRING_BYTES_MAX: usize = 64 * 1024;

fuzz_target!(|bytes: &[u8]| {
    let _ = unseal(bytes);
    let Ok(value) = decode(bytes, STRING_BYTES_MAX, Level::NEWEST) else { return };
    if !value.is_gone(0) {
        let payload = dump(&value, SlotTime::default());
        let object = unseal(&payload).expect("the footer is of our own making");
        assert!(decode(object, STRING_BYTES_MAX, Level::NEWEST).is_ok());
    }
});
