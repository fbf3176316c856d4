//! A panic before the commit fails its own request, and no other of its group (X2).

use super::groups::Pair;
use crate::keyspace::failpoint;

#[test]
fn x2_a_panic_in_a_prepare_or_a_run_fails_one_member_of_a_group() {
    for (failpoint, slow_steps) in [
        ("panic-in-prepare:bad", u64::MAX),
        ("panic-in-prepare:bad", 0),
        ("panic-in-run:bad", u64::MAX),
        ("panic-in-run:bad", 0),
    ] {
        let mut pair = Pair::new();
        failpoint::arm(Some(failpoint));
        for id in 1..=9 {
            let value = if id == 5 { "bad" } else { "x" };
            let lines = [format!("INCR {}", pair.of_a[0]), format!("RPUSH {} {value}", pair.of_b[0])];
            let request = pair.a.transaction(id, &lines);
            pair.a.txn.coordinate(request);
        }
        (pair.a.slow_steps, pair.b.slow_steps) = (slow_steps, slow_steps);
        for _ in 0..200 {
            pair.run(1);
            for leader in [&mut pair.a, &mut pair.b] {
                std::mem::take(&mut leader.forks).into_iter().for_each(|fork| drop(leader.txn.fork_done(fork.run())));
            }
        }
        let error = pair.a.replies.remove(&5).unwrap();
        assert!(error.starts_with("-EXECABORT") && error.contains("internal error"), "{failpoint}: {error}");
        let expected = (1..=8).map(|count| format!("*2 :{count} :{count}"));
        assert!(pair.a.replies.values().cloned().eq(expected), "{failpoint}: {:?}", pair.a.replies);
        pair.assert_idle();
    }
}

#[test]
fn a_batch_that_panics_is_sent_back_to_run_one_by_one() {
    for failpoint in ["panic-in-prepare:bad", "panic-in-run:bad"] {
        let mut pair = Pair::new();
        failpoint::arm(Some(failpoint));
        pair.send_batch(1, &["RPUSH a bad", "RPUSH b bad"]);
        pair.run(40);
        assert_eq!(pair.a.replies[&1].trim(), "Singly", "{failpoint}");
        pair.assert_idle();
        assert_eq!(pair.b.keyspace.usage().keys + pair.a.keyspace.usage().keys, 0);
    }
}
