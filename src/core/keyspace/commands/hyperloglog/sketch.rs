//! The string format of a HyperLogLog: `HYLL`, an encoding byte, three unused bytes, an eight-byte cached count, and the registers.

use std::borrow::Cow;

use super::dense;
use super::registers::{Observation, REGISTERS, RankCounts, Ranks, estimate};
use super::sparse::{self, RankRun, RunStart};
use crate::keyspace::call::{ErrorReply, meter};
use crate::keyspace::value::{Text, Value};

const NOT_A_SKETCH: &str = "WRONGTYPE Key is not a valid HyperLogLog string value.";
const DAMAGED: &str = "INVALIDOBJ Corrupted HLL object detected";

const MAGIC: &[u8] = b"HYLL";
const ENCODING_AT: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const COUNT_AT: usize = 8;
const HEAD_BYTES: usize = 16;
/// A flag in the header's last byte: the cached count is out of date.
const STALE: u8 = 0x80;
/// Redis's default of `hll-sparse-max-bytes`.
const SPARSE_BYTES_MAX: usize = 3000;
/// The length of a dense sketch.
pub const DENSE_BYTES: usize = HEAD_BYTES + dense::BYTES;
/// What a script pays for a pass over all registers, and for computing an estimate from their histogram.
pub const PASS_STEPS: usize = REGISTERS / 8;
pub const ESTIMATE_STEPS: usize = 50;

/// A validated sketch.
#[derive(Clone, Debug)]
pub struct Sketch<'a>(Cow<'a, [u8]>);

impl<'a> Sketch<'a> {
    pub fn empty() -> Self {
        const EMPTY: [u8; HEAD_BYTES + 2] =
            [b'H', b'Y', b'L', b'L', SPARSE, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, sparse::EMPTY[0], sparse::EMPTY[1]];
        Self(Cow::Borrowed(&EMPTY))
    }

    /// Validates a string as a sketch.
    pub fn of(text: &'a Text) -> Result<Self, ErrorReply> {
        let sketch = Self(text.as_bytes());
        match encoding(&sketch.0) {
            Some(DENSE) if sketch.0.len() == DENSE_BYTES => Ok(sketch),
            Some(SPARSE) if sparse::is_whole(sketch.registers()) => Ok(sketch),
            Some(SPARSE) => Err(DAMAGED.into()),
            _ => Err(NOT_A_SKETCH.into()),
        }
    }

    pub fn is_dense(&self) -> bool {
        self.0[ENCODING_AT] == DENSE
    }

    /// The runs of a sparse sketch. Empty for a dense one.
    pub fn runs(&self) -> impl Iterator<Item = RankRun> {
        sparse::runs(if self.is_dense() { &[] } else { self.registers() })
    }

    /// Whether the register already has at least the observed rank.
    pub fn covers(&self, seen: Observation) -> bool {
        let get = if self.is_dense() { dense::get } else { sparse::get };
        get(self.registers(), seen.index) >= seen.rank
    }

    /// The estimated number of distinct elements.
    pub fn count(&self) -> i64 {
        if self.0[HEAD_BYTES - 1] & STALE == 0 {
            return i64::from_le_bytes(self.0[COUNT_AT..HEAD_BYTES].try_into().expect("eight bytes"));
        }
        meter::spend(ESTIMATE_STEPS);
        self.report_pass();
        if self.is_dense() {
            return super::recent::count(self.registers());
        }
        let mut counts: RankCounts = [0; 64];
        self.runs().for_each(|run| counts[usize::from(run.rank)] += run.length as u32);
        estimate(&counts)
    }

    /// Merges this sketch's registers into `ranks`.
    pub fn unite_into(&self, ranks: &mut Ranks) {
        self.report_pass();
        if self.is_dense() {
            dense::unite_into(self.registers(), ranks);
        }
        for run in self.runs().filter(|run| run.rank > 0) {
            ranks[run.start.index..][..run.length].iter_mut().for_each(|rank| *rank = run.rank.max(*rank));
        }
    }

    /// Adds the observations of some elements.
    pub fn add(&mut self, all: impl Iterator<Item = Observation>) {
        all.take_while(|_| meter::spend(meter::ITEM_STEPS)).for_each(|seen| self.raise(&mut RunStart::default(), seen));
        self.0.to_mut()[HEAD_BYTES - 1] |= STALE;
    }

    /// Raises the registers to `ranks`, which must include this sketch.
    pub fn merge(&mut self, ranks: &Ranks) {
        meter::spend(2 * PASS_STEPS);
        if self.is_dense() {
            dense::overwrite(&mut self.0.to_mut()[HEAD_BYTES..], ranks);
        } else {
            let (mut from, ranked) = (RunStart::default(), ranks.iter().enumerate().filter(|(_, rank)| **rank > 0));
            ranked.for_each(|(index, &rank)| self.raise(&mut from, Observation { index, rank }));
        }
        self.0.to_mut()[HEAD_BYTES - 1] |= STALE;
    }

    /// Converts to the dense encoding.
    pub fn make_dense(&mut self) {
        if self.is_dense() {
            return;
        }
        meter::spend(meter::of_bytes(DENSE_BYTES) + self.registers().len());
        let mut bytes = vec![0; DENSE_BYTES];
        bytes[..HEAD_BYTES].copy_from_slice(&self.0[..HEAD_BYTES]);
        bytes[ENCODING_AT] = DENSE;
        for RankRun { start, rank, length, .. } in self.runs().filter(|run| run.rank > 0) {
            for index in start.index..start.index + length {
                dense::raise(&mut bytes[HEAD_BYTES..], Observation { index, rank });
            }
        }
        self.0 = Cow::Owned(bytes);
    }

    /// Converts an oversized sparse sketch to the dense encoding, because each added element has to scan the runs.
    pub fn bound_runs(&mut self) {
        if self.0.len() > SPARSE_BYTES_MAX {
            self.make_dense();
        }
    }

    /// Converts to a new string for the key. Runs shift and shrink, which an in-place edit of a string must not do.
    pub fn into_text(self) -> Text {
        Text::raw(self.0.into_owned())
    }

    fn report_pass(&self) {
        if self.is_dense() {
            meter::spend(PASS_STEPS);
        } else {
            sparse::report_scan(self.registers().len());
        }
    }

    fn registers(&self) -> &[u8] {
        &self.0[HEAD_BYTES..]
    }

    fn raise(&mut self, from: &mut RunStart, seen: Observation) {
        if self.is_dense() || sparse::raise(self.0.to_mut(), HEAD_BYTES, from, seen, SPARSE_BYTES_MAX).is_err() {
            self.make_dense();
            dense::raise(&mut self.0.to_mut()[HEAD_BYTES..], seen);
        }
    }
}

/// Like [`Sketch::add`], but modifies the bytes of a dense sketch in place.
pub fn add_in_place(bytes: &mut [u8], all: impl Iterator<Item = Observation>) {
    all.for_each(|seen| dense::raise(&mut bytes[HEAD_BYTES..], seen));
    bytes[HEAD_BYTES - 1] |= STALE;
}

/// How many bytes of runs each element may have to scan when `added` elements are added to `value` (`None` for a missing key).
pub fn sparse_bytes(value: Option<&Value>, added: usize) -> usize {
    let grown = |length: usize| length.max(SPARSE_BYTES_MAX.min(length + 3 * added));
    match value {
        Some(Value::String(text)) if text.with_bytes(encoding) == Some(SPARSE) => grown(text.len()),
        Some(_) => 0,
        None => grown(0),
    }
}

fn encoding(bytes: &[u8]) -> Option<u8> {
    (bytes.len() >= HEAD_BYTES && bytes.starts_with(MAGIC)).then(|| bytes[ENCODING_AT])
}
