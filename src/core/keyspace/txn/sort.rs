//! `SORT` in a cross-shard transaction, with patterns that name keys in any slot.
//!
//! The coordinator sorts. It fetches the elements, then their weights, and then the values for the elements within `LIMIT`. Each step takes
//! one round trip, and locks only the slots of the keys that it reads.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::commands::{PendingReply, TxnCall};
use super::lent::lend_new;
use super::parts::{Asked, Halt, Purpose};
use crate::keyspace::call::ErrorReply;
use crate::keyspace::call::events::EventClass;
use crate::keyspace::commands::keys::sort::{SortOptions, Sorter, list_of, write_results};
use crate::protocol::command::SortPattern;
use crate::protocol::internal::txn::{Operation, TRAVEL_BYTES_MAX};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::{bulk, elements, is_error};
use crate::protocol::resp::request::request_of;
use crate::topology::Level;
use crate::topology::{ShardId, Slot};

/// The most lookups of one `SORT`, where every `GET` counts. More would miss the request's deadline.
const LOOKUPS_MAX: usize = 200_000;
const TOO_MANY_LOOKUPS: &str =
    "ERR SORT would look up more than 200000 keys across shards; give the keys one {hash tag}";

/// What patterns refer to, by key and hash field. A missing key or one of another type has no entry.
type Fetched<'a> = BTreeMap<(Vec<u8>, Option<&'a [u8]>), Vec<u8>>;

fn look_up<'v>(values: &'v Fetched<'v>, pattern: &SortPattern<'v>, element: &[u8]) -> Option<Cow<'v, [u8]>> {
    let mut key = Vec::new();
    pattern.key(element, &mut key);
    values.get(&(key, pattern.field)).map(|value| Cow::Borrowed(&value[..]))
}

impl<'a> TxnCall<'a> {
    fn sort_options(&self) -> Result<SortOptions<'a>, ErrorReply> {
        SortOptions::parse(self.args, Level::OLDEST, true, self.selection.database, self.spec.is_write())
    }

    /// Whether this is a `SORT` that a participant cannot run: it lacks the keys, or does not know that a script needs a defined order.
    pub(super) fn is_sorted_here(&self) -> bool {
        self.spec.reads_other_slots(self.args, self.selection.database)
            || self.is_script && self.spec.is_sort() && self.sort_options().is_ok_and(|options| options.unsorted)
    }

    pub(super) fn sort(&mut self, owner: &dyn Fn(Slot) -> ShardId) -> Result<PendingReply, Halt> {
        let options = match self.sort_options() {
            Ok(options) => options,
            Err(error) => return Ok(PendingReply::error(&error)),
        };
        self.parts.sorts = true;
        let by = options.by.as_ref().filter(|_| !options.unsorted);
        let source = self.ask_elements(&options, by.is_some())?;
        let source_reply = self.parts.reply(source)?.to_vec();
        if is_error(&source_reply) {
            return Ok(PendingReply::Of(source));
        }
        let mut chosen: Vec<&[u8]> = elements(&source_reply).into_iter().filter_map(bulk).collect();
        let (weighed, returned) =
            if by.is_some() { (chosen.len(), options.range(chosen.len()).len()) } else { (0, chosen.len()) };
        if weighed + returned * options.get.len() > LOOKUPS_MAX {
            return Ok(PendingReply::error(&TOO_MANY_LOOKUPS.into()));
        }
        let weights = self.fetch(by.into_iter(), &chosen, owner)?;
        if by.is_some() {
            match Sorter::new(&options, |pattern, element| look_up(&weights, pattern, element)).sort(chosen, false) {
                Ok(sorted) => chosen = sorted,
                Err(error) => return Ok(PendingReply::error(&error)),
            }
        }
        let values = self.fetch(options.get_patterns(), &chosen, owner)?;
        match Sorter::new(&options, |pattern, element| look_up(&values, pattern, element)).results(chosen) {
            Ok(results) => self.deliver(&results, options.store),
            Err(error) => Ok(PendingReply::error(&error)),
        }
    }

    /// Asks for all elements if other keys decide their order. Otherwise their own part sorts them, and applies `LIMIT`.
    fn ask_elements(&mut self, options: &SortOptions<'_>, is_by_keys: bool) -> Result<Asked, Halt> {
        if is_by_keys {
            return self.of_key(Purpose::Answer, "SORT_RO", 1, &[b"BY", b"nosort"]);
        }
        let mut words: Vec<&[u8]> = Vec::new();
        let needs_order = options.unsorted && (self.is_script || options.store.is_some()) && {
            let kind = self.of_key(Purpose::Answer, "TYPE", 1, &[])?;
            self.parts.reply(kind)? == b"+set\r\n"
        };
        if options.unsorted && !needs_order {
            words.extend([&b"BY"[..], b"nosort"]);
        }
        words.extend((options.alpha || needs_order).then_some(&b"ALPHA"[..]));
        words.extend(options.descending.then_some(&b"DESC"[..]));
        let limit = options.limit.map(|(start, count)| [start, count].map(|number| number.to_string()));
        words.extend(limit.iter().flat_map(|[start, count]| [&b"LIMIT"[..], start.as_bytes(), count.as_bytes()]));
        self.of_key(Purpose::Answer, "SORT_RO", 1, &words)
    }

    /// Reads what these patterns refer to for each element.
    fn fetch<'p>(
        &mut self,
        patterns: impl Iterator<Item = &'p SortPattern<'a>>,
        elements: &[&[u8]],
        owner: &dyn Fn(Slot) -> ShardId,
    ) -> Result<Fetched<'a>, Halt>
    where
        'a: 'p,
    {
        let (mut wanted, mut name, mut bytes) = (Fetched::new(), Vec::new(), 0);
        for pattern in patterns {
            for element in elements {
                let key = pattern.key(element, &mut name);
                if wanted.insert((key.to_vec(), pattern.field), Vec::new()).is_none() {
                    bytes += key.len() + pattern.field.map_or(0, <[u8]>::len);
                }
                if bytes > TRAVEL_BYTES_MAX {
                    return Err(Halt::TooLong(bytes as u64));
                }
            }
        }
        let database = self.selection.database;
        let slots = || wanted.keys().map(|(key, _)| database.slot(key));
        if !self.parts.may_use(slots(), owner) {
            return Err(Halt::Waits);
        }
        self.parts.cover(slots(), owner);
        let mut each = Vec::with_capacity(wanted.len());
        for (key, field) in wanted.keys() {
            let request = match field {
                Some(field) => request_of(&[b"HGET", key, field]),
                None => request_of(&[b"GET", key]),
            };
            each.push(self.command(self.parts.of(database.slot(key)), Purpose::Answer, &request)?);
        }
        let replies = each.into_iter().map(|asked| self.parts.reply(asked)).collect::<Result<Vec<_>, _>>()?;
        Ok(wanted.into_keys().zip(replies).filter_map(|(name, reply)| Some((name, bulk(reply)?.to_vec()))).collect())
    }

    /// Returns the results, or stores them in the key at the argument position `store`.
    fn deliver(&mut self, results: &[Option<Cow<'_, [u8]>>], store: Option<usize>) -> Result<PendingReply, Halt> {
        let bytes: usize = results.iter().flatten().map(|result| result.len()).sum();
        if bytes > TRAVEL_BYTES_MAX {
            return Err(Halt::TooLong(bytes as u64));
        }
        let mut reply = Vec::new();
        let mut writer = ReplyWriter::new(&mut reply, self.resp3);
        let Some(position) = store else {
            write_results(&mut writer, results);
            return Ok(PendingReply::Ready(reply));
        };
        let (part, database, key) = (self.part_at(position), self.selection.database, self.args.get(position));
        if let Some(list) = list_of(results) {
            self.parts.ask(part, Purpose::Work, Operation::Put { database, key, value: &lend_new(&list) })?;
            let event = Operation::Event { class: EventClass::List, name: b"sortstore", database, key };
            self.parts.ask(part, Purpose::Work, event)?;
        } else {
            self.of_key(Purpose::Work, "DEL", position, &[])?;
        }
        writer.integer(results.len() as i64);
        Ok(PendingReply::Ready(reply))
    }
}
