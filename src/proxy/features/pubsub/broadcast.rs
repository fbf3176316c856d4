//! Sends the same frames to all nodes, without a copy for each.

use bytes::Bytes;

use crate::protocol::internal::pubsub::ToHub;
use crate::proxy::leaders::Links;
use crate::proxy::process::COPY_BYTES_MAX;

/// The last frames are sent when it is dropped.
pub struct HubBroadcast<'a> {
    links: &'a mut Links,
    frames: Vec<u8>,
}

impl<'a> HubBroadcast<'a> {
    pub const fn new(links: &'a mut Links) -> Self {
        Self { links, frames: Vec::new() }
    }

    pub const fn links(&self) -> &Links {
        self.links
    }

    pub fn send(&mut self, frame: ToHub<'_>) {
        frame.frame(&mut self.frames);
        if self.frames.len() > COPY_BYTES_MAX {
            let shared = Bytes::copy_from_slice(&self.frames);
            self.frames.clear();
            for node in self.links.nodes() {
                if self.links[node].is_open() {
                    self.links.for_output(node).outbox.put_shared(shared.clone());
                }
            }
        }
    }
}

impl Drop for HubBroadcast<'_> {
    fn drop(&mut self) {
        if !self.frames.is_empty() {
            self.links.broadcast(|out| out.extend_from_slice(&self.frames));
        }
    }
}
