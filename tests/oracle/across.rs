//! Cross-shard requests. The Pontoon side has three shards, assigned by slot number. Each prepares its operations on
//! its own slots only, and applies only the write set that it is sent.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use pontoon::keyspace::{Entry, Execution, ExecutionStart, Keyspace, ScratchKeyspace};
use pontoon::protocol::internal::txn::{LockName, SlotList, TxnStep};
use pontoon::protocol::wire::Wire;
use pontoon::topology::catalog::{SlotOwners, SlotRange};
use pontoon::topology::{Catalog, ClusterId, LogTime, ShardId, ShardsConfig, Slot, Term};

use crate::generate::{self, Mix};
use crate::replay::Replay;
use crate::support::{RedisServer, config_text};
use crate::twins::apply_on_fork;
use crate::{run_beside, setting, transactions};

const MIXES: [&Mix; 9] = {
    use generate::{DATABASES, GEO, HYPERLOGLOGS, LISTS, MIXED, SETS, SORTED_SETS, STREAMS, STRINGS};
    [&STRINGS, &LISTS, &SETS, &SORTED_SETS, &STREAMS, &GEO, &HYPERLOGLOGS, &DATABASES, &MIXED]
};

#[test]
fn commands_over_three_shards() {
    for mix in MIXES {
        run_beside(&RedisServer::start(crate::SERVER_FLAGS), Replay::over_shards(), mix, 8_000);
    }
}

#[test]
fn transactions_over_three_shards() {
    let seed = setting("PONTOON_SEED").unwrap_or_else(rand::random);
    transactions::run(Replay::over_shards(), &generate::STRINGS, seed, setting("PONTOON_COMMANDS").unwrap_or(3_000));
}

pub fn owner(slot: Slot) -> ShardId {
    ShardId(1 + u64::from(slot.number() % 3))
}

/// The same owners, for a fork.
fn owners() -> SlotOwners {
    static CATALOG: LazyLock<Catalog> = LazyLock::new(|| {
        let file = ShardsConfig::parse(&config_text(1, &[1], &[&[1]]), "f").unwrap();
        let founded = Catalog::found(ClusterId(1), 0, &file, &BTreeMap::new());
        let range = |slot: Slot| SlotRange {
            first: slot.number(),
            last: slot.number(),
            owner: owner(slot),
            ..founded.slots[0]
        };
        Catalog { slots: Slot::all().map(range).collect(), ..founded }
    });
    SlotOwners::new(&CATALOG, BTreeMap::new())
}

/// Does what the leaders do, and returns the reply.
pub fn carry_out(
    keyspace: &mut Keyspace,
    bench: &mut ScratchKeyspace,
    start: ExecutionStart,
    time: LogTime,
    forks: bool,
) -> Vec<u8> {
    let mut execution = Execution::new(vec![start], &owner);
    let (slow_steps, mut trials) = (if forks { 0 } else { u64::MAX }, Vec::new());
    let log = |keyspace: &mut Keyspace, step: TxnStep<'_>| {
        let step = step.encoded();
        let entry = Entry::CrossShard { time, step: &step };
        if forks {
            apply_on_fork(keyspace, &entry, &mut Vec::new());
        } else {
            keyspace.apply(&entry, &mut Vec::new()).expect("a step of our own making");
        }
    };
    loop {
        let replies = if forks {
            let mut run = execution.fork(keyspace, owners());
            run.run();
            run.finish(&mut execution)
        } else {
            execution.run(keyspace, &owner)
        };
        let reply = replies.and_then(|mut replies| replies.pop());
        let mut tried = (execution.parts().len() - trials.len()) as u32;
        for of in &execution.parts()[trials.len()..] {
            let lock = keyspace.ledger().last_lock() + 1;
            let name = LockName { coordinator: ShardId(1), term: Term(1), attempt: lock, part: 0 };
            log(keyspace, TxnStep::Lock { lock, name, slots: SlotList::new(&of.slots, &mut Vec::new()) });
            trials.push((lock, keyspace.trial(lock, u64::MAX).expect("no slot is in two parts")));
        }
        if let Some(reply) = reply {
            for (part, (lock, _)) in trials.into_iter().enumerate() {
                log(keyspace, TxnStep::Finish { lock, work: &execution.work(part) });
            }
            return reply;
        }
        for (part, (_, trial)) in trials.iter_mut().enumerate() {
            loop {
                let mut answers = Vec::new();
                let work = (execution.parts()[part].untried(), slow_steps);
                tried += bench.try_unless_slow(keyspace, trial, work, &mut answers).unwrap_or_else(|mut fork| {
                    fork.run();
                    fork.finish(keyspace, trial, &mut answers)
                });
                execution.take_answers(part, None, &answers);
                if execution.parts()[part].untried().is_empty() {
                    break;
                }
            }
        }
        assert!(tried > 0, "it waits for nothing: {execution:?}");
    }
}
