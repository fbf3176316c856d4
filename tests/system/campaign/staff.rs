//! The [workers](crate::workers) of a run, each with a thread and a real connection. Their jobs are in a queue over all shards.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::clients::{Memory, PATIENCE, Shared};
use crate::answers::{Answer, Connection};
use crate::checkers::history::{Operation, Outcome};
use crate::checkers::work::{self, Trust, Work};
use crate::workers::{self, Deed, Worker, Workplace};

/// Clocks may run too fast.
const EARLY_US: u64 = work::LEASE_MS * 1000 / 4;
/// How far a leader's date may be behind the clock of the same machine.
const DATES_OFF_US: u64 = 1_000_000;
const LOOK_FOR_STOP: Duration = Duration::from_millis(20);

fn workplace() -> Workplace {
    Workplace { keys: ["jobs#4", "runs", "lock", "crew"].map(str::to_owned), block_ms: 300, is_closing: false }
}

/// A worker, for as long as the run takes.
pub fn run(shared: &Shared, seed: u64, index: usize) {
    let (place, mut worker, mut memory) = (workplace(), Worker::new(index), Memory::default());
    let (mut random, mut connection) = (StdRng::seed_from_u64(seed << 8 | index as u64), None);
    while !shared.stop.load(Ordering::Relaxed) {
        let mut pause_ms = random.random_range(1..=worker.pause_max_ms(&place));
        match &mut connection {
            None => {
                let proxy = random.random_range(0..shared.proxies.len());
                connection = Connection::open(&shared.proxies[proxy], PATIENCE).ok();
            }
            Some(open) => match worker.next(&place, &mut |bound| random.random_range(0..bound)) {
                Deed::Hang(ms) => pause_ms = ms,
                Deed::Die => connection = None,
                Deed::Say(work, words) => match say(open, (work, &words), shared.began, &mut memory).reply() {
                    Some(reply) => worker.hear(work, reply),
                    None => connection = None,
                },
            },
        }
        let until = Instant::now() + Duration::from_millis(pause_ms);
        while Instant::now() < until && !shared.stop.load(Ordering::Relaxed) {
            std::thread::sleep(until.saturating_duration_since(Instant::now()).min(LOOK_FOR_STOP));
        }
    }
    shared.memory.lock().unwrap().add(memory);
}

fn say<'a>(
    connection: &mut Connection,
    (work, words): (Work, &[String]),
    began: Instant,
    memory: &'a mut Memory,
) -> &'a Operation<Work> {
    let start = began.elapsed().as_micros() as u64;
    let outcome = match connection.ask(&words.iter().map(String::as_str).collect::<Vec<_>>()) {
        Ok(Answer::Reply(reply)) => Outcome::Done(reply),
        Ok(Answer::Error(error)) => workers::outcome_of(&error).unwrap_or_else(|| {
            memory.complaints.push(format!("{words:?}: {error}"));
            Outcome::Unknown
        }),
        Err(_) => Outcome::Unknown,
    };
    memory.work.push(Operation::strong(0, start, began.elapsed().as_micros() as u64, work, outcome));
    memory.work.last().expect("it was just pushed")
}

/// Reads what is left of the workers' tasks.
pub fn look(connection: &mut Connection, memory: &mut Memory, began: Instant) {
    if !memory.work.is_empty() {
        for (work, words) in workplace().looks(&memory.work) {
            say(connection, (work, &words), began, memory);
        }
    }
}

/// The violated guarantee, if any.
pub fn judge(memory: &Memory, are_clocks_true: bool) -> Option<String> {
    let trust = Trust { early_us: EARLY_US, dates_off_us: are_clocks_true.then_some(DATES_OFF_US) };
    let violation = work::check(&memory.work, trust).err().filter(|_| !memory.work.is_empty())?;
    Some(format!("workers: {violation}"))
}
