//! Task workers that hang, die and restart. This module decides each worker's next request. The simulation and the
//! campaign supply connections, time and randomness, and `checkers/work.rs` checks the history.
//!
//! A worker sends one request at a time and never repeats an answer to a claim. It keeps its tokens when it loses its
//! connection, and forgets them when it dies.

use super::checkers::history::{Operation, Outcome, Reply};
use super::checkers::work::{self, Claim, EVERY_MS, LEASE_MS, Source, Work, lane_of};

/// What each worker takes from; none: it puts jobs.
const ROLES: [Option<Source>; 11] = {
    use Source::*;
    [
        None,
        Some(Jobs),
        Some(Jobs),
        Some(Jobs),
        Some(Runs),
        Some(Runs),
        Some(Lock),
        Some(Lock),
        Some(Crew),
        Some(Crew),
        Some(Crew),
    ]
};
pub const WORKERS: usize = ROLES.len();
const SHARES: u64 = 7;
const TICK: &str = "tick";
const SCRIPT: &str = "return(redis.call(unpack(ARGV)))";

/// Where and how all workers of a run work.
#[derive(Clone, Debug)]
pub struct Workplace {
    /// The keys, in the order of [`Source`].
    pub keys: [String; 4],
    /// How long they wait for a task at most; zero: for ever.
    pub block_ms: u64,
    /// Whether no more jobs are put, and all that is taken is done at once.
    pub is_closing: bool,
}

impl Workplace {
    fn key(&self, source: Source) -> &str {
        &self.keys[source as usize]
    }

    /// The last reads of a history.
    pub fn looks(&self, history: &[Operation<Work>]) -> [(Work, Vec<String>); 2] {
        let puts = history.iter().filter(|step| matches!(step.action, Work::Put(_)));
        let ids: Vec<String> = puts.filter_map(Operation::reply).map(text).collect();
        [(Source::Jobs, format!("none {}", ids.join(" "))), (Source::Runs, TICK.to_owned())]
            .map(|(source, ids)| (Work::Look(source), words(&format!("TASK.GET {} {ids}", self.key(source)))))
    }
}

/// What a worker does next.
#[derive(Debug)]
pub enum Deed {
    Say(Work, Vec<String>),
    /// Nothing, for so many milliseconds.
    Hang(u64),
    /// Its connection ends. It starts over.
    Die,
}

#[derive(Debug)]
pub struct Worker {
    source: Option<Source>,
    /// Of its last job, or its name as a member. No other worker has the same.
    number: u64,
    is_prepared: bool,
    /// What it has, each with its id or name.
    claims: Vec<(Claim, String)>,
    /// The last round that it has heard of.
    seen: u64,
}

impl Worker {
    pub fn new(index: usize) -> Self {
        let (source, number) = (ROLES[index], index as u64 * 1_000_000);
        let is_prepared = !matches!(source, Some(Source::Runs | Source::Crew));
        Self { source, number, is_prepared, claims: Vec::new(), seen: 0 }
    }

    /// The longest pause between two actions, in milliseconds.
    pub const fn pause_max_ms(&self, place: &Workplace) -> u64 {
        match self.source {
            Some(Source::Jobs) if place.is_closing => 10,
            Some(Source::Jobs) => 80,
            _ => 300,
        }
    }

    /// `below`: any number below this one.
    pub fn next(&mut self, place: &Workplace, below: &mut impl FnMut(u64) -> u64) -> Deed {
        let (work, line) = match (self.source, self.claims.last().cloned()) {
            (None, _) if place.is_closing => return Deed::Hang(LEASE_MS),
            (None, _) => self.put(place.key(Source::Jobs), below),
            (Some(source @ Source::Runs), _) if !self.is_prepared => {
                (Work::Prepare(source), format!("TASK.PUT {} 0 ID {TICK} EVERY {EVERY_MS}", place.key(source)))
            }
            (Some(source), _) if !self.is_prepared => {
                (Work::Prepare(source), format!("GROUP.SET {} SHARES {SHARES}", place.key(source)))
            }
            (Some(source), None) => (Work::Take(source), self.take(source, place, below)),
            (Some(source), Some((claim, id))) => match if place.is_closing { 99 } else { below(100) } {
                0..6 => return Deed::Hang(LEASE_MS / 2 + below(LEASE_MS * 3 / 2)),
                6..9 => {
                    self.claims.clear();
                    self.is_prepared = !matches!(source, Source::Runs | Source::Crew);
                    return Deed::Die;
                }
                chance => self.answer(claim, &format!("{id} {}", claim.token), place.key(source), chance),
            },
        };
        let mut words = words(&line);
        // A script would have to name all parts of a queue.
        if !line.contains("BLOCK") && !line.contains('#') && below(8) == 0 {
            words.splice(..0, ["EVAL", SCRIPT, "1", &words[1].clone()].map(str::to_owned));
        }
        Deed::Say(work, words)
    }

    fn put(&mut self, key: &str, below: &mut impl FnMut(u64) -> u64) -> (Work, String) {
        self.number += 1;
        let (job, delay) = (self.number, if below(4) == 0 { format!("DELAY {}", below(600)) } else { String::new() });
        let options = match (lane_of(job), below(3)) {
            (Some(lane), priority) => format!("LANE l{lane} PRI {priority} {delay}"),
            (None, 0) => format!("ID j{job} DEADLINE {job}"),
            (None, 1) => format!("ID j{job} NX {delay}"),
            (None, _) => delay,
        };
        (Work::Put(job), format!("TASK.PUT {key} {job} {options}"))
    }

    fn take(&mut self, source: Source, place: &Workplace, below: &mut impl FnMut(u64) -> u64) -> String {
        self.number += 1;
        let (key, name, some_ms) = (place.key(source), self.number, 1 + below(300));
        let block = match if place.is_closing { 0 } else { below(4) } {
            0 if source != Source::Lock => format!("BLOCK {}", place.block_ms),
            0..3 => format!("BLOCK {some_ms}"),
            _ => String::new(),
        };
        match source {
            Source::Jobs | Source::Runs => format!("TASK.TAKE {key} COUNT {} LEASE {LEASE_MS} {block}", 1 + below(3)),
            Source::Lock => format!("GROUP.JOIN {key} m{name} {LEASE_MS} MAX 1 {block}"),
            Source::Crew => format!("GROUP.JOIN {key} m{name} {LEASE_MS} WEIGHT {}", 1 + below(3)),
        }
    }

    /// `said`: id and token. `chance` is below a hundred.
    fn answer(&mut self, claim: Claim, said: &str, key: &str, chance: u64) -> (Work, String) {
        let (work, line) = match (claim.source, chance) {
            (Source::Crew, 20..) | (Source::Lock, ..60) => {
                return (Work::Prolong(claim), format!("GROUP.BEAT {key} {said} {LEASE_MS} SEEN {}", self.seen));
            }
            (Source::Crew | Source::Lock, _) => (Work::GiveBack(claim), format!("GROUP.LEAVE {key} {said}")),
            (_, ..25) => return (Work::Prolong(claim), format!("TASK.TOUCH {key} {LEASE_MS} {said}")),
            (_, 25..35) => (Work::GiveBack(claim), format!("TASK.FAIL {key} {said} DELAY {}", chance % 5 * 100)),
            (_, 35..42) => (Work::GiveBack(claim), format!("TASK.RELEASE {key} {said}")),
            _ => (Work::Finish(claim), format!("TASK.ACK {key} {said}")),
        };
        self.claims.pop();
        (work, line)
    }

    /// Takes the reply to what it said last.
    pub fn hear(&mut self, work: Work, reply: &Reply) {
        match work {
            Work::Prepare(_) => self.is_prepared = true,
            Work::Take(source) => {
                for taken in work::taken(source, reply).unwrap_or_default() {
                    let id = if taken.id == Reply::Nil { format!("m{}", self.number) } else { text(&taken.id) };
                    self.claims.push((taken.claim, id));
                }
            }
            Work::Prolong(_) if !work::counts(reply) => drop(self.claims.pop()),
            Work::Prolong(_) => self.seen = reply.list().and_then(|list| list.first()?.value()).unwrap_or(0),
            Work::Put(_) | Work::Finish(_) | Work::GiveBack(_) | Work::Look(_) => {}
        }
    }
}

/// The outcome that an error implies, or `None` if no worker should get that error.
pub fn outcome_of(error: &str) -> Option<Outcome> {
    // A proxy may not have heard of the level.
    let is_refused = ["UNAVAILABLE ", "OOM ", "ERR unknown command"].iter().any(|code| error.starts_with(code));
    if is_refused { Some(Outcome::NotApplied) } else { error.starts_with("TIMEOUT ").then_some(Outcome::Unknown) }
}

/// How many tasks were done, and how many leases prolonged: a run in which little happens proves little.
pub fn done(history: &[Operation<Work>]) -> usize {
    let answers = history.iter().filter(|step| matches!(step.action, Work::Finish(_) | Work::Prolong(_)));
    answers.filter(|step| step.reply().is_some_and(work::counts)).count()
}

fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

fn text(reply: &Reply) -> String {
    if let Reply::Text(bytes) = reply { String::from_utf8_lossy(bytes).into_owned() } else { format!("{reply:?}") }
}
