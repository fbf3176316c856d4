//! Buffering of partially received messages.

use crate::proxy::process::COPY_BYTES_MAX;

/// The buffer grows by at most this multiple of the bytes received so far.
const ROOM_FOR_MORE: usize = 32;
/// Spare capacity beyond the missing bytes, so that a read that completes the message is short, which shows that the socket is drained.
const ROOM_BEHIND_BYTES: usize = 64;

/// Reserves space after the received part of a large message of at least `wanted` bytes, so that the rest is read in place without a copy.
/// Returns `None` if little is missing. Memory grows with the bytes actually received, whatever length the message claims.
#[inline]
pub fn room_behind(kept: &mut Vec<u8>, wanted: usize) -> Option<&mut Vec<u8>> {
    let missing = wanted.saturating_sub(kept.len());
    if missing <= COPY_BYTES_MAX || kept.is_empty() {
        return None;
    }
    // Grow only when the spare capacity is used up: after a reallocation, all moved memory counts as used.
    if kept.capacity() - kept.len() < COPY_BYTES_MAX {
        kept.reserve_exact(missing.min(kept.len().saturating_mul(ROOM_FOR_MORE)) + ROOM_BEHIND_BYTES);
    }
    Some(kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_room_for_what_is_missing_of_a_large_message_alone() {
        assert_eq!(room_behind(&mut Vec::new(), 1 << 20), None, "nothing came");
        assert_eq!(room_behind(&mut vec![b'x'; 100], 100 + COPY_BYTES_MAX), None, "little is missing");
        let mut kept = vec![b'x'; 4096];
        let room = room_behind(&mut kept, 100_000).map(|kept| kept.capacity() - kept.len());
        assert_eq!(room, Some(100_000 - 4096 + ROOM_BEHIND_BYTES));
        assert_eq!(kept, [b'x'; 4096]);
    }

    #[test]
    fn whoever_claims_much_and_sends_little_gets_little_memory() {
        let mut kept = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$536870912\r\n".to_vec();
        let came = kept.len();
        room_behind(&mut kept, 536_870_912).unwrap();
        assert!(kept.capacity() <= came * (ROOM_FOR_MORE + 1) + ROOM_BEHIND_BYTES);
        let mut kept = vec![b'x'; 100_000];
        let capacity = room_behind(&mut kept, 536_870_912).unwrap().capacity();
        kept.extend([b'x'; COPY_BYTES_MAX]);
        assert_eq!(room_behind(&mut kept, 536_870_912).unwrap().capacity(), capacity, "there is room left");
    }
}
