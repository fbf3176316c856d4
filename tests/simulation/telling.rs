//! Formats frames as text, for tracing a run with `PONTOON_TELL`.

use pontoon::protocol::internal::frame::{Kind, PREAMBLE, Refusal, ReplyHead, RequestHead, split_frame};
use pontoon::protocol::internal::pubsub::{FromHub, ToHub};

/// Formats the requests, replies and refusals in these bytes as text.
pub fn frames(bytes: &[u8]) -> Vec<String> {
    let mut told = Vec::new();
    let mut rest = if bytes.starts_with(&PREAMBLE) { &bytes[PREAMBLE.len()..] } else { bytes };
    while let Ok(Some(frame)) = split_frame(rest) {
        rest = &rest[frame.consumed..];
        match frame.kind {
            Kind::Request => told.extend(
                RequestHead::decode(frame.payload).map(|(head, body)| format!("{head:?} {}", body.escape_ascii())),
            ),
            Kind::Reply => told.extend(
                ReplyHead::decode(frame.payload).map(|(head, body)| format!("{head:?} {}", body.escape_ascii())),
            ),
            Kind::Messages => {
                told.extend(ToHub::decode(frame.payload).map(|frame| format!("{frame:?}")));
                told.extend(FromHub::decode(frame.payload).map(|frame| format!("{frame:?}")));
            }
            Kind::Refusal => told.extend(Refusal::decode(frame.payload).map(|refusal| format!("{refusal:?}"))),
            _ => {}
        }
    }
    told
}
