//! Clients that block on a list without a timeout at every proxy, and producers that push more slowly than they wait. So a proxy that dies
//! leaves waiters behind, and later jobs would reach them.

use std::io::ErrorKind;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Scope;
use std::time::{Duration, Instant};

use super::clients::PATIENCE;
use super::cluster::until;
use crate::answers::{Answer, Connection};
use crate::checkers::history::NEVER;
use crate::checkers::waiters::Jobs;

/// One in each of the first two shards.
const LISTS: [&str; 2] = ["awaited0", "awaited1"];
const TAKERS_PER_PROXY: usize = 4;
const PUSH_EVERY: Duration = Duration::from_millis(400);
const LOOK_FOR_END: Duration = Duration::from_millis(100);

#[derive(Default)]
struct List {
    jobs: Jobs,
    /// When waits ended without an answer, and at which proxy; none: the proxy said that the outcome is unknown.
    severed: Vec<Option<(usize, Instant)>>,
}

pub struct Takers {
    began: Instant,
    lists: [Mutex<List>; LISTS.len()],
    pub stop_pushing: AtomicBool,
    pub stop_taking: AtomicBool,
}

impl Takers {
    pub fn new() -> Self {
        Self { began: Instant::now(), lists: Default::default(), stop_pushing: false.into(), stop_taking: false.into() }
    }

    pub fn start<'scope>(&'scope self, scope: &'scope Scope<'scope, '_>, proxies: &'scope [String]) {
        for (proxy, address) in proxies.iter().enumerate() {
            for list in 0..LISTS.len() {
                scope.spawn(move || self.push(list, proxy, address));
                (0..TAKERS_PER_PROXY).for_each(|_| drop(scope.spawn(move || self.take(list, proxy, address))));
            }
        }
    }

    fn micros(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.began).as_micros() as u64
    }

    fn push(&self, list: usize, proxy: usize, address: &str) {
        while !self.stop_pushing.load(Ordering::Relaxed) {
            std::thread::sleep(PUSH_EVERY);
            let sent = self.micros(Instant::now());
            let job = sent * 10 + proxy as u64;
            let answer = Connection::open(address, PATIENCE)
                .and_then(|mut it| it.ask(&["RPUSH", LISTS[list], &job.to_string()]));
            if let Ok(Answer::Reply(_)) = answer {
                self.lists[list].lock().unwrap().jobs.pushed.insert(job, sent);
            }
        }
    }

    fn take(&self, list: usize, proxy: usize, address: &str) {
        while !self.stop_taking.load(Ordering::Relaxed) {
            let open = Connection::open(address, LOOK_FOR_END);
            let Ok(mut connection) = open.and_then(|mut it| it.send(&[&["BLPOP", LISTS[list], "0"]]).map(|()| it))
            else {
                std::thread::sleep(LOOK_FOR_END);
                continue;
            };
            let answer = loop {
                match connection.receive() {
                    Err(_) if self.stop_taking.load(Ordering::Relaxed) => return,
                    Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                    answer => break answer,
                }
            };
            let mut list = self.lists[list].lock().unwrap();
            match answer {
                Ok(Answer::Reply(reply)) => {
                    list.jobs.taken.push(reply.list().and_then(|pair| pair[1].value()).expect("a key and a job"));
                }
                Ok(Answer::Error(text)) => list.severed.extend(text.starts_with("TIMEOUT").then_some(None)),
                Err(_) => list.severed.push(Some((proxy, Instant::now()))),
            }
        }
    }

    /// Waits until every acknowledged job is accounted for, and returns how many were taken. `deaths`: when proxies gave their last sign
    /// of life. `window`: for how long after that their waiters may be served.
    pub fn judge(&self, deaths: &[(usize, Instant)], window: Duration) -> Result<usize, String> {
        self.stop_pushing.store(true, Ordering::Relaxed);
        let limit = |(proxy, broke): (usize, Instant)| {
            let death = deaths.iter().rfind(|(dead, at)| *dead == proxy && *at <= broke);
            death.map_or(0, |(_, at)| self.micros(*at + window))
        };
        let judge = |list: &Mutex<List>| {
            let list = list.lock().unwrap();
            list.jobs.check(list.severed.iter().map(|wait| wait.map_or(NEVER, limit))).map(|()| list.jobs.taken.len())
        };
        until("every job at a blocked client", || self.lists.iter().map(judge).sum())
    }
}
