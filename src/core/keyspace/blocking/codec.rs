//! Encodes blocked clients and the reply cache as one byte stream, for snapshots.
//!
//! [Items](crate::keyspace::store::item_stream), each `u8 what | fields`:
//!
//! | what | fields |
//! | --- | --- |
//! | forgotten | `u64 log time` until which sessions were forgotten; first |
//! | session | session, `u64 low`, `u64 log time` of its last activity, `u64` latest first-sent time |
//! | answer | session, `u64 sequence`, `u16 slot` or 65535 for none, `u8` 0 for gone, 1 for a reply or (from level 6 on) 2 for a transient one, the reply |
//! | waiter | session, `u64 sequence`, `u8` [mode](Waiter::mode), the request |
//! | attached waiter | as a waiter, with its `u32` [connection](WaiterLink) before the mode; from level 2 on |
//! | detached waiter | as a waiter; from level 2 on |
//!
//! Waiters are stored in queue order. Their keys and awaited type are derived from the request.

use std::sync::Arc;

use super::BlockedClients;
use super::waiting::{WaitQueues, Waiter};
use crate::keyspace::entry::WaiterLink;
use crate::keyspace::reply_cache::{CacheItem, CachedAnswer, Cursor, FrozenReplyCache, Kept, Reply, ReplyCache};
use crate::keyspace::store::fields::Fields;
use crate::keyspace::store::item_stream::{ItemPieces, ItemReader, ItemSource};
use crate::planted::{self, Bug};
use crate::protocol::wire::Wire;
use crate::topology::{Slot, WriteId};

const SESSION: u8 = 1;
const ANSWER: u8 = 2;
const WAITER: u8 = 3;
const FORGOTTEN: u8 = 4;
const ATTACHED: u8 = 5;
const DETACHED: u8 = 6;
const NO_SLOT: u16 = u16::MAX;

/// The blocked clients and reply cache at one log position, as bytes.
pub type BlockedPieces = ItemPieces<FrozenBlocked>;

/// The blocked clients and reply cache at one log position, as items.
#[derive(Clone, Debug)]
pub struct FrozenBlocked {
    waiting: Arc<WaitQueues>,
    reply_cache: FrozenReplyCache,
    at: Place,
}

/// The last item produced.
#[derive(Clone, Copy, Debug)]
enum Place {
    Start,
    ReplyCache(Cursor),
    Waiter(Option<u64>),
}

impl BlockedClients {
    /// Takes a point-in-time copy as a lazily encoded stream.
    pub fn freeze(&self, reply_cache: FrozenReplyCache) -> BlockedPieces {
        let waiting = Arc::clone(&self.waiting);
        ItemPieces::new(FrozenBlocked { waiting, reply_cache, at: Place::Start })
    }
}

impl ItemSource for FrozenBlocked {
    fn fill(&mut self, item: &mut Vec<u8>) -> bool {
        if let Place::Start = self.at {
            self.at = Place::ReplyCache(Cursor::default());
            item.push(FORGOTTEN);
            self.reply_cache.forgotten_until().put(item);
            return true;
        }
        if let Place::ReplyCache(mut cursor) = self.at {
            let next = self.reply_cache.next(&mut cursor);
            self.at = Place::ReplyCache(cursor);
            match next {
                Some(CacheItem::Session(session, known)) => {
                    put_id(item, SESSION, WriteId { session, sequence: known.low });
                    known.heard.put(item);
                    known.born.put(item);
                    return true;
                }
                Some(CacheItem::Reply(session, kept)) => {
                    put_id(item, ANSWER, WriteId { session, sequence: kept.sequence });
                    kept.slot.map_or(NO_SLOT, Slot::number).put(item);
                    match &kept.answer {
                        CachedAnswer::Gone => item.push(0),
                        CachedAnswer::Reply(reply) => {
                            item.push(if reply.is_transient() { 2 } else { 1 });
                            item.extend_from_slice(reply);
                        }
                    }
                    return true;
                }
                None => self.at = Place::Waiter(None),
            }
        }
        let Place::Waiter(before) = self.at else { return false };
        let Some((number, waiter)) = self.waiting.waiter_after(before) else { return false };
        self.at = Place::Waiter(Some(number));
        let mut link = self.waiting.link_of(number);
        if planted::is(Bug::DetachmentNotStored) {
            link = link.or(Some(WaiterLink::UNKNOWN));
        }
        match link {
            None => put_id(item, DETACHED, waiter.id),
            Some(WaiterLink::UNKNOWN) => put_id(item, WAITER, waiter.id),
            Some(link) => {
                put_id(item, ATTACHED, waiter.id);
                link.0.put(item);
            }
        }
        item.push(waiter.mode());
        item.extend_from_slice(&waiter.request);
        true
    }
}

fn put_id(out: &mut Vec<u8>, what: u8, id: WriteId) {
    out.push(what);
    id.put(out);
}

/// Rebuilds the state from its stream, which must arrive in order but may be split anywhere.
#[derive(Debug, Default)]
pub struct BlockedLoader {
    items: ItemReader,
    waiting: WaitQueues,
    reply_cache: ReplyCache,
}

impl BlockedLoader {
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), &'static str> {
        let mut items = std::mem::take(&mut self.items);
        items.push(bytes, |item| self.take(item))?;
        self.items = items;
        Ok(())
    }

    pub fn finish(self) -> Result<(BlockedClients, ReplyCache), &'static str> {
        if self.items.is_cut() {
            return Err("a truncated blocked client");
        }
        Ok((BlockedClients { waiting: Arc::new(self.waiting), ..BlockedClients::default() }, self.reply_cache))
    }

    fn take(&mut self, item: &[u8]) -> Result<(), &'static str> {
        let mut fields = Fields(item);
        let [what] = fields.array()?;
        if what == FORGOTTEN {
            self.reply_cache.load_forgotten_until(fields.get()?);
            return fields.end();
        }
        let id: WriteId = fields.get()?;
        match what {
            SESSION => {
                self.reply_cache.load_session(id.session, id.sequence, fields.get()?, fields.get()?);
                fields.end()
            }
            ANSWER => {
                let slot = match fields.get()? {
                    NO_SLOT => None,
                    number => Some(Slot::new(number).ok_or("no such slot")?),
                };
                let answer = match (fields.array()?, fields.0) {
                    ([0], []) => CachedAnswer::Gone,
                    ([1], reply) => CachedAnswer::Reply(Reply::new(reply)),
                    ([2], reply) => CachedAnswer::Reply(Reply::transient(reply)),
                    _ => return Err("an answer of unknown form"),
                };
                self.reply_cache.load_reply(id.session, Kept { sequence: id.sequence, slot, answer })
            }
            WAITER => self.wait(id, Some(WaiterLink::UNKNOWN), fields),
            ATTACHED => self.wait(id, Some(WaiterLink(fields.get()?)), fields),
            DETACHED => self.wait(id, None, fields),
            _ => Err("neither a session nor an answer nor a blocked client"),
        }
    }

    fn wait(&mut self, id: WriteId, link: Option<WaiterLink>, mut fields: Fields<'_>) -> Result<(), &'static str> {
        let [mode] = fields.array()?;
        if self.waiting.contains(id) {
            return Err("a duplicate blocked client");
        }
        self.waiting.add(Waiter::of(id, mode, fields.0)?, link);
        Ok(())
    }
}
