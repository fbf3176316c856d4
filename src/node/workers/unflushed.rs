//! The frames that an engine has encoded for one connection in this turn.

use super::Outlet;
use super::outlet::CHUNK_BYTES;

/// A larger buffer is freed by [`Unflushed::tidy`], because every engine has one for every connection.
const KEEP_BYTES_MAX: usize = 16 << 10;

/// Invariant: each buffer ends with a whole frame.
#[derive(Default)]
pub(super) struct Unflushed {
    /// Large buffers are set aside, because growing them would copy their replies again.
    full: Vec<Vec<u8>>,
    full_bytes: usize,
    last: Vec<u8>,
}

impl Unflushed {
    pub const fn len(&self) -> usize {
        self.full_bytes + self.last.len()
    }

    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The buffer to which the next frames are appended.
    #[inline]
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        if self.last.len() >= CHUNK_BYTES {
            self.full_bytes += self.last.len();
            self.full.push(std::mem::take(&mut self.last));
        }
        &mut self.last
    }

    pub fn flush(&mut self, outlet: &Outlet, is_marked: bool) {
        outlet.append(self.full.iter_mut().chain([&mut self.last]), is_marked);
        self.full.clear();
        self.full_bytes = 0;
    }

    pub fn tidy(&mut self) {
        if self.is_empty() && self.last.capacity() > KEEP_BYTES_MAX {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::workers::Dialect;
    use crate::topology::Level;

    #[test]
    fn large_replies_reach_the_socket_in_order_and_without_a_copy() {
        let outlet = Outlet::new(1, Dialect::Proxy, Level::NEWEST, None);
        let mut unflushed = Unflushed::default();
        let addresses = [1, 2, 3].map(|byte| {
            let buffer = unflushed.buffer();
            buffer.extend_from_slice(&vec![byte; CHUNK_BYTES]);
            buffer.as_ptr()
        });
        assert_eq!(unflushed.len(), 3 * CHUNK_BYTES);
        unflushed.flush(&outlet, false);
        assert_eq!((unflushed.len(), outlet.unsent_bytes()), (0, 3 * CHUNK_BYTES));
        for (byte, address) in (1..).zip(addresses) {
            let mut taken = Vec::new();
            outlet.take(&mut taken);
            assert_eq!((taken[0], taken.len(), taken.as_ptr()), (byte, CHUNK_BYTES, address));
        }
    }
}
