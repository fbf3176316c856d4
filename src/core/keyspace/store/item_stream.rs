//! A stream of length-prefixed items that may be split at any byte: `u32 length | bytes`, little endian. Snapshots use it for all state
//! other than slots.

const LENGTH_BYTES: usize = 4;

/// Produces encoded items one at a time.
pub trait ItemSource {
    /// Appends the next item. Returns false if none is left.
    fn fill(&mut self, item: &mut Vec<u8>) -> bool;
}

/// Serializes an item source in pieces of bounded size.
#[derive(Clone, Debug)]
pub struct ItemPieces<S> {
    source: S,
    /// The current item, of which `written` bytes have been emitted.
    item: Vec<u8>,
    written: usize,
}

impl<S: ItemSource> ItemPieces<S> {
    pub const fn new(source: S) -> Self {
        Self { source, item: Vec::new(), written: 0 }
    }

    /// Appends between one and `room` bytes of the stream. Returns false if nothing was left.
    pub fn write(&mut self, room: usize, out: &mut Vec<u8>) -> bool {
        let mut room = room.max(1);
        let mut wrote = false;
        while room > 0 {
            if self.written == self.item.len() && !self.next_item() {
                return wrote;
            }
            let end = self.item.len().min(self.written + room);
            out.extend_from_slice(&self.item[self.written..end]);
            room -= end - self.written;
            self.written = end;
            wrote = true;
        }
        wrote
    }

    fn next_item(&mut self) -> bool {
        self.item.clear();
        self.written = 0;
        self.item.extend_from_slice(&[0; LENGTH_BYTES]);
        if !self.source.fill(&mut self.item) {
            self.item.clear();
            return false;
        }
        let length = (self.item.len() - LENGTH_BYTES) as u32;
        self.item[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        true
    }
}

/// Reassembles items from pieces of the stream.
#[derive(Debug, Default)]
pub struct ItemReader {
    rest: Vec<u8>,
}

impl ItemReader {
    /// Consumes the next bytes, and passes each complete item to `take`.
    pub fn push(
        &mut self,
        bytes: &[u8],
        mut take: impl FnMut(&[u8]) -> Result<(), &'static str>,
    ) -> Result<(), &'static str> {
        self.rest.extend_from_slice(bytes);
        let rest = std::mem::take(&mut self.rest);
        let mut at = 0;
        while let Some((head, more)) = rest[at..].split_first_chunk::<LENGTH_BYTES>() {
            let length = u32::from_le_bytes(*head) as usize;
            let Some(item) = more.get(..length) else { break };
            take(item)?;
            at += LENGTH_BYTES + length;
        }
        self.rest = rest;
        self.rest.drain(..at);
        Ok(())
    }

    /// Whether an incomplete item is buffered.
    pub const fn is_cut(&self) -> bool {
        !self.rest.is_empty()
    }
}
