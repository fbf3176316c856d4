//! Transactions whose steps run on forks, or wait behind a slow write.

use super::*;
use crate::protocol::deadlines;

impl Leader {
    fn run_forks(&mut self) {
        for fork in std::mem::take(&mut self.forks) {
            self.txn.fork_done(fork.run());
        }
    }
}

/// A transaction with the usual deadline has arrived at the first leader.
fn begun(slow_steps: u64) -> (Leader, Leader) {
    let [mut a, b] = [A, B].map(|shard| Leader { slow_steps, ..Leader::new(shard, 2) });
    let mut request = a.transaction(1, &[A, B].map(|shard| format!("INCR {}", a.key_of(shard))));
    request.deadline = a.now + deadlines::SHORT;
    a.txn.coordinate(request);
    (a, b)
}

/// Lets time pass, during which the second leader does only `work` besides its messages and ticks.
fn pass(a: &mut Leader, b: &mut Leader, seconds: u32, work: fn(&mut Leader)) {
    for _ in 0..seconds * 40 {
        finish(a);
        work(b);
        a.tell(b);
        b.tell(a);
        [&mut *a, &mut *b].into_iter().for_each(|leader| leader.tick(PATIENCE / 4));
    }
}

fn finish(leader: &mut Leader) {
    leader.run_forks();
    leader.commit();
}

#[test]
fn a_transaction_outlasts_its_deadline_while_it_is_prepared_on_a_fork() {
    let (mut a, mut b) = begun(0);
    pass(&mut a, &mut b, 10, Leader::commit);
    assert!(a.is_delayed && b.is_delayed && a.replies.is_empty());
    assert_eq!((b.forks.len(), a.txn.counts().restarts), (1, 0));
    pass(&mut a, &mut b, 1, finish);
    assert_eq!(a.replies[&1], "*2 :1 :1");
    settle(&mut a, &mut b, "1");
}

#[test]
fn a_fork_that_never_ends_is_abandoned_at_the_longest_deadline() {
    let (mut a, mut b) = begun(0);
    pass(&mut a, &mut b, 31, Leader::commit);
    assert!(std::mem::take(&mut a.refused).len() == 1 && !b.forks[0].is_awaited());
    pass(&mut a, &mut b, 1, finish);
    settle(&mut a, &mut b, "$-1");
}

#[test]
fn a_new_term_ignores_the_fork_of_an_earlier_one() {
    let (mut a, mut b) = begun(0);
    pass(&mut a, &mut b, 1, Leader::commit);
    b.txn.reset(Some(LogIndex(0)), true);
    assert!(!b.forks[0].is_awaited());
    pass(&mut a, &mut b, 1, finish);
    settle(&mut a, &mut b, "1");
}

#[test]
fn a_transaction_waits_for_a_slow_write_without_the_locks_of_other_shards() {
    let (mut a, mut b) = begun(u64::MAX);
    b.is_stalled = true;
    pass(&mut a, &mut b, 10, |_| {});
    assert!(a.is_delayed && a.keyspace.ledger().locks().is_empty());
    b.is_stalled = false;
    settle(&mut a, &mut b, "1");
}
