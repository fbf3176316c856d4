//! Connects the frontend to groups of Redis servers: splits their input into replies, and delivers those that are for clients.

use std::sync::Arc;

use bytes::Bytes;

use super::Frontend;
use super::backend_features::{BackendFeatures, FeatureSet};
use crate::net::Moment;
use crate::protocol::command::{CommandError, CommandSpec};
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Acceptance, KEPT_BYTES_MAX, RequestKey, room_behind};
use crate::proxy::features::Peers;
use crate::proxy::leaders::LinkError;
use crate::proxy::process::{COPY_BYTES_MAX, ClientId, NodeIndex};
use crate::proxy::redis::{RedisShards, Stage};
use crate::proxy::routing::{Merged, Router};
use crate::topology::{GroupsConfig, Level};

/// One worker's frontend, with groups of Redis servers as its backend.
pub type RedisFrontend = Frontend<RedisShards>;

impl BackendFeatures for RedisShards {
    type Features = ();
}

impl FeatureSet<RedisShards> for () {
    fn new(_: Moment) {}

    fn handle(
        &mut self,
        router: &mut Router<RedisShards>,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Acceptance {
        router.handle_special(id, spec, args)
    }

    fn handle_unresolved(
        &mut self,
        router: &mut Router<RedisShards>,
        id: ClientId,
        args: Args<'_>,
        error: CommandError,
    ) -> Result<&'static CommandSpec, Acceptance> {
        router.handle_unknown(id, args, error)
    }

    fn admit_connection(
        &mut self,
        router: &mut Router<RedisShards>,
        _: &mut Peers,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Result<(), Acceptance> {
        router.handle_for_servers(id, spec, args)
    }

    fn gather(&mut self, router: &mut Router<RedisShards>, parent: RequestKey) -> Option<Merged> {
        (!router.continue_scan(parent)).then(|| router.merge_parts(parent, |_| true))
    }

    fn count_keys(
        &mut self,
        router: &mut Router<RedisShards>,
        parent: RequestKey,
        spec: &'static CommandSpec,
        command: &[u8],
    ) {
        router.ask_shards(parent, spec, command);
        router.backend.hurry_parts(&mut router.core, parent);
    }
}

impl Frontend<RedisShards> {
    /// Applies a new version of the file.
    pub fn follow(&mut self, config: &Arc<GroupsConfig>) {
        self.with_backend(|backend, core| backend.follow_file(core, config));
        // Now, or a new subscriber could keep a channel alive in the group that it has left.
        self.close_dismissed();
        self.follow_users(config.version, Level::NEWEST, || Some(config.users.clone()));
    }

    /// Whether every shard has a leader that can be reached.
    pub fn is_ready(&self) -> bool {
        self.router.backend.is_ready()
    }

    pub fn node_data(&mut self, node: NodeIndex, bytes: &[u8]) {
        let key = node.at();
        let Some(link) = self.router.backend.links.get_mut(key) else { return };
        if matches!(link.stage, Stage::Opening | Stage::Closed) {
            return;
        }
        link.heard = self.router.core.env.now();
        if link.input.is_empty() {
            match self.receive_replies(key, bytes, None) {
                Ok(parsed) => self.keep_rest(key, &bytes[parsed..]),
                Err(reason) => self.close_link(key, &reason),
            }
            return;
        }
        link.input.extend_from_slice(bytes);
        self.parse_kept_if_due(key);
    }

    /// The buffer into which the rest of a large reply can be read directly.
    #[inline]
    pub fn node_room(&mut self, node: NodeIndex) -> Option<&mut Vec<u8>> {
        let link = self.router.backend.links.get_mut(node.at())?;
        room_behind(&mut link.input, link.scan.bytes_min())
    }

    /// Handles bytes that were read into that buffer.
    pub fn node_read_on(&mut self, node: NodeIndex) {
        if let Some(link) = self.router.backend.links.get_mut(node.at()) {
            link.heard = self.router.core.env.now();
            self.parse_kept_if_due(node.at());
        }
    }

    fn parse_kept_if_due(&mut self, key: usize) {
        let Some(link) = self.router.backend.links.get_mut(key) else { return };
        if link.input.len() >= link.scan.bytes_min() {
            let input = std::mem::take(&mut link.input);
            self.parse_kept(key, input);
        }
        let kept = self.router.backend.links.get(key).map_or(0, |link| link.input.len());
        if kept > self.router.core.env.settings().limits.reply_bytes_max {
            self.close_link(key, &LinkError::Socket("a reply is too long".to_owned()));
        }
    }

    /// Processes buffered input, which starts with a reply that was incomplete.
    fn parse_kept(&mut self, key: usize, mut input: Vec<u8>) {
        if input.len() <= KEPT_BYTES_MAX {
            let parsed = self.receive_replies(key, &input, None);
            match parsed {
                Ok(parsed) => {
                    input.drain(..parsed);
                    match self.router.backend.links.get_mut(key) {
                        Some(link) if !input.is_empty() => link.input = input,
                        _ => self.router.core.clients.recycle(input),
                    }
                }
                Err(reason) => self.close_link(key, &reason),
            }
            return;
        }
        // Large replies are shared, not copied.
        let input = Bytes::from(input);
        match self.receive_replies(key, &input, Some(&input)) {
            // There is no other reference to the bytes, so this does not copy.
            Ok(0) => {
                if let Some(link) = self.router.backend.links.get_mut(key) {
                    link.input = Vec::from(input);
                }
            }
            Ok(parsed) => {
                let rest = input.slice(parsed..);
                drop(input);
                self.keep_rest(key, &rest);
            }
            Err(reason) => self.close_link(key, &reason),
        }
    }

    fn keep_rest(&mut self, key: usize, rest: &[u8]) {
        if rest.is_empty() {
            return;
        }
        let mut buffer = self.router.core.clients.take_buffer();
        if let Some(link) = self.router.backend.links.get_mut(key) {
            // Reserve the announced size, but only in proportion to the bytes actually received.
            let wanted = link.scan.bytes_min().min(rest.len().saturating_mul(16)).max(rest.len());
            buffer.reserve(wanted);
            buffer.extend_from_slice(rest);
            link.input = buffer;
        }
    }

    fn close_link(&mut self, key: usize, reason: &LinkError) {
        self.with_backend(|backend, core| backend.give_up_link(core, key, reason));
    }

    fn receive_replies(&mut self, key: usize, buffer: &[u8], shared: Option<&Bytes>) -> Result<usize, LinkError> {
        let mut parsed = 0;
        while parsed < buffer.len() {
            let Some(link) = self.router.backend.links.get_mut(key).filter(|link| link.stage != Stage::Closed) else {
                return Ok(buffer.len());
            };
            let rest = &buffer[parsed..];
            let end = link.scan.end(rest).map_err(|bad| LinkError::Socket(bad.to_string()))?;
            let Some(end) = end else { break };
            // Ignore push messages, which this connection did not ask for.
            if rest[0] != b'>' {
                let large = shared.filter(|_| end > COPY_BYTES_MAX).map(|shared| shared.slice(parsed..parsed + end));
                if let Some(request) =
                    self.router.backend.receive_reply(&mut self.router.core, key, &rest[..end], large.as_ref())?
                {
                    self.answer(request, &rest[..end], large);
                }
                self.deliver_answers();
            }
            parsed += end;
        }
        Ok(parsed)
    }
}
