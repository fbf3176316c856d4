//! Links that work badly. As in TCP, a message that is held up delays all those behind it.

use std::collections::BTreeMap;

use crate::random::Random;
use crate::streams::Host;

const EXTRA_ONE_WAY_US: u64 = 80_000;
const MTU_BYTES: usize = 1400;
const RECONNECT_AFTER_US: u64 = 5_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    Delay,
    /// One message in five has to be sent again.
    Loss,
    /// Between nodes, only so many bytes pass each second.
    Thin(u64),
    /// Between nodes, a large message blocks its link until that is replaced.
    Mtu,
}

#[derive(Default)]
pub struct BadLinks {
    defect: Option<Defect>,
    /// The node whose links have it, or `None` for all nodes.
    node: Option<usize>,
    /// Until when each link is busy or blocked.
    free_us: BTreeMap<(usize, usize), u64>,
}

impl BadLinks {
    pub fn new(defect: Defect, node: Option<usize>) -> Self {
        Self { defect: Some(defect), node, free_us: BTreeMap::new() }
    }

    fn between(&self, one: Host, other: Host) -> Option<Defect> {
        let is_hit = |host| matches!(host, Host::Node(node) if self.node.is_none_or(|bad| bad == node));
        self.defect.filter(|_| is_hit(one) || is_hit(other))
    }

    pub fn delay_us(&self, one: Host, other: Host, random: &mut Random) -> u64 {
        match self.between(one, other) {
            Some(Defect::Delay) => EXTRA_ONE_WAY_US,
            Some(Defect::Loss) if random.per_mille(200) => random.within(200_000, 800_000),
            _ => 0,
        }
    }

    /// How long a message between nodes waits for its link, or `None` if it never arrives.
    pub fn carry(&mut self, from: usize, to: usize, bytes: usize, now_us: u64) -> Option<u64> {
        match self.between(Host::Node(from), Host::Node(to)) {
            Some(Defect::Thin(bytes_per_second)) => {
                let free_us = self.free_us.entry((from, to)).or_default();
                *free_us = now_us.max(*free_us) + bytes as u64 * 1_000_000 / bytes_per_second;
                Some(*free_us - now_us)
            }
            Some(Defect::Mtu) if bytes > MTU_BYTES || self.free_us.contains_key(&(from, to)) => {
                self.free_us.entry((from, to)).or_insert(now_us + RECONNECT_AFTER_US);
                None
            }
            _ => Some(0),
        }
    }

    /// Takes the blocked links that have timed out.
    pub fn take_broken(&mut self, now_us: u64) -> Vec<(usize, usize)> {
        let is_mtu = self.defect == Some(Defect::Mtu);
        self.free_us.extract_if(.., |_, until_us| is_mtu && now_us >= *until_us).map(|(link, _)| link).collect()
    }
}
