//! Many busy clients whose keys all span shards, so that most transactions commit in groups, while leaders change and slots move.

use pontoon::topology::Level;

use crate::clients::Clients;
use crate::faults::{self, Fault};
use crate::random::Random;
use crate::setting::Setting;
use crate::workload::Kind;
use crate::world::World;
use crate::{judge, number_from, step};

const CLIENTS: usize = 12;
const THINK_MAX_US: u64 = 10_000;

fn run_for(world: &mut World, clients: &mut Clients, time_us: u64) {
    let end_us = world.now_us + time_us;
    while world.now_us < end_us {
        step(world, clients, None);
    }
}

#[test]
fn groups_commit_exactly_once_through_leader_changes_and_slot_moves() {
    let first = number_from("PONTOON_SEED").unwrap_or(0);
    let (seeds, mut grouped) = (number_from("PONTOON_SEEDS").unwrap_or(3), 0);
    for seed in first..first + seeds {
        println!("seed {seed}");
        let setting = Setting::of_two_shards_at(3, Level::NEWEST);
        let mut world = World::new(Random::new(seed), &setting);
        (0..setting.nodes).for_each(|node| world.start(node));
        (0..setting.proxies).for_each(|proxy| world.start_proxy(proxy));
        let mut clients = Clients::new(&mut world, CLIENTS, THINK_MAX_US);
        clients.keys.all.iter_mut().for_each(|key| key.is_apart = key.kind != Kind::Split && key.database != 1);
        run_for(&mut world, &mut clients, 1_000_000);
        for (weights, shard) in [[1, 3], [3, 1]].into_iter().zip(world.shards()) {
            world.propose(|draft| draft.weigh(&weights));
            for _ in 0..3 {
                run_for(&mut world, &mut clients, 200_000);
                faults::transfer(&mut world);
            }
            run_for(&mut world, &mut clients, 200_000);
            if let Some(node) = world.leader(shard) {
                world.end(node, false);
                run_for(&mut world, &mut clients, 400_000);
                faults::undo(&mut world, Fault::Down { node });
            }
        }
        run_for(&mut world, &mut clients, 1_000_000);
        let report = judge(&mut world, &mut clients);
        println!("{report:?}");
        assert!(report.slots_moved > 0 && report.terms_led > 4, "{report:?}");
        grouped += report.grouped;
    }
    assert!(grouped > 20 * seeds, "only {grouped} requests were grouped");
}
