//! Clients of cold keys in a cluster without faults: they delay no other client, and complete however little memory there is.

use pontoon::topology::Level;

use super::story::Story;
use crate::agreed;
use crate::checkers::history::Reply;
use crate::random::Random;
use crate::setting::Setting;
use crate::streams::StreamId;
use crate::workload::tags;
use crate::world::World;

const KEYS: usize = 60;

/// All keys are in one slot, so that they share a replica.
fn key(number: usize) -> String {
    format!("{{{}}}{number}", tags().next().expect("a tag").1)
}

fn value(number: usize) -> String {
    format!("{number:x>2000}")
}

impl Story {
    /// Starts nodes that have no memory for keys, writes [`KEYS`] large values, and waits until they are cold on all replicas.
    fn new(seed: u64) -> Self {
        println!("seed {seed}");
        let mut setting = Setting::of_two_shards_at(3, Level::NEWEST);
        (setting.limits.slack_bytes, setting.limits.delays_tasks) = (8 << 10, false);
        let mut world = World::new(Random::new(seed), &setting);
        world.members.iter_mut().for_each(|member| member.memory_bytes = 1);
        world.set_disk();
        let mut story = Self::start(world);
        let writer = story.connect();
        for number in 0..KEYS {
            assert_eq!(story.ask(writer, &format!("SET {} {}", key(number), value(number))), Reply::text("OK"));
        }
        story.until("all keys are cold", |it| {
            let replicas = it.world.members.iter().flat_map(|it| &it.running).flat_map(|it| it.replicas());
            replicas.filter_map(|it| it.tier_stats()).map(|it| it.cache.cold_keys).sum::<u64>() == 3 * KEYS as u64
        });
        story
    }
}

#[test]
fn clients_of_resident_keys_do_not_wait_for_slow_fetches() {
    const FETCH_US: u64 = 500_000;
    let mut story = Story::new(0);
    for member in &mut story.world.members {
        (member.memory_bytes, member.fetch_extra_us) = (1 << 20, FETCH_US);
        member.running.iter().for_each(|running| running.supervisor.memory().limit(member.memory_bytes));
    }
    let (hot, cold, counter) = (story.connect(), story.connect(), key(KEYS));
    let mut count = 1;
    assert_eq!(story.ask(hot, &format!("INCR {counter}")), Reply::Number(count));
    // A follower may have had to look for the new key on disk.
    story.until("all replicas have the counter", |it| agreed(&it.world));
    let requests = [
        (format!("GET {}", key(0)), Reply::text(value(0))),
        (format!("APPEND {} y", key(1)), Reply::Number(2001)),
        (format!("DEL {}", key(2)), Reply::Number(1)),
        (format!("EVAL return(redis.call('STRLEN',KEYS[1])) 1 {}", key(3)), Reply::Number(2000)),
    ];
    for (line, expected) in requests {
        let began_us = story.world.now_us;
        story.send(cold, &line);
        while !story.has_reply(cold) {
            let sent_us = story.world.now_us;
            count += 1;
            assert_eq!(story.ask(hot, &format!("INCR {counter}")), Reply::Number(count));
            assert_eq!(story.ask(hot, &format!("GET {counter}")), Reply::text(count));
            let took_us = story.world.now_us - sent_us;
            assert!(took_us < FETCH_US / 4, "a write and a read of a resident key take {took_us} us during {line}");
        }
        assert!(story.world.now_us - began_us >= FETCH_US, "{line} was not fetched for");
        assert_eq!(story.reply(cold), expected);
    }
    story.end();
}

#[test]
fn requests_for_many_cold_keys_complete_without_a_cache() {
    let mut story = Story::new(1);
    story.world.members.iter_mut().for_each(|member| member.fetch_extra_us = 3_000);
    let readers: Vec<(StreamId, Vec<usize>)> =
        (0..12).map(|first| (story.connect(), (0..20).map(|at| (5 * first + 2 * at) % (KEYS - 1)).collect())).collect();
    let (writer, written) = (story.connect(), key(KEYS - 1));
    for round in 1..=2 {
        for (stream, numbers) in &readers {
            story.send(*stream, &format!("MGET {}", Vec::from_iter(numbers.iter().map(|it| key(*it))).join(" ")));
        }
        // Apply has to fetch too, while the readers hold more memory than there is.
        assert_eq!(story.ask(writer, &format!("APPEND {written} y")), Reply::Number(2000 + round));
        for (stream, numbers) in &readers {
            assert_eq!(story.reply(*stream), Reply::List(numbers.iter().map(|it| Reply::text(value(*it))).collect()));
        }
    }
    story.end();
}

#[test]
fn a_request_that_waits_for_its_value_is_not_overtaken() {
    let mut story = Story::new(2);
    story.world.members.iter_mut().for_each(|member| member.fetch_extra_us = 20_000);
    let client = story.connect();
    for number in 0..10 {
        // The second write needs nothing from disk, unless the filters cannot exclude its key.
        let (cold, new) = (key(number), key(KEYS + number));
        story.send(client, &format!("COPY {cold} {new} REPLACE"));
        story.send(client, &format!("SET {new} later"));
        assert_eq!([story.reply(client), story.reply(client)], [Reply::Number(1), Reply::text("OK")]);
        assert_eq!(story.ask(client, &format!("GET {new}")), Reply::text("later"));
    }
    story.end();
}
