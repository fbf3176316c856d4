//! Stream consumers that wait for the entries of others, and producers that send a message twice, through the loss of a leader.

use crate::support::resp::Client;
use crate::support::{Cluster, PATIENCE, until_true};

#[test]
fn a_blocked_consumer_claims_released_and_idle_entries_also_under_a_new_leader() {
    let mut cluster = Cluster::start(3, &[&[1, 2, 3]], &[]);
    let [mut main, mut plain, mut claimer] =
        [(); 3].map(|()| Client::open(&cluster.proxies[0].address, PATIENCE).unwrap());
    let await_blocked = |main: &mut Client, count: usize| {
        until_true("blocked clients", || main.ask("info clients").contains(&format!("blocked_clients:{count} ")));
    };
    assert!(main.ask("hello 2").contains("8.8.0"));
    assert!(main.ask("vadd k").ends_with("(vector sets are not supported)"));
    main.ask("xgroup create s g 0 mkstream");
    let id = main.ask("xadd s idmp producer message * f v");
    main.ask("xreadgroup group g first streams s >");

    // A reader that does not claim is ahead in the queue, and must not hide the one that does.
    plain.send("xreadgroup group g plain block 0 streams s >");
    await_blocked(&mut main, 1);
    claimer.send("xreadgroup group g second claim 3600000 block 0 streams s >");
    await_blocked(&mut main, 2);
    assert_eq!(main.ask(&format!("xnack s g fail ids 1 {}", id.split(' ').nth(1).unwrap())), ":1");
    let released = claimer.reply();
    assert!(released.contains(&id) && released.ends_with(":1"), "{released}");

    claimer.send("xreadgroup group g third claim 2000 block 0 streams s >");
    await_blocked(&mut main, 2);
    let leader = cluster.leader("a");
    cluster.nodes.remove(&leader).unwrap().kill();
    let idle = claimer.reply();
    let idle_ms: u64 = idle.rsplit(' ').nth(1).unwrap()[1..].parse().unwrap();
    assert!(idle.contains(&id) && idle.ends_with(":2") && idle_ms >= 2000, "{idle}");

    assert_eq!(main.ask("xadd s idmp producer message * f v"), id);
    assert_eq!(main.ask("xlen s"), ":1");
    cluster.start_node(&leader);
    drop(plain);
    cluster.end();
}
