//! The sparse encoding: run-length encoded registers, for sketches with few elements.
//!
//! | bits | run |
//! | --- | --- |
//! | `00llllll` | 1 to 64 empty registers |
//! | `01llllll llllllll` | 1 to 16,384 empty ones |
//! | `1rrrrrll` | 1 to 4 of a rank from 1 to 32 |
//!
//! The same registers have many valid encodings. Runs are split and joined exactly as in Redis, so that the bytes match.

use std::hint::select_unpredictable;

use super::registers::{Observation, REGISTERS};
use crate::keyspace::call::meter;

/// All registers are empty.
pub const EMPTY: [u8; 2] = [0x7f, 0xff];
const RANK_MAX: u8 = 32;
const RANKED_LENGTH_MAX: usize = 4;
const SHORT_LENGTH_MAX: usize = 64;
/// How many runs are checked after a change for merging with their successor.
const JOINS_TRIED: usize = 5;

/// The bytes of runs that are scanned in one step of a script.
const BYTES_PER_STEP: usize = 2;

/// Consecutive registers with the same rank.
#[derive(Clone, Copy, Debug)]
pub struct RankRun {
    /// Where the run begins.
    pub start: RunStart,
    /// Zero if they are empty.
    pub rank: u8,
    /// How many registers.
    pub length: usize,
    /// How many bytes it takes.
    pub bytes: usize,
}

/// Where a run begins.
#[derive(Clone, Copy, Debug, Default)]
pub struct RunStart {
    offset: usize,
    /// Its first register.
    pub index: usize,
}

/// The sparse encoding cannot hold the rank, or would become too large.
#[derive(Clone, Copy, Debug)]
pub struct Outgrown;

impl RankRun {
    fn at(bytes: &[u8], start: RunStart) -> Option<Self> {
        let first = *bytes.get(start.offset)?;
        let (rank, length, bytes) = match first >> 6 {
            1 => (0, usize::from(first & 63) << 8 | usize::from(*bytes.get(start.offset + 1)?), 2),
            // A branch between the two short forms would often be mispredicted.
            form => {
                let is_empty = form == 0;
                let rank = select_unpredictable(is_empty, 0, (first >> 2 & 31) + 1);
                (rank, usize::from(select_unpredictable(is_empty, first, first & 3)), 1)
            }
        };
        Some(Self { start, rank, length: length + 1, bytes })
    }

    const fn end(self) -> RunStart {
        RunStart { offset: self.start.offset + self.bytes, index: self.start.index + self.length }
    }
}

pub fn runs(bytes: &[u8]) -> impl Iterator<Item = RankRun> {
    runs_from(bytes, RunStart::default())
}

fn runs_from(bytes: &[u8], start: RunStart) -> impl Iterator<Item = RankRun> {
    std::iter::successors(RankRun::at(bytes, start), |run| RankRun::at(bytes, run.end()))
}

/// The run that contains a register.
fn run_of(bytes: &[u8], index: usize) -> Option<RankRun> {
    const ONES: u64 = u64::MAX / 0xff;
    const EVEN_BYTES: u64 = 0x00ff_00ff_00ff_00ff;
    let mut start = RunStart::default();
    // Passes up to eight runs of one byte at a time.
    while let Some(word) = bytes[start.offset..].first_chunk().copied().map(u64::from_le_bytes) {
        let ranked = word >> 7 & ONES;
        let long = word >> 6 & ONES & !ranked;
        let count = long.trailing_zeros() as usize / 8;
        let before_long = long.wrapping_sub(1) & !long;
        let lengths = word & ((63 * ONES) ^ (60 * ranked)) & before_long;
        let pairs = (lengths & EVEN_BYTES) + (lengths >> 8 & EVEN_BYTES);
        let registers = count + (pairs.wrapping_mul(ONES & EVEN_BYTES) >> 48) as usize;
        let mut end = RunStart { offset: start.offset + count, index: start.index + registers };
        if long != 0 && end.index <= index {
            end = RankRun::at(bytes, end)?.end();
        }
        if end.index > index {
            break;
        }
        start = end;
    }
    runs_from(bytes, start).find(|run| index < run.end().index)
}

/// Reports a scan over this many bytes of runs to the meter of a script.
pub fn report_scan(bytes: usize) {
    meter::spend(bytes / BYTES_PER_STEP);
}

/// Whether the bytes are runs that cover exactly all registers.
pub fn is_whole(bytes: &[u8]) -> bool {
    let end = run_of(bytes, REGISTERS - 1).map(RankRun::end);
    report_scan(end.map_or(bytes.len(), |end| end.offset));
    end.is_some_and(|end| end.index == REGISTERS && end.offset == bytes.len())
}

pub fn get(bytes: &[u8], index: usize) -> u8 {
    let found = run_of(bytes, index);
    found.inspect(|run| report_scan(run.start.offset)).map_or(0, |run| run.rank)
}

/// Raises a register to at least this rank. The runs must be valid, and begin at `runs_at` in `bytes`.
///
/// The search starts at `from`, which is updated to a valid start for any later register. So a merge scans the runs only once.
pub fn raise(
    bytes: &mut Vec<u8>,
    runs_at: usize,
    from: &mut RunStart,
    Observation { index, rank }: Observation,
    bytes_max: usize,
) -> Result<(), Outgrown> {
    let (start, mut before, mut found) = (from.offset, *from, None);
    for run in runs_from(&bytes[runs_at..], *from) {
        if index < run.end().index {
            found = Some(run);
            break;
        }
        // The run before the changed one may be joined with it. The one before that stays as it is.
        *from = std::mem::replace(&mut before, run.start);
    }
    report_scan(before.offset - start);
    let Some(run) = found.filter(|run| run.rank < rank) else { return Ok(()) };
    if rank > RANK_MAX {
        return Err(Outgrown);
    }
    let parts = [(run.rank, index - run.start.index), (rank, 1), (run.rank, run.end().index - index - 1)];
    let encoded = parts.into_iter().flat_map(|(rank, length)| encode(rank, length));
    if bytes.len() - run.bytes + encoded.clone().count() > bytes_max {
        return Err(Outgrown);
    }
    bytes.splice(runs_at + run.start.offset..runs_at + run.end().offset, encoded);
    join(bytes, runs_at + before.offset);
    Ok(())
}

fn encode(rank: u8, length: usize) -> impl Iterator<Item = u8> + Clone {
    let less = length.saturating_sub(1);
    let (bytes, count) = match rank {
        _ if length == 0 => ([0, 0], 0),
        0 if length <= SHORT_LENGTH_MAX => ([less as u8, 0], 1),
        0 => ([0x40 | (less >> 8) as u8, less as u8], 2),
        _ => ([0x80 | (rank - 1) << 2 | less as u8, 0], 1),
    };
    bytes.into_iter().take(count)
}

/// Joins adjacent runs of the same rank, starting at `offset`.
fn join(bytes: &mut Vec<u8>, mut offset: usize) {
    for _ in 0..JOINS_TRIED {
        let Some(run) = RankRun::at(bytes, RunStart { offset, index: 0 }) else { return };
        let fits =
            |next: &RankRun| run.rank > 0 && next.rank == run.rank && run.length + next.length <= RANKED_LENGTH_MAX;
        match RankRun::at(bytes, run.end()).filter(fits) {
            Some(next) => drop(bytes.splice(offset..next.end().offset, encode(run.rank, run.length + next.length))),
            None => offset += run.bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_by_words_agrees_with_one_by_runs() {
        let mut random = crate::random::Random::new(1);
        for _ in 0..5000 {
            let bytes = Vec::from_iter((0..random.below(60)).map(|_| match random.next() as u8 {
                0x42..0x80 => 0,
                other => other,
            }));
            let index = random.below(1000);
            let place = |run: RankRun| (run.start.offset, run.start.index);
            assert_eq!(run_of(&bytes, index).map(place), runs(&bytes).find(|run| index < run.end().index).map(place));
        }
    }
}
