//! The longest value causes no election.

use crate::support::{Alone, Cluster};

const ALL: &[usize] = &[1, 2, 3];

#[test]
fn a_value_as_long_as_may_be_costs_no_shard_its_leader() {
    // The leader's thread copies such a value three times in a row, which takes 0.2 s of CPU time. Sharing the CPUs with another test's
    // cluster can stretch that beyond the election timeout.
    let _alone = Alone::wait();
    // Led by two nodes from the start, so that nothing is to be spread.
    let cluster = Cluster::start_patient(3, &[ALL, &[2, 3, 1]], &[]);
    let mut connection = cluster.connect();
    cluster.await_health();
    let terms = || ["a", "b"].map(|shard| cluster.shard(shard)["term"].clone());
    let before = terms();
    for byte in 0..3_u8 {
        let value = vec![byte; 64 << 20];
        redis::cmd("SET").arg("large").arg(&value).query::<()>(&mut connection).unwrap();
        assert!(redis::cmd("GET").arg("large").query::<Vec<u8>>(&mut connection).unwrap() == value);
    }
    assert_eq!(terms(), before);
    cluster.end();
}
