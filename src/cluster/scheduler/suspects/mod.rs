//! Names the *suspects*: nodes that run, but cannot serve well (docs/internals/membership.md). A pure function of the nodes' reports.
//!
//! Invariants:
//! - At most half of the reporting nodes are suspects. A cause that affects more is *widespread*, and moving leaders would not help.
//! - A dead node makes no suspect, neither itself nor a peer.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::planted::{self, Bug};
use crate::protocol::internal::control::LeadersReport;
use crate::protocol::prose::{count_of, joined};
use crate::protocol::reports::health::{CUT_MS, HealthReport, LinkReport, StrikesReport};
use crate::topology::NodeName;
use crate::topology::compact::CollectMap;

/// So one outage or restart is never bad, and the third is.
const BAD_STRIKES: u32 = 3;
/// The links of a dead node fall silent up to a second apart. When one is cut, no other has been heard within this time.
const HEARD_MS: u64 = 3_500;
/// A smaller burst explains no delay.
const BURST_BYTES_MIN: u64 = 128 << 10;
/// A node that sends its bursts more slowly than this, 4 Mbit/s, has a slow link even if no other node's is known to be faster.
const BYTES_PER_MS_MIN: u64 = 500;

/// In the order in which they are judged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    Unreached,
    Cut,
    SlowDisk,
    Stalls,
    SlowLink,
    LosesProxies,
}

impl Cause {
    /// Whether requests fail, and are not merely slow.
    pub const fn stops_requests(self) -> bool {
        matches!(self, Self::Unreached | Self::Cut)
    }

    /// Whether a leader with this fault should transfer its leadership. If every majority includes a slow disk, writes wait for that
    /// disk under any leader. The successor's election waits for it too, and can time out repeatedly.
    pub const fn is_worth_a_transfer(self, is_needed_for_majority: bool) -> bool {
        !(matches!(self, Self::SlowDisk) && is_needed_for_majority)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Suspect {
    pub cause: Cause,
    /// What was measured, as the predicate of a sentence about the node.
    pub evidence: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Suspects {
    nodes: BTreeMap<NodeName, Suspect>,
    widespread: Vec<Cause>,
    cut: Vec<NodeName>,
}

struct Reports<'a> {
    health: BTreeMap<&'a NodeName, &'a HealthReport>,
    leaders: BTreeMap<&'a NodeName, usize>,
    /// Each link under both of its ends, with the worse of their reports.
    links: BTreeMap<&'a NodeName, BTreeMap<&'a NodeName, LinkReport>>,
}

/// The nodes that one cause affects.
#[derive(Default)]
struct Affected<'a> {
    /// Each with its strikes and its evidence.
    nodes: Vec<(&'a NodeName, u32, String)>,
    /// The strikes of a typical node or link.
    usual_strikes: u32,
}

impl Suspects {
    pub fn of<'a>(reports: impl IntoIterator<Item = (&'a NodeName, &'a LeadersReport)>) -> Self {
        Reports::of(&Vec::from_iter(reports)).map_or_else(Self::default, |reports| reports.judge())
    }

    pub fn iter(&self) -> impl Iterator<Item = (&NodeName, &Suspect)> {
        self.nodes.iter()
    }

    pub fn get(&self, node: &NodeName) -> Option<&Suspect> {
        self.nodes.get(node)
    }

    pub fn cause_of(&self, node: &NodeName) -> Option<Cause> {
        self.get(node).map(|suspect| suspect.cause)
    }

    /// Whether it is the end that a cut link is blamed on, even if it is a suspect for another cause, or too many are.
    pub fn is_cut(&self, node: &NodeName) -> bool {
        self.cut.contains(node)
    }

    pub fn widespread(&self) -> &[Cause] {
        &self.widespread
    }
}

fn is_bad(strikes: u32) -> bool {
    strikes >= BAD_STRIKES
}

/// The lower median.
fn usual(mut strikes: Vec<u32>) -> Option<u32> {
    strikes.sort_unstable();
    strikes.get(strikes.len().checked_sub(1)? / 2).copied()
}

/// The burst that a link without strikes is known to carry in time. Older bursts prove nothing, because their strikes may have expired.
fn proven_bytes(link: &LinkReport) -> u64 {
    if planted::is(Bug::OldBurstProvesSpeed) { link.burst_bytes } else { link.regular_bytes }
}

/// Clears the strikes that the traffic of a link's end explains, because that traffic would follow the leaders to any node. This does not
/// apply if another link carries about as much without delays.
fn excuse_own_traffic(
    health: &BTreeMap<&NodeName, &HealthReport>,
    links: &mut BTreeMap<&NodeName, BTreeMap<&NodeName, LinkReport>>,
) {
    let undelayed =
        links.values().flat_map(BTreeMap::values).filter(|it| it.strikes.count == 0 && it.silent_ms < HEARD_MS);
    let undelayed_bytes = undelayed.map(proven_bytes).max().unwrap_or(0);
    let explains = |end: &NodeName, strikes: StrikesReport| {
        let bursts = || health.get(end).into_iter().flat_map(|it| it.links.values()).map(|it| it.burst_bytes);
        // Only some clock messages meet a burst, so one of two equal links may get its first strikes earlier.
        // Of a steady stream of bursts, most samples may have two and only the largest three.
        let is_outdone = strikes.count > BAD_STRIKES && bursts().all(|bytes| bytes - bytes / 3 <= undelayed_bytes);
        !is_outdone && bursts().sum::<u64>() >= BURST_BYTES_MIN.max(strikes.delay_ms.saturating_mul(BYTES_PER_MS_MIN))
    };
    for (node, peers) in links {
        for (peer, link) in peers.iter_mut().filter(|(_, link)| link.strikes.count > 0) {
            if explains(node, link.strikes) || explains(peer, link.strikes) {
                link.strikes = StrikesReport::default();
            }
        }
    }
}

impl<'a> Reports<'a> {
    /// `None` if there is nothing to compare.
    fn of(reports: &[(&'a NodeName, &'a LeadersReport)]) -> Option<Self> {
        let health: BTreeMap<_, _> =
            reports.iter().filter_map(|(node, it)| Some((*node, it.health.as_ref()?))).collect_map();
        if health.len() < 2 {
            return None;
        }
        let mut links: BTreeMap<_, BTreeMap<_, LinkReport>> = BTreeMap::new();
        for (&node, &health) in &health {
            for (peer, report) in &health.links {
                for (one, other) in [(node, peer), (peer, node)] {
                    let link = links.entry(one).or_default().entry(other).or_default();
                    link.strikes = link.strikes.max(report.strikes);
                    link.silent_ms = link.silent_ms.max(report.silent_ms);
                    link.burst_bytes = link.burst_bytes.max(report.burst_bytes);
                    link.regular_bytes = link.regular_bytes.max(report.regular_bytes);
                }
            }
        }
        if !planted::is(Bug::OwnTrafficIsSuspect) {
            excuse_own_traffic(&health, &mut links);
        }
        Some(Self { health, leaders: reports.iter().map(|(node, it)| (*node, it.leading.len())).collect_map(), links })
    }

    fn judge(&self) -> Suspects {
        let cut = self.cut(&Suspects::default()).nodes.into_iter().map(|(node, ..)| node.clone()).collect();
        let mut suspects = Suspects { cut, ..Suspects::default() };
        for cause in
            [Cause::Unreached, Cause::Cut, Cause::SlowDisk, Cause::Stalls, Cause::SlowLink, Cause::LosesProxies]
        {
            let Affected { mut nodes, mut usual_strikes } = match cause {
                Cause::Unreached => self.unreached(),
                Cause::Cut => self.cut(&suspects),
                Cause::SlowDisk => self.delayed(|it| it.disk, "has a slow disk: a sync took"),
                Cause::Stalls => self.delayed(|it| it.ticks, "keeps stalling, most recently for"),
                Cause::SlowLink => self.slowly_linked(&suspects),
                Cause::LosesProxies => self
                    .delayed(|it| it.proxy_outages, "has a slow or flapping link to the proxies: the last delay was"),
            };
            nodes.retain(|(node, ..)| suspects.get(node).is_none());
            let is_majority = 2 * (suspects.nodes.len() + nodes.len()) > self.health.len();
            if planted::is(Bug::AllSuspect) {
                usual_strikes = 0;
            } else if !nodes.is_empty() && (is_majority || is_bad(usual_strikes)) {
                // If most nodes lose the proxies, the fault is the proxies'.
                if cause != Cause::LosesProxies {
                    suspects.widespread.push(cause);
                }
                continue;
            }
            // When all nodes become slow, one of them has its third strike first.
            nodes.retain(|(_, strikes, _)| is_bad(strikes.saturating_sub(2 * usual_strikes)));
            suspects
                .nodes
                .extend(nodes.into_iter().map(|(node, _, evidence)| (node.clone(), Suspect { cause, evidence })));
        }
        suspects
    }

    fn unreached(&self) -> Affected<'a> {
        let most = self.health.values().map(|it| it.proxies).max().unwrap_or(0);
        let factor = if planted::is(Bug::OneProxyDecides) { 1 } else { 2 };
        let few = self.health.iter().filter(|(_, it)| it.proxies.saturating_mul(factor) < most);
        let all = count_of(most as usize, "proxy");
        let nodes = few.map(|(node, it)| (*node, BAD_STRIKES, format!("is reached by {} of {all}", it.proxies)));
        Affected { nodes: nodes.collect(), usual_strikes: 0 }
    }

    fn delayed(&self, strikes_of: fn(&HealthReport) -> StrikesReport, what: &str) -> Affected<'a> {
        let all = self.health.iter().map(|(node, health)| (*node, strikes_of(health)));
        let bad = all.clone().filter(|(_, strikes)| is_bad(strikes.count));
        Affected {
            nodes: bad.map(|(node, it)| (node, it.count, format!("{what} {} ms", it.delay_ms))).collect(),
            usual_strikes: usual(all.map(|(_, strikes)| strikes.count).collect()).unwrap_or(0),
        }
    }

    fn cut(&self, earlier: &Suspects) -> Affected<'a> {
        let mut affected = Affected::default();
        for (node, peers) in self.ends_of(|link| link.silent_ms >= CUT_MS, HEARD_MS, earlier) {
            let seconds = peers.iter().map(|peer| self.links[node][peer].silent_ms / 1000).min().unwrap_or(0);
            affected.nodes.push((
                node,
                BAD_STRIKES,
                format!("has been cut off from {} for {seconds} s", joined(peers)),
            ));
        }
        affected
    }

    fn slowly_linked(&self, earlier: &Suspects) -> Affected<'a> {
        let ends = self.ends_of(|link| is_bad(link.strikes.count), CUT_MS, earlier);
        let is_clear = |node: &NodeName| earlier.get(node).is_none() && ends.iter().all(|(end, _)| *end != node);
        let others = self.links.iter().filter(|(node, _)| is_clear(node)).flat_map(|(_, links)| links);
        let others = others.filter(|(peer, link)| is_clear(peer) && link.silent_ms < CUT_MS);
        // Without any other link, nothing shows that leaders would do better elsewhere.
        let usual_strikes = usual(others.map(|(_, link)| link.strikes.count).collect()).unwrap_or(BAD_STRIKES);
        // A link that is opened while all are slow takes that for its usual speed.
        let bad_links: usize = ends.iter().map(|(_, peers)| peers.len()).sum();
        let all_links = self.links.values().map(BTreeMap::len).sum::<usize>() / 2;
        let usual_strikes = if ends.len() > 1 && 3 * bad_links >= 2 * all_links { BAD_STRIKES } else { usual_strikes };
        let mut affected = Affected { nodes: Vec::new(), usual_strikes };
        for (node, peers) in ends {
            let worst = peers.iter().map(|peer| self.links[node][peer].strikes).max().unwrap_or_default();
            let evidence =
                format!("has a slow or flapping link to {}: the last delay was {} ms", joined(peers), worst.delay_ms);
            affected.nodes.push((node, worst.count, evidence));
        }
        affected
    }

    /// Whether bursts are late on one of its links, but not on another. The fault is then probably at the other end.
    fn is_fast_elsewhere(&self, node: &NodeName) -> bool {
        let busy =
            || self.links[node].values().filter(|it| it.burst_bytes >= BURST_BYTES_MIN && it.silent_ms < HEARD_MS);
        busy().any(|it| is_bad(it.strikes.count))
            && busy().any(|it| it.strikes.count == 0 && proven_bytes(it) >= BURST_BYTES_MIN)
    }

    /// Picks few nodes that explain all faulty links, each with its peers on those. A link counts only if both of its ends have another
    /// that was heard within `heard_ms`.
    /// That excludes dead nodes. The end with more faulty links is blamed, then one that is not fast elsewhere, and
    /// then the one with fewer leaders.
    fn ends_of(
        &self,
        is_faulty: fn(&LinkReport) -> bool,
        heard_ms: u64,
        earlier: &Suspects,
    ) -> Vec<(&'a NodeName, BTreeSet<&'a NodeName>)> {
        let counts = |end: &NodeName, other: &NodeName| {
            earlier.get(end).is_none()
                && self.links[end].iter().any(|(third, link)| *third != other && link.silent_ms < heard_ms)
        };
        let mut faulty: BTreeMap<&NodeName, BTreeSet<&NodeName>> = BTreeMap::new();
        for (node, links) in &self.links {
            for (peer, _) in
                links.iter().filter(|(peer, link)| is_faulty(link) && counts(node, peer) && counts(peer, node))
            {
                faulty.entry(node).or_default().insert(peer);
            }
        }
        let leaders_of = |node: &NodeName| self.leaders.get(node).copied().unwrap_or(usize::MAX);
        let mut ends = Vec::new();
        while let Some((&node, _)) = faulty
            .iter()
            .min_by_key(|(node, peers)| (Reverse(peers.len()), self.is_fast_elsewhere(node), leaders_of(node)))
        {
            ends.extend(faulty.remove_entry(node));
            faulty.retain(|_, peers| !(peers.remove(node) && peers.is_empty()));
        }
        ends
    }
}
