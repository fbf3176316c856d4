//! Random edits of a cluster with a random policy, fill level and large values, while clients write. Each accepted edit must finish
//! without an error for a client and with true progress, or wait for room that a node really lacks.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use pontoon::random::Random;
use serde_json::Value;

use crate::support::drill::for_seeds;
use crate::support::resp::Client;
use crate::support::{Cluster, PATIENCE, Stop, config_text, free_ports, printed, until_bulk};

const LIMIT_BYTES: usize = 24 << 20;
const ITEM_BYTES: usize = 20_000;
const POLICIES: [&str; 6] =
    ["noeviction", "noeviction", "allkeys-lru", "volatile-lru", "volatile-ttl", "volatile-random"];
/// How a value of each type is created, gets an item, and changes without growing. `#` is a number, and `@` an item's bytes.
const TYPES: [[&str; 3]; 8] = [
    ["PING", "APPEND string @", "SETRANGE string # x"],
    ["PING", "HSET hash # @", "HINCRBY hash count 1"],
    ["RPUSH list x", "RPUSH list #@", "LMOVE list list LEFT RIGHT"],
    ["PING", "SADD set #@", "SADD set #"],
    ["PING", "ZADD zset # #@", "ZINCRBY zset 1 count"],
    ["PING", "XADD stream * f @", "XADD stream MAXLEN 400 * f #"],
    ["BF.RESERVE bloom 0.01 1000000", "BF.ADD bloom #", "BF.ADD bloom x#"],
    [r#"JSON.SET json $ {"items":[]}"#, r#"JSON.ARRAPPEND json $.items "@""#, r#"JSON.MERGE json $ {"count":#}"#],
];

fn write(client: &mut Client, pattern: &str, number: usize) {
    let line = pattern.replace('#', &number.to_string()).replace('@', &"v".repeat(ITEM_BYTES));
    let reply = client.ask_words(&Vec::from_iter(line.split(' ')));
    assert!(!reply.starts_with('-'), "{pattern}: {reply}");
}

struct Run {
    cluster: Cluster,
    evicts: bool,
}

impl Run {
    fn client(&self) -> Client {
        Client::open(&self.cluster.proxies[0].address, PATIENCE).unwrap()
    }

    /// Writes three large values, which fill at most half a node, and then keys with an expiry. Returns what keeps changing the former.
    fn fill(&self, random: &mut Random) -> Vec<&'static str> {
        let mut client = self.client();
        let mut changes = Vec::new();
        for (kind, items_max) in random.choose(3, TYPES.len()).into_iter().zip([20, 150, 400]) {
            let [create, add, change] = TYPES[kind];
            write(&mut client, create, 0);
            (0..=random.below(items_max)).for_each(|number| write(&mut client, add, number));
            changes.push(change);
        }
        let percent = [30, 60, 90][random.below(3)];
        println!("{percent}% full, with {changes:?}");
        for first in (0..).step_by(50) {
            let status = self.cluster.status();
            if ["n1", "n2"].iter().any(|node| used_bytes(&status, node) * 100 >= LIMIT_BYTES * percent) {
                break;
            }
            (first..first + 50).for_each(|number| write(&mut client, "SET fill:# @ EX 9000", number));
        }
        changes
    }

    /// The cluster may refuse an edit.
    fn edit(&self, number: usize, random: &mut Random) {
        let status = self.cluster.status();
        let open = Vec::from_iter(status["shards"].as_array().unwrap().iter().filter(|it| it["closing"] == false));
        let shard = open[random.below(open.len())]["name"].as_str().unwrap();
        let line = match random.below(6) {
            0 | 1 => {
                format!("reshard add-shard new{number} --nodes {} --yes", ["n1", "n3", "n1,n2,n3"][random.below(3)])
            }
            2 | 3 => format!("reshard set-weight {shard} {} --yes", random.below(4)),
            4 => format!("reshard remove-shard {shard} --yes"),
            _ => format!("reshard set-nodes {shard} n{} --yes", 1 + random.below(3)),
        };
        let output = self.cluster.run(&Vec::from_iter(line.split(' ')));
        println!("{line}: {}", printed(&output).lines().last().unwrap_or_default());
    }

    fn await_moves(&self) {
        let mut done = 0;
        until_bulk("the moves end, or wait for room", || {
            let status = self.cluster.status();
            let progress = &status["progress"];
            let earlier = std::mem::replace(&mut done, progress["slots_done"].as_u64().unwrap());
            // Batches that were frozen for an earlier edit still arrive, and may have to return.
            assert!(done >= earlier || earlier < 1024, "the count fell from {earlier} to {done}");
            let mut open = progress["moves"].as_array().unwrap().iter().filter(|it| it["slots_left"] != 0);
            if open.all(|it| !self.evicts && lacks_room(&status, it) == Some(true)) {
                Ok(())
            } else {
                Err(progress.to_string())
            }
        });
    }
}

fn used_bytes(status: &Value, node: &str) -> usize {
    let is_there = |shard: &&Value| shard["replicas"].as_array().unwrap().iter().any(|it| it["node"] == node);
    status["shards"].as_array().unwrap().iter().filter(is_there).map(|it| it["bytes"].as_u64().unwrap() as usize).sum()
}

/// Checks a stall like "node n1 has no room for a copy of the next 5.2 MiB: ...".
fn lacks_room(status: &Value, slot_move: &Value) -> Option<bool> {
    let reason = slot_move["stall"]["reason"].as_str()?.strip_prefix("node ")?;
    let (node, rest) = reason.split_once(" has no room for a copy of the next ")?;
    let (amount, unit) = rest.split_once(' ')?;
    let bytes =
        amount.parse::<f64>().ok()? * 1024_f64.powi(["B", "K", "M"].iter().position(|it| unit.starts_with(it))? as i32);
    Some(used_bytes(status, node) + bytes as usize > LIMIT_BYTES / 100 * 97)
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn every_accepted_edit_finishes_or_waits_for_a_true_reason() {
    for_seeds(1, |random| {
        let policy = POLICIES[random.below(POLICIES.len())];
        println!("{policy}");
        let memory = format!("[memory]\nlimit = '{}mb'\npolicy = '{policy}'\n", LIMIT_BYTES >> 20);
        let text = config_text(1, &free_ports(3), &[&[1], &[2]]) + &memory;
        let cluster = Cluster::start_with(3, &text, &["--move-bytes-per-second", "64mb"]);
        let run = Run { cluster, evicts: policy != "noeviction" };
        let changes = run.fill(random);
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let _stop = Stop(&is_over);
            let growth = run.evicts.then_some(("SET new:# @ EX 9000", usize::MAX, 2));
            for (pattern, distinct, pause_ms) in changes.into_iter().map(|it| (it, 100, 50)).chain(growth) {
                let mut client = run.client();
                let numbers = (0..distinct).cycle().take_while(|_| !is_over.load(Relaxed));
                scope.spawn(move || {
                    for number in numbers {
                        write(&mut client, pattern, number);
                        // This sets the writer's rate.
                        std::thread::sleep(Duration::from_millis(pause_ms));
                    }
                });
            }
            for number in 0..3 {
                run.edit(number, random);
                if number == 2 || random.below(3) > 0 {
                    run.await_moves();
                }
            }
        });
        run.cluster.end();
    });
}
