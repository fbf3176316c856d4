//! Shrinks the large operands of `BITOP` and the set operations before they travel to the part that hosts the command.
//!
//! | command | a part with large operands |
//! | --- | --- |
//! | an intersection with a much smaller operand, or a difference with a much smaller first one | *filters* each: intersects it with that one |
//! | any | *merges* the remaining ones with the command's own operation |
//!
//! Each is an [`Operation::Host`], which changes nothing. Its result replaces the operands under a temporary name.

use std::collections::BTreeMap;

use super::commands::{SHORT_BYTES_MAX, TxnCall};
use super::parts::{Asked, Halt, Parts, Purpose};
use crate::protocol::command::CommandSpec;
use crate::protocol::internal::txn::{Operation, OperationAnswer, TRAVEL_BYTES_MAX};
use crate::protocol::resp::reply_scan::is_error;
use crate::protocol::resp::request::{Args, request_of};
use crate::protocol::wire::Wire;
use crate::topology::Database;

/// An operand is filtered if it is at least this many times as large as the filter.
const FILTER_GAIN: u64 = 4;
/// The most that all operands of a command send before any is known to be large.
const EAGER_BYTES_MAX: usize = 1 << 20;
const EAGER_BYTES_MIN: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Bits,
    Union,
    Intersection,
    Difference,
}

#[derive(Clone, Debug)]
struct Operand<'a> {
    key: Vec<u8>,
    weight: &'a [u8],
}

/// A command that combines any number of operands.
#[derive(Debug)]
pub(super) struct Combination<'a> {
    kind: Kind,
    is_sorted: bool,
    /// Whether the result depends on weights and scores, beyond those of the first operand.
    is_weighted: bool,
    /// The words before the operands, apart from their count.
    head: Vec<&'a [u8]>,
    is_counted: bool,
    operands: Vec<Operand<'a>>,
    aggregate: &'a [u8],
    /// The remaining options.
    tail: Vec<&'a [u8]>,
}

impl<'a> Combination<'a> {
    /// `None` for other commands, and for options that it does not understand.
    pub fn of(spec: &CommandSpec, args: Args<'a>) -> Option<Self> {
        let kind = match spec.name.trim_end_matches("store").trim_end_matches("card") {
            "bitop" if ["and", "or", "xor"].iter().any(|word| args.is(1, word)) => Kind::Bits,
            "sunion" | "zunion" => Kind::Union,
            "sinter" | "zinter" => Kind::Intersection,
            "sdiff" | "zdiff" => Kind::Difference,
            _ => return None,
        };
        if spec.miscounts_keys(args) {
            return None;
        }
        let positions: Vec<usize> = spec.key_positions(args).skip(usize::from(spec.is_write())).collect();
        let (first, mut at) = (*positions.first()?, *positions.last()? + 1);
        let (is_sorted, counts_only) = (spec.name.starts_with('z'), spec.name.ends_with("card"));
        let is_counted = is_sorted || counts_only;
        let mut combination = Self {
            kind,
            is_sorted,
            is_weighted: is_sorted && !counts_only && kind != Kind::Difference,
            head: args.from(0).take(first - usize::from(is_counted)).collect(),
            is_counted,
            operands: positions.iter().map(|at| Operand { key: args.get(*at).to_vec(), weight: b"1" }).collect(),
            aggregate: b"sum",
            tail: Vec::new(),
        };
        let mut has_weights = false;
        while at < args.len() {
            if args.is(at, "weights") {
                if !combination.is_weighted || has_weights || at + positions.len() >= args.len() {
                    return None;
                }
                combination.operands.iter_mut().zip(args.from(at + 1)).for_each(|(it, weight)| it.weight = weight);
                (has_weights, at) = (true, at + 1 + positions.len());
            } else if args.is(at, "aggregate") {
                if !combination.is_weighted || !["sum", "min", "max"].iter().any(|word| args.is(at + 1, word)) {
                    return None;
                }
                (combination.aggregate, at) = (args.get(at + 1), at + 2);
            } else {
                combination.tail.push(args.get(at));
                at += 1;
            }
        }
        Some(combination)
    }

    /// The size up to which an operand is sent at once.
    pub fn short_bytes(&self) -> u32 {
        (EAGER_BYTES_MAX / self.operands.len()).clamp(EAGER_BYTES_MIN, SHORT_BYTES_MAX as usize) as u32
    }

    /// A request with these operands in place of the command's.
    fn request(&self, head: &[&[u8]], is_counted: bool, operands: &[Operand<'_>], tail: &[&[u8]]) -> Vec<u8> {
        let (count, mut words) = (operands.len().to_string(), head.to_vec());
        words.extend(is_counted.then_some(count.as_bytes()));
        words.extend(operands.iter().map(|operand| &operand.key[..]));
        if self.is_weighted {
            words.push(b"weights");
            words.extend(operands.iter().map(|operand| operand.weight));
            words.extend([b"aggregate", self.aggregate]);
        }
        words.extend(tail);
        request_of(&words)
    }

    /// A request that stores the equivalent of several operands. For a difference, they are all subtracted.
    fn merging(&self, target: &[u8], operands: &[Operand<'_>]) -> Vec<u8> {
        let name: &[u8] = match (self.kind, self.is_sorted) {
            (Kind::Bits, _) => return self.request(&[self.head[0], self.head[1], target], false, operands, &[]),
            (Kind::Intersection, false) => b"sinterstore",
            (Kind::Intersection, true) => b"zinterstore",
            (Kind::Union | Kind::Difference, false) => b"sunionstore",
            (Kind::Union | Kind::Difference, true) => b"zunionstore",
        };
        self.request(&[name, target], self.is_sorted, operands, &[])
    }

    /// Whether merging may change the last bit of a score, because it adds in another order.
    fn rounds(&self) -> bool {
        self.is_weighted && self.aggregate.eq_ignore_ascii_case(b"sum")
    }
}

/// A command with smaller operands, and the operations that produce them.
pub(super) struct Reduction {
    pub request: Vec<u8>,
    /// By temporary name.
    pub results: BTreeMap<Vec<u8>, Asked>,
}

/// Appends the result of a filter or a merge as a guest with this name. Returns the error reply instead, if there was one.
pub(super) fn put_result(
    parts: &Parts,
    asked: Asked,
    (database, key): (Database, &[u8]),
    guests: &mut Vec<u8>,
) -> Result<Option<Vec<u8>>, Halt> {
    let value = match parts.answer(asked)? {
        OperationAnswer::Hosted { reply, .. } if is_error(reply) => return Ok(Some(reply.to_vec())),
        OperationAnswer::Hosted { changes, .. } => Operation::all_in(changes).find_map(|change| match change {
            Operation::Put { value, .. } => Some(value),
            _ => None,
        }),
        OperationAnswer::Lent { value } => Some(value),
        OperationAnswer::TooLong { bytes } => return Err(Halt::TooLong(bytes)),
        _ => None,
    };
    // The host may have a real key of that name.
    value.map_or(Operation::Remove { database, key }, |value| Operation::Put { database, key, value }).put(guests);
    Ok(None)
}

impl TxnCall<'_> {
    /// Has the parts other than `host` shrink their operands. `sizes` has the approximate size of each key of the command.
    pub(super) fn reduce(
        &mut self,
        combination: &Combination<'_>,
        host: usize,
        sizes: &BTreeMap<&[u8], u64>,
    ) -> Result<Reduction, Halt> {
        let size_of = |operand: &Operand<'_>| sizes[&operand.key[..]];
        let numbered = (0_u32..).map(|number| format!("\0partial {number}").into_bytes());
        let mut names = numbered.filter(|name| !sizes.contains_key(&name[..]));
        let mut next_name = || names.next().expect("a command has fewer keys");
        // Filtering reorders the operands, which are added by size.
        let travelling = combination.operands.iter().filter(|it| self.part_of(&it.key) != host).map(size_of);
        let keeps_order = combination.rounds()
            && combination.operands.len() > 2
            && travelling.sum::<u64>() <= TRAVEL_BYTES_MAX as u64;
        let filter = match combination.kind {
            _ if keeps_order => None,
            Kind::Intersection => combination.operands.iter().min_by_key(|operand| size_of(operand)),
            Kind::Difference => combination.operands.first(),
            Kind::Bits | Kind::Union => None,
        };
        let (filter_name, mut filter_guest) = (next_name(), Vec::new());
        let (mut operands, mut results) = (Vec::new(), BTreeMap::new());
        let mut unfiltered: BTreeMap<usize, Vec<Operand<'_>>> = BTreeMap::new();
        for (at, operand) in combination.operands.iter().enumerate() {
            let (part, size) = (self.part_of(&operand.key), size_of(operand));
            let is_minuend = combination.kind == Kind::Difference && at == 0;
            if part == host || size <= combination.short_bytes().into() || is_minuend {
                operands.push(operand.clone());
            } else if let Some(filter) =
                filter.filter(|it| size > SHORT_BYTES_MAX.into() && size >= FILTER_GAIN * size_of(it))
            {
                if filter_guest.is_empty() {
                    self.fetch_filter(combination, &filter.key, &filter_name, &mut filter_guest)?;
                }
                let key = next_name();
                let request = if combination.is_sorted {
                    request_of(&[b"zinterstore", &key[..], b"2", &operand.key, &filter_name])
                } else {
                    request_of(&[b"sinterstore", &key[..], &operand.key, &filter_name])
                };
                results.insert(key.clone(), self.ask_host(part, &request, &filter_guest)?);
                operands.push(Operand { key, weight: operand.weight });
            } else {
                unfiltered.entry(part).or_default().push(operand.clone());
            }
        }
        let fits = unfiltered.values().flatten().map(size_of).sum::<u64>() <= TRAVEL_BYTES_MAX as u64;
        for (part, group) in unfiltered {
            if group.len() == 1 || fits && combination.rounds() {
                operands.extend(group);
            } else {
                let key = next_name();
                results.insert(key.clone(), self.ask_host(part, &combination.merging(&key, &group), &[])?);
                operands.push(Operand { key, weight: b"1" });
            }
        }
        let request = if results.is_empty() {
            self.args.bytes().to_vec()
        } else {
            combination.request(&combination.head, combination.is_counted, &operands, &combination.tail)
        };
        Ok(Reduction { request, results })
    }

    /// Appends the filter as a guest. Its scores become zero if they would otherwise be added to those of the filtered operands.
    fn fetch_filter(
        &mut self,
        combination: &Combination<'_>,
        key: &[u8],
        name: &[u8],
        guest: &mut Vec<u8>,
    ) -> Result<(), Halt> {
        let database = self.selection.database;
        let asked = if combination.is_weighted {
            self.ask_host(self.part_of(key), &request_of(&[b"zunionstore", name, b"1", key, b"weights", b"0"]), &[])?
        } else {
            self.borrow(database, key, TRAVEL_BYTES_MAX as u32)?
        };
        // The command itself reports a filter of the wrong type.
        if put_result(self.parts, asked, (database, name), guest)?.is_some() {
            Operation::Remove { database, key: name }.put(guest);
        }
        Ok(())
    }

    fn part_of(&self, key: &[u8]) -> usize {
        self.parts.of(self.selection.database.slot(key))
    }

    /// Has a part run a request with these guests, and return its reply and changes without making them.
    pub(super) fn ask_host(&mut self, part: usize, request: &[u8], guests: &[u8]) -> Result<Asked, Halt> {
        let (selection, resp3, seed) = (self.selection, self.resp3, self.parts.seed());
        self.parts.ask(part, Purpose::Answer, Operation::Host { selection, resp3, seed, request, guests })
    }
}
