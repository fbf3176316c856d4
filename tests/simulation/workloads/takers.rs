//! Clients that block on one list without a timeout, and a producer that pushes more slowly than they wait. So a proxy that dies leaves
//! waiters behind, and later jobs would reach them.

use std::collections::BTreeMap;

use crate::checkers::history::NEVER;
use crate::checkers::waiters::Jobs;
use crate::replies::{self, Answer};
use crate::streams::{Host, Parcel, StreamId};
use crate::workload::{command, tags};
use crate::world::{Due, World};

/// The numbers of these clients begin here. The first one is the producer.
pub const FIRST: usize = 4_000;
const TAKERS: usize = 8;
/// How long a proxy's waiters may be served after the node last heard from it, allowing for a clock that is 5% slow.
const WINDOW_US: u64 = 400_000;
const SERVED_WITHIN_US: u64 = 10_000_000;

struct Connection {
    stream: StreamId,
    /// The proxy, and which of its lives.
    proxy: (usize, u64),
    input: Vec<u8>,
    /// When the unanswered request was sent. That is also the number of a job.
    sent_us: Option<u64>,
}

#[derive(Default)]
pub struct Takers {
    key: String,
    connections: BTreeMap<usize, Connection>,
    jobs: Jobs,
    /// The proxies of waits that ended without an answer; none: the proxy said that the outcome is unknown.
    severed: Vec<Option<(usize, u64)>>,
}

impl Takers {
    pub fn start(&mut self, world: &mut World) {
        let (_, tag) = tags().nth(world.random.below(tags().count())).expect("one of them");
        self.key = format!("{{{tag}}}:awaited");
        (0..=TAKERS).for_each(|number| world.schedule(200_000, Due::Client { client: FIRST + number }));
    }

    pub fn taken(&self) -> usize {
        self.jobs.taken.len()
    }

    /// `is_stopped`: nothing more is pushed.
    pub fn act(&mut self, world: &mut World, client: usize, is_stopped: bool) {
        let pause_us = world.random.within(100_000, 400_000);
        world.schedule(pause_us, Due::Client { client });
        match self.connections.get_mut(&client) {
            // The producer does not stay with a proxy that hangs.
            Some(Connection { sent_us: Some(_), stream, .. }) if client == FIRST => {
                world.close_end(*stream, 0);
                self.connections.remove(&client);
            }
            Some(Connection { sent_us: Some(_), .. }) => return,
            _ => {}
        }
        let proxy = world.random.below(world.proxies.len());
        if client == FIRST && is_stopped
            || !self.connections.contains_key(&client) && world.proxies[proxy].running.is_none()
        {
            return;
        }
        let connection = self.connections.entry(client).or_insert_with(|| Connection {
            stream: world.open_stream(Host::Client(client), Host::Proxy(proxy)),
            proxy: (proxy, world.proxies[proxy].life),
            input: Vec::new(),
            sent_us: None,
        });
        let job = world.now_us.to_string();
        let words = if client == FIRST { ["RPUSH", &self.key, &job] } else { ["BLPOP", &self.key, "0"] };
        world.tell(|| format!("client {client} says {words:?}"));
        world.send_bytes(connection.stream, 0, command(&words));
        connection.sent_us = Some(world.now_us);
    }

    pub fn hear(&mut self, world: &mut World, client: usize, stream: StreamId, parcel: Parcel) {
        let Some(connection) = self.connections.get_mut(&client).filter(|it| it.stream == stream) else { return };
        let Parcel::Bytes(bytes) = parcel else {
            let waited = connection.sent_us.is_some() && client != FIRST;
            self.severed.extend(waited.then_some(Some(connection.proxy)));
            return drop(self.connections.remove(&client));
        };
        connection.input.extend_from_slice(&bytes);
        let Some((answer, _)) = replies::parse(&connection.input) else { return };
        connection.input.clear();
        world.tell(|| format!("client {client} hears {answer:?}"));
        let sent_us = connection.sent_us.take().expect("a reply that nobody waits for");
        match answer {
            Answer::Value(_) if client == FIRST => drop(self.jobs.pushed.insert(sent_us, sent_us)),
            Answer::Value(reply) => {
                self.jobs.taken.push(reply.list().and_then(|pair| pair[1].value()).expect("a key and a job"));
            }
            Answer::Error(text) => {
                self.severed.extend((client != FIRST && text.starts_with("TIMEOUT")).then_some(None))
            }
        }
    }

    /// Whether every acknowledged job is accounted for. This must hold soon after `stopped_us`.
    pub fn are_served(&self, world: &World, stopped_us: u64) -> bool {
        let until = |proxy| world.proxies_heard.get(proxy).map_or(0, |heard_us| heard_us + WINDOW_US);
        let verdict = self.jobs.check(self.severed.iter().map(|proxy| proxy.as_ref().map_or(NEVER, until)));
        assert!(verdict.is_ok() || world.now_us < stopped_us + SERVED_WITHIN_US, "blocked clients: {verdict:?}");
        verdict.is_ok()
    }
}
