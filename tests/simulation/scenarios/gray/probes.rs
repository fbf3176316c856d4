//! Clients that repeat one request and record how it went, and clients that wait for a notification.

use crate::clients::{Clients, SCRIPTED};
use crate::replies::{self, Answer};
use crate::streams::{Host, StreamId};
use crate::workloads::cross_shard::{bytes_of, words};
use crate::world::World;

fn connect(proxy: usize, world: &mut World, clients: &mut Clients) -> StreamId {
    let stream = world.open_stream(Host::Client(SCRIPTED), Host::Proxy(proxy));
    clients.scripted.insert(stream, Vec::new());
    stream
}

/// Sends requests that are separated by semicolons, and returns their number.
fn send(stream: StreamId, requests: &str, world: &mut World) -> usize {
    world.send_bytes(stream, 0, requests.split("; ").flat_map(|line| bytes_of(&words(line))).collect());
    requests.split("; ").count()
}

#[derive(Debug)]
pub struct Sample {
    pub began_us: u64,
    pub took_us: u64,
    pub error: Option<String>,
}

pub struct Probe {
    pub proxy: usize,
    pub requests: String,
    pub samples: Vec<Sample>,
    stream: StreamId,
    pause_us: u64,
    next_us: u64,
    missing_replies: usize,
}

impl Probe {
    pub fn new(proxy: usize, requests: String, pause_us: u64, world: &mut World, clients: &mut Clients) -> Self {
        let stream = connect(proxy, world, clients);
        Self { proxy, requests, samples: Vec::new(), stream, pause_us, next_us: 0, missing_replies: 0 }
    }

    /// Takes replies, and sends the next request if it is due and the proxy is ready.
    pub fn turn(&mut self, world: &mut World, clients: &mut Clients) {
        if let Some(sample) = self.samples.last_mut().filter(|_| self.missing_replies > 0) {
            let input = clients.scripted.get_mut(&self.stream).expect("a probe stays connected");
            while let Some((answer, length)) = replies::parse(input) {
                input.drain(..length);
                self.missing_replies -= 1;
                if let Answer::Error(text) = answer {
                    sample.error = Some(text);
                }
            }
            sample.took_us = world.now_us - sample.began_us;
            self.next_us = world.now_us + world.random.within(self.pause_us / 2, self.pause_us * 3 / 2);
        } else if world.now_us >= self.next_us && world.proxies[self.proxy].is_ready() {
            self.missing_replies = send(self.stream, &self.requests, world);
            self.samples.push(Sample { began_us: world.now_us, took_us: 0, error: None });
        }
    }

    /// When the first request that was sent after this time succeeded.
    pub fn success_after(&self, time_us: u64) -> Option<u64> {
        let ended = &self.samples[..self.samples.len() - usize::from(self.missing_replies > 0)];
        ended.iter().find(|it| it.began_us >= time_us && it.error.is_none()).map(|it| it.began_us + it.took_us)
    }
}

/// A client that caches a key or subscribes to a channel, and another that changes the key or publishes, once.
pub struct Notice {
    pub name: String,
    listener: StreamId,
    sender: Probe,
}

impl Notice {
    pub fn new(proxy: usize, listen: &str, sender: Probe, world: &mut World, clients: &mut Clients) -> Self {
        let listener = connect(proxy, world, clients);
        send(listener, listen, world);
        Self { name: format!("`{listen}` on proxy {proxy}"), listener, sender }
    }

    /// Returns for how long the listener has been owed a notification or a disconnection.
    pub fn turn(&mut self, world: &mut World, clients: &mut Clients) -> u64 {
        let Some(sent_us) = self.sender.success_after(0) else {
            self.sender.turn(world, clients);
            return 0;
        };
        let has_notice = |input: &Vec<u8>| {
            ["invalidate", "message"].iter().any(|word| String::from_utf8_lossy(input).contains(word))
        };
        if clients.scripted.get(&self.listener).is_none_or(has_notice) { 0 } else { world.now_us - sent_us }
    }
}
