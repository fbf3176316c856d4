//! A leader that was paused while the others elected another, and has not learned of it. Also slow disks.

use super::*;

impl Trio {
    /// Ticks only the other nodes.
    fn ticks_without(&mut self, hung: usize, count: usize) {
        for _ in 0..count {
            self.now_ms += TICK.as_millis() as u64;
            let (now, wall) = (self.now(), self.wall());
            for node in (0..3).filter(|node| *node != hung) {
                self.engines[node].tick(1, now, wall, &mut self.told);
            }
            self.exchange();
        }
    }
}

#[test]
fn a_leader_that_was_replaced_unawares_answers_no_strong_read_alone() {
    for reads in [second(), leases()] {
        let mut trio = Trio::led(reads, true);
        let write = trio.write(0, "old");
        trio.exchange();
        assert!(trio.reply(write).is_some());
        (1..3).for_each(|other| trio.separate(0, other));
        trio.ticks_without(0, 80);
        assert_eq!(trio.leaders(), [0, 1], "or else this test would prove nothing");
        let write = trio.write(1, "new");
        trio.exchange();
        assert_eq!(trio.reply(write), Some("+OK\r\n"));

        let read = trio.read(0, ReadLevel::Strong);
        trio.exchange();
        assert_eq!(trio.reply(read), None);
        trio.cut.clear();
        trio.ticks(10);
        assert_ne!(trio.reply(read), Some("$3\r\nold\r\n"));
        assert!(trio.reply(read).is_some() || trio.refusal(read).is_some());
    }
}

#[test]
fn a_disk_that_is_slower_than_what_comes_gets_no_batch_without_end() {
    let mut trio = Trio::led(second(), true);
    trio.hanging.insert(1, None);
    let value = "x".repeat(100_000);
    for _ in 0..40 {
        let write = trio.write(0, &value);
        trio.ticks(1);
        assert_eq!(trio.reply(write), Some("+OK\r\n"), "two of three are enough");
    }
    let first = trio.hanging.remove(&1).flatten().expect("it has something to write");
    trio.engines[1].batch_written(first);
    let gathered = trio.engines[1].take_batch().expect("more came meanwhile");
    assert!((1 << 20..3 << 19).contains(&gathered.len()), "{}", gathered.len());
    trio.engines[1].batch_written(gathered);
    trio.ticks(40);
    assert_eq!(trio.replica(1).applied(), trio.replica(0).applied(), "what was not taken came again");
}

#[test]
fn a_state_that_is_on_disk_is_not_written_again() {
    let mut trio = Trio::led(second(), true);
    let writes = |trio: &mut Trio| {
        trio.engines[0].snapshot(SHARD);
        let point = node_actions(&mut trio.engines[0]).into_iter().find_map(|action| match action {
            NodeAction::WriteSnapshot { point, .. } => Some(point),
            _ => None,
        });
        point.iter().for_each(|point| trio.engines[0].snapshot_written(SHARD, point, 1));
        point.is_some()
    };
    assert!(writes(&mut trio) && !writes(&mut trio));
    trio.write(0, "more");
    trio.ticks(1);
    assert!(writes(&mut trio));
}
