//! Compares all decisions with `decisions.txt`, so that a change of policy shows in that file's diff. `PONTOON_BLESS=1` rewrites it.

use std::fmt::Write;

use super::ledger::Mark;
use super::*;
use crate::net::gauge::Anchor;
use crate::protocol::internal::offer::{Offer, Pressure};
use crate::protocol::reports::memory::CgroupShare;
use crate::topology::{EvictionPolicy, MemoryRecord, Revision};

const MIB: u64 = 1 << 20;

/// A node in a container of 256 MiB, whose limit on data is 96 MiB.
fn node(policy: EvictionPolicy, data_mib: u64) -> NodeMemory {
    let (memory, mut record) = (NodeMemory::default(), MemoryRecord::default());
    record.config.policy = policy;
    memory.share_cgroup(Some(CgroupShare::new(256 * MIB, 1)));
    memory.configure(record, Revision(1));
    memory.account(0, data_mib * MIB);
    memory
}

fn write_free_memory(text: &mut String) {
    text.push_str("MiB free below the mark for short (204), with 150 used and 20 held\n\nheld for  ");
    Purpose::ALL.iter().for_each(|asker| write!(text, "{:>9}", asker.name()).unwrap());
    for holder in Purpose::ALL {
        let memory = node(EvictionPolicy::Noeviction, 0);
        memory.ledger().record(150 * MIB, Anchor::default());
        let _hold = memory.ledger().hold(holder, 20 * MIB);
        write!(text, "\n{:10}", holder.name()).unwrap();
        for asker in Purpose::ALL {
            write!(text, "{:9}", (memory.ledger().free_bytes(asker, Mark::Short) + (1 << 19)) >> 20).unwrap();
        }
    }
}

fn write_verdicts(text: &mut String) {
    let unsafe_write = Demand { may_take_memory: true, ..Demand::REMOVAL };
    let growth = Demand { adds: true, ..unsafe_write };
    let demands = [
        ("DEL", Demand::REMOVAL),
        ("EVAL", Demand::SCRIPT),
        ("EXPIRE", unsafe_write),
        ("MULTI with EXPIRE", Demand { obeys_grant: true, ..unsafe_write }),
        ("SET", growth),
        ("SET that may have run", Demand { is_rejectable: false, ..growth }),
    ];
    let offer =
        |pressure, is_critical, has_frozen_copy| Offer { pressure, is_critical, has_frozen_copy, ..Offer::UNLIMITED };
    let offers = [
        ("no pressure", Offer::UNLIMITED),
        ("short", offer(Pressure::Short, false, false)),
        ("long short", offer(Pressure::Full, false, false)),
        ("critical", offer(Pressure::Short, true, false)),
        ("long critical", offer(Pressure::Full, true, false)),
        ("long critical, with a frozen copy", offer(Pressure::Full, true, true)),
    ];
    text.push_str("\n\nThe writes that are not admitted, by the leader's data and the state of the worst member\n");
    for (data, policy, data_mib) in [
        ("below the limit", EvictionPolicy::Noeviction, 90),
        ("above the limit", EvictionPolicy::Noeviction, 110),
        ("far ahead of eviction", EvictionPolicy::AllkeysLru, 110),
    ] {
        for (state, offer) in offers {
            let mut shard = ShardMemory::new(node(policy, data_mib));
            shard.follow(offer, Default::default());
            writeln!(text, "\n{data}; {state}").unwrap();
            let verdicts = demands.map(|(name, demand)| (name, shard.verdict(demand)));
            for (name, verdict) in verdicts.iter().filter(|(_, verdict)| *verdict != Verdict::Admit) {
                writeln!(text, "  {name:24}{verdict:?}").unwrap();
            }
            assert_eq!(shard.is_calm(), verdicts.iter().all(|(_, verdict)| *verdict == Verdict::Admit));
        }
    }
}

#[test]
fn the_decisions_are_those_on_record() {
    let (mut text, path) = (String::new(), concat!(env!("CARGO_MANIFEST_DIR"), "/src/node/memory/decisions.txt"));
    write_free_memory(&mut text);
    write_verdicts(&mut text);
    if std::env::var_os("PONTOON_BLESS").is_some() {
        std::fs::write(path, &text).unwrap();
    }
    assert_eq!(text, std::fs::read_to_string(path).unwrap());
}
