//! What is known about the commands that Pontoon does not implement: those of modules, arrays, vector sets and Redis Cluster.

use std::ops::RangeInclusive;

use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;

/// Commands that change only the key in their first argument.
const SINGLE_KEY: &str = "ARDEL ARDELRANGE ARINSERT ARMSET ARRING ARSEEK ARSET VADD VREM VSETATTR";
/// The command prefixes of the modules for which the same holds.
const SINGLE_KEY_MODULES: &str = "BF CF CMS JSON TDIGEST TOPK TS";
/// Commands, and prefixes of module commands, that change no value.
const NO_VALUE: &str = "CLUSTER FT _FT";

/// What a command that cannot be executed here does to the keys.
#[derive(Debug, PartialEq, Eq)]
pub enum ForeignEffect<'a> {
    /// It changes exactly these keys of its database.
    Keys(Vec<&'a [u8]>),
    /// It changes only something beside the values, such as a search index.
    Metadata,
    /// It removes the keys of these Redis Cluster slots from all databases.
    FlushSlots(Vec<RangeInclusive<u16>>),
    /// Any of its arguments may be a key that it changes.
    AnyArgument,
    /// It looks like a renamed `FLUSHALL`, so it may change any key.
    AnyKey,
}

impl<'a> ForeignEffect<'a> {
    pub fn of(args: Args<'a>) -> Self {
        let module = module_of(args);
        let is_in = |names: &str| {
            names.split(' ').any(|name| module.unwrap_or(args.name()).eq_ignore_ascii_case(name.as_bytes()))
        };
        let slots = |from: usize, step| slot_ranges(args.from(from), step).map_or(Self::AnyKey, Self::FlushSlots);
        if args.is(0, "TS.MADD") {
            Self::Keys(args.from(1).step_by(3).collect())
        } else if args.is(0, "CLUSTER") && args.is(1, "FLUSHSLOT") {
            slots(2, 1)
        } else if args.is(0, "TRIMSLOTS") && args.is(1, "RANGES") && args.len() > 3 {
            slots(3, 2)
        } else if args.is(0, "SFLUSH") {
            slots(1, 2)
        } else if is_in(NO_VALUE) {
            Self::Metadata
        } else if args.len() > 1 && is_in(if module.is_some() { SINGLE_KEY_MODULES } else { SINGLE_KEY }) {
            Self::Keys(vec![args.get(1)])
        } else if module.is_none() && args.from(1).all(is_flush_mode) {
            Self::AnyKey
        } else {
            Self::AnyArgument
        }
    }
}

/// The prefix of a command that is named like a module's.
pub(super) fn module_of(args: Args<'_>) -> Option<&[u8]> {
    args.name().iter().position(|byte| *byte == b'.').map(|at| &args.name()[..at])
}

/// Parses slots, or pairs of a first and a last one.
fn slot_ranges<'a>(words: impl Iterator<Item = &'a [u8]>, step: usize) -> Option<Vec<RangeInclusive<u16>>> {
    let numbers = words.filter(|word| !is_flush_mode(word)).map(|word| u16::try_from(parse_i64(word)?).ok());
    numbers.collect::<Option<Vec<_>>>()?.chunks(step).map(|range| Some(range[0]..=*range.get(step - 1)?)).collect()
}

const fn is_flush_mode(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"SYNC") || word.eq_ignore_ascii_case(b"ASYNC")
}
