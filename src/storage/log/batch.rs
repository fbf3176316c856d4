//! The records of one batch of the log. They are encoded as they are added, so the buffer is written to the file as it is.

use super::format::{BATCH_LIMIT_BYTES, BatchHeader, LogRecord, UNIT_BYTES, pad};

/// A cleared batch keeps at most this much capacity.
const KEPT_ROOM_BYTES: usize = 4 << 20;

/// Records that are written atomically: after a crash, all or none are present. Create it with [`WriteBatch::new`], and reuse
/// it after [`WriteBatch::clear`].
#[derive(Clone, Debug)]
pub struct WriteBatch {
    /// Space for the header, then the records. The padding is present only while the batch is being written.
    buffer: Vec<u8>,
    makes_room: bool,
}

impl Default for WriteBatch {
    fn default() -> Self {
        Self { buffer: vec![0; UNIT_BYTES], makes_room: false }
    }
}

impl WriteBatch {
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds an entry of a group's log. It follows the group's last entry, or replaces all from its index on.
    pub fn entry(&mut self, group: u64, index: u64, term: u64, kind: u8, payload: &[u8]) {
        // Reserve space for the padding too, so that adding it does not reallocate a large entry.
        self.buffer.reserve(payload.len() + 2 * UNIT_BYTES);
        LogRecord::Entry { group, index, term, kind, payload }.encode(&mut self.buffer);
    }

    /// Adds a part of a long entry's payload. Its pieces come in order, in any number of batches, and have no effect until they are joined.
    pub fn piece(&mut self, group: u64, number: u64, offset: u64, payload: &[u8]) {
        self.buffer.reserve(payload.len() + 2 * UNIT_BYTES);
        LogRecord::Piece { group, number, offset, payload }.encode(&mut self.buffer);
    }

    /// Like [`Self::entry`], for a payload of `bytes` that is in the pieces with this number.
    pub fn join(&mut self, group: u64, index: u64, term: u64, kind: u8, (number, bytes): (u64, u64)) {
        LogRecord::Join { group, index, term, kind, number, bytes }.encode(&mut self.buffer);
    }

    /// Sets a group's state; the latest wins.
    pub fn state(&mut self, group: u64, state: &[u8]) {
        LogRecord::State { group, state }.encode(&mut self.buffer);
    }

    /// Discards the group's entries up to this position, because a durable snapshot covers them. Later entries stay.
    pub fn compact(&mut self, group: u64, index: u64, term: u64) {
        LogRecord::Compact { group, index, term }.encode(&mut self.buffer);
    }

    /// Discards all of the group's entries, including later ones, and restarts its log after this position. Used for a new group,
    /// and after installing a leader's snapshot.
    pub fn reset(&mut self, group: u64, index: u64, term: u64) {
        LogRecord::Reset { group, index, term }.encode(&mut self.buffer);
    }

    /// Discards all entries and the state of a destroyed group.
    pub fn forget(&mut self, group: u64) {
        LogRecord::Forget { group }.encode(&mut self.buffer);
    }

    /// Adds the records of another batch, unless the result would be too large to write. Returns whether it did.
    pub fn append(&mut self, other: &Self) -> bool {
        let fits = self.buffer.len() + other.len() <= BATCH_LIMIT_BYTES;
        if fits {
            self.buffer.extend_from_slice(&other.buffer[UNIT_BYTES..]);
            self.makes_room |= other.makes_room;
        }
        fits
    }

    /// Requests that the log free all unneeded space, because the disk is nearly full.
    pub const fn make_room(&mut self) {
        self.makes_room = true;
    }

    /// Whether the batch requests that unneeded space be freed.
    pub const fn makes_room(&self) -> bool {
        self.makes_room
    }

    /// Removes all records. Keeps the capacity, unless it is unusually large.
    pub fn clear(&mut self) {
        self.makes_room = false;
        self.buffer.truncate(UNIT_BYTES);
        self.buffer.shrink_to(KEPT_ROOM_BYTES);
    }

    pub fn is_empty(&self) -> bool {
        self.buffer.len() == UNIT_BYTES
    }

    /// The length of the records in bytes.
    pub fn len(&self) -> usize {
        self.buffer.len() - UNIT_BYTES
    }

    pub(super) fn is_past_limit(&self) -> bool {
        self.buffer.len() > BATCH_LIMIT_BYTES
    }

    pub(super) fn records(&self) -> Records<'_> {
        Records { rest: &self.buffer[UNIT_BYTES..] }
    }

    /// Fills in the header's body length and checksum, and passes the framed batch to `write`.
    pub(super) fn framed<T>(&mut self, mut header: BatchHeader, salt: u64, write: impl FnOnce(&[u8]) -> T) -> T {
        let end = self.buffer.len();
        header.body_bytes = u32::try_from(end - UNIT_BYTES).expect("within the limit of a batch");
        pad(&mut self.buffer);
        header.body_checksum = crc32fast::hash(&self.buffer[UNIT_BYTES..]);
        self.buffer[..UNIT_BYTES].copy_from_slice(&header.encode(salt));
        let outcome = write(&self.buffer);
        self.buffer.truncate(end);
        outcome
    }
}

/// Iterates over the records of a body. Stops early at a malformed record, leaving [`Records::is_whole`] false.
pub(super) struct Records<'a> {
    rest: &'a [u8],
}

impl<'a> Records<'a> {
    pub(super) fn of(body: &'a [u8]) -> Self {
        Self { rest: body }
    }

    /// Whether the whole body has been consumed.
    pub(super) fn is_whole(&self) -> bool {
        self.rest.is_empty()
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = LogRecord<'a>;

    fn next(&mut self) -> Option<LogRecord<'a>> {
        let (record, rest) = LogRecord::decode(self.rest)?;
        self.rest = rest;
        Some(record)
    }
}
