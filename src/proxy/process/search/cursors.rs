//! The rows that clients have yet to read with `FT.CURSOR`. Any connection of the same user to this proxy may read them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use crate::net::{Moment, lock};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::search::{CursorOptions, Definition, ResultRows, SearchResult, Weigh, errors};
use crate::random::Random;
use crate::topology::slot::redis_cluster_slot;

/// JavaScript clients read an ID as a double.
const ID_BITS: u32 = f64::MANTISSA_DIGITS;
/// What each cursor counts as in addition to its rows. It also bounds their number, and so the time to expire them.
const CURSOR_BYTES: usize = 4 << 10;

#[derive(Debug)]
pub struct Cursor {
    pub user: String,
    /// The user's rights are checked again at each read.
    pub definition: Arc<Definition>,
    pub rows: ResultRows,
    pub options: CursorOptions,
    pub used_at: Moment,
}

impl Cursor {
    /// Endless random IDs. go-redis's cluster client routes `FT.CURSOR` by the slot of the ID, so they are in `slots`.
    pub fn ids(slots: Option<RangeInclusive<usize>>, random: &mut Random) -> impl Iterator<Item = u64> {
        let slot_of = |id: u64| usize::from(redis_cluster_slot(id.to_string().as_bytes()));
        std::iter::repeat_with(|| random.next() >> (u64::BITS - ID_BITS))
            .filter(move |id| *id != 0 && slots.as_ref().is_none_or(|slots| slots.contains(&slot_of(*id))))
    }

    fn bytes(&self) -> usize {
        CURSOR_BYTES + self.rows.heap_bytes()
    }

    /// As in Redis, it ends only with a page that is not full.
    const fn outlasts_next_page(&self) -> bool {
        self.rows.left() >= self.options.count
    }

    /// Returns whether it stays open.
    fn write_page(&mut self, id: u64, reply: &mut ReplyWriter<'_>) -> bool {
        let stays = self.outlasts_next_page();
        reply.array(2);
        self.rows.write_next(self.options.count, reply);
        reply.integer(if stays { id as i64 } else { 0 });
        stays
    }
}

#[derive(Debug, Default)]
pub struct Cursors {
    by_id: Mutex<BTreeMap<u64, Cursor>>,
    /// It changes only under the lock.
    bytes: AtomicUsize,
}

impl Cursors {
    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Writes the first page, and keeps the rest unless all cursors would then exceed `bytes_max`.
    pub fn open(
        &self,
        mut cursor: Cursor,
        bytes_max: usize,
        mut ids: impl Iterator<Item = u64>,
        reply: &mut ReplyWriter<'_>,
    ) -> SearchResult {
        let mut by_id = lock(&self.by_id);
        if cursor.outlasts_next_page() && self.bytes() + cursor.bytes() > bytes_max {
            return Err(errors::CURSORS_FULL.into());
        }

        let id = ids.find(|id| !by_id.contains_key(id)).expect("the IDs never end");
        if cursor.write_page(id, reply) {
            self.bytes.fetch_add(cursor.bytes(), Relaxed);
            by_id.insert(id, cursor);
        }
        Ok(())
    }

    /// The index of a user's cursor.
    pub fn definition_of(&self, id: u64, user: &str) -> SearchResult<Arc<Definition>> {
        Ok(Arc::clone(
            &lock(&self.by_id).get(&id).filter(|cursor| cursor.user == user).ok_or(errors::NO_CURSOR)?.definition,
        ))
    }

    pub fn read(&self, id: u64, options: &[&[u8]], now: Moment, reply: &mut ReplyWriter<'_>) -> SearchResult {
        let mut by_id = lock(&self.by_id);
        let cursor = by_id.get_mut(&id).ok_or(errors::NO_CURSOR)?;
        cursor.options = cursor.options.with(options)?;
        cursor.used_at = now;
        if !cursor.write_page(id, reply) {
            self.release(by_id.remove(&id));
        }
        Ok(())
    }

    pub fn delete(&self, id: u64) {
        self.release(lock(&self.by_id).remove(&id));
    }

    pub fn expire(&self, now: Moment) {
        if self.bytes() > 0 {
            self.release(
                lock(&self.by_id)
                    .extract_if(.., |_, it| now >= it.used_at + it.options.idle_max)
                    .map(|(_, cursor)| cursor),
            );
        }
    }

    fn release(&self, cursors: impl IntoIterator<Item = Cursor>) {
        self.bytes.fetch_sub(cursors.into_iter().map(|cursor| cursor.bytes()).sum(), Relaxed);
    }
}
