//! The choice among the three client protocols, and what depends on it.

use super::core::{BackendState, Core};
use crate::protocol::beanstalk::reply::{error_word, line};
use crate::protocol::command::CommandId;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::memcached::{MemcachedParser, Permissions, translate, translate_error};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{RequestParser, RequestSkipper, Span};
use crate::proxy::process::{ClientId, MemcachedPort};

/// A client's wire protocol. Each has its own port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientProtocol {
    Redis,
    /// [memcached's](crate::protocol::memcached).
    Memcached,
    /// [beanstalkd's](crate::protocol::beanstalk).
    Beanstalk,
}

impl ClientProtocol {
    /// All protocols, indexed by discriminant.
    pub const ALL: [Self; 3] = [Self::Redis, Self::Memcached, Self::Beanstalk];

    /// The initial read level of a connection. Only RESP clients can choose one. The others read `strong`, because a stale read breaks
    /// locks that are built on memcached's `add` and `get`.
    pub const fn read_level(self, configured: ReadLevel) -> ReadLevel {
        if matches!(self, Self::Redis) { configured } else { ReadLevel::Strong }
    }

    /// Encodes the error reply for a rejected connection.
    pub fn refusal(self, error: &str) -> Vec<u8> {
        let mut reply = Vec::new();
        match self {
            Self::Redis => ReplyWriter::new(&mut reply, false).error(error),
            Self::Memcached => translate_error(error, &mut reply),
            Self::Beanstalk => line(&mut reply, error_word(error.as_bytes())),
        }
        reply
    }

    /// Translates the end of `out` from `start`, which is a RESP reply that the frontend wrote itself.
    #[inline]
    pub(crate) fn translate_local(self, command: CommandId, out: &mut Vec<u8>, start: usize) {
        match self {
            Self::Redis => {}
            Self::Memcached => drop(translate(command, &out.split_off(start), out)),
            // Only errors come this way.
            Self::Beanstalk => {
                let word = error_word(out.split_off(start).get(1..).unwrap_or_default());
                line(out, word);
            }
        }
    }
}

/// A connection's protocol, with its parser state.
#[derive(Debug)]
#[repr(u8)] // A plain tag is cheaper to test than a niche.
pub enum Codec {
    Resp(RequestParser),
    Memcached(MemcachedParser),
    /// Its state is in `features::Beanstalk`, because its requests depend on more than the parser.
    Beanstalk,
    /// RESP, within a request that is too long for the memory.
    Skipping(Box<RequestSkipper>),
}

impl Default for Codec {
    fn default() -> Self {
        Self::Resp(RequestParser::default())
    }
}

impl Codec {
    pub(crate) fn new(protocol: ClientProtocol) -> Self {
        match protocol {
            ClientProtocol::Redis => Self::default(),
            ClientProtocol::Memcached => Self::Memcached(MemcachedParser::default()),
            ClientProtocol::Beanstalk => Self::Beanstalk,
        }
    }

    #[inline]
    pub const fn protocol(&self) -> ClientProtocol {
        match self {
            Self::Resp(_) | Self::Skipping(_) => ClientProtocol::Redis,
            Self::Memcached(_) => ClientProtocol::Memcached,
            Self::Beanstalk => ClientProtocol::Beanstalk,
        }
    }

    /// Whether a blocked client that half-closes its connection gets a timeout reply, as in beanstalkd. Redis closes it immediately.
    pub(crate) const fn times_out_on_eof(&self) -> bool {
        matches!(self, Self::Beanstalk)
    }

    /// Whether its requests translate into the internal `BS.*` commands, which no other client may send.
    pub(crate) const fn uses_beanstalk_commands(&self) -> bool {
        matches!(self, Self::Beanstalk)
    }
}

impl<B: BackendState> Core<B> {
    pub fn permissions(&self, id: ClientId) -> Permissions {
        let MemcachedPort { may_flush, data_bytes_max, .. } = self.env.process().memcached;
        Permissions { lacks_login: self.guard.lacks_login(&self.clients[id].session), may_flush, data_bytes_max }
    }

    /// Whether `input` starts with at least `count` complete requests.
    pub fn has_memcached_requests(
        &self,
        id: ClientId,
        mut input: &[u8],
        count: usize,
        spans: &mut Vec<Span>,
        scratch: &mut Vec<u8>,
    ) -> bool {
        let mut parser = MemcachedParser::default();
        for _ in 0..count {
            match parser.parse(input, self.permissions(id), scratch, spans) {
                Ok(request) if !input.is_empty() => input = &input[parser.advance(request, input.len())..],
                _ => return false,
            }
        }
        true
    }
}
