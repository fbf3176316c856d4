//! The [workers](crate::workers) of a run, on simulated connections.
//!
//! In addition to their checker's rules: after healing, every job must complete and the schedule must continue, even
//! though all workers block without a timeout.

use std::collections::BTreeSet;

use crate::checkers::history::{NEVER, Operation, Outcome, Reply};
use crate::checkers::work::{self, Source, Trust, Work};
use crate::replies::{self, Answer};
use crate::streams::{Host, Parcel, StreamId};
use crate::workers::{self, Deed, WORKERS, Worker, Workplace};
use crate::workload::{command, tags};
use crate::world::{Due, World};

/// The numbers of these clients begin here.
pub const FIRST: usize = 3_000;
const DONE_WITHIN_US: u64 = 20_000_000;
/// Clocks may run 5% fast, and log time slews towards wall clocks at 1%.
const EARLY_US: u64 = work::LEASE_MS * 1000 / 10;
/// The probability, in thousandths per poll, that a waiting worker abandons its connection.
const IMPATIENCE_PER_MILLE: u64 = 30;

struct Seat {
    worker: Worker,
    stream: Option<StreamId>,
    input: Vec<u8>,
    /// The step that waits for its reply.
    asked: Option<usize>,
}

#[derive(Default)]
pub struct Staff {
    place: Option<Workplace>,
    seats: Vec<Seat>,
    history: Vec<Operation<Work>>,
    pub stopped: bool,
}

impl Staff {
    pub fn start(&mut self, world: &mut World) {
        let keys = ["jobs", "runs", "lock", "crew"].map(|name| {
            let (_, tag) = tags().nth(world.random.below(tags().count())).expect("one of them");
            format!("{{{tag}}}:{name}")
        });
        self.place = Some(Workplace { keys, block_ms: 0, is_closing: false });
        for index in 0..WORKERS {
            self.seats.push(Seat { worker: Worker::new(index), stream: None, input: Vec::new(), asked: None });
            world.schedule(200_000, Due::Client { client: FIRST + index });
        }
    }

    pub fn done(&self) -> usize {
        workers::done(&self.history)
    }

    pub fn act(&mut self, world: &mut World, client: usize) {
        let (Some(place), seat) = (self.place.as_ref().filter(|_| !self.stopped), &mut self.seats[client - FIRST])
        else {
            return;
        };
        let mut pause_ms = world.random.within(1, seat.worker.pause_max_ms(place));
        match (seat.stream, seat.asked) {
            (None, _) => seat.connect(world, client),
            (_, Some(_)) if !place.is_closing && world.random.per_mille(IMPATIENCE_PER_MILLE) => seat.leave(world),
            (_, Some(_)) => {}
            (Some(stream), None) => match seat.worker.next(place, &mut |bound| world.random.next() % bound) {
                Deed::Hang(ms) => pause_ms = ms,
                Deed::Die => seat.leave(world),
                Deed::Say(work, words) => {
                    world.tell(|| format!("client {client} says {}", words.join(" ")));
                    world.send_bytes(stream, 0, command(&words.iter().map(String::as_str).collect::<Vec<_>>()));
                    seat.asked = Some(self.history.len());
                    self.history.push(Operation::strong(client as u64, world.now_us, NEVER, work, Outcome::Unknown));
                }
            },
        }
        world.schedule(pause_ms * 1000, Due::Client { client });
    }

    pub fn hear(&mut self, world: &mut World, client: usize, stream: StreamId, parcel: Parcel) {
        let Some(seat) = self.seats.get_mut(client - FIRST).filter(|it| it.stream == Some(stream)) else { return };
        let Parcel::Bytes(bytes) = parcel else { return seat.forget() };
        seat.input.extend_from_slice(&bytes);
        let Some((answer, length)) = replies::parse(&seat.input) else { return };
        assert_eq!(length, std::mem::take(&mut seat.input).len(), "more than one reply");
        world.tell(|| format!("client {client} hears {answer:?}"));
        let step = &mut self.history[seat.asked.take().expect("a reply that nobody waits for")];
        step.end = world.now_us;
        step.outcome = match answer {
            Answer::Value(reply) => {
                seat.worker.hear(step.action, &reply);
                Outcome::Done(reply)
            }
            Answer::Error(text) => {
                seat.leave(world);
                workers::outcome_of(&text).unwrap_or_else(|| panic!("{step:?} is answered by an error: {text}"))
            }
        };
    }

    /// Lets the workers finish, starting at `since_us`. Returns whether they have.
    pub fn have_closed(&mut self, world: &World, since_us: u64) -> bool {
        let Some(place) = &mut self.place else { return true };
        place.is_closing = true;
        let (mut open, mut has_run) = (BTreeSet::new(), false);
        // A job may be done before its `PUT` is answered, but not before that is sent.
        for step in self.history.iter().filter(|step| !step.is_refused()) {
            match step.action {
                Work::Put(job) if step.reply().is_some() => _ = open.insert(job),
                Work::Finish(claim) if claim.source == Source::Runs => has_run |= step.start > since_us,
                Work::Finish(claim) if step.reply().is_none_or(work::counts) => _ = open.remove(&claim.job),
                _ => {}
            }
        }
        // A date may be an hour away after clocks were set.
        let is_over = open.is_empty() && (has_run || self.history.is_empty() || trust(world).dates_off_us.is_none());
        let is_late = world.now_us > since_us + DONE_WITHIN_US;
        assert!(is_over || !is_late, "all is healed, and jobs {open:?} are not done, or no periodic run ({has_run})");
        is_over
    }

    /// Checks the results against the replicas' final state, which `ask` reads.
    pub fn check(&mut self, world: &World, ask: impl Fn(&[&str]) -> Reply) {
        let Some(place) = self.place.as_ref().filter(|_| !self.history.is_empty()) else { return };
        for (work, words) in place.looks(&self.history) {
            let reply = ask(&words.iter().map(String::as_str).collect::<Vec<_>>());
            self.history.push(Operation::strong(0, world.now_us, world.now_us, work, Outcome::Done(reply)));
        }
        work::check(&self.history, trust(world)).unwrap_or_else(|violation| panic!("workers: {violation}"));
    }
}

impl Seat {
    fn connect(&mut self, world: &mut World, client: usize) {
        let proxy = world.random.below(world.proxies.len());
        if world.proxies[proxy].running.is_some() {
            self.stream = Some(world.open_stream(Host::Client(client), Host::Proxy(proxy)));
        }
    }

    fn leave(&mut self, world: &mut World) {
        self.stream.into_iter().for_each(|stream| world.close_end(stream, 0));
        self.forget();
    }

    fn forget(&mut self) {
        (self.stream, self.asked) = (None, None);
        self.input.clear();
    }
}

fn trust(world: &World) -> Trust {
    let are_set = world.clocks.true_until_us != NEVER || world.faults.contains_key("all clocks set");
    Trust { early_us: EARLY_US, dates_off_us: (!are_set).then_some(world.clocks.inexact_us + 2_000) }
}
