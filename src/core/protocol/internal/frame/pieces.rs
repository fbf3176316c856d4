//! Framing: finds frame boundaries, and fragments and reassembles long messages.

use super::{FLAG_MORE, FrameError, HEADER_BYTES, Kind, PIECE_BYTES_MAX};

/// One frame, borrowed from a receive buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RawFrame<'a> {
    pub kind: Kind,
    /// Whether the message continues in the next frame of this kind.
    pub more: bool,
    pub payload: &'a [u8],
    /// How many bytes the frame takes in the buffer.
    pub consumed: usize,
}

/// A frame whose payload is passed on as it arrives, which saves collecting it first.
#[derive(Clone, Copy, Debug)]
pub struct PartialFrame {
    pub kind: Kind,
    pub more: bool,
    /// How much of the payload has not been taken yet.
    pub missing: usize,
}

impl PartialFrame {
    /// Reads a header that [`split_frame`] has accepted. Also returns the bytes after it.
    pub fn begin(buffer: &[u8]) -> Option<(Self, &[u8])> {
        let (&[length @ .., kind, flags], rest) = buffer.split_first_chunk::<HEADER_BYTES>()?;
        let missing = (u32::from_le_bytes(length) as usize).checked_sub(2)?;
        Some((Self { kind: Kind::from_byte(kind)?, more: flags & FLAG_MORE != 0, missing }, rest))
    }

    /// Takes its next bytes, as if they were a fragment of their own.
    pub fn take<'a>(&mut self, buffer: &'a [u8]) -> RawFrame<'a> {
        let consumed = self.missing.min(buffer.len());
        self.missing -= consumed;
        RawFrame { kind: self.kind, more: self.more || self.missing > 0, payload: &buffer[..consumed], consumed }
    }
}

/// Parses the first frame in `buffer`. Returns `None` if it is incomplete. An invalid header fails at once.
#[inline]
pub fn split_frame(buffer: &[u8]) -> Result<Option<RawFrame<'_>>, FrameError> {
    let Some(header) = buffer.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
    let length = u32::from_le_bytes([header[0], header[1], header[2], header[3]]) as usize;
    let kind = Kind::from_byte(header[4]).ok_or(FrameError::Kind(header[4]))?;
    if !(2..=PIECE_BYTES_MAX + 2).contains(&length) {
        return Err(FrameError::Oversized(length));
    }
    let consumed = 4 + length;
    Ok(buffer.get(HEADER_BYTES..consumed).map(|payload| RawFrame {
        kind,
        more: header[5] & FLAG_MORE != 0,
        payload,
        consumed,
    }))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WholeMessage<'a> {
    pub kind: Kind,
    /// The reassembled payload.
    pub payload: &'a [u8],
}

/// Reassembles messages from frames. Each direction of a connection has its own.
#[derive(Debug)]
pub struct Assembler {
    bytes_max: usize,
    cut: Option<Kind>,
    /// Whether the rest of the current message is dropped.
    is_skipping: bool,
    pieces: Vec<u8>,
}

impl Assembler {
    /// `bytes_max`: the longest message that is accepted.
    pub const fn new(bytes_max: usize) -> Self {
        Self { bytes_max, cut: None, is_skipping: false, pieces: Vec::new() }
    }

    /// Takes the next frame; returns the message that it completes. A message in one frame is not copied.
    pub fn push<'a>(&'a mut self, frame: RawFrame<'a>) -> Result<Option<WholeMessage<'a>>, FrameError> {
        let whole = WholeMessage { kind: frame.kind, payload: frame.payload };
        if frame.kind.is_urgent() {
            return if frame.more { Err(FrameError::Interleaved) } else { Ok(Some(whole)) };
        }
        match self.cut {
            None if !frame.more => return Ok(Some(whole)),
            Some(kind) if kind != frame.kind => return Err(FrameError::Interleaved),
            None => {
                self.pieces = Vec::new();
                self.is_skipping = false;
            }
            Some(_) => {}
        }
        if self.pieces.len() + frame.payload.len() > self.bytes_max {
            return Err(FrameError::MessageTooLong(self.bytes_max));
        }
        if !self.is_skipping {
            append_piece(&mut self.pieces, frame.payload);
        }
        self.cut = frame.more.then_some(frame.kind);
        Ok((!frame.more).then_some(WholeMessage { kind: frame.kind, payload: &self.pieces }))
    }

    /// Keeps only the start of the incomplete message, and drops the rest as it arrives.
    pub fn skip_rest(&mut self, kept_bytes: usize) {
        debug_assert!(self.cut.is_some(), "a message is incomplete");
        self.pieces = self.pieces[..kept_bytes.min(self.pieces.len())].to_vec();
        self.is_skipping = true;
    }

    /// Frees the buffer of a large message after it has been handled.
    pub fn release(&mut self) {
        if self.cut.is_none() && self.pieces.capacity() > 0 {
            self.pieces = Vec::new();
        }
    }

    /// Takes the payload of the message that was just completed from fragments, without copying it.
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.pieces)
    }
}

/// Appends a fragment to a partial message. The buffer grows eightfold so that it is rarely copied; untouched pages use no physical memory.
pub fn append_piece(kept: &mut Vec<u8>, piece: &[u8]) {
    if kept.capacity() - kept.len() < piece.len() {
        kept.reserve(7 * kept.len() + piece.len());
    }
    kept.extend_from_slice(piece);
}

/// Appends one message to `out`, fragmenting it if necessary. `write` appends the payload.
///
/// Urgent messages must fit one frame; that is the caller's invariant.
#[inline]
pub fn put_message(out: &mut Vec<u8>, kind: Kind, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0, 0, 0, 0, kind as u8, 0]);
    write(out);
    let payload_bytes = out.len() - start - HEADER_BYTES;
    if payload_bytes <= PIECE_BYTES_MAX {
        let length = (payload_bytes + 2) as u32;
        out[start..start + 4].copy_from_slice(&length.to_le_bytes());
    } else {
        fragment(out, start, kind, payload_bytes);
    }
}

/// Appends the last part of a payload. A long one gets room for its fragments' headers, so that adding them does not move it.
#[inline]
pub fn put_body(out: &mut Vec<u8>, body: &[u8]) {
    if body.len() > PIECE_BYTES_MAX {
        out.reserve(body.len() + body.len().div_ceil(PIECE_BYTES_MAX) * HEADER_BYTES);
    }
    out.extend_from_slice(body);
}

/// Splits the message at `start` into frames.
#[cold]
fn fragment(out: &mut Vec<u8>, start: usize, kind: Kind, payload_bytes: usize) {
    assert!(!kind.is_urgent(), "urgent messages are never cut");
    // Shift the fragments in place, last first, to make space for their headers. This avoids a second buffer for a large value.
    let pieces = payload_bytes.div_ceil(PIECE_BYTES_MAX);
    out.resize(out.len() + (pieces - 1) * HEADER_BYTES, 0);
    for piece in (0..pieces).rev() {
        let from = start + HEADER_BYTES + piece * PIECE_BYTES_MAX;
        let to = from + piece * HEADER_BYTES;
        let length = PIECE_BYTES_MAX.min(payload_bytes - piece * PIECE_BYTES_MAX);
        out.copy_within(from..from + length, to);
        let header = &mut out[to - HEADER_BYTES..to];
        header[..4].copy_from_slice(&((length + 2) as u32).to_le_bytes());
        header[4] = kind as u8;
        header[5] = if piece + 1 < pieces { FLAG_MORE } else { 0 };
    }
}

/// Appends a message of the form `u64 number | body`: `Catalog` (revision), `Control` and `ControlReply` (id).
pub fn put_numbered(out: &mut Vec<u8>, kind: Kind, number: u64, body: &[u8]) {
    put_message(out, kind, |out| {
        out.extend_from_slice(&number.to_le_bytes());
        put_body(out, body);
    });
}

/// Splits the payload of a message of the form `u64 number | body`.
pub fn split_numbered(payload: &[u8]) -> Result<(u64, &[u8]), FrameError> {
    let (number, body) = payload.split_first_chunk::<8>().ok_or(FrameError::Malformed("numbered"))?;
    Ok((u64::from_le_bytes(*number), body))
}
#[cfg(test)]
mod tests {
    use super::super::Heartbeat;
    use super::*;
    use crate::topology::Revision;

    fn messages(bytes: &[u8]) -> Result<Vec<(Kind, Vec<u8>)>, FrameError> {
        let mut assembler = Assembler::new(1 << 20);
        let (mut rest, mut found) = (bytes, Vec::new());
        while let Some(frame) = split_frame(rest)? {
            rest = &rest[frame.consumed..];
            found.extend(assembler.push(frame)?.map(|m| (m.kind, m.payload.to_vec())));
        }
        Ok(found)
    }

    #[test]
    fn a_long_message_is_cut_and_a_heartbeat_may_come_between() {
        let long: Vec<u8> = (0..PIECE_BYTES_MAX * 2 + 5).map(|at| (at / 3) as u8).collect();
        let mut out = Vec::new();
        put_message(&mut out, Kind::Reply, |out| out.extend_from_slice(&long));
        let first = split_frame(&out).unwrap().unwrap().consumed;
        let mut mixed = out[..first].to_vec();
        let heartbeat = Heartbeat { sequence: 3, revision: Revision(4), known: 5 };
        heartbeat.put(&mut mixed);
        mixed.extend_from_slice(&out[first..]);
        let found = messages(&mixed).unwrap();
        assert_eq!(found.iter().map(|(k, _)| *k).collect::<Vec<_>>(), [Kind::Heartbeat, Kind::Reply]);
        assert_eq!(Heartbeat::decode(&found[0].1), Ok(heartbeat));
        assert_eq!(found[1].1, long);
        let mut wrong = out[..first].to_vec();
        put_message(&mut wrong, Kind::Raft, |_| ());
        assert_eq!(messages(&wrong), Err(FrameError::Interleaved));
    }

    #[test]
    fn fragmenting_a_long_body_does_not_double_its_buffer() {
        let mut out = Vec::new();
        put_numbered(&mut out, Kind::ControlReply, 1, &vec![7; 3 * PIECE_BYTES_MAX]);
        assert_eq!(out.capacity(), out.len());
    }

    #[test]
    fn a_message_over_the_limit_and_an_unknown_kind_are_errors() {
        let mut out = Vec::new();
        put_message(&mut out, Kind::Request, |out| out.resize(out.len() + (1 << 20) + 1, 0));
        assert_eq!(messages(&out), Err(FrameError::MessageTooLong(1 << 20)));
        assert_eq!(messages(&[9, 0, 0, 0, 200, 0]), Err(FrameError::Kind(200)));
        assert_eq!(messages(&[255, 255, 255, 255, 16, 0]), Err(FrameError::Oversized(u32::MAX as usize)));
    }
}
