//! Formats frames as text, for tracing a run with `PONTOON_TELL`.

use bytes::Bytes;
use pontoon::consensus::decode_message;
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

/// Formats a Raft message about the log or a snapshot. Heartbeats and votes would drown these.
pub fn replication(bytes: &[u8]) -> Option<String> {
    let frame = split_frame(bytes).ok()?.filter(|frame| frame.kind == Kind::Raft)?;
    let (shard, encoded) = frame.payload.split_first_chunk::<8>()?;
    let message = decode_message(Bytes::copy_from_slice(encoded)).ok()?;
    let kind = format!("{:?}", message.msg_type);
    let refusal = if message.reject { format!(", rejected with hint {}", message.reject_hint) } else { String::new() };
    let (shard, count) = (u64::from_le_bytes(*shard), message.entries.len());
    (kind.contains("Append") || kind.contains("Snap")).then(|| {
        format!("{kind} of shard {shard}, term {}, index {}, {count} entries{refusal}", message.term, message.index)
    })
}
