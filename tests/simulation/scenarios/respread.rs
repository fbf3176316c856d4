//! A database changes between spread and whole while clients write to it and to another, leaders change, and catalogs arrive late.

use pontoon::node::replica::drain_report;
use pontoon::protocol::reports::drain::{Drain, Progress};
use pontoon::topology::{CatalogCommand, DatabaseSet, Level};

use super::story::Story;
use crate::checkers::history::Reply;
use crate::random::Random;
use crate::setting::Setting;
use crate::workload::tags;
use crate::world::World;
use crate::{agreed, faults, number_from};

const SEEDS: u64 = 6;
const ATTEMPTS: usize = 8;
const CHANGED: DatabaseSet = DatabaseSet::EMPTY.with(1);

fn wait_up_to(story: &mut Story, most_us: u64) {
    let until_us = story.world.now_us + story.world.random.within(0, most_us);
    story.until("time passes", |it| it.world.now_us >= until_us);
}

fn under_each_tag(command: impl Fn(&str) -> String) -> Vec<String> {
    tags().map(|(_, tag)| command(&format!("{{{tag}}}k"))).collect()
}

/// A new client writes to the changing database in one of several ways, and does not wait for the result.
fn write(story: &mut Story) {
    let pairs = under_each_tag(|key| format!("{key} 1")).join(" ");
    let select = || "SELECT 1".to_owned();
    let lines = match story.world.random.below(5) {
        0 => vec![select(), "RPUSH {r0}k x".to_owned()],
        1 => vec![select(), format!("MSET {pairs}")],
        2 => vec![select(), format!("MSETNX {pairs}")],
        3 => vec!["MULTI".to_owned(), select(), "SET {r1}k v".to_owned(), "EXEC".to_owned()],
        _ => vec!["EVAL redis.call('select',1)redis.call('set','{r2}k','v') 0".to_owned()],
    };
    let client = story.connect();
    story.send_all(client, &lines);
}

/// Does what the catalog's leader does. Returns whether the database was empty, and so has changed.
fn try_to_change(story: &mut Story) -> bool {
    story.world.decide(&CatalogCommand::PauseWrites { databases: Some(CHANGED) });
    let (mut drain, deadline_us) = (Drain::default(), story.world.now_us + 2_000_000);
    let mut progress = drain.advance(&story.world.catalog, &[]);
    while matches!(progress, Progress::Awaits(_)) && story.world.now_us < deadline_us {
        let mut reports = Vec::new();
        for node in 0..story.world.members.len() {
            wait_up_to(story, 3_000);
            let Some(running) = &story.world.members[node].running else { continue };
            reports.extend(running.replicas().filter_map(|replica| drain_report(replica, &story.world.catalog)));
        }
        progress = drain.advance(&story.world.catalog, &reports);
    }
    if progress != Progress::Empty {
        story.world.decide(&CatalogCommand::PauseWrites { databases: None });
        return false;
    }
    // The edit takes a commit of the catalog, and then reaches some proxies late.
    write(story);
    wait_up_to(story, 20_000);
    if story.world.catalog.revision != drain.revision() {
        story.world.decide(&CatalogCommand::PauseWrites { databases: None });
        return false;
    }
    story.world.propose(|draft| draft.spread.0 ^= CHANGED.0);
    for _ in 0..3 {
        write(story);
        wait_up_to(story, 20_000);
    }
    true
}

fn assert_nothing_hidden(story: &mut Story) {
    // By then, each write has been executed or has timed out.
    let until_us = story.world.now_us + story.world.deadline_us;
    story.until("the replicas agree", |it| it.world.now_us > until_us && agreed(&it.world));
    for replica in story.world.members.iter().flat_map(|it| &it.running).flat_map(|it| it.replicas()) {
        let mut occupied = replica.machine().databases().into_iter().map(|it| it.database);
        assert_eq!(occupied.find(|it| CHANGED.contains(*it) && !story.world.catalog.spread.shows(*it)), None);
    }
}

fn flush(story: &mut Story) {
    let client = story.connect();
    story.ask(client, "SELECT 1");
    story.ask(client, &format!("DEL {}", under_each_tag(str::to_owned).join(" ")));
}

/// Returns how many attempts have changed the database.
fn run(seed: u64) -> usize {
    println!("seed {seed}");
    let mut story = Story::start(World::new(Random::new(seed), &Setting::of_two_shards_at(3, Level::NEWEST)));
    let bystander = story.connect();
    let increments = under_each_tag(|key| format!("INCR {key}"));
    let mut changes = 0;
    for attempt in 1..=ATTEMPTS {
        flush(&mut story);
        if story.world.random.per_mille(500) {
            write(&mut story);
        }
        if story.world.random.per_mille(300) {
            faults::transfer(&mut story.world);
        }
        wait_up_to(&mut story, 5_000);
        story.send_all(bystander, &increments);
        changes += usize::from(try_to_change(&mut story));
        story.send_all(bystander, &increments);
        for count in [2 * attempt - 1, 2 * attempt] {
            for _ in &increments {
                assert_eq!(story.reply(bystander), Reply::Number(count as i64), "other databases only wait");
            }
        }
        if story.world.random.per_mille(200) {
            let node = story.world.random.below(3);
            faults::down(&mut story.world, node, true);
        }
        assert_nothing_hidden(&mut story);
    }
    story.end();
    changes
}

#[test]
fn a_change_of_spread_hides_no_write() {
    let first = number_from("PONTOON_SEED");
    let seeds = number_from("PONTOON_SEEDS").unwrap_or(if first.is_some() { 1 } else { SEEDS });
    let changes: usize = (first.unwrap_or(0)..).take(seeds as usize).map(run).sum();
    assert!(changes as u64 >= seeds, "only {changes} attempts succeeded");
}
