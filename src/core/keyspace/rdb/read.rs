//! Decodes RDB objects into values.

use super::super::value::{Collection, End, Hash, ItemOrder, List, Set, SetEncoding, SortedSet, Text, Value};
use super::element::{Element, score_of_text};
use super::input::Input;
use super::intset::intset;
use super::listpack::Listpack;
use super::ziplist::Ziplist;
use super::zipmap::Zipmap;
use super::{EXPANDED_BYTES_MAX, NO_EXPIRY, RdbError, SCORE_HIGHEST, SCORE_LOWEST, SCORE_NONE, form, modules, stream};
use crate::keyspace::call::meter::{self, BUILD_STEPS, ITEM_STEPS};
use crate::keyspace::value::ExpireAt;
use crate::topology::Level;
use crate::topology::history::{MODULE_TYPES_FROM, STREAMS_FROM};

const TWICE: RdbError = RdbError::Malformed("a duplicate item");
/// A quicklist node that holds a single element.
const NODE_PLAIN: u64 = 1;
/// A quicklist node that holds a listpack.
const NODE_PACKED: u64 = 2;

/// Decodes an object without its footer, at the given feature level. No string in it may be longer than `string_bytes_max`.
///
/// # Errors
/// The object has an unknown type, is truncated, or has trailing bytes.
pub fn decode(object: &[u8], string_bytes_max: usize, level: Level) -> Result<Value, RdbError> {
    whole_value(Input::new(object, string_bytes_max, EXPANDED_BYTES_MAX), level)
}

/// Decodes a value that must fill the whole input.
pub(super) fn whole_value(mut input: Input<'_>, level: Level) -> Result<Value, RdbError> {
    let value = value(&mut input, level)?;
    if input.is_empty() { Ok(value) } else { Err(RdbError::Malformed("bytes behind its end")) }
}

fn value(input: &mut Input<'_>, level: Level) -> Result<Value, RdbError> {
    let order = ItemOrder::of_level(level);
    let value = match input.byte()? {
        form::STRING => return Ok(Value::String(input.string()?.with_bytes(Text::encode))),
        form::LIST => list(strings(input, 1)?)?.into_value(),
        form::LIST_ZIPLIST => list(Ziplist::new(&input.packed()?)?)?.into_value(),
        form::LIST_QUICKLIST => quicklist(input, false)?.into_value(),
        form::LIST_QUICKLIST_2 => quicklist(input, true)?.into_value(),
        form::SET => plain_set(input, order)?.into_value(),
        form::SET_INTSET => set(intset(&input.packed()?)?, ItemOrder::Hashed)?.into_value(),
        form::SET_LISTPACK => set(Listpack::new(&input.packed()?)?, order)?.into_value(),
        form::HASH => hash(strings(input, 2)?, order)?.into_value(),
        form::HASH_ZIPMAP => hash(Zipmap::new(&input.packed()?)?, order)?.into_value(),
        form::HASH_ZIPLIST => hash(Ziplist::new(&input.packed()?)?, order)?.into_value(),
        form::HASH_LISTPACK => hash(Listpack::new(&input.packed()?)?, order)?.into_value(),
        form::HASH_WITH_EXPIRIES => hash_with_expiries(input)?.into_value(),
        form::SORTED_SET => sorted_set(input, binary_score)?.into_value(),
        form::SORTED_SET_TEXT => sorted_set(input, text_score)?.into_value(),
        form::SORTED_SET_ZIPLIST => sorted_set_of_pairs(Ziplist::new(&input.packed()?)?)?.into_value(),
        form::SORTED_SET_LISTPACK => sorted_set_of_pairs(Listpack::new(&input.packed()?)?)?.into_value(),
        form @ (form::STREAM | form::STREAM_2 | form::STREAM_3) if level >= STREAMS_FROM => {
            stream::read(input, form)?.into_value()
        }
        form::MODULE if level >= MODULE_TYPES_FROM => modules::read(input, level)?,
        _ => return Err(RdbError::Malformed("an object of unknown form")),
    };
    Ok(value)
}

/// Reads an item count, and then `per_item` strings for each item.
fn strings<'a, 'b>(
    input: &'b mut Input<'a>,
    per_item: u64,
) -> Result<impl Iterator<Item = Result<Element<'a>, RdbError>> + use<'a, 'b>, RdbError> {
    let count = input.count()?.saturating_mul(per_item);
    Ok((0..count).map(move |_| input.string()))
}

/// Reports work to the meter of a script, and ends the decoding once its budget is spent. Each step builds about a byte.
pub(super) fn charge(steps: usize) -> Result<(), RdbError> {
    if meter::spend(steps) && meter::try_hold(steps) { Ok(()) } else { Err(RdbError::TooLarge) }
}

/// Rejects an empty collection.
fn filled<C: Collection>(collection: C) -> Result<C, RdbError> {
    if collection.is_empty() { Err(RdbError::Malformed("a collection without items")) } else { Ok(collection) }
}

fn append<'a>(list: &mut List, elements: impl Iterator<Item = Result<Element<'a>, RdbError>>) -> Result<(), RdbError> {
    for element in elements {
        charge(2 * ITEM_STEPS)?;
        element?.with_bytes(|bytes| list.push(End::Right, bytes));
    }
    Ok(())
}

fn list<'a>(elements: impl Iterator<Item = Result<Element<'a>, RdbError>>) -> Result<List, RdbError> {
    let mut list = List::default();
    append(&mut list, elements)?;
    list.settle_encoding();
    filled(list)
}

/// Reads a quicklist, whose nodes are ziplists or, since Redis 7, listpacks and single large elements.
fn quicklist(input: &mut Input<'_>, has_kinds: bool) -> Result<List, RdbError> {
    let mut list = List::default();
    for _ in 0..input.count()? {
        charge(2 * ITEM_STEPS)?;
        if !has_kinds {
            append(&mut list, Ziplist::new(&input.packed()?)?)?;
            continue;
        }
        match input.length()? {
            NODE_PACKED => append(&mut list, Listpack::new(&input.packed()?)?)?,
            NODE_PLAIN => input.string()?.with_bytes(|bytes| list.push(End::Right, bytes)),
            _ => return Err(RdbError::Malformed("a node of unknown kind")),
        }
    }
    list.settle_encoding();
    filled(list)
}

fn set<'a>(members: impl Iterator<Item = Result<Element<'a>, RdbError>>, order: ItemOrder) -> Result<Set, RdbError> {
    let mut set = Set::new(order);
    for member in members {
        charge(BUILD_STEPS)?;
        if !member?.with_bytes(|bytes| set.insert(bytes)) {
            return Err(TWICE);
        }
    }
    filled(set)
}

/// Reads a set whose object does not record its encoding.
fn plain_set(input: &mut Input<'_>, order: ItemOrder) -> Result<Set, RdbError> {
    let mut set = set(strings(input, 1)?, order)?;
    let encoding = SetEncoding::of_members(set.len(), set.texts().iter());
    set.set_encoding(encoding);
    Ok(set)
}

/// The next two strings, or `None` at the end.
fn pair<'a>(
    strings: &mut impl Iterator<Item = Result<Element<'a>, RdbError>>,
) -> Result<Option<(Element<'a>, Element<'a>)>, RdbError> {
    let Some(first) = strings.next() else { return Ok(None) };
    let second = strings.next().ok_or(RdbError::Malformed("half a pair"))?;
    Ok(Some((first?, second?)))
}

fn hash<'a>(
    mut strings: impl Iterator<Item = Result<Element<'a>, RdbError>>,
    order: ItemOrder,
) -> Result<Hash, RdbError> {
    let mut hash = Hash::new(order);
    while let Some((name, value)) = pair(&mut strings)? {
        charge(BUILD_STEPS)?;
        if !name.with_bytes(|name| value.with_bytes(|value| hash.put(name, value, None))) {
            return Err(TWICE);
        }
    }
    filled(hash)
}

/// Reads Valkey's format: triples of name, value and expiry.
fn hash_with_expiries(input: &mut Input<'_>) -> Result<Hash, RdbError> {
    let mut hash = Hash::default();
    for _ in 0..input.count()? {
        charge(BUILD_STEPS)?;
        let (name, value) = (input.string()?, input.string()?);
        let expire_at = match i64::from_le_bytes(input.chunk()?) {
            NO_EXPIRY => None,
            // Zero is not a valid expiry, and 1 ms is just as expired.
            ms => ExpireAt::new(u64::try_from(ms).map_err(|_| RdbError::Malformed("an expiry that is none"))?.max(1)),
        };
        if !name.with_bytes(|name| value.with_bytes(|value| hash.put(name, value, expire_at))) {
            return Err(TWICE);
        }
    }
    filled(hash)
}

fn sorted_set(
    input: &mut Input<'_>,
    score: impl Fn(&mut Input<'_>) -> Result<f64, RdbError>,
) -> Result<SortedSet, RdbError> {
    let mut set = SortedSet::default();
    for _ in 0..input.count()? {
        let member = input.string()?;
        put(&mut set, &member, score(input)?)?;
    }
    filled(set)
}

fn sorted_set_of_pairs<'a>(
    mut strings: impl Iterator<Item = Result<Element<'a>, RdbError>>,
) -> Result<SortedSet, RdbError> {
    let mut set = SortedSet::default();
    while let Some((member, score)) = pair(&mut strings)? {
        put(&mut set, &member, score.score()?)?;
    }
    filled(set)
}

fn put(set: &mut SortedSet, member: &Element<'_>, score: f64) -> Result<(), RdbError> {
    charge(BUILD_STEPS)?;
    if member.with_bytes(|bytes| set.put(bytes, score)) { Ok(()) } else { Err(TWICE) }
}

fn binary_score(input: &mut Input<'_>) -> Result<f64, RdbError> {
    let score = f64::from_le_bytes(input.chunk()?);
    if score.is_nan() { Err(RdbError::Malformed("a score that is no number")) } else { Ok(score) }
}

fn text_score(input: &mut Input<'_>) -> Result<f64, RdbError> {
    match input.byte()? {
        SCORE_LOWEST => Ok(f64::NEG_INFINITY),
        SCORE_HIGHEST => Ok(f64::INFINITY),
        SCORE_NONE => Err(RdbError::Malformed("a score that is no number")),
        length => score_of_text(input.bytes(u64::from(length))?),
    }
}
