//! The wire encoding of Raft messages. It replaces protobuf so that malicious input can fail but never recurse (RUSTSEC-2024-0437),
//! and so that the entries of a received message share one buffer.
//!
//! Format, little endian: fixed fields, then `u8` snapshot presence with index, term, members and data, then `u32` count of
//! entries, each `u8 kind | u64 term | u64 index | u32 length | data`.

use std::collections::VecDeque;

use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry, EntryType, Message, MessageType};

use crate::protocol::wire::Wire;

/// Bytes that are not a Raft message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed Raft message: {0}")]
pub struct CodecError(&'static str);

/// The lists of a [`ConfState`] are never longer than this.
const MEMBERS_MAX: usize = 1024;
/// Data of at least this length is shared instead of copied, where possible.
const COPIED_BYTES_MAX: usize = 16 * 1024;
/// The encoded size of an entry without data.
const ENTRY_BYTES_MIN: usize = 1 + 8 + 8 + 4;

pub fn encode_message(message: &Message, out: &mut Vec<u8>) {
    encode(message, out, |out, data| out.extend_from_slice(data));
}

/// Encodes `message` after the prefix `before`, without copying large payloads.
pub fn encode_in_parts(before: &[u8], message: &Message) -> VecDeque<Bytes> {
    let (mut parts, mut out) = (VecDeque::new(), before.to_vec());
    encode(message, &mut out, |out, data| {
        if data.len() < COPIED_BYTES_MAX {
            return out.extend_from_slice(data);
        }
        parts.extend([Bytes::from(std::mem::take(out)), data.clone()]);
    });
    if !out.is_empty() {
        parts.push_back(out.into());
    }
    parts
}

fn encode(message: &Message, out: &mut Vec<u8>, mut put_data: impl FnMut(&mut Vec<u8>, &Bytes)) {
    out.push(message.get_msg_type() as u8);
    for number in [
        message.to,
        message.from,
        message.term,
        message.log_term,
        message.index,
        message.commit,
        message.commit_term,
        message.request_snapshot,
        message.reject_hint,
        message.priority as u64,
    ] {
        number.put(out);
    }
    out.push(u8::from(message.reject));
    message.context.as_ref().put(out);
    out.push(u8::from(message.has_snapshot()));
    if message.has_snapshot() {
        let meta = message.get_snapshot().get_metadata();
        meta.index.put(out);
        meta.term.put(out);
        put_members(out, meta.get_conf_state());
        message.get_snapshot().get_data().put(out);
    }
    (message.entries.len() as u32).put(out);
    for entry in message.entries.iter() {
        out.push(entry.get_entry_type() as u8);
        entry.term.put(out);
        entry.index.put(out);
        (entry.data.len() as u32).put(out);
        put_data(out, &entry.data);
    }
}

/// Reads one message that fills `bytes`. Entries share the buffer.
///
/// # Errors
/// [`CodecError`] when anything is missing, out of range or left over.
pub fn decode_message(bytes: Bytes) -> Result<Message, CodecError> {
    let rest = &mut &bytes[..];
    let mut message = Message::default();
    message.set_msg_type(message_type(take(rest)?)?);
    message.to = take(rest)?;
    message.from = take(rest)?;
    message.term = take(rest)?;
    message.log_term = take(rest)?;
    message.index = take(rest)?;
    message.commit = take(rest)?;
    message.commit_term = take(rest)?;
    message.request_snapshot = take(rest)?;
    message.reject_hint = take(rest)?;
    message.priority = take(rest)?;
    message.reject = take_flag(rest)?;
    message.context = bytes.slice_ref(take(rest)?);
    if take_flag(rest)? {
        let meta = message.mut_snapshot().mut_metadata();
        meta.index = take(rest)?;
        meta.term = take(rest)?;
        *meta.mut_conf_state() = take_members(rest)?;
        message.mut_snapshot().set_data(bytes.slice_ref(take(rest)?));
    }
    let count = take::<u32>(rest)? as usize;
    // Bound the allocation by the actual input length, not by the claimed count.
    let mut entries = Vec::with_capacity(count.min(rest.len() / ENTRY_BYTES_MIN));
    for _ in 0..count {
        let mut entry = Entry::default();
        entry.set_entry_type(entry_type(take(rest)?).ok_or(CodecError("entry kind"))?);
        entry.term = take(rest)?;
        entry.index = take(rest)?;
        entry.data = bytes.slice_ref(take(rest)?);
        entries.push(entry);
    }
    // raft-rs assumes that a ReadIndex message has a first entry.
    let asks = matches!(message.get_msg_type(), MessageType::MsgReadIndex | MessageType::MsgReadIndexResp);
    if asks && entries.len() != 1 {
        return Err(CodecError("a ReadIndex message without its context"));
    }
    message.set_entries(entries.into());
    if rest.is_empty() { Ok(message) } else { Err(CodecError("trailing bytes")) }
}

pub(super) fn entry_type(number: u8) -> Option<EntryType> {
    [EntryType::EntryNormal, EntryType::EntryConfChange, EntryType::EntryConfChangeV2]
        .into_iter()
        .find(|kind| *kind as u8 == number)
}

/// Accepts only the types that replicas send each other. A local message type on the wire is malformed.
fn message_type(number: u8) -> Result<MessageType, CodecError> {
    use MessageType::{
        MsgAppend, MsgAppendResponse, MsgHeartbeat, MsgHeartbeatResponse, MsgReadIndex, MsgReadIndexResp,
        MsgRequestPreVote, MsgRequestPreVoteResponse, MsgRequestVote, MsgRequestVoteResponse, MsgSnapshot,
        MsgTimeoutNow,
    };
    [
        MsgAppend,
        MsgAppendResponse,
        MsgRequestVote,
        MsgRequestVoteResponse,
        MsgSnapshot,
        MsgHeartbeat,
        MsgHeartbeatResponse,
        MsgTimeoutNow,
        MsgReadIndex,
        MsgReadIndexResp,
        MsgRequestPreVote,
        MsgRequestPreVoteResponse,
    ]
    .into_iter()
    .find(|kind| *kind as u8 == number)
    .ok_or(CodecError("message kind"))
}

fn put_members(out: &mut Vec<u8>, conf: &ConfState) {
    for list in [conf.get_voters(), conf.get_learners(), conf.get_voters_outgoing(), conf.get_learners_next()] {
        (list.len() as u32).put(out);
        list.iter().for_each(|id| id.put(out));
    }
    out.push(u8::from(conf.get_auto_leave()));
}

fn take<'a, T: Wire<'a>>(rest: &mut &'a [u8]) -> Result<T, CodecError> {
    T::take(rest).ok_or(CodecError("cut short"))
}

fn take_flag(rest: &mut &[u8]) -> Result<bool, CodecError> {
    match take::<u8>(rest)? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(CodecError("flag")),
    }
}

fn take_members(rest: &mut &[u8]) -> Result<ConfState, CodecError> {
    let mut conf = ConfState::default();
    for list in [&mut conf.voters, &mut conf.learners, &mut conf.voters_outgoing, &mut conf.learners_next] {
        let count = take::<u32>(rest)? as usize;
        if count > MEMBERS_MAX {
            return Err(CodecError("too many members"));
        }
        *list = (0..count).map(|_| take(rest)).collect::<Result<_, _>>()?;
    }
    conf.set_auto_leave(take_flag(rest)?);
    Ok(conf)
}

#[cfg(test)]
mod tests {
    use super::super::{Members, SnapshotPoint, snapshot_point};
    use super::*;
    use crate::topology::{LogIndex, ReplicaId, Revision, Term};

    fn sample() -> Message {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgAppend);
        (message.to, message.from, message.term, message.index, message.commit) = (1, 2, 3, 4, 5);
        message.reject = true;
        message.context = Bytes::from_static(b"context");
        let meta = message.mut_snapshot().mut_metadata();
        (meta.index, meta.term) = (7, 8);
        meta.mut_conf_state().set_voters(vec![1, 2, 3]);
        message.mut_snapshot().set_data(Bytes::from_static(b"data"));
        for index in 0..3 {
            let mut entry = Entry::default();
            (entry.term, entry.index) = (3, index);
            entry.data = Bytes::from(vec![index as u8; 10]);
            message.entries.push(entry);
        }
        message
    }

    #[test]
    fn a_read_index_message_without_its_context_is_malformed() {
        for kind in [MessageType::MsgReadIndex, MessageType::MsgReadIndexResp] {
            for (entries, is_right) in [(0, false), (1, true), (2, false)] {
                let mut message = Message::default();
                message.set_msg_type(kind);
                message.set_entries(vec![Entry::default(); entries].into());
                let mut bytes = Vec::new();
                encode_message(&message, &mut bytes);
                assert_eq!(decode_message(Bytes::from(bytes)).is_ok(), is_right, "{kind:?} with {entries}");
            }
        }
    }

    #[test]
    fn a_message_reads_back_and_every_cut_is_an_error() {
        let mut bytes = Vec::new();
        encode_message(&sample(), &mut bytes);
        assert_eq!(decode_message(Bytes::from(bytes.clone())).unwrap(), sample());
        for length in 0..bytes.len() {
            assert!(decode_message(Bytes::copy_from_slice(&bytes[..length])).is_err(), "{length}");
        }
        bytes.push(0);
        assert_eq!(decode_message(Bytes::from(bytes)), Err(CodecError("trailing bytes")));
    }

    #[test]
    fn a_message_in_parts_is_the_same() {
        let mut message = sample();
        message.entries[1].data = vec![7; COPIED_BYTES_MAX].into();
        let (mut whole, parts) = (b"before".to_vec(), encode_in_parts(b"before", &message));
        encode_message(&message, &mut whole);
        assert_eq!((parts.len(), parts.iter().flatten().copied().collect::<Vec<u8>>()), (3, whole));
    }

    #[test]
    fn a_snapshot_tells_by_which_catalog_its_members_are() {
        let members = Members { revision: Revision(9), ..Members::of_voters([ReplicaId(1), ReplicaId(2)]) };
        let point = SnapshotPoint { index: LogIndex(7), term: Term(8), members };
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgSnapshot);
        message.set_snapshot(point.to_snapshot());
        let mut bytes = Vec::new();
        encode_message(&message, &mut bytes);
        assert_eq!(snapshot_point(&decode_message(bytes.into()).unwrap()), Some(point));
    }

    #[test]
    fn local_messages_do_not_come_over_the_wire() {
        let mut message = sample();
        message.set_msg_type(MessageType::MsgHup);
        let mut bytes = Vec::new();
        encode_message(&message, &mut bytes);
        assert_eq!(decode_message(Bytes::from(bytes)), Err(CodecError("message kind")));
    }
}
