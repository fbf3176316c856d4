//! SORT and SORT_RO: sort a list, set or sorted set, optionally looking up weights and results in other keys.
//!
//! The expiry of those other keys is decided by log time alone: they are not among the arguments, so nothing has checked whether they are
//! about to expire. Equal elements keep their order in the key. Redis leaves that order unspecified.
//!
//! Patterns may leave the sorted key's slot if the shard owns all slots. Otherwise a coordinator sorts.

mod options;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::cmp::Ordering;

use options::Get;
pub use options::SortOptions;

use crate::keyspace::Store;
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::scope::Caller;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Read, ReadCall, Write, WriteCall, meter};
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::record::Record;
use crate::keyspace::value::{Collection, End, Head, List, Set, SetTexts, Value};
use crate::protocol::command::SortPattern;
use crate::protocol::errors;
use crate::protocol::numbers::parse_weight;
use crate::protocol::resp::reply::ReplyWriter;
use crate::topology::Database;

pub const COMMANDS: Commands = &[("sort", Write(sort)), ("sort_ro", Read(sort_ro))];

/// The size limit for what SORT returns or stores, needed because elements can expand to a large value many times.
const RESULT_BYTES_MAX: usize = 512 * 1024 * 1024;
/// The overhead counted for each result.
const RESULT_FRAME_BYTES: usize = 32;
/// Parsing a number costs as much as this many copies of it.
const PARSING_PASSES: usize = 4;
/// The working memory for each element that is listed, for each that is sorted, and for each result.
const LISTED_BYTES: usize = 16;
const WEIGHED_BYTES: usize = 60;
const RESULT_BYTES: usize = 24;

fn sort(call: &mut WriteCall<'_>) -> CommandResult {
    let WriteCall { keyspace, args, reply, .. } = call;
    let options =
        SortOptions::parse(*args, keyspace.level(), keyspace.admits_all(), keyspace.selection().database, true)?;
    let record = keyspace.peek(args.get(1));
    record.into_iter().for_each(|record| record.touch(keyspace.log_time().get()));
    let members = members_of(record);
    let results = sort_locally(keyspace, keyspace.caller(), &options, record, members.as_ref())?;
    let Some(target) = options.store else {
        write_results(reply, &results);
        return Ok(());
    };
    meter::hold(results.iter().flatten().map(|result| result.len() + result.len() / 4).sum())?;
    let (count, list) = (results.len(), list_of(&results));
    let target = args.get(target);
    call.store_result(EventClass::List, "sortstore", target, list);
    call.reply.integer(count as i64);
    Ok(())
}

fn sort_ro(call: &mut ReadCall<'_>) -> CommandResult {
    let has_all_slots = call.keyspace.admits_all(call.caller.seen);
    let options = SortOptions::parse(call.args, call.keyspace.level(), has_all_slots, call.selection.database, false)?;
    let record = call.find(call.args.get(1));
    let members = members_of(record);
    let results = sort_locally(call.keyspace, call.caller, &options, record, members.as_ref())?;
    write_results(&mut call.reply, &results);
    Ok(())
}

/// The value that STORE writes. `None` deletes the destination.
pub fn list_of(results: &[Option<Cow<'_, [u8]>>]) -> Option<Value> {
    let mut list = List::default();
    results.iter().for_each(|result| list.push(End::Right, result.as_deref().unwrap_or_default()));
    list.settle_encoding();
    (!results.is_empty()).then(|| list.into_value())
}

pub fn write_results(reply: &mut ReplyWriter<'_>, results: &[Option<Cow<'_, [u8]>>]) {
    reply.array(results.len());
    for result in results {
        reply.bulk_or_null(result.as_deref());
    }
}

/// What an element is sorted by.
#[derive(Debug)]
enum Weight<'a> {
    Number(f64),
    /// The value of another key, if it exists.
    Bytes(Option<Cow<'a, [u8]>>),
    /// Its own bytes.
    Itself,
}

fn members_of(record: Option<&Record>) -> Option<SetTexts<'_>> {
    Set::of(&record?.value).map(Set::texts)
}

/// Sorts a key of this shard by keys of this shard. The results may borrow from `members`, which reads the key if it is a set.
fn sort_locally<'a>(
    store: &'a Store,
    caller: Caller,
    options: &SortOptions<'_>,
    record: Option<&'a Record>,
    members: Option<&'a SetTexts<'_>>,
) -> Result<Vec<Option<Cow<'a, [u8]>>>, ErrorReply> {
    let (value, mut name) = (record.map(|record| &record.value), Vec::new());
    let len = value.map_or(0, Value::stream_size) as usize;
    let weight_passes = if options.alpha { meter::of_search(len) } else { PARSING_PASSES };
    let mut sorter = Sorter::new(options, |pattern, element| {
        // Once a script's budget is spent, no further name is built.
        if !meter::spend(0) {
            return None;
        }
        let key = pattern.key(element, &mut name);
        meter::spend(meter::of_bytes(key.len() + pattern.field.map_or(0, <[u8]>::len)));
        let found = look_up(store, options.database, key, pattern.field)?;
        let is_weight = options.by.as_ref().is_some_and(|by| std::ptr::eq(by, pattern));
        let passes = if is_weight { weight_passes } else { 1 };
        meter::spend(meter::of_bytes(found.len()) * passes).then_some(found)
    });
    // A set has no defined order to store or pass to a script, so it is sorted anyway.
    let needs_order = matches!(value, Some(Value::Set(_))) && (options.store.is_some() || caller.is_script);
    if options.unsorted && !needs_order {
        return sorter.results(elements_as_they_are(options, value, members)?);
    }
    if matches!(value, Some(Value::List(_) | Value::Set(_) | Value::SortedSet(_))) {
        meter::hold(len * LISTED_BYTES)?;
    }
    let elements: Vec<&[u8]> = match value {
        None => Vec::new(),
        Some(Value::List(list)) => list.iter().collect(),
        Some(Value::Set(_)) => members.map_or_else(Vec::new, |members| members.iter().collect()),
        Some(Value::SortedSet(set)) => set.iter().map(|member| member.0).collect(),
        Some(
            Value::String(_) | Value::Hash(_) | Value::Stream(_) | Value::Queue(_) | Value::Json(_) | Value::Bloom(_),
        ) => {
            return Err(errors::WRONG_TYPE.into());
        }
        Some(Value::Head(_)) => Head::not_fetched(),
    };
    let sorted = sorter.sort(elements, options.unsorted)?;
    sorter.results(sorted)
}

/// The requested range of elements, in the key's own order.
fn elements_as_they_are<'a>(
    options: &SortOptions<'_>,
    value: Option<&'a Value>,
    members: Option<&'a SetTexts<'_>>,
) -> Result<Vec<&'a [u8]>, ErrorReply> {
    let count = match value {
        None => 0,
        Some(Value::List(list)) => list.len(),
        Some(Value::Set(set)) => set.len(),
        Some(Value::SortedSet(set)) => set.len(),
        Some(
            Value::String(_) | Value::Hash(_) | Value::Stream(_) | Value::Queue(_) | Value::Json(_) | Value::Bloom(_),
        ) => {
            return Err(errors::WRONG_TYPE.into());
        }
        Some(Value::Head(_)) => Head::not_fetched(),
    };
    let range = options.range(count);
    meter::hold(range.len() * LISTED_BYTES)?;
    // Visit only the range. In descending order, it is mirrored from the end.
    let turned = count - range.end..count - range.start;
    Ok(match value {
        Some(Value::List(list)) if options.descending => list.range(turned).rev().collect(),
        Some(Value::List(list)) => list.range(range).collect(),
        Some(Value::SortedSet(set)) if options.descending => set.range(turned).rev().map(|m| m.0).collect(),
        Some(Value::SortedSet(set)) => set.range(range).map(|member| member.0).collect(),
        _ => members.into_iter().flat_map(SetTexts::in_order).skip(range.start).take(range.len()).collect(),
    })
}

/// The value of a string, or of a hash's field. A cold key is read without being kept.
fn look_up<'a>(store: &'a Store, database: Database, key: &[u8], field: Option<&[u8]>) -> Option<Cow<'a, [u8]>> {
    let (key, clock) = (FullKey::new(database, key), store.log_time());
    let record = store.reader().find(store.slot(key.slot())?.table(database)?, store.position(key.bytes), key.bytes)?;
    let now_ms = store.time_of(Some(key), clock).now_ms;
    if record.is_expired(now_ms) {
        return None;
    }
    record.touch(clock.get());
    match record {
        Cow::Borrowed(record) => text_in(record, field, now_ms),
        Cow::Owned(record) => text_in(&record, field, now_ms).map(|text| text.into_owned().into()),
    }
}

fn text_in<'a>(record: &'a Record, field: Option<&[u8]>, now_ms: u64) -> Option<Cow<'a, [u8]>> {
    match (&record.value, field) {
        (Value::String(text), None) => Some(text.as_bytes()),
        (Value::Hash(hash), Some(name)) => hash.live(name, now_ms).map(|field| field.value.into()),
        _ => None,
    }
}

/// Orders elements and builds the results, wherever the other keys are. `look_up` returns what a pattern refers to for an element.
#[derive(Debug)]
pub struct Sorter<'o, F> {
    options: &'o SortOptions<'o>,
    look_up: F,
}

impl<'a, 'o, F: FnMut(&SortPattern<'o>, &[u8]) -> Option<Cow<'a, [u8]>>> Sorter<'o, F> {
    pub const fn new(options: &'o SortOptions<'o>, look_up: F) -> Self {
        Self { options, look_up }
    }

    /// The results to return or store, with `None` where Redis has a null.
    pub fn results(&mut self, elements: Vec<&'a [u8]>) -> Result<Vec<Option<Cow<'a, [u8]>>>, ErrorReply> {
        if self.options.get.is_empty() {
            meter::hold(elements.len() * RESULT_BYTES)?;
            return Ok(elements.into_iter().map(|element| Some(Cow::Borrowed(element))).collect());
        }
        let too_large = || errors::too_large("the result of SORT", RESULT_BYTES_MAX).into();
        if elements.len() * self.options.get.len() * RESULT_FRAME_BYTES > RESULT_BYTES_MAX {
            return Err(too_large());
        }
        let count = elements.len() * self.options.get.len();
        meter::hold(count * RESULT_BYTES)?;
        let mut results = Vec::with_capacity(count);
        let mut bytes = 0;
        for element in elements {
            for get in &self.options.get {
                let result = match get {
                    Get::Element => Some(Cow::Borrowed(element)),
                    Get::Of(pattern) => (self.look_up)(pattern, element),
                    Get::Nothing => None,
                };
                bytes += RESULT_FRAME_BYTES + result.as_ref().map_or(0, |result| result.len());
                if bytes > RESULT_BYTES_MAX {
                    return Err(too_large());
                }
                results.push(result);
            }
        }
        Ok(results)
    }

    /// The requested range of elements, sorted. `plain` sorts by their own bytes, regardless of the options.
    pub fn sort(&mut self, elements: Vec<&'a [u8]>, plain: bool) -> Result<Vec<&'a [u8]>, ErrorReply> {
        meter::hold(elements.len() * WEIGHED_BYTES)?;
        let mut weighed = Vec::with_capacity(elements.len());
        for element in elements {
            weighed.push((if plain { Weight::Itself } else { self.weight(element)? }, element));
        }
        let descending = self.options.descending;
        weighed.sort_by(|a, b| if descending { compare(b, a) } else { compare(a, b) });
        let range = self.options.range(weighed.len());
        Ok(weighed[range].iter().map(|(_, element)| *element).collect())
    }

    fn weight(&mut self, element: &'a [u8]) -> Result<Weight<'a>, ErrorReply> {
        let other = match &self.options.by {
            Some(pattern) => (self.look_up)(pattern, element),
            None if self.options.alpha => return Ok(Weight::Itself),
            None => Some(Cow::Borrowed(element)),
        };
        if self.options.alpha {
            return Ok(Weight::Bytes(other));
        }
        let number = other.map_or(Some(0.0), |text| parse_weight(&text));
        number.map(Weight::Number).ok_or_else(|| errors::SORT_SCORES.into())
    }
}

fn compare((weight, element): &(Weight<'_>, &[u8]), (other, other_element): &(Weight<'_>, &[u8])) -> Ordering {
    match (weight, other) {
        (Weight::Number(number), Weight::Number(other)) => {
            let ordering = number.partial_cmp(other).expect("a weight is a number");
            ordering.then_with(|| element.cmp(other_element))
        }
        // A missing value sorts first.
        (Weight::Bytes(bytes), Weight::Bytes(other)) => bytes.cmp(other),
        _ => element.cmp(other_element),
    }
}
