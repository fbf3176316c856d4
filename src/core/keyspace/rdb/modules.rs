//! The RDB objects of the two module types that Pontoon implements: JSON documents and Bloom filters.
//!
//! A module object is an ID, and then values that are each preceded by their kind.
//!
//! - `ReJSON-RL` 3 is one string of JSON.
//! - `ReJSON-RL` 4, from Redis 8.8, is one string of CBOR (`cbor.rs`). It is only read.
//! - `MBbloom--` 4 has the items, layers, options and expansion. Then each layer has its capacity, error, hashes, bits
//!   per item, bits, a zero, the bytes, and its items.
//!
//! The importer leaves out other modules, versions and options. `SYNC` includes these two types without
//! `--with-modules`, because it could not tell its client that keys are missing. A live import rereads the keys of
//! `JSON.*` and `BF.*` writes instead of repeating the commands, because the source's settings and version affect what
//! they store. An AOF has no source to ask, so its commands are replayed.

use std::borrow::Cow;

use super::input::Input;
use super::output::Output;
use super::read::charge;
use super::write::write_length;
use super::{RdbError, cbor};
use crate::keyspace::call::meter;
use crate::keyspace::value::bloom::{FILTER_BYTES_MAX, Growth, Layer};
use crate::keyspace::value::json::{Budget, JsonError};
use crate::keyspace::value::{Bloom, Collection, Json, Value};
use crate::topology::Level;
use crate::topology::history::JSON_8_8_FROM;

/// The characters of a type's name. An ID is nine of them, of six bits each, followed by a version of ten bits.
pub const NAME_LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const JSON_AS_TEXT: u64 = id(b"ReJSON-RL", 3);
const JSON_AS_CBOR: u64 = id(b"ReJSON-RL", 4);
const BLOOM: u64 = id(b"MBbloom--", 4);

const END: u64 = 0;
const UNSIGNED: u64 = 2;
const DOUBLE: u64 = 4;
const STRING: u64 = 5;

/// A filter's options: its size is not rounded to a power of two, its hashes have 64 bits, and it may be unable to scale.
const SCALING: u64 = 5;
const NOT_SCALING: u64 = 13;

const INVALID_FILTER: RdbError = RdbError::Malformed("an invalid Bloom filter");

const fn id(name: &[u8; 9], version: u64) -> u64 {
    let mut id = 0;
    let mut at = 0;
    while at < name.len() {
        let mut letter = 0;
        while NAME_LETTERS[letter] != name[at] {
            letter += 1;
        }
        id = id << 6 | letter as u64;
        at += 1;
    }
    id << 10 | version
}

/// Whether objects with this ID may be [supported](is_supported).
pub const fn is_known(id: u64) -> bool {
    matches!(id, JSON_AS_TEXT | JSON_AS_CBOR | BLOOM)
}

/// Whether an object with a known ID has a layout that is implemented. Old filters use other hashes.
pub fn is_supported(object: &[u8]) -> bool {
    let input = &mut Input::new(object, 0, 0);
    input.length() != Ok(BLOOM) || filter_head(input).is_ok()
}

fn expect(input: &mut Input<'_>, kind: u64) -> Result<(), RdbError> {
    if input.length()? == kind { Ok(()) } else { Err(RdbError::Malformed("a module's value of another kind")) }
}

fn unsigned(input: &mut Input<'_>) -> Result<u64, RdbError> {
    expect(input, UNSIGNED).and_then(|()| input.length())
}

fn double(input: &mut Input<'_>) -> Result<f64, RdbError> {
    expect(input, DOUBLE).and_then(|()| input.chunk()).map(f64::from_le_bytes)
}

fn string<'a>(input: &mut Input<'a>) -> Result<Cow<'a, [u8]>, RdbError> {
    expect(input, STRING).and_then(|()| input.packed())
}

pub fn read(input: &mut Input<'_>, level: Level) -> Result<Value, RdbError> {
    let value = match input.length()? {
        JSON_AS_TEXT => document(&string(input)?)?.into_value(),
        JSON_AS_CBOR => document(&cbor::to_json(&string(input)?, level)?)?.into_value(),
        BLOOM => filter(input, level)?.into_value(),
        _ => return Err(RdbError::Malformed("an object of unknown form")),
    };
    expect(input, END).map(|()| value)
}

fn document(text: &[u8]) -> Result<Json, RdbError> {
    match Json::parse(text, &mut Budget::new(text.len(), 0, meter::spend)) {
        Ok((document, _)) => Ok(document),
        Err(JsonError::TooLarge | JsonError::TooCostly) => Err(RdbError::TooLarge),
        Err(_) => Err(RdbError::Malformed("an invalid JSON document")),
    }
}

/// The numbers of items and of layers, and how the filter grows.
fn filter_head(input: &mut Input<'_>) -> Result<(u64, u64, Growth), RdbError> {
    let items = unsigned(input)?;
    let layers = unsigned(input)?;
    let is_scaling = match unsigned(input)? {
        SCALING => true,
        NOT_SCALING => false,
        _ => return Err(INVALID_FILTER),
    };
    Ok((items, layers, Growth { is_scaling, expansion: unsigned(input)? }))
}

fn filter(input: &mut Input<'_>, level: Level) -> Result<Bloom, RdbError> {
    let (items, layers, growth) = filter_head(input)?;
    let too_large = if level >= JSON_8_8_FROM { RdbError::FilterTooLarge } else { RdbError::TooLarge };
    let mut filter = Bloom::default();
    for _ in 0..layers {
        let capacity = unsigned(input)?;
        let error = double(input)?;
        let hashes = unsigned(input)?;
        let bits_per_item = double(input)?;
        let bits = unsigned(input)?;
        if level >= JSON_8_8_FROM && bits / 8 > FILTER_BYTES_MAX {
            return Err(too_large);
        }
        let power_of_two = unsigned(input)?;
        let bytes = string(input)?;
        let layer = Layer { capacity, error, bits_per_item, hashes, bits, items: unsigned(input)?, growth };
        if !layer.is_valid() || power_of_two != 0 || bytes.len() as u64 != layer.bytes() {
            return Err(INVALID_FILTER);
        }
        charge(meter::BUILD_STEPS + meter::of_bytes(bytes.len()) * meter::ITEM_STEPS)?;
        filter.push_layer(&layer, &bytes).map_err(|_| too_large)?;
    }
    if layers > 0 && filter.items() == items { Ok(filter) } else { Err(INVALID_FILTER) }
}

pub fn write_document(out: &mut impl Output, document: &Json) {
    write_length(out, JSON_AS_TEXT);
    write_length(out, STRING);
    write_length(out, document.text_len() as u64);
    for part in document.root().parts() {
        out.put(part);
    }
    write_length(out, END);
}

fn write_unsigned(out: &mut impl Output, number: u64) {
    write_length(out, UNSIGNED);
    write_length(out, number);
}

fn write_double(out: &mut impl Output, number: f64) {
    write_length(out, DOUBLE);
    out.put(&number.to_le_bytes());
}

pub fn write_filter(out: &mut impl Output, filter: &Bloom) {
    write_length(out, BLOOM);
    write_unsigned(out, filter.items());
    write_unsigned(out, filter.layers().len() as u64);
    let growth = filter.layers().next_back().map(|layer| layer.growth);
    write_unsigned(out, if growth.is_some_and(|growth| growth.is_scaling) { SCALING } else { NOT_SCALING });
    write_unsigned(out, growth.map_or(0, |growth| growth.expansion));
    for (index, layer) in filter.layers().enumerate() {
        write_unsigned(out, layer.capacity);
        write_double(out, layer.error);
        write_unsigned(out, layer.hashes);
        write_double(out, layer.bits_per_item);
        write_unsigned(out, layer.bits);
        // The size is not a power of two.
        write_unsigned(out, 0);
        write_length(out, STRING);
        write_length(out, layer.bytes());
        for page in filter.layer_bits(index, layer.bytes() as usize) {
            out.put(page);
        }
        write_unsigned(out, layer.items);
    }
    write_length(out, END);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_above_the_limit_is_not_called_invalid() {
        let mut object = Vec::new();
        write_length(&mut object, BLOOM);
        [0, 1, SCALING, 2, 60_000_000].into_iter().for_each(|number| write_unsigned(&mut object, number));
        write_double(&mut object, 0.005);
        write_unsigned(&mut object, 8);
        write_double(&mut object, 11.03);
        write_unsigned(&mut object, 8 * FILTER_BYTES_MAX + 64);
        let error = |level| read(&mut Input::new(&object, 0, 0), level).unwrap_err();
        assert_eq!(error(Level::NEWEST), RdbError::FilterTooLarge);
        assert!(matches!(error(Level(4)), RdbError::Malformed(_)));
    }
}
