//! Keyspace events: each random command must raise the same events as on the real server, in the same order.

use crate::compare::{Comparison, elements, leaves_other_data};
use crate::generate::{self, Command, Generator, Mix};
use crate::replay::{Replay, wall_ms};
use crate::support::RedisServer;
use crate::support::resp::Client;
use crate::{BATCH_COMMANDS, describe, setting};

/// The channel on which the end of each command's events is published.
const END: &str = "end";

type Messages = Vec<[Vec<u8>; 2]>;

#[test]
fn commands_raise_the_events_of_redis() {
    use generate::{DATABASES, GEO, HASHES, LISTS, MIXED, SETS, SORT, SORTED_SETS, STREAMS, STRINGS};
    let server = RedisServer::start(crate::SERVER_FLAGS);
    for mix in [&STRINGS, &LISTS, &SETS, &HASHES, &SORTED_SETS, &SORT, &GEO, &STREAMS, &DATABASES, &MIXED] {
        compare(&server, mix, "KEAn", |_| true);
    }
}

#[test]
fn fields_that_expire_raise_the_events_of_valkey() {
    let server = RedisServer::valkey(crate::SERVER_FLAGS);
    // Of other commands we raise the events of Redis 7.2, which are not always Valkey's.
    compare(&server, &generate::FIELD_EXPIRIES, "KEA", |command| command[0].to_ascii_uppercase().starts_with(b"H"));
}

/// Blocking commands that find something, and payloads, which no generator makes.
#[test]
fn commands_that_are_not_drawn_do_so_too() {
    let mut source = Replay::new();
    source.run(&words("SET k v"), false, false);
    let payload = text(&source.run(&words("DUMP k"), false, false));
    let lines = "RPUSH l a b c d e f, BLPOP none l 0, BRPOP l 0, BLMOVE l m LEFT RIGHT 0, BRPOPLPUSH m m 0, BRPOPLPUSH m n 0, \
        BLMPOP 0 1 l RIGHT COUNT 9, ZADD z 1 a 2 b 3 c, BZPOPMIN z 0, BZPOPMAX z 0, BZMPOP 0 1 z MIN, RESTORE k 0 _, \
        RESTORE k 99000 _ REPLACE, RESTORE k 1 _ REPLACE ABSTTL, RESTORE k 1 _ ABSTTL";
    let filled = |word: Vec<u8>| if word == b"_" { payload.clone() } else { word };
    let commands: Vec<Command> = lines.split(", ").map(|line| words(line).into_iter().map(filled).collect()).collect();
    let server = RedisServer::start(crate::SERVER_FLAGS);
    let mut sides = Sides::new(&server, "KEAn");
    sides.run(&commands, |_| true, 0);
    assert_eq!(sides.history.len(), commands.len(), "all replies are the same");
}

fn compare(server: &RedisServer, mix: &'static Mix, classes: &'static str, is_compared: fn(&Command) -> bool) {
    let seed = setting("PONTOON_SEED").unwrap_or_else(rand::random);
    let (mut sides, mut generator) = (Sides::new(server, classes), Generator::new(mix, seed, wall_ms()));
    for _ in 0..setting("PONTOON_COMMANDS").unwrap_or(6_000) / BATCH_COMMANDS {
        let batch: Vec<Command> = (0..BATCH_COMMANDS).map(|_| generator.command()).collect();
        sides.run(&batch, is_compared, seed);
    }
}

struct Sides {
    client: Client,
    subscriber: Client,
    comparison: Comparison,
    replay: Replay,
    classes: &'static str,
    /// All since both sides were last emptied.
    history: Vec<Command>,
}

impl Sides {
    fn new(server: &RedisServer, classes: &'static str) -> Self {
        let (mut client, mut subscriber, mut replay) = (server.client_of(2), server.client_of(2), Replay::new());
        client.exchange(&[words("FLUSHALL"), words(&format!("CONFIG SET notify-keyspace-events {classes}"))]);
        subscriber.exchange(&[words("PSUBSCRIBE *")]);
        replay.record_events();
        Self { comparison: Comparison::with(&mut client), client, subscriber, replay, classes, history: Vec::new() }
    }

    fn run(&mut self, batch: &[Command], is_compared: fn(&Command) -> bool, seed: u64) {
        let (mut sent, mut ours) = (Vec::new(), Vec::new());
        for command in batch {
            let reply = self.replay.run(command, false, false);
            let messages = self.replay.take_events(self.classes);
            let place = sent.len();
            sent.push(command.clone());
            // A key set with a past expiry is deleted immediately in Pontoon, and on the next access in Redis.
            let expired = messages.iter().filter(|[channel, _]| channel.ends_with(b"__:expired"));
            sent.extend(expired.map(|[_, key]| vec![b"EXISTS".to_vec(), key.clone()]));
            sent.push(words(&format!("PUBLISH {END} 1")));
            ours.push((place, reply, messages));
        }
        let replies = self.client.exchange(&sent);
        let heard: Vec<Messages> = batch.iter().map(|_| self.hear()).collect();
        for ((command, (place, reply, ours)), theirs) in batch.iter().zip(ours).zip(heard) {
            self.history.push(command.clone());
            // Replies are the matter of other tests. Here they only tell whether both sides still have the same data.
            let their_reply = &replies[place];
            if !self.comparison.same(command, &reply, their_reply) || leaves_other_data(command, &reply, their_reply) {
                self.client.exchange(&[words("FLUSHALL")]);
                self.replay.run(&words("FLUSHALL"), false, false);
                return self.history.clear();
            }
            let [ours, theirs] = [ours, theirs].map(|mut messages| {
                // Redis 7.0 makes a consumer only when there is something for it.
                let is_of_consumer =
                    |text: &Vec<u8>| text.ends_with(b"createconsumer") || text.ends_with(b"delconsumer");
                messages.retain(|message| !self.comparison.is_7_0 || !message.iter().any(is_of_consumer));
                messages.concat().join(&b' ')
            });
            let shown = || describe(&self.history, &ours, &theirs, false);
            assert!(ours == theirs || !is_compared(command), "PONTOON_SEED={seed}: {}", shown());
        }
    }

    /// The messages of the next command.
    fn hear(&mut self) -> Messages {
        let next = || {
            let parts = elements(&self.subscriber.read().unwrap());
            Some([text(&parts[2]), text(&parts[3])]).filter(|[channel, _]| channel != END.as_bytes())
        };
        std::iter::from_fn(next).collect()
    }
}

fn words(line: &str) -> Command {
    line.split(' ').map(Vec::from).collect()
}

/// What a bulk string holds.
fn text(bulk: &[u8]) -> Vec<u8> {
    let head = bulk.iter().position(|&byte| byte == b'\n').expect("a bulk string");
    bulk[head + 1..bulk.len() - 2].to_vec()
}
