//! Keeps a client's requests in order after one of them was refused.

use std::collections::HashMap;
use std::time::Duration;

use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::topology::ShardId;

/// The minimum time for which a refusal is remembered.
const REFUSED_KEPT: Duration = Duration::from_secs(60);

/// The highest refused generation of each (client, shard) of a proxy (docs/internals/consistency.md: in order, R1). It is kept as long as
/// frames of that generation may be in flight: a proxy gives up on a request long before it expires.
#[derive(Default)]
pub struct Refused {
    young: HashMap<(u64, ShardId), Mark>,
    old: HashMap<(u64, ShardId), Mark>,
    aged: Moment,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Mark {
    generation: u32,
    /// Whether a request of that generation may have been accepted behind a refused one.
    has_gap: bool,
}

impl Refused {
    /// Records that a frame of this generation was refused.
    pub fn note(&mut self, client: u64, shard: ShardId, generation: u32) {
        self.raise(client, shard, Mark { generation, has_gap: true });
    }

    /// The same for a frame that has only just arrived. All accepted requests precede it, so they can still be answered.
    pub fn note_last(&mut self, client: u64, shard: ShardId, generation: u32) {
        self.raise(client, shard, Mark { generation, has_gap: false });
    }

    fn raise(&mut self, client: u64, shard: ShardId, mark: Mark) {
        let highest = self.young.entry((client, shard)).or_insert(mark);
        *highest = mark.max(*highest);
    }

    /// Whether a frame of this generation may be accepted.
    pub fn admits(&mut self, client: u64, shard: ShardId, generation: u32) -> bool {
        if planted::is(Bug::RefusalsForgotten) {
            return true;
        }
        if self.young.is_empty() && self.old.is_empty() {
            return true;
        }
        let key = (client, shard);
        match self.young.get(&key).max(self.old.get(&key)) {
            None => true,
            Some(refused) if generation <= refused.generation => false,
            Some(_) => {
                self.young.remove(&key);
                self.old.remove(&key);
                true
            }
        }
    }

    /// Whether an accepted request of this generation may follow a refused one, or a later generation was refused.
    pub fn is_refused(&self, client: u64, shard: ShardId, generation: u32) -> bool {
        if planted::is(Bug::RefusalsForgotten) {
            return false;
        }
        let of = |known: &HashMap<(u64, ShardId), Mark>| {
            known.get(&(client, shard)).is_some_and(|mark| Mark { generation, has_gap: true } <= *mark)
        };
        let knows = !(self.young.is_empty() && self.old.is_empty());
        knows && (of(&self.young) || of(&self.old))
    }

    /// Expires old refusals, so that entries of clients that never return do not accumulate.
    pub fn age(&mut self, now: Moment) {
        if now.since(self.aged) >= REFUSED_KEPT {
            self.aged = now;
            self.old = std::mem::take(&mut self.young);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_generation_stays_refused_whatever_an_earlier_one_says_later() {
        let (mut refused, shard) = (Refused::default(), ShardId(1));
        assert!(refused.admits(7, shard, 1));
        refused.note(7, shard, 2);
        refused.note(7, shard, 1);
        assert!(!refused.admits(7, shard, 2) && refused.admits(8, shard, 0) && refused.admits(7, ShardId(2), 0));
        let at = |seconds| Moment::at(Duration::from_secs(seconds));
        refused.age(at(60));
        assert!(!refused.admits(7, shard, 2), "its frames may still be on their way");
        refused.age(at(61));
        assert!(!refused.admits(7, shard, 2));
        assert!(refused.admits(7, shard, 3) && refused.admits(7, shard, 2), "the next generation ends it");
        refused.note(7, shard, 3);
        refused.age(at(120));
        refused.age(at(180));
        assert!(refused.young.is_empty() && refused.old.is_empty());
    }
}
