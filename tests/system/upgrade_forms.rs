//! Release 0.8.0 keeps every collection as a tree, and later releases keep small ones flat. Their replicas must still be equal.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::generate::{self, Generator};
use crate::releases;
use crate::support::resp::Client;
use crate::support::{Cluster, LONGEST_DEADLINE, PATIENCE, config_text, free_ports, program, setting, verify, wipe};

const ROUNDS: u64 = 5;
const COMMANDS_PER_ROUND: usize = 1000;

#[test]
fn old_and_new_replicas_are_equal_after_random_commands_of_every_type() {
    let text = config_text(1, &free_ports(3), &[&[1, 2, 3]]);
    let mut cluster = Cluster::before_init(&releases::program_of("0.8.0"), 2, &text, &[]);
    program().clone_into(&mut cluster.program);
    cluster.start_node("n3");
    cluster.init();
    cluster.start_proxy(&[LONGEST_DEADLINE]);
    let mut client = Client::open(&cluster.proxies[0].address, PATIENCE).unwrap();
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    let seed = setting("PONTOON_SEED").unwrap_or(1);
    for mix in [
        &generate::STRINGS,
        &generate::HASHES,
        &generate::FIELD_EXPIRIES,
        &generate::LISTS,
        &generate::SETS,
        &generate::SORTED_SETS,
        &generate::SORT,
        &generate::GEO,
        &generate::HYPERLOGLOGS,
        &generate::STREAMS,
    ] {
        let mut generator = Generator::new(mix, seed, now_ms);
        for _ in 0..ROUNDS {
            let commands = Vec::from_iter(std::iter::repeat_with(|| generator.command()).take(COMMANDS_PER_ROUND));
            let accepted = client.exchange(&commands).iter().filter(|reply| !reply.starts_with(b"-")).count();
            assert!(accepted > COMMANDS_PER_ROUND / 5, "{accepted}");
            verify(&cluster.config());
        }
    }
    // The new release also rebuilds its values from an old leader's data.
    wipe(&mut cluster, "n3");
    cluster.start_node("n3");
    cluster.await_health();
    verify(&cluster.config());
    cluster.end();
}
