//! Cuts the bytes that a node sends into frames, and joins fragments into messages.
//!
//! Handling a frame needs the whole frontend, so the bytes and the position in them are kept outside the [`Link`] meanwhile.

use std::borrow::Cow;

use bytes::Bytes;

use super::link::Link;
use crate::net::Moment;
use crate::protocol::internal::frame::{FrameError, Kind, RawFrame, ReplyHead, split_frame};

/// While a frame beyond this size is arriving, responses may be waiting behind it.
const LONG_FRAME_BYTES: usize = 4096;

/// The position in the bytes of one read.
#[derive(Default)]
pub struct InputCursor {
    parsed: usize,
    /// Whether a frame shows that the node answers, as opposed to one that it sends unasked.
    has_response: bool,
}

/// What a fragment has completed.
pub enum Assembled {
    Nothing,
    Message(Bytes),
    /// A reply of this length, which did not fit the memory.
    SkippedReply(ReplyHead, usize),
}

impl Link {
    /// The bytes to parse: these, after any incomplete frame from the last read.
    #[inline]
    pub fn begin_input<'a>(&mut self, bytes: &'a [u8], now: Moment) -> Cow<'a, [u8]> {
        self.health.heard_anything(now);
        let mut kept = self.reader.take_input();
        if kept.is_empty() {
            return Cow::Borrowed(bytes);
        }
        kept.extend_from_slice(bytes);
        Cow::Owned(kept)
    }

    /// The next frame, or what has arrived of a long reply's fragment.
    #[inline(always)]
    pub fn next_frame<'a>(
        &mut self,
        input: &'a [u8],
        at: &mut InputCursor,
    ) -> Result<Option<RawFrame<'a>>, FrameError> {
        let rest = &input[at.parsed..];
        if rest.is_empty() {
            return Ok(None);
        }
        if let Some(frame) = self.reader.continue_fragment(rest) {
            *at = InputCursor { parsed: at.parsed + frame.consumed, has_response: true };
            return Ok(Some(frame));
        }
        if let Some(frame) = split_frame(rest)? {
            at.parsed += frame.consumed;
            at.has_response |= !matches!(frame.kind, Kind::Messages | Kind::Status);
            return Ok(Some(frame));
        }
        let frame = if rest.len() > LONG_FRAME_BYTES { self.reader.begin_fragment(rest) } else { None };
        if frame.is_some() {
            *at = InputCursor { parsed: input.len(), has_response: true };
        }
        Ok(frame)
    }

    /// Keeps what is left of the input for the next read.
    #[inline]
    pub fn end_input(&mut self, input: Cow<'_, [u8]>, at: &InputCursor, now: Moment) {
        let rest = match input {
            Cow::Borrowed(bytes) => bytes[at.parsed..].to_vec(),
            Cow::Owned(mut bytes) => {
                bytes.drain(..at.parsed);
                bytes
            }
        };
        if at.has_response || rest.len() > LONG_FRAME_BYTES {
            self.health.heard(now);
        }
        if !rest.is_empty() {
            self.flow.note_received(now);
        }
        self.reader.keep_input(rest);
    }

    /// Whether a frame is a message by itself. Otherwise it must be [assembled](Self::assemble).
    #[inline(always)]
    pub fn is_whole(&self, frame: &RawFrame<'_>) -> bool {
        frame.kind.is_urgent() || !frame.more && !self.reader.is_within_message()
    }

    pub fn assemble(&mut self, frame: RawFrame<'_>, bytes_max: usize, now: Moment) -> Result<Assembled, FrameError> {
        self.flow.note_received(now);
        let Some(message) = self.reader.gather(frame, bytes_max)? else { return Ok(Assembled::Nothing) };
        Ok(match self.reader.take_skipped() {
            Some(bytes) => Assembled::SkippedReply(ReplyHead::decode(&message)?.0, bytes),
            None => Assembled::Message(message),
        })
    }
}
