//! Commands over all keys and `SWAPDB` under the usual faults, while a few slots move back and forth.
//!
//! Such commands lock every slot, so these runs have shards that own all 16,384. Large edits would take too long there.

use pontoon::topology::Slot;

use crate::clients::Clients;
use crate::faults::{self, Plan};
use crate::random::Random;
use crate::setting::Setting;
use crate::workloads::housekeepers::{CHORES, Chore};
use crate::world::{Due, World};
use crate::{HEALED_WITHIN_US, edits, judge, number_from, standing, step};

const SEEDS: u64 = 2;
const FAULTS_S: u64 = 6;
/// Alternating between these weights moves the slots next to the boundary between the two shards.
const WEIGHTS: [[u64; 2]; 2] = [[999, 1000], [1000, 999]];
const EDIT_EVERY_S: u64 = 2;

fn is_moving(slot: Slot) -> bool {
    (8190..8194).contains(&slot.number())
}

/// Returns how often each of [`CHORES`] succeeded, and how often a slot moved.
fn run(seed: u64) -> ([u64; CHORES.len()], usize) {
    let (mut random, setting) = (Random::new(seed), Setting::of_all_slots());
    let plan = Plan::of(&mut random, &setting).without_resharding();
    let mut world = World::new(random, &setting);
    if crate::choices::Choices::of(seed).has_disk {
        world.plan_disk(FAULTS_S * 1_000_000);
    }
    let moving: Vec<Slot> = Slot::all().filter(|slot| is_moving(*slot)).collect();
    world.invariants.watched_slots = Some([edits::used_slots(), moving.clone()].concat());
    (0..setting.nodes).for_each(|node| world.start(node));
    (0..setting.proxies).for_each(|proxy| world.start_proxy(proxy));
    // The ordinary clients show that no flush or swap touches another database.
    let mut clients = Clients::new(&mut world, 2, 80_000);
    clients.keys.all.iter_mut().for_each(|key| key.database = 0);
    clients.housekeepers.start(&mut world, is_moving);
    world.schedule(500_000, Due::NextFault);
    for (edit, weights) in (1..=FAULTS_S / EDIT_EVERY_S).zip(WEIGHTS.iter().cycle()) {
        while world.now_us < edit * EDIT_EVERY_S * 1_000_000 {
            step(&mut world, &mut clients, Some((&plan, &setting)));
        }
        world.propose(|draft| draft.weigh(weights));
    }
    faults::heal(&mut world);
    clients.housekeepers.finish();
    let until_us = world.now_us + HEALED_WITHIN_US;
    while !clients.housekeepers.is_finished() {
        assert!(world.now_us < until_us, "the final reads fail though all is healed: {:#?}", standing(&world));
        step(&mut world, &mut clients, None);
    }
    clients.housekeepers.check();
    let report = judge(&mut world, &mut clients);
    println!("{:?} {report:?}", clients.housekeepers.done);
    let done = |chore: Chore| clients.housekeepers.done.get(&chore).copied().unwrap_or(0);
    (CHORES.map(done), report.slots_moved - moving.len())
}

#[test]
fn flushes_counts_and_swaps_of_databases_are_atomic_under_faults() {
    let first = number_from("PONTOON_SEED");
    let seeds = number_from("PONTOON_SEEDS").unwrap_or(if first.is_some() { 1 } else { SEEDS });
    let (mut done, mut moves) = ([0; CHORES.len()], 0);
    for seed in (first.unwrap_or(0)..).take(seeds as usize) {
        println!("seed {seed}");
        let (chores, moved) = run(seed);
        done.iter_mut().zip(chores).for_each(|(sum, count)| *sum += count);
        moves += moved as u64;
    }
    if seeds >= SEEDS {
        assert!(done.iter().all(|count| *count > seeds) && moves > seeds, "{CHORES:?}: {done:?}, {moves} moves");
    }
}
