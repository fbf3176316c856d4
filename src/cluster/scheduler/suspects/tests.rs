//! The verdict on each cause, from made-up reports.

use super::*;

/// The verdict on three healthy nodes after `change`, if only the first `reporting` answer.
fn verdict(reporting: usize, change: impl FnOnce(&mut [HealthReport])) -> String {
    let names = ["n0", "n1", "n2"].map(NodeName::new);
    let links = |own| names.iter().filter(|it| *it != own).map(|it| (it.clone(), LinkReport::default())).collect();
    let mut health =
        names.each_ref().map(|own| HealthReport { links: links(own), proxies: 4, ..HealthReport::default() });
    change(&mut health);
    let reports = health.map(|health| LeadersReport { health: Some(health), ..LeadersReport::default() });
    let suspects = Suspects::of(names.iter().zip(&reports).take(reporting));
    let named = suspects.iter().map(|(node, suspect)| format!("{node} {}", suspect.evidence));
    joined(named.chain(suspects.widespread().iter().map(|cause| format!("{cause:?}"))))
}

fn link(health: &mut [HealthReport], from: usize, to: usize) -> &mut LinkReport {
    health[from].links.get_mut(&NodeName::new(&format!("n{to}"))).unwrap()
}

const fn strikes(count: u32) -> StrikesReport {
    StrikesReport { count, delay_ms: 300 }
}

#[test]
fn a_node_is_unreached_below_half_of_the_proxies() {
    assert_eq!(verdict(3, |it| it[1].proxies = 2), "");
    assert_eq!(verdict(3, |it| it[1].proxies = 1), "n1 is reached by 1 of 4 proxies");
    assert_eq!(verdict(3, |it| it[1].proxies = 9), "Unreached");
}

#[test]
fn a_cut_link_has_one_suspect_and_a_dead_node_has_none() {
    assert_eq!(verdict(3, |it| link(it, 2, 1).silent_ms = 5000), "n1 has been cut off from n2 for 5 s");
    for other_ms in [4000, 5000] {
        let die = |it: &mut [HealthReport]| {
            link(it, 0, 2).silent_ms = 5000;
            link(it, 1, 2).silent_ms = other_ms;
        };
        assert_eq!(verdict(2, die), "");
    }
}

#[test]
fn a_slow_node_must_stand_out() {
    let slow = "n2 has a slow disk: a sync took 300 ms";
    for (counts, expected) in
        [([0, 0, 2], ""), ([0, 0, 3], slow), ([2, 2, 4], ""), ([0, 2, 7], slow), ([0, 3, 9], "SlowDisk")]
    {
        assert_eq!(verdict(3, |it| (0..3).for_each(|node| it[node].disk = strikes(counts[node]))), expected);
    }
}

#[test]
fn slow_links_are_blamed_on_their_common_end_unless_it_stalls() {
    let slow = |it: &mut [HealthReport], from: usize| (0..from).for_each(|to| link(it, from, to).strikes = strikes(3));
    assert_eq!(verdict(3, |it| slow(it, 2)), "n2 has a slow or flapping link to n0, n1: the last delay was 300 ms");
    assert_eq!(verdict(3, |it| (1..3).for_each(|node| slow(it, node))), "SlowLink");
    let stall = |it: &mut [HealthReport]| {
        slow(it, 2);
        it[2].ticks = strikes(3);
    };
    assert_eq!(verdict(3, stall), "n2 keeps stalling, most recently for 300 ms");
}

#[test]
fn a_node_that_keeps_losing_the_proxies_is_a_suspect_unless_all_do() {
    let flaps = "n1 has a slow or flapping link to the proxies: the last delay was 300 ms";
    for (counts, expected) in [([0, 3, 0], flaps), ([2, 3, 2], ""), ([3, 3, 3], "")] {
        assert_eq!(verdict(3, |it| (0..3).for_each(|node| it[node].proxy_outages = strikes(counts[node]))), expected);
    }
}

#[test]
fn only_regular_bursts_prove_that_another_link_is_faster() {
    let slow = "n2 has a slow or flapping link to n0, n1: the last delay was 300 ms";
    for (regular_bytes, expected) in [(0, ""), (110_000, ""), (400_000, slow)] {
        let load = |it: &mut [HealthReport]| {
            for follower in [0, 1] {
                link(it, 2, follower).burst_bytes = 400_000;
                link(it, 2, follower).strikes = strikes(4);
            }
            link(it, 0, 1).burst_bytes = 400_000;
            link(it, 0, 1).regular_bytes = regular_bytes;
            // A former leader's larger burst in the other direction hides nothing.
            link(it, 1, 0).burst_bytes = 410_000;
        };
        assert_eq!(verdict(3, load), expected);
    }
}
