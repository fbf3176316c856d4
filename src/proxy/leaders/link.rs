//! The state of each node connection, and its output buffer.

use std::ops::{Index, IndexMut};
use std::time::Duration;

use bytes::Bytes;

use super::addresses::LinkAddress;
use super::flow::Flow;
use super::frame_reader::FrameReader;
use super::health::Health;
use super::hub::HubLink;
use super::last_status::LastStatus;
use super::rest::LinkRest;
use super::reverts::NodeHistory;
use super::roster::CachedRoster;
use crate::protocol::internal::frame::{FLAG_MORE, Kind, PIECE_BYTES_MAX, RequestHead, put_message};
use crate::protocol::reports::memory::MemoryReport;
use crate::proxy::clients::Outbox;
use crate::proxy::process::{COPY_BYTES_MAX, NodeIndex};
use crate::topology::{ClusterId, Level, Revision};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Closed,
    /// Our `Hello` is queued or sent, and the node has not answered yet.
    Greeting,
    /// The node may have been [reverted](super::reverts). Only heartbeats are sent.
    SetAside,
    /// Requests may be sent.
    Open,
}

#[derive(Debug)]
pub struct Link {
    pub stage: Stage,
    /// The failure detector for the node.
    pub health: Health,
    pub rest: LinkRest,
    pub outbox: Outbox,
    /// Whether it is busy with bulk data.
    pub flow: Flow,
    /// Whether it is on the list of links with output to send.
    dirty: bool,
    /// The cluster that the node named in its last handshake.
    pub cluster: Option<ClusterId>,
    pub history: NodeHistory,
    /// The last reported status of the node's replicas.
    pub last_status: LastStatus,
    /// The routing table's `doubts` counter when that status was last merged.
    pub merged_at: Option<u64>,
    /// Whether it is draining: it closes once its in-flight requests are answered, because the node moved or was removed.
    pub leaving: bool,
    pub address: LinkAddress,
    /// The feature level that the node supports.
    pub level: Level,
    /// The catalog revision that the node last reported.
    pub revision: Revision,
    /// The number of the last memory poll that the node answered, and its report.
    pub memory: (u64, MemoryReport),
    /// The proxies that are connected to the node.
    pub roster: CachedRoster,
    pub hub: HubLink,
    /// Whether a refused handshake was logged since the last success.
    pub has_logged_refusal: bool,
    /// Whether it was sent the newest load report.
    pub has_load_report: bool,
    /// The digest of the list of indexes that it was last sent.
    pub told_indexes: u64,
    pub reader: FrameReader,
}

impl Link {
    pub fn new(health: Health) -> Self {
        Self {
            stage: Stage::Closed,
            health,
            outbox: Outbox::default(),
            flow: Flow::default(),
            rest: LinkRest::default(),
            dirty: false,
            roster: CachedRoster::default(),
            cluster: None,
            history: NodeHistory::default(),
            last_status: LastStatus::default(),
            merged_at: None,
            leaving: false,
            address: LinkAddress::default(),
            level: Level::OLDEST,
            revision: Revision(0),
            memory: Default::default(),
            hub: HubLink::default(),
            has_logged_refusal: false,
            has_load_report: false,
            told_indexes: 0,
            reader: FrameReader::default(),
        }
    }

    #[inline]
    pub fn is_open(&self) -> bool {
        self.stage == Stage::Open
    }

    /// Clears the state of the current connection.
    pub fn reset(&mut self) {
        self.stage = Stage::Closed;
        self.leaving = false;
        self.has_load_report = false;
        self.outbox.clear();
        self.flow = Flow::default();
        self.revision = Revision(0);
        self.last_status = LastStatus::default();
        self.merged_at = None;
        self.roster = CachedRoster::default();
        self.reader = FrameReader::default();
    }

    /// Appends a request to the output buffer.
    pub fn put_request(&mut self, head: &RequestHead, body: &[u8], large: Option<&Bytes>) {
        self.rest.note_use();
        match large {
            Some(large) if large.len() > COPY_BYTES_MAX => self.put_large(head, large),
            _ => self.outbox.put_with(|out| {
                put_message(out, Kind::Request, |out| {
                    head.encode(out);
                    out.extend_from_slice(body);
                });
            }),
        }
    }

    fn put_large(&mut self, head: &RequestHead, body: &Bytes) {
        let mut at = 0;
        let mut room = PIECE_BYTES_MAX - head.encoded_bytes();
        loop {
            let end = body.len().min(at + room);
            let more = end < body.len();
            let head_bytes = if at == 0 { head.encoded_bytes() } else { 0 };
            self.outbox.put_with(|out| {
                let length = (2 + head_bytes + end - at) as u32;
                out.extend_from_slice(&length.to_le_bytes());
                out.extend_from_slice(&[Kind::Request as u8, if more { FLAG_MORE } else { 0 }]);
                if at == 0 {
                    head.encode(out);
                }
            });
            self.outbox.put_shared(body.slice(at..end));
            if !more {
                return;
            }
            at = end;
            room = PIECE_BYTES_MAX;
        }
    }
}

/// A worker's connections to all nodes, and the list of those with output to send.
#[derive(Debug, Default)]
pub struct Links {
    all: Vec<Link>,
    dirty: Vec<NodeIndex>,
}

impl Links {
    pub fn push(&mut self, link: Link) {
        self.all.push(link);
    }

    pub fn nodes(&self) -> impl ExactSizeIterator<Item = NodeIndex> + Clone + use<> {
        (0..self.all.len() as u32).map(NodeIndex)
    }

    pub fn open_nodes(&self) -> impl Iterator<Item = NodeIndex> + Clone {
        self.nodes().filter(|node| self[*node].is_open())
    }

    pub fn iter(&self) -> impl Iterator<Item = &Link> {
        self.all.iter()
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Link> {
        self.all.iter_mut()
    }

    /// What a timeout adds for each round trip to the most distant node.
    pub fn round_trip(&self) -> Duration {
        self.iter().map(|link| link.health.allowance()).max().unwrap_or_default()
    }

    /// A link whose output is about to be appended to.
    #[inline]
    pub fn for_output(&mut self, node: NodeIndex) -> &mut Link {
        let link = &mut self.all[node.at()];
        if !link.dirty {
            link.dirty = true;
            self.dirty.push(node);
        }
        link
    }

    pub fn send(&mut self, node: NodeIndex, write: impl FnOnce(&mut Vec<u8>)) {
        self.for_output(node).outbox.put_with(write);
    }

    /// Sends to all connected nodes.
    pub fn broadcast(&mut self, write: impl Fn(&mut Vec<u8>)) {
        for node in self.nodes() {
            if self[node].is_open() {
                self.send(node, &write);
            }
        }
    }

    pub const fn has_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    pub fn take_dirty(&mut self) -> Vec<NodeIndex> {
        let list = std::mem::take(&mut self.dirty);
        list.iter().for_each(|node| self[*node].dirty = false);
        list
    }

    pub fn reuse_dirty(&mut self, mut list: Vec<NodeIndex>) {
        if self.dirty.is_empty() {
            list.clear();
            self.dirty = list;
        }
    }
}

impl Index<NodeIndex> for Links {
    type Output = Link;

    #[inline]
    fn index(&self, node: NodeIndex) -> &Link {
        &self.all[node.at()]
    }
}

impl IndexMut<NodeIndex> for Links {
    #[inline]
    fn index_mut(&mut self, node: NodeIndex) -> &mut Link {
        &mut self.all[node.at()]
    }
}
