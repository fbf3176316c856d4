//! What pins a node's log segments: here a shard that has lost its quorum, next to one that takes writes.

use std::path::Path;

use super::*;
use crate::storage::{LogOptions, Recovered, SegmentLog, SimulatedDisk};

const BUSY: u64 = 9;

fn open(disk: &SimulatedDisk) -> (SegmentLog, Recovered) {
    let options = LogOptions {
        segment_bytes: 64 << 10,
        zero_ahead_bytes: 4 << 10,
        freed_bytes: 1 << 10,
        ..LogOptions::default()
    };
    SegmentLog::open(&disk.disk(), Path::new("/log"), options).unwrap()
}

fn write(log: &mut SegmentLog, batch: &mut WriteBatch) {
    log.write(batch).and_then(|()| log.sync()).unwrap();
}

/// Fills some segments, of which nothing is needed afterwards.
fn write_to_another(log: &mut SegmentLog, indexes: std::ops::Range<u64>) {
    for index in indexes {
        let mut batch = WriteBatch::default();
        batch.entry(BUSY, index, 1, 0, &[1; 30_000]);
        batch.compact(BUSY, index, 1);
        write(log, &mut batch);
    }
}

#[test]
fn an_entry_that_is_never_committed_does_not_keep_the_log() {
    let mut trio = Trio::led(second(), true);
    (1..3).for_each(|other| trio.separate(0, other));
    let written = trio.write(0, "new");
    trio.exchange();
    assert_eq!(trio.reply(written), None);
    let group = trio.replica(0).group();
    let (last, disk) = (group.last_index(), SimulatedDisk::new(1));
    assert!(last > group.applied().index);
    let (mut log, _) = open(&disk);
    let mut batch = WriteBatch::default();
    batch.reset(SHARD.0, 5, 5);
    for index in 6..=last.0 {
        let (term, data) = group.entry(LogIndex(index)).unwrap();
        batch.entry(SHARD.0, index, term.0, 0, &data);
    }
    write(&mut log, &mut batch);
    write_to_another(&mut log, 1..20);
    assert_eq!(log.pinned_by(4), [SHARD.0]);

    let engine = &mut trio.engines[0];
    engine.snapshot(SHARD);
    let point = node_actions(engine).into_iter().find_map(|action| match action {
        NodeAction::WriteSnapshot { point, .. } => Some(point),
        _ => None,
    });
    engine.snapshot_written(SHARD, &point.unwrap(), 100);
    let mut batch = engine.take_batch().unwrap();
    write(&mut log, &mut batch);
    assert_eq!(log.pinned_by(4), [SHARD.0], "the state has nothing of what was not committed");
    engine.snapshot(SHARD);
    engine.batch_written(batch);
    let mut batch = engine.take_batch().expect("it is written again");
    write(&mut log, &mut batch);
    assert!(log.pinned_by(4).is_empty());
    write_to_another(&mut log, 20..30);
    assert!(log.usage().live_segments < 8, "{:?}", log.usage());

    drop(log);
    disk.crash();
    let (_, recovered) = open(&disk);
    let entries: Vec<_> = recovered.groups[&SHARD.0].entries.iter().map(|entry| entry.index).collect();
    assert_eq!(entries, [last.0], "another voter may have it, and commit it yet");
}
