//! Clients that change documents and search them.
//!
//! Each document is a register, and a search for all of them reads each: a hit has its value, and an absence means that
//! it had none. A search for those that are `odd` must return only such values, and each absence must fit a write that
//! could have been the latest.
//!
//! Other clients pass a *token* between keys of several shards, in transactions. `KEYS` and a search must find it exactly once.

use std::collections::BTreeMap;

use pontoon::topology::Level;

use super::cross_shard::{bytes_of, words};
use crate::checkers::history::{Operation, Outcome, Reply};
use crate::checkers::register::{self, Register};
use crate::replies::{self, Answer};
use crate::streams::{Host, Parcel, StreamId};
use crate::workload::{self, Action, tags};
use crate::world::{Due, World};

/// The numbers of these clients begin here.
pub const FIRST: usize = 5_200;
/// So many clients use the documents, and so many the token.
const CLIENTS: usize = 2;
const DOCUMENTS: usize = 8;
const CREATE: [&str; 2] = [
    "FT.CREATE documents PREFIX 1 document: SCHEMA kind TAG value NUMERIC",
    "FT.CREATE tokens PREFIX 1 token: SCHEMA kind TAG",
];

#[derive(Clone, Debug)]
enum Request {
    Create(usize),
    Write(Vec<usize>, u64),
    Search {
        only_odd: bool,
    },
    PassToken(usize),
    /// `exists` says whether a pass had been acknowledged before.
    FindToken {
        by_search: bool,
        exists: bool,
    },
}

struct Pending {
    request: Request,
    stream: StreamId,
    input: Vec<u8>,
    missing: usize,
    start_us: u64,
}

/// When a write may have taken effect. `end_us` is the maximum if its outcome is unknown.
struct Written {
    value: u64,
    start_us: u64,
    end_us: u64,
}

#[derive(Default)]
struct Document {
    key: String,
    history: Vec<Operation<Register>>,
    writes: Vec<Written>,
    /// The start and the end of each search for odd values that has not returned it.
    absences: Vec<(u64, u64)>,
}

#[derive(Default)]
pub struct Searchers {
    documents: Vec<Document>,
    pending: BTreeMap<usize, Pending>,
    indexes: usize,
    has_token: bool,
    last_number: u64,
}

impl Searchers {
    pub fn start(&mut self, world: &mut World) {
        for number in 0..DOCUMENTS {
            let tag = tags().nth(world.random.below(tags().count())).expect("one of them").1;
            let writes = vec![Written { value: 0, start_us: 0, end_us: 0 }];
            self.documents.push(Document {
                key: format!("document:{{{tag}}}:{number}"),
                writes,
                ..Document::default()
            });
        }
        // Below the newest level, reads over all keys are not checked.
        let groups = if world.catalog.level == Level::NEWEST { 2 } else { 1 };
        (FIRST..FIRST + groups * CLIENTS).for_each(|client| world.schedule(200_000, Due::Client { client }));
    }

    pub fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    pub fn act(&mut self, world: &mut World, client: usize, is_stopped: bool) {
        if is_stopped {
            return;
        }
        let is_of_token = client >= FIRST + CLIENTS;
        let pause_us = world.random.within(2_000, if is_of_token { 40_000 } else { 120_000 });
        world.schedule(pause_us, Due::Client { client });
        let proxy = world.random.below(world.proxies.len());
        if self.pending.contains_key(&client) || world.proxies[proxy].running.is_none() {
            return;
        }
        self.last_number += 1;
        let first = world.random.below(DOCUMENTS - 1);
        let request = match world.random.below(6) {
            _ if client == FIRST + CLIENTS => Request::PassToken(world.random.below(self.token_keys().count())),
            kind if is_of_token => {
                Request::FindToken { by_search: kind < 3 && self.indexes == CREATE.len(), exists: self.has_token }
            }
            0 | 1 => Request::Write(vec![first], self.last_number),
            2 => Request::Write(vec![first, first + 1], self.last_number),
            _ if self.indexes < CREATE.len() => Request::Create(self.indexes),
            kind => Request::Search { only_odd: kind > 3 },
        };
        let lines = self.lines(&request);
        let stream = world.open_stream(Host::Client(client), Host::Proxy(proxy));
        world.tell(|| format!("client {client} sends {lines:?} to proxy {proxy}"));
        world.send_bytes(stream, 0, lines.iter().flat_map(|line| bytes_of(&words(line))).collect());
        self.pending.insert(
            client,
            Pending { request, stream, input: Vec::new(), missing: lines.len(), start_us: world.now_us },
        );
    }

    fn token_keys(&self) -> impl Iterator<Item = String> {
        self.documents.iter().take(4).map(|document| format!("token:{}", document.key))
    }

    fn lines(&self, request: &Request) -> Vec<String> {
        match request {
            Request::Create(number) => vec![CREATE[*number].to_owned()],
            Request::PassToken(to) => {
                let keys = Vec::from_iter(self.token_keys());
                let steps = [format!("DEL {}", keys.join(" ")), format!("HSET {} kind token", keys[*to])];
                ["MULTI".to_owned()].into_iter().chain(steps).chain(["EXEC".to_owned()]).collect()
            }
            Request::FindToken { by_search, .. } => {
                let find = if *by_search { "FT.SEARCH tokens * NOCONTENT" } else { "KEYS token:*" };
                vec!["CLIENT READS STRONG".to_owned(), find.to_owned()]
            }
            Request::Search { only_odd } => vec![
                "CLIENT READS STRONG".to_owned(),
                format!("FT.SEARCH documents {} RETURN 1 value", if *only_odd { "@kind:{odd}" } else { "*" }),
            ],
            Request::Write(documents, value) => {
                let kind = if value % 2 == 1 { "odd" } else { "even" };
                let writes = documents
                    .iter()
                    .map(|number| format!("HSET {} kind {kind} value {value}", self.documents[*number].key));
                if documents.len() == 1 {
                    writes.collect()
                } else {
                    ["MULTI".to_owned()].into_iter().chain(writes).chain(["EXEC".to_owned()]).collect()
                }
            }
        }
    }

    pub fn hear(&mut self, world: &mut World, client: usize, stream: StreamId, parcel: Parcel) {
        let Some(pending) = self.pending.get_mut(&client).filter(|it| it.stream == stream) else { return };
        let Parcel::Bytes(bytes) = parcel else { return self.record(client, world.now_us, Outcome::Unknown) };
        pending.input.extend_from_slice(&bytes);
        while let Some((answer, used)) = replies::parse(&pending.input) {
            pending.input.drain(..used);
            pending.missing -= 1;
            if pending.missing == 0 {
                world.tell(|| format!("client {client} receives {answer:?}"));
                world.close_end(stream, 0);
                let outcome = match answer {
                    Answer::Error(text) if text == "Index already exists" => Outcome::Done(Reply::Nil),
                    Answer::Error(text) if text.starts_with("TIMEOUT") => Outcome::Unknown,
                    answer => workload::outcome(&Action::DeleteAll, answer),
                };
                return self.record(client, world.now_us, outcome);
            }
        }
    }

    fn record(&mut self, client: usize, end_us: u64, outcome: Outcome) {
        let Pending { request, start_us, .. } = self.pending.remove(&client).expect("it has a request");
        self.last_number += 1;
        match (request, outcome) {
            (Request::Create(number), Outcome::Done(_)) => self.indexes = self.indexes.max(number + 1),
            (Request::PassToken(_), Outcome::Done(_)) => self.has_token = true,
            (Request::FindToken { by_search, exists }, Outcome::Done(reply)) => {
                let count = reply.list().expect("a list").len() - usize::from(by_search);
                assert!(count == 1 || count == 0 && !exists, "a read shows half of a transaction: {reply:?}");
            }
            (Request::Write(documents, value), outcome @ (Outcome::Done(_) | Outcome::Unknown)) => {
                let (outcome, settled_us) = if matches!(outcome, Outcome::Unknown) {
                    (outcome, u64::MAX)
                } else {
                    (Outcome::Done(Reply::text("OK")), end_us)
                };
                for number in documents {
                    let document = &mut self.documents[number];
                    document.history.push(Operation::strong(
                        value,
                        start_us,
                        end_us,
                        Register::Set(value),
                        outcome.clone(),
                    ));
                    document.writes.push(Written { value, start_us, end_us: settled_us });
                }
            }
            (Request::Search { only_odd }, Outcome::Done(reply)) => {
                let (total, hits) = reply.list().and_then(<[Reply]>::split_first).expect("a search returns a list");
                let mut found = 0;
                for document in &mut self.documents {
                    let hit = hits.chunks(2).find(|hit| hit[0] == Reply::text(&document.key));
                    let value = hit.map_or(Reply::Nil, |hit| hit[1].list().expect("its fields")[1].clone());
                    found += usize::from(hit.is_some());
                    if only_odd && hit.is_none() {
                        document.absences.push((start_us, end_us));
                        continue;
                    }
                    assert!(
                        !only_odd || value.number().is_some_and(|it| it % 2 == 1),
                        "a hit does not match: {reply:?}"
                    );
                    document.history.push(Operation::strong(
                        self.last_number,
                        start_us,
                        end_us,
                        Register::Get,
                        Outcome::Done(value),
                    ));
                }
                assert!(
                    *total == Reply::Number(found as i64) && hits.len() == 2 * found,
                    "a key does not count once: {reply:?}"
                );
            }
            _ => {}
        }
    }

    pub fn check(&mut self, now_us: u64, ask: impl Fn(&[&str]) -> Reply) {
        for Document { key, history, writes, absences } in &mut self.documents {
            let last = Outcome::Done(ask(&["HGET", key, "value"]));
            history.push(Operation::strong(self.last_number + 1, now_us, now_us + 1, Register::Get, last));
            register::check(history).unwrap_or_else(|violation| panic!("{key}: {violation}"));
            for (start_us, end_us) in absences {
                let is_replaced = |write: &Written| {
                    writes.iter().any(|later| write.end_us < later.start_us && later.end_us < *start_us)
                };
                let fits =
                    writes.iter().any(|write| write.value % 2 == 0 && write.start_us <= *end_us && !is_replaced(write));
                assert!(fits, "the search from {start_us} to {end_us} has missed {key}");
            }
        }
    }
}
