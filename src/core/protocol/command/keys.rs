//! Where the keys are among the arguments of a request.

use super::flags::{KeyFlag, KeyFlags};
use super::stream_read::stream_options;
use super::{CommandId, CommandSpec};
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;

/// Whether a `SET` returns or compares the key's present value.
pub fn set_reads_value(args: Args<'_>) -> bool {
    (3..args.len()).any(|at| ["get", "ifeq", "ifne", "ifdeq", "ifdne"].iter().any(|word| args.is(at, word)))
}

/// A key specification: the positions of some of a command's keys, and how they are accessed.
#[derive(Clone, Copy, Debug)]
pub struct KeySpec {
    pub place: KeyPlace,
    pub flags: KeyFlags,
    pub note: Option<&'static str>,
}

/// How to find keys among the arguments. The command's name is at position 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyPlace {
    /// One in every `step` arguments from `first` on, up to `last`: relative to the first, or from the end if negative
    /// (-1 is the last argument).
    Run {
        /// The first position.
        first: u8,
        /// The last one.
        last: i8,
        step: u8,
    },
    /// The argument at `number` gives the key count. The keys follow it, `step` arguments apart.
    Counted {
        /// The position of the number.
        number: u8,
        step: u8,
    },
    /// The argument after the last `STORE` among the options of SORT.
    SortStore,
    /// The argument after the last `STORE` or `STOREDIST` among the options of GEORADIUS.
    GeoStore {
        /// The position of the first option.
        options: u8,
    },
    /// The first half of the arguments after `STREAMS`.
    Streams,
    /// The arguments after the `OR` of `TASK.TAKE`.
    OtherQueues,
    /// The keys depend on patterns and values, and are known only during execution.
    Unknown,
}

impl KeyPlace {
    /// The start, exclusive end and step of the keys in a request.
    #[inline(always)]
    fn run(self, args: Args<'_>) -> (usize, usize, usize) {
        let Self::Run { first, last, step } = self else { return self.search(args) };
        let end = if last < 0 {
            (args.len() + 1).saturating_sub(usize::from(last.unsigned_abs()))
        } else {
            usize::from(first) + last.unsigned_abs() as usize + 1
        };
        (first.into(), end.min(args.len()), step.into())
    }

    /// Like [`Self::run`], for the places that depend on the arguments' contents.
    #[inline(never)]
    fn search(self, args: Args<'_>) -> (usize, usize, usize) {
        let count = args.len();
        match self {
            Self::Run { .. } => self.run(args),
            Self::Counted { number, step } => {
                let first = usize::from(number) + 1;
                let said = if first < count { parse_i64(args.get(first - 1)) } else { None };
                let said = said.and_then(|said| usize::try_from(said).ok()).unwrap_or(0);
                let step = usize::from(step);
                (first, first.saturating_add(said.saturating_mul(step)).min(count), step)
            }
            Self::SortStore => only(sort_target(args)),
            Self::GeoStore { options } => only(geo_target(args, options.into())),
            Self::Streams => {
                let first = stream_options(args).find(|at| args.is(*at, "streams")).map_or(count, |at| at + 1);
                (first, first + (count - first) / 2, 1)
            }
            Self::OtherQueues => (super::task_take::other_queues(args), count, 1),
            Self::Unknown => (0, 0, 1),
        }
    }
}

impl CommandSpec {
    /// Whether a request has a key count that is not positive, or larger than the number of arguments that follow it.
    pub fn miscounts_keys(&self, args: Args<'_>) -> bool {
        self.keys.iter().any(|keys| {
            let KeyPlace::Counted { number, .. } = keys.place else { return false };
            let mut rest = args.from(number.into());
            rest.next().and_then(parse_i64).is_none_or(|count| count < 1 || count > rest.len() as i64)
        })
    }

    /// Refines a key's `flags` from the table for this request. For some commands they depend on the options.
    pub fn exact_flags(&self, args: Args<'_>, flags: KeyFlags) -> KeyFlags {
        use KeyFlag::{Access, Ow, Ro, Rw, Update};
        match self.id {
            CommandId::Set if !set_reads_value(args) => KeyFlags::of(&[Ow, Update]),
            CommandId::DelEx if args.len() == 2 => KeyFlags::of(&[KeyFlag::Rm, KeyFlag::Delete]),
            CommandId::DelEx => KeyFlags::of(&[Rw, Access, KeyFlag::Delete]),
            CommandId::BitField if only_gets_bits(args) => KeyFlags::of(&[Ro, Access]),
            CommandId::Set | CommandId::BitField => KeyFlags::of(&[Rw, Access, Update]),
            _ => flags,
        }
    }
}

/// Whether a `BITFIELD` has nothing but `GET` and `OVERFLOW`.
fn only_gets_bits(args: Args<'_>) -> bool {
    let mut at = 2;
    while args.is(at, "get") || args.is(at, "overflow") {
        at += if args.is(at, "get") { 3 } else { 2 };
    }
    at == args.len()
}

/// One key, or none.
fn only(target: Option<usize>) -> (usize, usize, usize) {
    (target.unwrap_or(0), target.map_or(0, |target| target + 1), 1)
}

/// The position of the key that GEORADIUS stores to.
fn geo_target(args: Args<'_>, options: usize) -> Option<usize> {
    let (mut rest, mut target) = (options..args.len(), None);
    // Scan from the front, because a key may be called `store`.
    while rest.any(|at| args.is(at, "store") || args.is(at, "storedist")) {
        target = rest.next().or(target);
    }
    target
}

/// The position of the key that SORT stores to.
fn sort_target(args: Args<'_>) -> Option<usize> {
    let (mut at, mut target) = (2, None);
    while at < args.len() {
        at += if args.is(at, "limit") {
            3
        } else if args.is(at, "get") || args.is(at, "by") {
            2
        } else if args.is(at, "store") {
            target = Some(at + 1).filter(|&target| target < args.len());
            2
        } else {
            1
        };
    }
    target
}

#[derive(Clone, Debug)]
pub struct KeyPositions<'a> {
    specs: &'static [KeySpec],
    pub(super) args: Args<'a>,
    next: usize,
    end: usize,
    step: usize,
    flags: KeyFlags,
}

impl<'a> KeyPositions<'a> {
    pub(super) const fn new(specs: &'static [KeySpec], args: Args<'a>) -> Self {
        Self { specs, args, next: 0, end: 0, step: 1, flags: KeyFlags::of(&[]) }
    }

    /// Like `next`, but also returns the key's flags.
    #[inline]
    pub fn next_with_flags(&mut self) -> Option<(usize, KeyFlags)> {
        while self.next >= self.end {
            let (spec, rest) = self.specs.split_first()?;
            (self.next, self.end, self.step) = spec.place.run(self.args);
            (self.specs, self.flags) = (rest, spec.flags);
        }
        let position = self.next;
        self.next += self.step;
        Some((position, self.flags))
    }
}

impl Iterator for KeyPositions<'_> {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        self.next_with_flags().map(|(position, _)| position)
    }
}

#[cfg(test)]
mod tests {
    use super::super::lookup;
    use crate::protocol::resp::request::{Args, parse_array, write_array};

    /// The keys that the table finds in a request.
    fn keys(line: &str) -> Vec<String> {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let (mut bytes, mut spans) = (Vec::new(), Vec::new());
        write_array(&mut bytes, words.iter().copied());
        parse_array(&bytes, &mut spans).unwrap();
        let args = Args::new(&bytes, &spans);
        let spec = lookup(words[0]).unwrap();
        let spec = if words.len() > 1 { spec.subcommand(words[1]).unwrap() } else { spec };
        spec.key_positions(args).map(|at| String::from_utf8_lossy(args.get(at)).into_owned()).collect()
    }

    #[test]
    fn keys_are_where_the_table_says() {
        let cases: &[(&str, &[&str])] = &[
            ("get k", &["k"]),
            ("ping k", &[]),
            ("mget a b c", &["a", "b", "c"]),
            ("mset a 1 b 2", &["a", "b"]),
            ("mset a 1 b", &["a", "b"]),
            ("bitop and t a b", &["t", "a", "b"]),
            ("lcs a b len", &["a", "b"]),
            ("copy a b replace", &["a", "b"]),
            ("rename a b", &["a", "b"]),
            ("rename a", &["a"]),
            ("get", &[]),
            ("mget", &[]),
            ("bitop", &[]),
            ("object encoding k", &["k"]),
            ("lmpop 2 a b left count 3", &["a", "b"]),
            ("lmpop 9 a b", &["a", "b"]),
            ("lmpop -1 a b", &[]),
            ("lmpop x a b", &[]),
            ("lmpop", &[]),
            ("zunionstore t 2 a b weights 1 2", &["t", "a", "b"]),
            ("zunion 1 a withscores", &["a"]),
            ("sort k", &["k"]),
            ("sort k by store get store limit 0 store desc", &["k"]),
            ("sort k store a STORE b alpha", &["k", "b"]),
            ("sort k store", &["k"]),
            ("xread count 1 streams a b 0 0", &["a", "b"]),
            ("xreadgroup count 1 group streams streams noack streams a >", &["a"]),
            ("xreadgroup group g c block", &[]),
        ];
        for (line, expected) in cases {
            assert_eq!(keys(line), *expected, "{line}");
        }
    }
}
