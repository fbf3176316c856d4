//! Faults that stay. The other runs check progress after healing, so they cannot see a node that is neither up nor down.
//!
//! A seed draws a cluster and one fault. Either the cluster must then serve at nearly its usual speed, or a node is killed as soon as
//! that is called safe. `cargo test` runs each fault once, with one of these two checks. An exhaustive run has both, and so do the seeds
//! that `PONTOON_SEED` and `PONTOON_RUNS` select.

mod control;
mod fault;
pub mod links;
mod probes;

use std::ops::Range;

use pontoon::topology::{ShardId, Slot, Term};

use self::control::Balancer;
use self::fault::{Fault, Kind};
use self::links::Defect;
use self::probes::{Notice, Probe};
use crate::clients::Clients;
use crate::random::Random;
use crate::setting::{Limits, Setting};
use crate::test_size::is_exhaustive;
use crate::world::World;
use crate::{judge, number_from, step, workload};

const SECOND_US: u64 = 1_000_000;
/// The balancer has placed the leaders by the start of the first span, and the fault begins at its end.
const HEALTHY: Range<u64> = 5 * SECOND_US..10 * SECOND_US;
const CHECKED: Range<u64> = HEALTHY.end + 25 * SECOND_US..HEALTHY.end + 45 * SECOND_US;
const NOTICE_WITHIN_US: u64 = 15 * SECOND_US;
/// How often the probes and the fault get a turn.
const TURN_US: u64 = 5_000;
const BULK_BYTES: usize = 16_000;
const BURST_BYTES: usize = 150_000;
/// About an eighth of what the bulk writer needs.
const THIN: Defect = Defect::Thin(20_000);

const CUTS: [Kind; 4] = [Kind::NodeFromNode, Kind::NodeFromProxy, Kind::NodeFromProxies, Kind::ProxyFromNodes];
const BAD_LINKS: [Kind; 4] =
    [Kind::Links(Defect::Delay), Kind::Links(Defect::Loss), Kind::Links(THIN), Kind::Links(Defect::Mtu)];
const SLOW_NODES: [Kind; 5] =
    [Kind::SlowDisk, Kind::Stutter, Kind::FlappingCut, Kind::FlappingFreeze, Kind::FlappingProxyLinks];
const CONTROLS: [Kind; 3] = [Kind::Nothing, Kind::AllLinksSlow, Kind::AllDisksSlow];

struct Run {
    world: World,
    clients: Clients,
    fault: Fault,
    balancer: Balancer,
    /// The shards that keep a healthy majority.
    spared: Vec<ShardId>,
    probes: Vec<Probe>,
    notices: Vec<Notice>,
}

impl Run {
    /// Runs a healthy cluster until the fault is due. Seed 0 has the usual layout: three of everything.
    fn start(kind: Kind, seed: u64) -> Self {
        let mut random = Random::new(seed);
        let mut draw = |choices: &[usize]| choices[if seed == 0 { 0 } else { random.below(choices.len()) }];
        let (nodes, replicas) = [(3, 3), (3, 3), (4, 3), (5, 3), (5, 5), (4, 2)][draw(&[0, 1, 2, 3, 4, 5])];
        let shards = (0..nodes.min(6 - replicas).max(3))
            .map(|shard| (0..replicas).map(|at| (shard + at) % nodes).collect())
            .collect();
        let mut setting = Setting::of_shards(nodes, shards);
        setting.proxies = draw(&[3, 2, 1]);
        setting.deadline_us = 10 * SECOND_US;
        setting.limits = Limits {
            snapshot_entries: 2000,
            window_bytes: 300_000,
            spool_bytes: 8 << 20,
            short_piece_bytes: 1 << 20,
            delays_tasks: false,
            ..setting.limits
        };
        let round_trip_us = draw(&[30_000, 0]) as u64;
        let has_leader_zone = draw(&[0, 1]) == 1;
        let moves_slots = draw(&[0, 1]) == 1 && replicas > 2;
        let balancer = Balancer::on(random.below(nodes));
        let mut world = World::new(random, &setting);
        world.distance.round_trip_us = round_trip_us;
        (0..nodes).for_each(|node| world.start(node));
        for proxy in 0..setting.proxies {
            world.proxies[proxy].near = Some(proxy);
            world.start_proxy(proxy);
        }
        world.propose(|draft| draft.leader_zone = has_leader_zone.then_some(0));
        let fault = Fault::draw(kind, &mut world);
        println!(
            "seed {seed}: {fault:?}, {nodes} nodes, {replicas} replicas, {} proxies, {round_trip_us} us, zone: {has_leader_zone}, move: {moves_slots}",
            setting.proxies
        );
        let spared = world.shards().into_iter().filter(|shard| fault.spares(&world.homes(*shard))).collect();
        let clients = Clients::new(&mut world, 0, 0);
        let mut run = Self { world, clients, fault, balancer, spared, probes: Vec::new(), notices: Vec::new() };
        run.until(HEALTHY.start);
        run.add_clients();
        run.until(HEALTHY.end);
        if moves_slots {
            run.world.propose(|draft| draft.weigh(&[3, 1, 1]));
        }
        run
    }

    fn add_clients(&mut self) {
        let Self { world, clients, .. } = self;
        let tags_of = |shard: &ShardId| {
            let own =
                workload::tags().filter(|(_, tag)| world.catalog.owner(Slot::of_key(tag.as_bytes())).id == *shard);
            Vec::from_iter(own.map(|(_, tag)| format!("{{{tag}}}")))
        };
        let shards: Vec<Vec<String>> = self.spared.iter().map(tags_of).collect();
        let last = world.proxies.len() - 1;
        let mut probes = Vec::new();
        let mut notices = Vec::new();
        if self.fault.kind == Kind::SlowDisk {
            // A disk shows its speed only when it is written to. These writes have to wait for it, so their times are not checked.
            let slowed = world.shards().into_iter().filter(|shard| !self.spared.contains(shard));
            probes.extend(slowed.map(|shard| (last, format!("DECR {}load", tags_of(&shard)[0]), 300_000)));
        }
        for (number, tags) in shards.iter().enumerate() {
            let tag = &tags[0];
            let is_led_elsewhere = |shard: &ShardId| world.leader(*shard) != Some(self.fault.node);
            if matches!(self.fault.kind, Kind::Bursts | Kind::BurstsToSlowFollower)
                && number == self.spared.iter().position(is_led_elsewhere).unwrap_or(0)
            {
                probes.push((last, format!("SET {tag}bulk {}", "x".repeat(BURST_BYTES)), 400_000));
            }
            if matches!(self.fault.kind, Kind::Links(THIN | Defect::Mtu)) {
                probes.push((last, format!("SET {tag}bulk {}", "x".repeat(BULK_BYTES)), 200_000));
            }
            for proxy in 0..=last {
                probes.push((proxy, format!("INCR {tag}count"), 300_000));
                probes.push((proxy, format!("CLIENT READS strong; GET {tag}count"), 200_000));
                // Transactions have slots of their own, so that the other probes do not wait for their locks.
                let key = |tags: &[String]| format!("{}sum", tags[1 + proxy % (tags.len() - 1)]);
                let pairs = shards[..number]
                    .iter()
                    .map(|other| format!("MULTI; INCR {}; DECR {}; EXEC", key(tags), key(other)));
                // With slow disks everywhere, they would come faster than their locks are released.
                let pause_us = if self.fault.kind == Kind::AllDisksSlow { 10 * SECOND_US } else { SECOND_US };
                probes.extend(pairs.map(|pair| (proxy, pair, pause_us)));
                notices.push((
                    proxy,
                    format!("HELLO 3; CLIENT TRACKING ON; GET {tag}cached"),
                    format!("INCR {tag}cached"),
                ));
                notices.push((proxy, format!("SUBSCRIBE news{number}"), format!("PUBLISH news{number} 1")));
            }
        }
        self.probes.extend(
            probes.into_iter().map(|(proxy, requests, pause_us)| Probe::new(proxy, requests, pause_us, world, clients)),
        );
        for (proxy, listen, cause) in notices {
            let sender = Probe::new(last, cause, SECOND_US, world, clients);
            self.notices.push(Notice::new(proxy, &listen, sender, world, clients));
        }
    }

    fn until(&mut self, end_us: u64) {
        let Self { world, clients, .. } = self;
        while world.now_us < end_us {
            let next_us = world.now_us + TURN_US;
            while world.now_us < next_us {
                step(world, clients, None);
            }
            if let Some(elapsed_us) = world.now_us.checked_sub(HEALTHY.end) {
                self.fault.sustain(elapsed_us, world);
            }
            self.balancer.turn(world);
            self.probes.iter_mut().for_each(|probe| probe.turn(world, clients));
        }
    }

    /// Runs on, and checks what must hold at all times. Returns whether a suspect was named.
    fn watch_until(&mut self, end_us: u64) -> bool {
        let culprits = self.fault.culprits(self.world.proxies.len());
        let mut is_named = false;
        while self.world.now_us < end_us {
            self.until(self.world.now_us + 100_000);
            let Self { world, clients, .. } = self;
            let is_isolated = self.fault.kind == Kind::ProxyFromNodes && world.proxies.len() == 1;
            assert!(
                is_isolated || world.proxies.iter().any(|proxy| proxy.is_ready()),
                "no proxy is ready at {}",
                world.now_us
            );
            for notice in &mut self.notices {
                assert!(notice.turn(world, clients) < NOTICE_WITHIN_US, "{} hears nothing", notice.name);
            }
            if CHECKED.contains(&world.now_us) {
                let suspects = control::suspects(world);
                let is_fair = suspects.iter().all(|(node, _)| culprits.contains(&control::number_of(world, node)));
                assert!(is_fair && suspects.iter().count() <= 1, "{suspects:?} at {}", world.now_us);
                is_named |= suspects.iter().count() == 1;
            }
        }
        is_named
    }

    fn leaders(&self) -> Vec<Option<(usize, u64)>> {
        let of_shard = |shard: &ShardId| {
            let node = self.world.leader(*shard)?;
            Some((node, self.world.members[node].running.as_ref()?.replica(*shard)?.group().term().0))
        };
        self.spared.iter().map(of_shard).collect()
    }

    /// Whether one transfer between healthy nodes explains a change. Those share the suspect's leaders once the cluster is calm.
    fn was_rebalanced(&self, shard: ShardId, before: Option<(usize, u64)>, after: Option<(usize, u64)>) -> bool {
        let Some(last) = self.balancer.transfers.iter().rfind(|it| it.shard == shard) else { return false };
        let [from, to] = [&last.from, &last.to].map(|name| control::number_of(&self.world, name));
        let culprits = self.fault.culprits(self.world.proxies.len());
        let is_healthy = !culprits.is_empty() && !culprits.contains(&from) && !culprits.contains(&to);
        // During the transfer, there is no leader.
        is_healthy && before.is_none_or(|it| it == (from, last.term.0)) && after == Some((to, last.term.0 + 1))
    }

    /// The time within which nine in ten requests of this kind through this proxy were answered.
    fn usual_time_us(&self, proxy: usize, command: &str, span: Range<u64>) -> u64 {
        let probes = self.probes.iter().filter(|probe| probe.proxy == proxy && probe.requests.starts_with(command));
        let samples = probes.flat_map(|probe| &probe.samples).filter(|sample| span.contains(&sample.began_us));
        let mut times =
            Vec::from_iter(samples.inspect(|it| assert!(it.error.is_none(), "{command}: {it:?}")).map(|it| it.took_us));
        times.sort_unstable();
        times.get(times.len() * 9 / 10).copied().unwrap_or(0)
    }

    fn serves_as_usual(mut self) {
        let healthy = self.leaders();
        self.watch_until(CHECKED.start);
        let settled = self.leaders();
        assert!(!self.fault.is_control() || healthy == settled, "leaders have changed: {healthy:?} {settled:?}");
        let is_named = self.watch_until(CHECKED.end);
        for ((shard, before), after) in self.spared.iter().zip(settled).zip(self.leaders()) {
            let has_settled = before == after || self.was_rebalanced(*shard, before, after);
            assert!(has_settled, "the leader of {shard} still changes: {before:?} {after:?}");
        }
        let proxies = self.world.proxies.len();
        // A link that loses large messages is no different from a cut of all the node's links.
        let may_look_dead = matches!(self.fault.kind, Kind::Links(THIN | Defect::Mtu));
        assert!(is_named || may_look_dead || self.fault.culprits(proxies).is_empty(), "no suspect is named");
        for (proxy, command) in (0..proxies).flat_map(|proxy| ["INCR", "CLIENT", "MULTI", "SET"].map(|it| (proxy, it)))
        {
            let [before, during] =
                [HEALTHY.start..HEALTHY.end - SECOND_US, CHECKED].map(|span| self.usual_time_us(proxy, command, span));
            assert!(
                self.fault.is_control() || during <= 2 * before + 100_000,
                "{command} on proxy {proxy} takes {during} us instead of {before}"
            );
        }
        for probe in self.probes.iter().filter(|probe| self.world.proxies[probe.proxy].is_ready()) {
            assert!(probe.success_after(CHECKED.start).is_some(), "{:.40} is never answered", probe.requests);
        }
        self.end();
    }

    /// Kills a healthy node as soon as that is called safe. A cut takes 5 s to show.
    fn acts_on_safe(mut self) {
        let node = 2 + self.world.random.below(self.world.members.len() - 2);
        self.until(HEALTHY.end + 6 * SECOND_US);
        while self.world.now_us < CHECKED.start && !control::may_stop(&self.world, node) {
            self.until(self.world.now_us + 100_000);
        }
        let killed_us = self.world.now_us;
        if killed_us < CHECKED.start {
            println!("node {node} is killed at {killed_us}");
            self.world.end(node, false);
            self.until(killed_us + 10 * SECOND_US);
            let writes =
                || self.probes.iter().filter(|it| it.requests.starts_with("INCR") || it.requests.starts_with("SET"));
            for served in
                writes().filter(|it| it.success_after(killed_us - SECOND_US).is_some_and(|at| at <= killed_us))
            {
                let serves = writes().any(|it| it.requests == served.requests && it.success_after(killed_us).is_some());
                assert!(serves, "{:.20} has stopped", served.requests);
            }
        }
        self.end();
    }

    fn end(mut self) {
        self.fault.end(&mut self.world);
        let mut clients = Clients::new(&mut self.world, 4, 15_000);
        judge(&mut self.world, &mut clients);
    }
}

/// The faults of a family that one of the two checks gets. In a sample, the checks take turns.
fn share_of(family: &[Kind], check_number: usize) -> Vec<Kind> {
    if is_exhaustive() || number_from("PONTOON_SEED").is_some() {
        return family.to_vec();
    }
    family.iter().copied().skip(check_number).step_by(2).collect()
}

fn run_each(kinds: &[Kind], check: fn(Run)) {
    let first = number_from("PONTOON_SEED").unwrap_or(0);
    let mut failures = 0;
    for seed in first..first + number_from("PONTOON_RUNS").unwrap_or(1) {
        for kind in kinds {
            if std::panic::catch_unwind(|| check(Run::start(*kind, seed))).is_err() {
                println!("seed {seed} failed: PONTOON_SEED={seed}, {kind:?}");
                failures += 1;
            }
        }
    }
    assert_eq!(failures, 0);
}

#[test]
fn a_cut_stops_no_shard_and_hides_no_notification() {
    run_each(&share_of(&CUTS, 0), Run::serves_as_usual);
}

#[test]
fn a_bad_link_slows_no_client() {
    run_each(&share_of(&BAD_LINKS, 0), Run::serves_as_usual);
}

#[test]
fn a_slow_node_slows_no_client() {
    run_each(&share_of(&SLOW_NODES, 0), Run::serves_as_usual);
}

#[test]
fn a_healthy_or_uniformly_slow_cluster_keeps_its_leaders() {
    run_each(&share_of(&CONTROLS, 0), Run::serves_as_usual);
}

#[test]
fn a_node_that_may_stop_is_not_needed() {
    let families = [&CUTS[..], &BAD_LINKS, &SLOW_NODES, &CONTROLS];
    run_each(&families.map(|family| share_of(family, 1)).concat(), Run::acts_on_safe);
}

/// Both ends of the cut keep up with the leader, but they cannot form a majority.
#[test]
fn the_leader_of_two_separated_followers_may_not_stop() {
    let mut run = Run::start(Kind::NodeFromNode, 0);
    run.world.propose(|draft| draft.leader_zone = Some(2));
    run.until(CHECKED.start);
    assert!(run.leaders().iter().all(|leader| matches!(leader, Some((2, _)))), "{:?}", run.leaders());
    assert!(!control::may_stop(&run.world, 2));
}

#[test]
fn slow_disks_still_elect_a_leader() {
    // Three replicas in distant zones, and five in one.
    for (seed, sync_us) in [(0, 300_000), (0, SECOND_US), (4, 300_000), (4, SECOND_US)] {
        let mut run = Run::start(Kind::Nothing, seed);
        run.world.members.iter_mut().for_each(|member| member.sync_min_us = sync_us);
        let leader = run.world.leader(run.spared[0]).unwrap();
        run.world.end(leader, false);
        // A shard has no leader during a transfer, so the balancer must not begin one just before the check.
        // With such disks, a transfer takes as long as an election.
        run.until(CHECKED.start - 15 * SECOND_US);
        while run.world.now_us < CHECKED.start {
            step(&mut run.world, &mut run.clients, None);
        }
        assert!(run.leaders().iter().all(Option::is_some), "seed {seed}, {sync_us} us: {:?}", run.leaders());
    }
}

#[test]
fn slow_disks_change_their_leader_in_one_term_and_ten_syncs() {
    // Three replicas in distant zones, and five in one.
    for (seed, sync_us) in [(0, 250_000), (0, SECOND_US), (4, 250_000), (4, SECOND_US)] {
        for is_planned in [false, true] {
            let mut run = Run::start(Kind::Nothing, seed);
            run.world.members.iter_mut().for_each(|member| member.sync_min_us = sync_us);
            let (shard, slow_until_us) = (run.spared[0], run.world.now_us + 4 * sync_us);
            while run.world.now_us < slow_until_us {
                step(&mut run.world, &mut run.clients, None);
            }
            let (leader, asked_us) = (run.world.leader(shard).unwrap(), run.world.now_us);
            let term_at = |world: &World, node: usize| {
                world.members[node].running.as_ref().unwrap().replica(shard).unwrap().group().term().0
            };
            let term = term_at(&run.world, leader);
            if is_planned {
                let replicas = &run.world.catalog.shard(shard).unwrap().replicas;
                let to = replicas.iter().find(|it| it.node != run.world.members[leader].name).unwrap().id;
                run.world.give_way(leader, shard, to, Term(term), true);
            } else {
                run.world.end(leader, false);
            }
            // The stall begins when the old leader stops leading.
            let mut began_us = asked_us;
            let successor = loop {
                step(&mut run.world, &mut run.clients, None);
                assert!(run.world.now_us < asked_us + 60 * SECOND_US, "no leader");
                match run.world.leader(shard) {
                    Some(node) if node == leader => began_us = run.world.now_us,
                    Some(node) => break node,
                    None => {}
                }
            };
            let syncs = (run.world.now_us - began_us) as f64 / sync_us as f64;
            let terms = term_at(&run.world, successor) - term;
            println!("syncs of {sync_us} us, planned: {is_planned}: {terms} terms, {syncs:.1} syncs");
            assert!(terms == 1 && syncs <= 9.0, "the first write takes one more");
        }
    }
}

/// This seed has shards of two replicas, which keep losing their leaders over the bad link.
#[test]
fn elections_in_a_sick_shard_move_no_healthy_leader() {
    Run::start(Kind::Links(Defect::Loss), 2_636_500_003).serves_as_usual();
}

/// In the first seed its cause shows late. In the second, the other end of its cut is the one to blame.
#[test]
fn a_suspect_that_leads_the_catalog_is_drained_in_time_and_not_by_mistake() {
    Run::start(Kind::FlappingProxyLinks, 2_636_500_012).serves_as_usual();
    Run::start(Kind::NodeFromNode, 2_636_500_014).serves_as_usual();
}

#[test]
fn bursts_on_equal_links_move_no_leader_but_a_slower_link_is_found() {
    for seed in 0..crate::test_size::sampled_or(1, 10) {
        Run::start(Kind::Bursts, seed).serves_as_usual();
    }
    let mut run = Run::start(Kind::BurstsToSlowFollower, 0);
    assert!(run.watch_until(CHECKED.end), "no suspect is named");
    run.end();
}
