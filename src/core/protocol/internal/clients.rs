//! `CLIENT` requests about the connections of other proxies: the payload of [`Kind::Clients`].
//!
//! Proxies never talk to each other, so a node forwards the request and the answers. It keeps no state for that.

use super::frame::{FrameError, Kind, put_message};
use crate::protocol::wire::{Wire, wire_enum};

wire_enum! {
    /// `number` identifies a request at the worker that asks, and `asker` is that worker's connection at the node.
    pub enum ClientsMessage<'a> {
        /// To the node: a client's request, for all other proxies.
        Ask { number: u64, request: &'a [u8] } = 0,
        /// To the asker: how many proxies the node has asked, and how many it has left out because they are silent.
        Asked { number: u64, asked: u32, silent: u32 } = 1,
        /// To one worker of each other proxy.
        Forward { asker: u32, number: u64, request: &'a [u8] } = 2,
        /// To the node, and on to the asker: the connections that the request concerns, as JSON.
        Answer { asker: u32, number: u64, clients: &'a [u8] } = 3,
    }
}

impl<'a> ClientsMessage<'a> {
    pub fn decode(payload: &'a [u8]) -> Result<Self, FrameError> {
        Self::decoded(payload).ok_or(FrameError::Malformed("clients"))
    }

    pub fn frame(self, out: &mut Vec<u8>) {
        put_message(out, Kind::Clients, |out| self.put(out));
    }
}
