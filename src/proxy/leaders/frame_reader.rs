//! The input of a node connection: an incomplete frame, and the reassembly of a fragmented message.
//!
//! A reply goes to its client only when it is complete, so losing the node connection in the middle costs a retry, not the client's
//! connection. The reassembly buffer starts with room for one fragment, and grows only with the bytes actually received.

use bytes::Bytes;

use crate::protocol::internal::frame::{
    FrameError, HEADER_BYTES, Kind, PIECE_BYTES_MAX, PartialFrame, RawFrame, ReplyHead,
};
use crate::proxy::process::COPY_BYTES_MAX;

#[derive(Debug, Default)]
pub struct FrameReader {
    /// The start of an incomplete frame.
    input: Vec<u8>,
    /// The fragment of a long reply that is arriving. `input` is empty meanwhile.
    partial: Option<PartialFrame>,
    /// The fragments of an incomplete message so far.
    message: Option<(Kind, Vec<u8>)>,
    /// How much of that message was dropped, if it is a reply that does not fit the memory.
    skipped_bytes: Option<usize>,
}

impl FrameReader {
    /// Takes the buffered bytes of an incomplete frame.
    pub fn take_input(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.input)
    }

    /// Buffers the bytes of an incomplete frame.
    pub fn keep_input(&mut self, mut bytes: Vec<u8>) {
        debug_assert!(bytes.len() < HEADER_BYTES + PIECE_BYTES_MAX, "a complete frame was left");
        debug_assert!(bytes.is_empty() || self.partial.is_none(), "a fragment's bytes were left");
        if let Some((frame, arrived)) = PartialFrame::begin(&bytes) {
            bytes.reserve(frame.missing - arrived.len());
        }
        self.input = bytes;
    }

    /// If this incomplete frame is a fragment of a reply, returns what has arrived. The rest then comes from [`Self::continue_fragment`].
    pub fn begin_fragment<'a>(&mut self, bytes: &'a [u8]) -> Option<RawFrame<'a>> {
        let (frame, arrived) = PartialFrame::begin(bytes)?;
        self.partial =
            Some(frame).filter(|frame| frame.kind == Kind::Reply && (frame.more || self.is_within_message()));
        self.continue_fragment(arrived)
    }

    #[inline]
    pub fn continue_fragment<'a>(&mut self, bytes: &'a [u8]) -> Option<RawFrame<'a>> {
        let frame = self.partial.as_mut()?.take(bytes);
        self.partial.take_if(|partial| partial.missing == 0);
        Some(frame)
    }

    /// Adds a frame to a fragmented message, and returns the message once it is complete.
    pub fn gather(&mut self, frame: RawFrame<'_>, bytes_max: usize) -> Result<Option<Bytes>, FrameError> {
        let (kind, pieces) =
            self.message.get_or_insert_with(|| (frame.kind, Vec::with_capacity(PIECE_BYTES_MAX + COPY_BYTES_MAX)));
        if *kind != frame.kind {
            return Err(FrameError::Interleaved);
        }
        if pieces.len() + frame.payload.len() > bytes_max {
            return Err(FrameError::MessageTooLong(bytes_max));
        }
        match &mut self.skipped_bytes {
            Some(skipped) => *skipped += frame.payload.len(),
            None => pieces.extend_from_slice(frame.payload),
        }
        if frame.more { Ok(None) } else { Ok(self.message.take().map(|(_, pieces)| Bytes::from(pieces))) }
    }

    /// The ID of the request whose reply is partly received, and the bytes received so far.
    pub fn arriving_reply(&self) -> Option<(u64, usize)> {
        let (_, pieces) = self.message.as_ref().filter(|(kind, _)| *kind == Kind::Reply)?;
        ReplyHead::decode(pieces).ok().map(|(head, body)| (head.id, body.len() + self.skipped_bytes.unwrap_or(0)))
    }

    pub fn gathered_bytes(&self) -> usize {
        self.message.as_ref().map_or(0, |(_, pieces)| pieces.len())
    }

    /// Keeps only the head of the reply that is [arriving](Self::arriving_reply).
    pub fn skip_reply(&mut self) {
        if let Some((_, pieces)) = &mut self.message
            && let Ok((_, body)) = ReplyHead::decode(pieces)
        {
            *self.skipped_bytes.get_or_insert(0) += body.len();
            *pieces = pieces[..pieces.len() - body.len()].to_vec();
        }
    }

    /// The length of the reply that has just ended, if it was skipped.
    pub const fn take_skipped(&mut self) -> Option<usize> {
        self.skipped_bytes.take()
    }

    /// Whether a message is partly received.
    pub const fn is_within_message(&self) -> bool {
        self.message.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::internal::frame::{REPLY_HEAD_BYTES, put_message, split_frame};
    use crate::topology::LogIndex;

    const ID: u64 = 7;

    fn reply(body: &[u8]) -> Vec<u8> {
        let mut payload = Vec::new();
        ReplyHead { id: ID, index: LogIndex(1) }.encode(&mut payload);
        payload.extend_from_slice(body);
        payload
    }

    fn framed(kind: Kind, payload: &[u8]) -> Vec<u8> {
        let mut frames = Vec::new();
        put_message(&mut frames, kind, |out| out.extend_from_slice(payload));
        frames
    }

    fn fragment(payload: &[u8]) -> RawFrame<'_> {
        RawFrame { kind: Kind::Reply, more: true, payload, consumed: HEADER_BYTES + payload.len() }
    }

    #[test]
    fn a_long_reply_is_gathered_while_its_fragments_arrive() {
        let payload = reply(&Vec::from_iter((0..=250).cycle().take(PIECE_BYTES_MAX)));
        let frames = framed(Kind::Reply, &payload);
        let (start, rest) = frames.split_at(HEADER_BYTES + REPLY_HEAD_BYTES + 100);
        let mut reader = FrameReader::default();
        let first = reader.begin_fragment(start).unwrap();
        assert_eq!(reader.gather(first, usize::MAX).unwrap(), None);
        assert_eq!(reader.arriving_reply(), Some((ID, 100)));

        let second = reader.continue_fragment(rest).unwrap();
        let rest = &rest[second.consumed..];
        assert_eq!(reader.gather(second, usize::MAX).unwrap(), None);
        assert!(reader.continue_fragment(rest).is_none());
        let last = split_frame(rest).unwrap().unwrap();
        assert!(reader.gather(last, usize::MAX).unwrap().unwrap() == payload);
        assert!(!reader.is_within_message());
        assert_eq!(reader.take_skipped(), None);
    }

    #[test]
    fn other_incomplete_frames_are_buffered() {
        for frames in [framed(Kind::Reply, &reply(&[0; 500])), framed(Kind::Messages, &vec![0; 2 * PIECE_BYTES_MAX])] {
            let mut reader = FrameReader::default();
            assert!(reader.begin_fragment(&frames[..100]).is_none());
            reader.keep_input(frames[..100].to_vec());
            assert_eq!(reader.take_input(), frames[..100]);
            assert!(reader.take_input().is_empty());
        }
    }

    #[test]
    fn a_skipped_reply_keeps_only_its_head_and_its_length() {
        let mut reader = FrameReader::default();
        reader.gather(fragment(&reply(b"abc")), usize::MAX).unwrap();
        reader.skip_reply();
        reader.gather(fragment(b"de"), usize::MAX).unwrap();
        assert_eq!(reader.gathered_bytes(), REPLY_HEAD_BYTES);
        assert_eq!(reader.arriving_reply(), Some((ID, 5)));
        let parent = reader.gather(RawFrame { more: false, ..fragment(b"f") }, usize::MAX).unwrap();
        assert_eq!(parent.unwrap(), reply(b""));
        assert_eq!(reader.take_skipped(), Some(6));
        assert_eq!(reader.take_skipped(), None);
    }

    #[test]
    fn interleaved_and_overlong_messages_are_errors() {
        let mut reader = FrameReader::default();
        reader.gather(fragment(b"abc"), 4).unwrap();
        let other = RawFrame { kind: Kind::Messages, ..fragment(b"d") };
        assert!(matches!(reader.gather(other, 4), Err(FrameError::Interleaved)));
        assert!(matches!(reader.gather(fragment(b"de"), 4), Err(FrameError::MessageTooLong(4))));
    }
}
