//! `SCAN` over several shards: one call continues into the next shard until it has `COUNT` keys.
//!
//! The cursor space consists of *ranges*, each served by one shard. A shard answers an ordinary `SCAN` with a *page*, which ends when
//! `COUNT` is used up or at the end of the range. In the second case the proxy reads the following ranges, in rounds that double in width,
//! so that even thousands of ranges take few round trips.
//!
//! Invariants: a page is used only if it starts at the cursor that the previous one returned, so the reply equals that of consecutive calls
//! and keeps their guarantees while slots move. The client's later requests wait for the reply, or a later page could show their writes
//! (docs/internals/consistency.md: reads precede writes, R17).

use std::time::Duration;

use super::backend::Backend;
use super::route::KeyLocation;
use super::router::Router;
use super::scatter::Scatter;
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandSpec, Merge};
use crate::protocol::errors;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::{bulk, elements, is_error};
use crate::protocol::resp::request::{Args, request_of};
use crate::proxy::clients::{Acceptance, Answer, RequestKey};
use crate::proxy::process::{ClientId, CommandClass};
use crate::topology::Slot;

const COUNT_DEFAULT: usize = 10;
/// The maximum number of pages that are requested at once.
const ROUND_PAGES_MAX: usize = 256;
/// How long a call waits for the pages after its first. Without them, it returns what it has and the cursor at which to resume.
const LATER_PAGE_DEADLINE: Duration = Duration::from_secs(1);

/// How a backend divides the cursors of its clients into ranges.
pub trait CursorRanges: Backend {
    /// This many low bits of a cursor are zero at the start of a range.
    const POSITION_BITS: u32;
    /// The read level that a cursor needs in order to stay valid. `None` means the client's.
    const READ_LEVEL: Option<ReadLevel>;

    /// Where the page at `cursor` is read, and the cursor to send there.
    fn page_at(&self, cursor: u64) -> Option<(KeyLocation, u64)>;

    /// The start of the range after the one that contains `cursor`.
    fn next_range(&self, cursor: u64) -> Option<u64>;

    /// Converts the cursor that a shard returned with the page at `start`. `None` if it is invalid.
    fn resume_at(&self, start: u64, returned: u64) -> Option<u64>;
}

/// The progress of one `SCAN` call.
#[derive(Debug)]
pub struct Scan {
    spec: &'static CommandSpec,
    words: Vec<Box<[u8]>>,
    /// Where the next page starts.
    cursor: u64,
    /// The cursors of the pages in flight.
    starts: Vec<u64>,
    /// How many pages have been used.
    pages: usize,
    count: usize,
    found: usize,
    /// The keys found so far, as RESP strings.
    keys: Vec<u8>,
}

/// A shard's reply to `SCAN`.
struct Page<'a> {
    cursor: u64,
    count: usize,
    keys: &'a [u8],
}

/// What follows a round.
enum Next {
    /// Another round of this many pages.
    Round(usize),
    Reply,
    /// The first page failed with this reply.
    Error(Vec<u8>),
}

pub fn parse_cursor(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

impl<'a> Page<'a> {
    fn parse(reply: &'a [u8]) -> Option<Self> {
        let [cursor, keys] = elements(reply)[..] else { return None };
        let (head, keys) = keys.split_at(memchr::memchr(b'\n', keys)? + 1);
        let count = parse_cursor(head.strip_prefix(b"*")?.trim_ascii_end())?;
        Some(Self { cursor: parse_cursor(bulk(cursor)?)?, count: count as usize, keys })
    }
}

impl Scan {
    /// The shard of the first page validates the options.
    fn new(spec: &'static CommandSpec, args: Args<'_>, cursor: u64) -> Self {
        let option = (2..args.len() - 1).step_by(2).rfind(|at| args.is(*at, "count"));
        let count = option.and_then(|at| parse_cursor(args.get(at + 1))).map_or(COUNT_DEFAULT, |count| count as usize);
        let words = args.from(0).map(Box::from).collect();
        Self { spec, words, cursor, starts: Vec::new(), pages: 0, count, found: 0, keys: Vec::new() }
    }

    /// The request for a page. Of several `COUNT` options, the last applies.
    fn request(&self, cursor: u64) -> Vec<u8> {
        let (cursor, left) = (cursor.to_string(), (self.count - self.found).max(1).to_string());
        let mut words: Vec<&[u8]> = self.words.iter().map(|word| &word[..]).collect();
        words[1] = cursor.as_bytes();
        if self.pages > 0 {
            words.extend([b"COUNT", left.as_bytes()]);
        }
        request_of(&words)
    }

    /// Takes the replies of a round, in the order of their cursors.
    fn receive_round<'a, B: CursorRanges>(&mut self, backend: &B, replies: impl Iterator<Item = &'a [u8]>) -> Next {
        let mut used = 0;
        for (start, reply) in std::mem::take(&mut self.starts).into_iter().zip(replies) {
            if planted::is(Bug::ScanSkipsSlots) {
                self.cursor = start;
            }
            // The previous page ended elsewhere, at a slot that is locked or has moved.
            if start != self.cursor {
                break;
            }
            let page = Page::parse(reply).and_then(|page| Some((backend.resume_at(start, page.cursor)?, page)));
            let Some((cursor, page)) = page else {
                return match self.pages {
                    0 if is_error(reply) => Next::Error(reply.to_vec()),
                    0 => Next::Error(format!("-{}\r\n", errors::UNEXPECTED_REPLY).into()),
                    _ => Next::Reply,
                };
            };
            // With `COUNT` keys in hand, further pages only serve to find out whether the scan is complete.
            let left = self.count - self.found;
            if page.count > left && left == 0 && self.pages > 0 {
                return Next::Reply;
            }
            // It was requested when more keys were missing.
            if page.count > left && used > 0 {
                break;
            }
            self.keys.extend_from_slice(page.keys);
            (self.cursor, self.found, self.pages, used) = (cursor, self.found + page.count, self.pages + 1, used + 1);
            if cursor == 0 || cursor.trailing_zeros() < B::POSITION_BITS || self.found > self.count {
                return Next::Reply;
            }
        }
        Next::Round(if self.pages == 1 { 1 } else { (2 * used).min(ROUND_PAGES_MAX) })
    }

    fn write_reply(&self, out: &mut Vec<u8>) {
        let mut reply = ReplyWriter::new(out, false);
        reply.array(2);
        reply.bulk(self.cursor.to_string().as_bytes());
        reply.array(self.found);
        reply.raw(&self.keys);
    }
}

impl<B: CursorRanges> Router<B> {
    /// Accepts a `SCAN` whose cursor belongs to a known shard.
    pub fn handle_scan(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>, cursor: u64) -> Acceptance {
        let has_several_shards = self.backend.shards().nth(1).is_some();
        if has_several_shards && self.backend.must_wait_for(&mut self.core, id, Slot::all()) {
            return self.core.clients.postpone(id);
        }
        let parent = self.allocate_parent(id, spec, args.bytes().len(), Scatter::new(Merge::Concatenate, false));
        if has_several_shards {
            self.core.await_answer(parent);
        }
        self.request_pages(parent, Box::new(Scan::new(spec, args, cursor)), 1);
        Acceptance::Accepted
    }

    /// Handles a request whose parts are all answered, if it is a scan. Returns whether it is.
    pub fn continue_scan(&mut self, parent: RequestKey) -> bool {
        let scatter = self.core.requests[parent].scatter_mut();
        let Some(mut scan) = scatter.scan.take() else { return false };
        let parts = std::mem::take(&mut scatter.parts);
        let next = scan.receive_round(&self.backend, parts.iter().map(|part| self.core.requests[*part].body()));
        parts.into_iter().for_each(|part| self.core.requests.free(part));
        let request = &self.core.requests[parent];
        match next {
            Next::Round(pages) if request.delivery.awaited && !request.deadline.has_passed(self.core.env.now()) => {
                self.request_pages(parent, scan, pages);
            }
            Next::Round(_) | Next::Reply => self.finish_scan(parent, &scan),
            Next::Error(reply) => {
                self.core.requests[parent].answer = Answer::Plain;
                self.core.answer_later(parent, reply);
            }
        }
        true
    }

    fn request_pages(&mut self, parent: RequestKey, mut scan: Box<Scan>, pages: usize) {
        let starts = std::iter::successors(Some(scan.cursor), |cursor| self.backend.next_range(*cursor));
        let (mut locations, mut requests) = (Vec::new(), Vec::new());
        for start in starts.take(pages) {
            let Some((location, cursor)) = self.backend.page_at(start) else { break };
            locations.push(location);
            requests.push(scan.request(cursor));
            scan.starts.push(start);
        }
        if locations.is_empty() {
            return self.finish_scan(parent, &scan);
        }
        let (spec, mut deadline) = (scan.spec, self.core.requests[parent].deadline);
        if scan.pages > 0 {
            deadline.shorten(self.core.env.now(), LATER_PAGE_DEADLINE);
        }
        self.core.requests[parent].scatter_mut().scan = Some(scan);
        self.scatter(parent, spec, locations, |at, part| {
            part.fill(&requests[at], None);
            part.deadline.end_with(deadline);
            part.class = CommandClass::Read;
            if let Some(level) = B::READ_LEVEL {
                part.require_level(level);
            }
        });
    }

    fn finish_scan(&mut self, parent: RequestKey, scan: &Scan) {
        let mut reply = self.core.clients.take_buffer();
        scan.write_reply(&mut reply);
        self.core.requests[parent].answer = Answer::Plain;
        self.core.answer_later(parent, reply);
    }
}
