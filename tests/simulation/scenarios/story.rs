//! A cluster without random clients or faults, to which a test sends its own requests.

use crate::checkers::history::Reply;
use crate::clients::{Clients, SCRIPTED};
use crate::replies::{self, Answer};
use crate::streams::{Host, StreamId};
use crate::workloads::cross_shard::{bytes_of, words};
use crate::world::World;
use crate::{agreed, compare_states, standing, step};

const WITHIN_US: u64 = 10_000_000;

pub struct Story {
    pub world: World,
    pub(super) clients: Clients,
}

impl Story {
    /// Starts all nodes and proxies, and waits for leaders.
    pub fn start(mut world: World) -> Self {
        (0..world.members.len()).for_each(|node| world.start(node));
        (0..world.proxies.len()).for_each(|proxy| world.start_proxy(proxy));
        let clients = Clients::new(&mut world, 0, 0);
        let mut story = Self { world, clients };
        story.until("the shards have leaders", |it| it.world.now_us > 1_500_000);
        story
    }

    pub fn until(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) {
        let deadline_us = self.world.now_us + WITHIN_US;
        while !is_so(self) {
            assert!(self.world.now_us < deadline_us, "not in time: {what}: {:#?}", standing(&self.world));
            step(&mut self.world, &mut self.clients, None);
        }
    }

    pub fn connect(&mut self) -> StreamId {
        let proxy = self.world.random.below(self.world.proxies.len());
        let stream = self.world.open_stream(Host::Client(SCRIPTED), Host::Proxy(proxy));
        self.clients.scripted.insert(stream, Vec::new());
        stream
    }

    pub fn send(&mut self, stream: StreamId, line: &str) {
        self.world.send_bytes(stream, 0, bytes_of(&words(line)));
    }

    /// Sends a pipeline in one piece.
    pub fn send_all(&mut self, stream: StreamId, lines: &[String]) {
        self.world.send_bytes(stream, 0, lines.iter().flat_map(|line| bytes_of(&words(line))).collect());
    }

    pub fn has_reply(&self, stream: StreamId) -> bool {
        replies::parse(&self.clients.scripted[&stream]).is_some()
    }

    pub fn reply(&mut self, stream: StreamId) -> Reply {
        self.outcome(stream).unwrap_or_else(|text| panic!("{text}: {:#?}", standing(&self.world)))
    }

    /// The next reply, or the text of its error.
    pub fn outcome(&mut self, stream: StreamId) -> Result<Reply, String> {
        self.until("a request is answered", |it| it.has_reply(stream));
        let input = self.clients.scripted.get_mut(&stream).expect("it is connected");
        let (answer, length) = replies::parse(input).expect("just seen");
        input.drain(..length);
        match answer {
            Answer::Value(reply) => Ok(reply),
            Answer::Error(text) => Err(text),
        }
    }

    pub fn ask(&mut self, stream: StreamId, line: &str) -> Reply {
        self.send(stream, line);
        self.reply(stream)
    }

    pub fn end(mut self) {
        self.until("the replicas agree", |it| agreed(&it.world));
        compare_states(&self.world);
    }
}
