//! DNS lookups. The C library's resolver blocks, so lookups run on separate threads, a few at a time.
//!
//! An unresponsive name server blocks a thread for many seconds, while the frontend keeps retrying the node. So each name has at most one
//! thread, whose result goes to all attempts that wait by then, and a node's new request replaces its previous one. A thread that is stuck
//! no longer counts against the limit, so a hanging name does not delay other nodes. If a lookup is slow or fails, the cached result is
//! used, as in the [resolver](crate::net::resolver).

use std::collections::{HashMap, VecDeque};
use std::io::Result;
use std::net::SocketAddr;
use std::time::Duration;

use super::{Mail, MailSender};
use crate::net::Moment;
use crate::net::resolver::{LATE, Resolved, resolve};
use crate::proxy::process::NodeIndex;

/// The maximum number of lookup threads per worker, not counting stuck ones.
const THREADS_MAX: usize = 8;
/// A lookup that takes this long counts as stuck. Healthy name servers answer sooner.
const HELD_AFTER: Duration = Duration::from_secs(1);
/// The limit including stuck threads. Normally there is at most one per node, so this matters only if the names keep changing.
const THREADS_IN_ALL_MAX: usize = 256;

/// A connection attempt that waits for a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedName {
    pub node: NodeIndex,
    pub attempt: u64,
    /// The name, with a port.
    pub name: String,
    pub since: Moment,
}

/// Looks up a name on a new thread, which sends [`Mail::Resolved`].
///
/// # Errors
/// No thread can be spawned.
pub fn look_up(name: String, home: MailSender) -> Result<()> {
    let look_up = move || {
        let found = resolve(&name);
        home.send(Mail::Resolved(name, found));
    };
    std::thread::Builder::new().name("pontoon-names".to_owned()).spawn(look_up).map(drop)
}

/// The waiting attempts, the running lookups, and the cached results.
#[derive(Debug, Default)]
pub struct Lookups {
    running: Vec<Running>,
    waiting: VecDeque<WantedName>,
    last: HashMap<String, Resolved>,
}

#[derive(Debug)]
struct Running {
    name: String,
    since: Moment,
}

impl Lookups {
    /// Requests a lookup, replacing any earlier request for the same node.
    pub fn want(&mut self, wanted: WantedName) {
        self.forget(wanted.node);
        self.waiting.push_back(wanted);
    }

    /// Cancels a node's request.
    pub fn forget(&mut self, node: NodeIndex) {
        self.waiting.retain(|waiting| waiting.node != node);
    }

    /// The next name to look up, which counts as running until [`Self::ended`]. Call it again while any attempts
    /// [wait](Self::is_waiting).
    pub fn next(&mut self, now: Moment) -> Option<String> {
        let not_held = self.running.iter().filter(|running| now.since(running.since) < HELD_AFTER).count();
        if not_held >= THREADS_MAX || self.running.len() >= THREADS_IN_ALL_MAX {
            return None;
        }
        let is_running = |name: &str| self.running.iter().any(|running| running.name == name);
        let name = self.waiting.iter().find(|waiting| !is_running(&waiting.name))?.name.clone();
        self.running.push(Running { name: name.clone(), since: now });
        Some(name)
    }

    /// Whether any attempt waits for a lookup.
    pub fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Records the result of a lookup. Returns the attempts that waited for it, and the result that they should use.
    pub fn ended(&mut self, name: &str, found: Result<Vec<SocketAddr>>) -> (Vec<WantedName>, Result<Resolved>) {
        self.running.retain(|running| running.name != name);
        let (ended, waiting) = std::mem::take(&mut self.waiting).into_iter().partition(|waiting| waiting.name == name);
        self.waiting = waiting;
        let mut last = self.last.remove(name);
        Resolved::update(&mut last, &found);
        self.last.extend(last.clone().map(|last| (name.to_owned(), last)));
        (ended.into(), last.map_or_else(|| found.map(Resolved::fresh), Ok))
    }

    /// Removes and returns the attempts whose lookup is slow and has a cached result, each with that result.
    pub fn late(&mut self, now: Moment) -> Vec<(WantedName, Resolved)> {
        let mut late = Vec::new();
        self.waiting.retain(|waiting| match self.last.get(&waiting.name) {
            Some(last) if now.since(waiting.since) >= LATE => {
                late.push((waiting.clone(), last.clone()));
                false
            }
            _ => true,
        });
        late
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn wanted(node: u32, attempt: u64) -> WantedName {
        WantedName { node: NodeIndex(node), attempt, name: name(node), since: at(SECOND) }
    }

    fn name(node: u32) -> String {
        format!("node-{node}:1")
    }

    fn at(elapsed: Duration) -> Moment {
        Moment::at(elapsed)
    }

    fn found(port: u16) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([10, 0, 0, 1], port))]
    }

    #[test]
    fn a_name_that_takes_long_is_found_for_whoever_wants_it_by_then() {
        let (mut names, now) = (Lookups::default(), at(SECOND));
        names.want(wanted(1, 1));
        assert_eq!(names.next(now), Some(name(1)));
        names.want(wanted(1, 2));
        names.want(wanted(1, 3));
        names.want(wanted(2, 4));
        assert_eq!(names.next(now), Some(name(2)), "others do not wait for it");
        assert_eq!(names.next(now), None);
        let (waiting, answer) = names.ended(&name(1), Ok(found(1)));
        assert_eq!((waiting, answer.unwrap().addrs), (vec![wanted(1, 3)], found(1)), "the newest alone");
        assert_eq!(names.next(now), None);
        drop(names.ended(&name(2), Ok(found(2))));
        assert!(!names.is_waiting());
    }

    #[test]
    fn the_last_answer_counts_where_the_next_one_is_late_or_fails() {
        let (mut names, now) = (Lookups::default(), at(SECOND));
        names.want(wanted(1, 1));
        names.next(now).unwrap();
        assert_eq!(names.late(now + SECOND), [], "there is none");
        drop(names.ended(&name(1), Ok(found(1))));
        names.want(wanted(1, 2));
        assert_eq!(names.next(now), Some(name(1)), "it is looked up each time");
        assert_eq!(names.late(now), []);
        assert_eq!(names.late(now + LATE), [(wanted(1, 2), Resolved::fresh(found(1)))]);
        assert!(!names.is_waiting());
        names.want(wanted(1, 3));
        let (waiting, answer) = names.ended(&name(1), Err(ErrorKind::TimedOut.into()));
        assert_eq!((waiting, answer.unwrap().addrs), (vec![wanted(1, 3)], found(1)));
    }

    #[test]
    fn a_node_that_has_another_name_now_does_not_wait_for_the_old_one() {
        let (mut names, now) = (Lookups::default(), at(SECOND));
        names.want(wanted(1, 1));
        names.next(now).unwrap();
        let renamed = || WantedName { name: "elsewhere:1".to_owned(), ..wanted(1, 2) };
        names.want(renamed());
        assert_eq!(names.next(now), Some(renamed().name));
        assert_eq!(names.ended(&name(1), Ok(found(1))).0, [], "nobody wants it any more");
        assert_eq!(names.ended("elsewhere:1", Ok(found(2))).0, [renamed()]);
    }

    #[test]
    fn threads_are_few_and_what_is_given_up_takes_none() {
        let (mut names, now) = (Lookups::default(), at(SECOND));
        (0..100).for_each(|node| names.want(wanted(node, node.into())));
        assert_eq!(std::iter::from_fn(|| names.next(now)).count(), THREADS_MAX);
        names.forget(NodeIndex(THREADS_MAX as u32));
        drop(names.ended(&name(0), Ok(found(1))));
        assert_eq!(names.next(now), Some(name(THREADS_MAX as u32 + 1)));
        assert_eq!(names.next(now), None);
    }

    #[test]
    fn names_that_hang_delay_no_others_and_take_threads_within_bounds() {
        let mut names = Lookups::default();
        (0..1000).for_each(|node| names.want(wanted(node, node.into())));
        let begun = |names: &mut Lookups, now| std::iter::from_fn(|| names.next(at(now))).count();
        assert_eq!(begun(&mut names, SECOND), THREADS_MAX);
        assert_eq!(begun(&mut names, SECOND + HELD_AFTER / 2), 0);
        assert_eq!(begun(&mut names, SECOND + HELD_AFTER), THREADS_MAX);
        let later = (2..1000).map(|rounds| begun(&mut names, SECOND + HELD_AFTER * rounds)).sum::<usize>();
        assert_eq!(later, THREADS_IN_ALL_MAX - 2 * THREADS_MAX);
        drop(names.ended(&name(5), Ok(found(1))));
        assert_eq!(begun(&mut names, SECOND * 5000), 1);
    }

    #[test]
    fn an_address_is_stale_from_any_failed_lookup_until_one_succeeds() {
        let (mut names, stale) = (Lookups::default(), Resolved { addrs: found(1), is_stale: true });
        for kind in [ErrorKind::TimedOut, ErrorKind::NotFound] {
            assert!(!names.ended(&name(1), Ok(found(1))).1.unwrap().is_stale);
            assert_eq!(names.ended(&name(1), Err(kind.into())).1.unwrap(), stale);
        }
        names.want(wanted(1, 1));
        assert_eq!(names.late(at(SECOND) + LATE), [(wanted(1, 1), stale)], "also while the next lookup is slow");
    }
}
