//! The same random requests go to a proxy over two shards and to `memcached`. Replies are equal byte for byte, but for the rules here.
//!
//! `PONTOON_SEED` and `PONTOON_COMMANDS` set the seed and the length of a run.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};

use pontoon::random::Random;

use crate::memcached_requests::{Generator, KEYS, OLD_TOKEN, TOKEN};
use crate::support::memcached::{Client, start_proxy};
use crate::support::{Cluster, Process, free_ports, setting};

/// Two clocks tick at other moments, and a busy machine may stand still between the two requests.
const SECONDS_APART_MAX: i64 = 30;
/// Some seeds need more requests to produce the rarest replies.
const EXTRA_REQUESTS_MAX: u64 = 20_000;

/// memcached, then Pontoon.
struct Pair {
    clients: [Client; 2],
    /// Which token of the one is which of the other, both ways.
    tokens: [BTreeMap<String, String>; 2],
    /// The last two that each key had, of both.
    known: BTreeMap<&'static str, [[String; 2]; 2]>,
}

fn is_arithmetic(request: &str) -> bool {
    ["incr", "decr", "ma"].iter().any(|name| request.starts_with(name))
}

fn length_of(client: &mut Client, key: &str) -> Option<usize> {
    client.ask(&format!("get {key}")).split(['|', ' ']).nth(3)?.parse().ok()
}

impl Pair {
    /// Asks both, and returns what Pontoon has said.
    fn compare(&mut self, request: &str, key: &str) -> Result<String, String> {
        let [old, new] =
            self.known.get(key).cloned().unwrap_or_else(|| [(); 2].map(|()| ["0", "0"].map(str::to_owned)));
        let [theirs, ours] = [0, 1].map(|side| {
            self.clients[side].ask_bytes(request.replace(TOKEN, &new[side]).replace(OLD_TOKEN, &old[side]).as_bytes())
        });
        let lines = [&theirs, &ours].map(|reply| reply.split("\r\n").collect::<Vec<_>>());
        let is_same =
            lines[0].len() == lines[1].len() && lines[0].iter().zip(&lines[1]).all(|(a, b)| self.is_same_line(a, b));
        if is_same {
            Ok(ours)
        } else {
            Err(format!("{request:.400?}\nmemcached: {theirs:.400?}\nPontoon:   {ours:.400?}"))
        }
    }

    fn is_same_line(&mut self, theirs: &str, ours: &str) -> bool {
        let (theirs, ours): (Vec<_>, Vec<_>) = (theirs.split(' ').collect(), ours.split(' ').collect());
        let (code, is_meta) = (theirs[0], matches!(theirs[0], "HD" | "VA"));
        let mut words = theirs.iter().zip(&ours).enumerate();
        theirs.len() == ours.len()
            && words.all(|(at, (theirs, ours))| match (theirs.split_at_checked(1), ours.split_at_checked(1)) {
                _ if code == "VALUE" && at == 4 => self.is_same_token(theirs, ours),
                (Some(("c", theirs)), Some(("c", ours))) if is_meta => self.is_same_token(theirs, ours),
                // Whether and when a key was read is not replicated.
                (Some(("h", _)), Some(("h", _))) | (Some(("l", _)), Some(("l", _))) if is_meta => true,
                (Some(("t", theirs)), Some(("t", ours))) if is_meta && theirs != "-1" && ours != "-1" => {
                    // A time in the past wraps around in memcached.
                    let [theirs, ours] = [theirs, ours].map(|seconds| seconds.parse::<i64>().unwrap());
                    (if theirs > i64::from(i32::MAX) { 0 } else { theirs } - ours).abs() <= SECONDS_APART_MAX
                }
                _ => theirs == ours,
            })
    }

    /// The two sides' tokens differ, but must change at the same times and never repeat.
    fn is_same_token(&mut self, theirs: &str, ours: &str) -> bool {
        let mut is_same =
            |side: usize, from: &str, to: &str| self.tokens[side].entry(from.into()).or_insert(to.into()) == to;
        is_same(0, theirs, ours) && is_same(1, ours, theirs)
    }

    /// Compares what a key holds, and notes its token. Returns its length.
    fn compare_key(&mut self, key: &'static str) -> Result<Option<usize>, String> {
        let reply = self.compare(&format!("gets {key}\r\n"), key)?;
        let ["VALUE", _, _, length, ours] = reply.lines().next().unwrap().split(' ').collect::<Vec<_>>()[..] else {
            return Ok(None);
        };
        let tokens = [self.tokens[1][ours].clone(), ours.to_owned()];
        let known = self.known.entry(key).or_insert([tokens.clone(), tokens.clone()]);
        if known[1] != tokens {
            *known = [known[1].clone(), tokens];
        }
        Ok(Some(length.parse().unwrap()))
    }

    /// For a counter of 2^63 or more, memcached 1.6.18 looks for a minus sign, and may find one in the memory after the value.
    fn misreads_counter(&mut self, key: &str) -> bool {
        let stored = self.clients[0].ask_bytes(format!("get {key}\r\n").as_bytes());
        let number = stored.lines().nth(1).and_then(|value| value.split_whitespace().next()?.parse::<u64>().ok());
        number.is_some_and(|number| number >= 1 << 63)
            && self.clients[0].ask(&format!("incr {key} 0")).contains("non-numeric")
    }

    fn step(&mut self, request: &str, key: &'static str) -> Result<String, String> {
        let outcome = self.compare_effect(request, key);
        if outcome.is_err() && is_arithmetic(request) && self.misreads_counter(key) {
            self.delete_on_both(key);
            return Ok(String::new());
        }
        outcome
    }

    fn delete_on_both(&mut self, key: &str) {
        for client in &mut self.clients {
            client.ask(&format!("delete {key}"));
        }
    }

    fn compare_effect(&mut self, request: &str, key: &'static str) -> Result<String, String> {
        let length = self.compare_key(key)?;
        let reply = self.compare(request, key)?;
        // memcached fills a counter that gets shorter up with spaces, and drops the marks of one that gets longer.
        if is_arithmetic(request) && length.is_some() {
            let [theirs, ours] = self.clients.each_mut().map(|client| length_of(client, key));
            // It also ignores the `T` flag of `ma` if the counter gets longer, so the key expires only in Pontoon.
            let expires_at_once = request.split_whitespace().any(|word| matches!(word, "T-1" | "T2592001"));
            if theirs > length && expires_at_once {
                self.delete_on_both(key);
            } else if ours != length {
                self.compare(&format!("delete {key}\r\n"), key)?;
            }
        }
        self.compare_key(key).map(|_| reply)
    }
}

#[test]
fn random_requests_get_the_replies_of_memcached() {
    let port = free_ports(1)[0].to_string();
    let mut command = Command::new("memcached");
    // Its own threads would hold items now and then, which changes how it counts.
    command.args(["-l", "127.0.0.1", "-p", &port, "-u", "nobody", "-t", "1", "-o", "no_lru_maintainer,no_lru_crawler"]);
    let _memcached = Process::spawn(command.stdout(Stdio::null()));
    let mut cluster = Cluster::start(1, &[&[1], &[1]], &[]);
    let addresses = [format!("127.0.0.1:{port}"), start_proxy(&mut cluster, &["--memcached-flush"])];
    let clients = addresses.map(|address| Client::connect(&address));
    let mut pair = Pair { clients, tokens: Default::default(), known: BTreeMap::new() };
    let seed = setting::<u64>("PONTOON_SEED").unwrap_or(1);
    let (mut generator, mut seen) = (Generator(Random::new(seed)), String::new());
    let wanted = "STORED|NOT_STORED|EXISTS|NOT_FOUND|DELETED|TOUCHED|VALUE|HD|VA |EN|NS|EX|NF| X W| Z X|bad data chunk|non-numeric";
    let count = setting::<u64>("PONTOON_COMMANDS").unwrap_or(1_000);
    for number in 0..count + EXTRA_REQUESTS_MAX {
        if number >= count && wanted.split('|').all(|reply| seen.contains(reply)) {
            break;
        }
        let (request, key) = generator.request();
        match pair.step(&request, key) {
            Ok(reply) => seen.extend(reply.split_inclusive('\n').next()),
            Err(difference) => panic!("seed {seed}, request {number}, {request:.200?}:\n{difference}"),
        }
    }
    for key in KEYS {
        pair.compare_key(key).unwrap();
    }
    wanted.split('|').for_each(|reply| assert!(seen.contains(reply), "no request was answered `{reply}`"));
    cluster.end();
}
