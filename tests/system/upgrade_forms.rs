//! Replicas of the latest release and of today's program must be equal, however each keeps its values in memory.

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
    let mut cluster = Cluster::before_init(&releases::latest(), 3, &text, &[]);
    cluster.init();
    program().clone_into(&mut cluster.program);
    cluster.nodes.get_mut("n3").unwrap().kill();
    cluster.start_node("n3");
    cluster.await_health();
    cluster.start_proxy(&[LONGEST_DEADLINE]);
    let mut client = Client::open(&cluster.proxies[0].address, PATIENCE).unwrap();
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    let seed = setting("PONTOON_SEED").unwrap_or(1);
    let mixes = [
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
    ];
    for (database, mix) in mixes.into_iter().enumerate() {
        assert_eq!(client.ask(&format!("SELECT {database}")), "+OK");
        let mut generator = Generator::new(mix, seed, now_ms);
        for _ in 0..ROUNDS {
            let commands = generator.batch(COMMANDS_PER_ROUND);
            let replies = client.exchange(&commands);
            let errors = Vec::from_iter(replies.iter().filter(|reply| reply.starts_with(b"-")));
            let last_error = errors.last().map(|error| String::from_utf8_lossy(error));
            assert!(
                errors.len() < replies.len() * 4 / 5,
                "mix {database}: {} errors, such as {last_error:?}",
                errors.len()
            );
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
