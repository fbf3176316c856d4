//! A transaction's `PUBLISH` or `SPUBLISH`, as it is sent to the shard and logged.
//!
//! Its message starts with a `u32`, little endian: the number of subscribers, which the leader fills in because replicas know different
//! ones. Clients cannot forge that, because the proxy always adds it.

use std::sync::LazyLock;

use memchr::memmem::Finder;

use crate::protocol::command::{CommandId, CommandSpec};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;

/// A larger message would congest the connections that requests share.
pub const MESSAGE_BYTES_MAX: usize = 32 << 20;

static FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(b"PUBLISH\r"));

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoggedMessage<'a> {
    pub is_sharded: bool,
    pub channel: &'a [u8],
    pub subscribers: u32,
    pub body: &'a [u8],
}

impl<'a> LoggedMessage<'a> {
    /// The message of a client's or a script's command.
    pub fn sent_as(spec: &CommandSpec, args: Args<'a>) -> Self {
        Self { is_sharded: spec.id == CommandId::SPublish, channel: args.get(1), subscribers: 0, body: args.get(2) }
    }

    /// Reads what [`Self::write`] has written. `None` for any other request.
    pub fn of(args: Args<'a>) -> Option<Self> {
        let is_sharded = args.name() == b"SPUBLISH";
        if args.len() != 3 || !is_sharded && args.name() != b"PUBLISH" {
            return None;
        }
        let (subscribers, body) = args.get(2).split_first_chunk()?;
        Some(Self { is_sharded, channel: args.get(1), subscribers: u32::from_le_bytes(*subscribers), body })
    }

    pub fn write(self, out: &mut Vec<u8>) {
        let mut writer = ReplyWriter::new(out, false);
        writer.array(3);
        writer.bulk(if self.is_sharded { b"SPUBLISH" } else { b"PUBLISH" });
        writer.bulk(self.channel);
        writer.bulk_head(size_of::<u32>() + self.body.len());
        for part in [&self.subscribers.to_le_bytes(), self.body, b"\r\n"] {
            out.extend_from_slice(part);
        }
    }

    /// Whether it is worth parsing a transaction for messages.
    pub fn may_be_in(transaction: &[u8]) -> bool {
        FINDER.find(transaction).is_some()
    }
}
