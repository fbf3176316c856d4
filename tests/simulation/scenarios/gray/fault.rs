//! The faults that stay.

use super::SECOND_US;
use super::links::{BadLinks, Defect};
use crate::streams::Host;
use crate::world::{Block, World};

const LIMITED: Defect = Defect::Thin(400_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    NodeFromNode,
    NodeFromProxy,
    NodeFromProxies,
    ProxyFromNodes,
    Links(Defect),
    SlowDisk,
    /// The node runs for 20 ms in 320.
    Stutter,
    /// For 2 s in every 7 to 10.
    FlappingCut,
    FlappingFreeze,
    FlappingProxyLinks,
    Nothing,
    AllLinksSlow,
    AllDisksSlow,
    /// One leader sends bursts, over equal links of limited bandwidth.
    Bursts,
    /// The same, but only a follower's links are limited.
    BurstsToSlowFollower,
}

#[derive(Clone, Copy, Debug)]
pub struct Fault {
    pub kind: Kind,
    pub node: usize,
    /// The other end of a cut between nodes. That of a cut from one proxy is the first proxy.
    peer: usize,
    /// Whether a cut blocks the way there, and the way back.
    ways: (bool, bool),
    period_us: u64,
    is_on: bool,
}

impl Fault {
    /// The faulty node is one of the first two, which are next to proxies and share a shard.
    pub fn draw(kind: Kind, world: &mut World) -> Self {
        let node = usize::from(world.random.per_mille(250));
        let ways = [(true, true), (true, true), (true, false), (false, true)][world.random.below(4)];
        Self { kind, node, peer: 1 - node, ways, period_us: world.random.within(7, 10) * SECOND_US, is_on: false }
    }

    pub const fn is_control(&self) -> bool {
        matches!(self.kind, Kind::Nothing | Kind::AllLinksSlow | Kind::AllDisksSlow | Kind::Bursts)
    }

    /// The nodes that may become suspects.
    pub fn culprits(&self, proxies: usize) -> Vec<usize> {
        match self.kind {
            _ if self.is_control() => Vec::new(),
            Kind::ProxyFromNodes => Vec::new(),
            Kind::NodeFromProxy if proxies > 1 => Vec::new(),
            Kind::NodeFromNode => vec![self.node, self.peer],
            _ => vec![self.node],
        }
    }

    /// Whether a shard on these nodes still has a healthy majority.
    pub fn spares(&self, homes: &[usize]) -> bool {
        match self.kind {
            _ if homes.len() > 2 || self.is_control() => true,
            Kind::NodeFromProxy | Kind::NodeFromProxies | Kind::ProxyFromNodes => true,
            Kind::NodeFromNode => !homes.contains(&self.node) || !homes.contains(&self.peer),
            _ => !homes.contains(&self.node),
        }
    }

    /// Keeps the fault up. Call it often.
    pub fn sustain(&mut self, elapsed_us: u64, world: &mut World) {
        for (from, to) in world.bad_links.take_broken(world.now_us) {
            world.reconnect(from, to);
        }
        let is_on = match self.kind {
            Kind::Stutter => elapsed_us % 320_000 < 300_000,
            Kind::FlappingCut | Kind::FlappingFreeze | Kind::FlappingProxyLinks => {
                elapsed_us % self.period_us < 2 * SECOND_US
            }
            _ => true,
        };
        match (std::mem::replace(&mut self.is_on, is_on), is_on) {
            (false, true) => self.begin(world),
            (true, false) => {
                world.join_all();
                world.resume(self.node);
            }
            _ => {}
        }
    }

    fn begin(&self, world: &mut World) {
        let node = Host::Node(self.node);
        let nodes = (0..world.members.len()).map(Host::Node);
        let proxies = (0..world.proxies.len()).map(Host::Proxy);
        match self.kind {
            Kind::NodeFromNode => self.cut(node, [Host::Node(self.peer)], world),
            Kind::NodeFromProxy => self.cut(node, [Host::Proxy(0)], world),
            Kind::NodeFromProxies => self.cut(node, proxies, world),
            Kind::FlappingProxyLinks => Self { ways: (true, true), ..*self }.cut(node, proxies, world),
            Kind::ProxyFromNodes => self.cut(Host::Proxy(0), nodes, world),
            Kind::FlappingCut => self.cut(node, nodes.chain(proxies), world),
            Kind::Links(defect) => world.bad_links = BadLinks::new(defect, Some(self.node)),
            Kind::AllLinksSlow => world.bad_links = BadLinks::new(Defect::Delay, None),
            Kind::SlowDisk => world.members[self.node].sync_min_us = world.random.within(300_000, 1_500_000),
            Kind::AllDisksSlow => world.members.iter_mut().for_each(|member| member.sync_min_us = 300_000),
            Kind::Stutter | Kind::FlappingFreeze => {
                world.members[self.node].paused = world.members[self.node].running.is_some()
            }
            Kind::Bursts => world.bad_links = BadLinks::new(LIMITED, None),
            Kind::BurstsToSlowFollower => world.bad_links = BadLinks::new(LIMITED, Some(self.node)),
            Kind::Nothing => {}
        }
    }

    fn cut(&self, host: Host, others: impl IntoIterator<Item = Host>, world: &mut World) {
        for other in others {
            for (is_blocked, from, to) in [(self.ways.0, host, other), (self.ways.1, other, host)] {
                if is_blocked {
                    world.part(from, to, Block::Hold);
                }
            }
        }
    }

    /// Ends what `faults::heal` does not know of. New links replace those with a backlog.
    pub fn end(self, world: &mut World) {
        world.bad_links = BadLinks::default();
        world.members.iter_mut().for_each(|member| member.sync_min_us = 0);
        for other in world.neighbours(self.node) {
            world.reconnect(self.node, other);
            world.links[self.node][other].last_arrival_us = 0;
            world.links[other][self.node].last_arrival_us = 0;
        }
    }
}
