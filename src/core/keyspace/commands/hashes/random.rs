//! HRANDFIELD.

use std::collections::BTreeSet;

use super::super::arguments::sample_count;
use super::hash_of;
use crate::keyspace::call::{CommandResult, Commands, Read, ReadCall, check_repeated, meter};
use crate::keyspace::value::{Field, Hash};
use crate::random::Random;

pub const COMMANDS: Commands = &[("hrandfield", Read(hrandfield))];

/// If fewer than one in this many fields is live, the live ones are listed before sampling.
const LIVE_SHARE_MIN: usize = 8;

fn hrandfield(call: &mut ReadCall<'_>) -> CommandResult {
    if call.args.len() >= 3 {
        let (count, with_values) = sample_count(call.args, "withvalues")?;
        return many(call, count, with_values);
    }
    let hash = hash_of(call)?;
    call.reply.bulk_or_null(
        hash.and_then(|hash| Draw::new(hash, call.time.now_ms)?.next(&mut call.random())).map(|(_, field)| field.name),
    );
    Ok(())
}

fn many(call: &mut ReadCall<'_>, count: i64, with_values: bool) -> CommandResult {
    let Some((hash, draw)) = hash_of(call)?.and_then(|hash| Some((hash, Draw::new(hash, call.time.now_ms)?))) else {
        call.reply.array(0);
        return Ok(());
    };
    let (mut random, live) = (call.random(), hash.live_len(call.time.now_ms));
    if count < 0 {
        // A draw that hits an expired field is repeated.
        let tries = if draw.live.is_some() { 1 } else { hash.len() / live };
        meter::charge(meter::of_draws(tries.saturating_mul(count.unsigned_abs() as usize), hash.len()))?;
        check_repeated(hash.heap_bytes(), hash.len(), count.unsigned_abs())?;
    }
    let wanted = count.unsigned_abs() as usize;
    let total = if count < 0 { wanted } else { wanted.min(live) };
    call.reply.array(if with_values && !call.reply.resp3() { total * 2 } else { total });
    let mut reply = |field: Field<'_>| {
        if with_values && call.reply.resp3() {
            call.reply.array(2);
        }
        call.reply.bulk(field.name);
        if with_values {
            call.reply.bulk(field.value);
        }
    };
    if count < 0 {
        (0..wanted).filter_map(|_| draw.next(&mut random)).for_each(|(_, field)| reply(field));
    } else if total * 3 > live {
        // Selection sampling: take each field with probability `missing / left`.
        let (mut left, mut missing) = (live, total);
        for field in hash.iter_live(call.time.now_ms) {
            if random.below(left) < missing {
                reply(field);
                missing -= 1;
            }
            left -= 1;
        }
    } else {
        let mut drawn = BTreeSet::new();
        while drawn.len() < total {
            let Some((index, field)) = draw.next(&mut random) else { break };
            if drawn.insert(index) {
                reply(field);
            }
        }
    }
    Ok(())
}

/// Samples uniformly from the unexpired fields of a hash.
struct Draw<'a> {
    hash: &'a Hash,
    now_ms: u64,
    /// The indexes of the live fields, if they are a small minority.
    live: Option<Vec<usize>>,
}

impl<'a> Draw<'a> {
    /// Returns `None` if there are no live fields.
    fn new(hash: &'a Hash, now_ms: u64) -> Option<Self> {
        let count = hash.live_len(now_ms);
        let few = count < hash.len() / LIVE_SHARE_MIN;
        if few && !meter::spend(hash.len()) {
            return None;
        }
        let is_live = |(index, field): (usize, Field<'_>)| (!field.is_expired(now_ms)).then_some(index);
        let live = few.then(|| hash.iter().enumerate().filter_map(is_live).collect());
        (count > 0).then_some(Self { hash, now_ms, live })
    }

    /// A field and its index.
    fn next(&self, random: &mut Random) -> Option<(usize, Field<'a>)> {
        loop {
            let index = match &self.live {
                Some(live) => live[random.below(live.len())],
                None => random.below(self.hash.len()),
            };
            let field = self.hash.nth(index)?;
            if !field.is_expired(self.now_ms) {
                return Some((index, field));
            }
        }
    }
}
