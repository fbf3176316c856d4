//! Slow entries make a snapshot due, on every replica.

use std::sync::atomic::{AtomicU64, Ordering};

use super::scripts::LONG;
use super::*;
use crate::net::clock::{Clock, TimeSource};
use crate::node::machine::MachineLoader;
use crate::protocol::resp::request::{Args, parse_array};

/// Each reading is 300 ms after the last.
#[derive(Default)]
struct SlowMachine(AtomicU64);

impl TimeSource for SlowMachine {
    fn now(&self) -> Moment {
        Moment::at(Duration::from_millis(self.0.fetch_add(300, Ordering::Relaxed)))
    }

    fn wall(&self) -> LogTime {
        LogTime(0)
    }
}

impl Trio {
    /// Finishes the snapshot that a node began, if any. Returns its index, and the value of `k` in it.
    fn finish_snapshot(&mut self, node: usize) -> Option<(LogIndex, String)> {
        node_actions(&mut self.engines[node]).into_iter().find_map(|action| {
            let NodeAction::WriteSnapshot { point, state, .. } = action else { return None };
            assert_eq!(self.replica(node).group().term_at(point.index), Some(point.term));
            self.engines[node].snapshot_written(SHARD, &point, 100);
            let (mut loader, mut spans, mut value) = (MachineLoader::new(SHARD), Vec::new(), Vec::new());
            state.pieces().for_each(|piece| loader.push(&piece).unwrap());
            let get = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n";
            parse_array(get, &mut spans).unwrap();
            let at = crate::keyspace::ReadAt::new(LogTime(0), Selection::DEFAULT);
            loader.finish().unwrap().keyspace().unwrap().read(Args::new(get, &spans), at, &mut value);
            Some((point.index, String::from_utf8(value).unwrap()))
        })
    }
}

#[test]
fn entries_of_any_kind_make_a_snapshot_due_when_they_took_a_second() {
    let mut trio = Trio::led(second(), true);
    trio.engines[1].measure_apply_with(Clock::of(Arc::new(SlowMachine::default())));
    let snapshots = (1..=8).filter_map(|value| {
        trio.write(0, &value.to_string());
        trio.exchange();
        assert_eq!(trio.finish_snapshot(0), None);
        Some(trio.finish_snapshot(1)?.1)
    });
    assert_eq!(snapshots.collect::<Vec<_>>(), ["$1\r\n4\r\n", "$1\r\n8\r\n"]);
}

#[test]
fn a_replay_of_scripts_is_cut_short_by_snapshots_between_its_packs() {
    let mut trio = Trio::with_scripts();
    let mut packs = BTreeMap::new();
    for value in 10..50 {
        (0..3).for_each(|_| _ = trio.call(0, LONG, WRITE));
        let write = trio.write(0, &value.to_string());
        while trio.reply(write).is_none() {
            trio.tick();
        }
        packs.insert(trio.told.replies[&write].0, format!("$2\r\n{value}\r\n"));
    }
    trio.restart(1);
    let mut snapshots = 0;
    trio.exchange();
    while !trio.replica(1).log().backlog().is_empty() {
        trio.tick();
        if let Some((index, value)) = trio.finish_snapshot(1) {
            assert_eq!(Some(&value), packs.range(..=index).next_back().map(|(_, value)| value));
            snapshots += 1;
        }
    }
    assert!(snapshots >= 2, "{snapshots} snapshots while there was a backlog");
}
