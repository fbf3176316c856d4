//! The slot ownership audit log: each replica logs a line for every ownership change that it applies.
//!
//! Enable it with `--log-level warn,pontoon=info,pontoon::audit=debug`. A line has the shard, the replica, the entry's index, and the slots
//! with their epochs: `slots lost` (the shard stops serving them), `slots gained` (it starts to), or `slots kept` (it serves them without
//! interruption, under a later epoch). All replicas of a shard log the same line for an index, and log it again when they replay from an
//! older snapshot. A shard's initial slots, and slots that arrive in a snapshot, get no line.
//!
//! Invariant over all lines: under each epoch, one shard gains a slot, and only after the previous owner has lost it.

use std::fmt::Write;

use super::machine::Machine;
use crate::keyspace::{Entry, Step};
use crate::topology::{Epoch, LogIndex, ReplicaId, ShardId, Slot, SlotEpoch};

/// The `tracing` target of audit lines.
const TARGET: &str = "pontoon::audit";

/// The slots whose ownership an entry may change, with their epochs before it is applied.
pub struct Before(Vec<(Slot, Option<Epoch>)>);

/// Captures the ownership that `entry` may change. `None` if it can change none, or the audit log is off.
pub fn before(machine: &Machine, entry: &[u8]) -> Option<Before> {
    let keyspace = machine.keyspace().filter(|_| Entry::is_move(entry) && is_wanted())?;
    let Ok(Entry::Move { step, .. }) = Entry::decode(entry) else { return None };
    let slots: Vec<SlotEpoch> = match step {
        Step::Freeze { number, .. } | Step::ExportEnd { number, .. } => keyspace.export(number)?.slots.clone(),
        Step::ImportFinish { id, .. } => keyspace.imports().find(|import| import.id == id)?.slots().collect(),
        _ => return None,
    };
    Some(Before(slots.into_iter().map(|known| (known.slot, keyspace.owns(known.slot))).collect()))
}

fn is_wanted() -> bool {
    tracing::enabled!(target: TARGET, tracing::Level::DEBUG)
}

impl Before {
    /// Logs the ownership changes that the entry made.
    pub fn tell(self, machine: &Machine, (shard, replica): (ShardId, ReplicaId), index: LogIndex) {
        let Some(keyspace) = machine.keyspace() else { return };
        let [mut lost, mut gained, mut kept] = [const { Vec::new() }; 3];
        for (slot, before) in self.0 {
            match (before, keyspace.owns(slot)) {
                (Some(epoch), None) => lost.push((slot, epoch)),
                (None, Some(epoch)) => gained.push((slot, epoch)),
                (Some(before), Some(now)) if before != now => kept.push((slot, now)),
                _ => {}
            }
        }
        for (what, slots) in [("lost", lost), ("gained", gained), ("kept", kept)] {
            if !slots.is_empty() {
                tracing::debug!(target: TARGET, %shard, %replica, %index, slots = %Runs(&slots), "slots {what}");
            }
        }
    }
}

/// Formats sorted slots with their epochs, as `7@3,9-12@4`.
struct Runs<'a>(&'a [(Slot, Epoch)]);

impl std::fmt::Display for Runs<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let follows = |a: &(Slot, Epoch), b: &(Slot, Epoch)| a.0.number() + 1 == b.0.number() && a.1 == b.1;
        for (i, run) in self.0.chunk_by(follows).enumerate() {
            let ((first, epoch), (last, _)) = (run[0], run[run.len() - 1]);
            f.write_str(if i == 0 { "" } else { "," })?;
            write!(f, "{first}")?;
            if last != first {
                write!(f, "-{last}")?;
            }
            f.write_char('@')?;
            write!(f, "{epoch}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_of_one_epoch() {
        let slot = |number| Slot::new(number).unwrap();
        let slots = [(1, 2), (2, 2), (3, 3), (5, 3), (6, 3)].map(|(number, epoch)| (slot(number), Epoch(epoch)));
        assert_eq!(Runs(&slots).to_string(), "1-2@2,3@3,5-6@3");
    }
}
