//! A circuit breaker for reads from a store that has stopped answering, such as a bucket in a lost region or a hung network mount.
//!
//! Each read runs on a thread of its own, so that its caller can leave it behind. Once the store has been silent for the limit, reads
//! fail at once. A few still start in the background, and the first answer ends the silence.

use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use super::{ObjectVersion, Place};
use crate::net::{Clock, Moment, lock};
use crate::tools::backup::BackupError;

/// How often an unanswered read is sent within the limit. Only its connection may be dead.
const ATTEMPTS: u32 = 3;
/// The most reads that run at a time, including those that were left behind.
const THREADS_MAX: usize = 128;
const POLL_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub struct WatchedPlace {
    place: Arc<dyn Place>,
    limit: Duration,
    clock: Clock,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// Since when reads have waited without any answer.
    silent_since: Option<Moment>,
    progress: u64,
    last_start: Moment,
    threads: usize,
}

type Answer<T> = Result<T, BackupError>;

impl WatchedPlace {
    pub fn new(place: Arc<dyn Place>, limit: Duration) -> Self {
        Self { place, limit, clock: Clock::system(), state: Arc::default() }
    }

    fn read<T: Send + 'static>(&self, read: impl Fn(&dyn Place) -> Answer<T> + Clone + Send + 'static) -> Answer<T> {
        let (sender, answers) = mpsc::channel();
        let pause = self.limit / ATTEMPTS;
        let mut started: Option<Moment> = None;
        loop {
            let now = self.clock.now();
            let silence = self.silence(now);
            if silence >= self.limit {
                if now.since(lock(&self.state).last_start) >= pause {
                    self.start(read, sender);
                }
                return Err(BackupError::Unavailable(format!(
                    "the store has not answered for {} s",
                    self.limit.as_secs()
                )));
            }
            if started.is_none_or(|started| now.since(started).min(silence) >= pause) {
                self.start(read.clone(), sender.clone());
                started = Some(now);
            }
            if let Ok(answer) = answers.recv_timeout(POLL_PAUSE) {
                lock(&self.state).silent_since = None;
                return answer;
            }
        }
    }

    fn silence(&self, now: Moment) -> Duration {
        let mut state = lock(&self.state);
        let progress = self.place.progress();
        if std::mem::replace(&mut state.progress, progress) != progress {
            state.silent_since = None;
        }
        now.since(*state.silent_since.get_or_insert(now))
    }

    /// Starts a read. If no thread is available, that counts as silence.
    fn start<T: Send + 'static>(
        &self,
        read: impl Fn(&dyn Place) -> Answer<T> + Send + 'static,
        sender: mpsc::Sender<Answer<T>>,
    ) {
        let mut state = lock(&self.state);
        let began = self.clock.now();
        state.last_start = began;
        let this = self.clone();
        let work = move || {
            let answer = read(&*this.place);
            let mut state = lock(&this.state);
            state.threads -= 1;
            // A later end is usually the timeout of a read that was left behind.
            if this.clock.now().since(began) < this.limit {
                state.silent_since = None;
            }
            drop(sender.send(answer));
        };
        let thread = std::thread::Builder::new().name("pontoon-read".to_owned());
        if state.threads < THREADS_MAX && thread.spawn(work).is_ok() {
            state.threads += 1;
        }
    }
}

impl Place for WatchedPlace {
    fn get(&self, name: &str) -> Answer<Option<Vec<u8>>> {
        let name = name.to_owned();
        self.read(move |place| place.get(&name))
    }

    fn try_get(&self, name: &str, bytes_max: usize) -> Option<Vec<u8>> {
        let name = name.to_owned();
        self.read(move |place| Ok(place.try_get(&name, bytes_max))).ok()?
    }

    fn list(&self) -> Answer<Vec<String>> {
        self.read(|place| place.list())
    }

    fn put(&self, name: &str, bytes: Vec<u8>) -> Answer<()> {
        self.place.put(name, bytes)
    }

    fn version(&self, name: &str) -> Answer<ObjectVersion> {
        self.place.version(name)
    }

    fn put_over(&self, name: &str, bytes: Vec<u8>, version: &ObjectVersion) -> Answer<bool> {
        self.place.put_over(name, bytes, version)
    }

    fn remove(&self, name: &str) -> Answer<()> {
        self.place.remove(name)
    }

    fn claim(&self) -> Answer<()> {
        self.place.claim()
    }

    fn progress(&self) -> u64 {
        self.place.progress()
    }
}
