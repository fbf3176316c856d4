//! The keys and values, how they are loaded, and the clients that use them.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use pontoon::protocol::resp::request::write_array;
use rand::Rng;

use super::servers::Pontoon;
use crate::load::speech::{Heard, Keys, Op, Resp, Speaker, Work};
use crate::load::{Load, Outcome, Pace, Span, drive};
use crate::resp::Client;

/// A step of one of these, modulo any smaller count, visits every number once. They are primes.
const STRIDES: [u64; 4] = [2_654_435_761, 2_246_822_519, 3_266_489_917, 4_294_967_291];
/// The connections that load, and the `MSET`s that each has in flight.
const LOADERS: usize = 8;
const PIPELINE: u64 = 8;

/// Values are slices of this, at random offsets.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut bytes = vec![0; 16 << 20];
    rand::rng().fill_bytes(&mut bytes);
    bytes
});

/// The keys with the numbers from 0 to `keys`. Consecutive ones form a batch with a common hash tag, so that one `MSET` can write them.
#[derive(Clone, Copy)]
pub struct DataSet {
    pub value_bytes: usize,
    /// A multiple of the batch size.
    pub keys: u64,
}

impl std::fmt::Display for DataSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.value_bytes {
            bytes @ ..1024 => write!(f, "{bytes} bytes"),
            bytes => write!(f, "{} KiB", bytes >> 10),
        }
    }
}

impl DataSet {
    /// As many keys as Pontoon counts as `bytes`. Writes the first batches to an empty cluster to find that out.
    pub fn of_counted_bytes(pontoon: &Pontoon, value_bytes: usize, bytes: u64) -> Self {
        let all = Self { value_bytes, keys: u64::MAX };
        let sample = 10 * all.batch();
        all.write(pontoon.proxy_port, 0..sample, 0);
        all.first(bytes * sample / pontoon.counted_bytes(sample))
    }

    pub fn first(self, keys: u64) -> Self {
        Self { keys: keys.next_multiple_of(self.batch()).min(self.keys), ..self }
    }

    fn batch(self) -> u64 {
        ((64 << 10) / self.value_bytes as u64).clamp(1, 100)
    }

    /// Of 16 bytes.
    pub fn key(self, number: u64) -> String {
        format!("k:{{{:010}}}{:02}", number / self.batch(), number % self.batch())
    }

    fn value(self) -> &'static [u8] {
        &NOISE[rand::random_range(0..NOISE.len() - self.value_bytes)..][..self.value_bytes]
    }

    /// Writes each of these keys once. Every `pass` has another order, or overwrites would empty whole files for free.
    pub fn write(self, port: u16, numbers: Range<u64>, pass: usize) {
        let (batches, next) = ((numbers.end - numbers.start) / self.batch(), AtomicU64::new(0));
        let load = || {
            let mut client = Client::connect(port);
            let turns = std::iter::repeat_with(|| next.fetch_add(PIPELINE, Relaxed));
            for turn in turns.take_while(|turn| *turn < batches) {
                let turns = turn..batches.min(turn + PIPELINE);
                for turn in turns.clone() {
                    let first = numbers.start + turn * STRIDES[pass] % batches * self.batch();
                    let keys: Vec<String> = (first..first + self.batch()).map(|number| self.key(number)).collect();
                    let pairs = keys.iter().flat_map(|key| [key.as_bytes(), self.value()]);
                    client.write(&[Vec::from_iter([&b"MSET"[..]].into_iter().chain(pairs))]).expect("the server reads");
                }
                turns.for_each(|_| assert_eq!(client.reply(), "+OK"));
            }
        };
        std::thread::scope(|scope| (0..LOADERS).for_each(|_| drop(scope.spawn(load))));
    }

    pub fn every(self, step: u64) -> Selection {
        Selection { data: self, first: 0, step, count: self.keys / step, next: Arc::default() }
    }

    /// Keys that the set does not have.
    pub fn new_keys(self) -> Selection {
        Selection { first: self.keys, count: 1 << 30, ..self.every(1) }
    }
}

/// Keys that clients use in a scattered order. None is used again before all others have been, so a cold key is read while it is cold.
#[derive(Clone)]
pub struct Selection {
    pub data: DataSet,
    first: u64,
    step: u64,
    pub count: u64,
    next: Arc<AtomicU64>,
}

impl Selection {
    /// Runs a load, in which every key must be found and no request may fail.
    pub fn run(&self, port: u16, op: Op, clients: usize, pace: Pace, span: Span) -> Outcome {
        let speaker = |_| -> Box<dyn Speaker> {
            let replies = Resp::new(Work { op, value_bytes: 0, keys: Keys::Each }, 0, None);
            Box::new(SelectionClient { keys: self.clone(), op, replies })
        };
        let load = Load { ports: &[port], clients, pace, span, speaker: &speaker };
        let outcome = drive(&load, &|| Duration::ZERO).expect("the load runs");
        assert_eq!(outcome.first_error, None, "{} requests failed", outcome.failed);
        outcome
    }

    /// The number of requests so far.
    pub fn used(&self) -> u64 {
        self.next.load(Relaxed)
    }

    /// Uses each key at least once.
    pub fn use_all(&self, port: u16, op: Op) {
        self.run(port, op, 1, Pace::Closed { depth: 256 }, Span::Requests(self.count));
    }

    /// A fetched key counts as hot from its second use on.
    pub fn make_hot(&self, port: u16) {
        (0..2).for_each(|_| self.use_all(port, Op::Get));
    }
}

struct SelectionClient {
    keys: Selection,
    op: Op,
    replies: Resp,
}

impl Speaker for SelectionClient {
    fn greeting(&self) -> (Vec<u8>, usize) {
        (Vec::new(), 0)
    }

    fn request(&mut self, out: &mut Vec<u8>) {
        let Selection { data, first, step, count, next } = &self.keys;
        // The first stride is that of the load, whose order would read each file from beginning to end.
        let key = data.key(first + next.fetch_add(1, Relaxed) % count * STRIDES[1] % count * step);
        match self.op {
            Op::Set => write_array(out, [b"SET", key.as_bytes(), data.value()].into_iter()),
            _ => write_array(out, [b"GET", key.as_bytes()].into_iter()),
        }
    }

    fn hear(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<Heard, String> {
        self.replies.hear(bytes, out)
    }
}
