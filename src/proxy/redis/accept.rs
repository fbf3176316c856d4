//! Requests that need special handling with Redis servers: commands over all keys, cursors, blocking commands, transactions, and
//! connection commands that the servers execute.

use super::learned::{Handling, Keys};
use super::link::AnswerTo;
use super::undeclared::needs_proof;
use super::{Core, RedisShards, Request, Router};
use crate::protocol::command::{CommandError, CommandId, CommandSpec, Merge, Route};
use crate::protocol::errors;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::transaction::split;
use crate::protocol::resp::request::{Args, parse_array};
use crate::proxy::clients::Acceptance;
use crate::proxy::process::{ClientId, ShardIndex};
use crate::proxy::routing::{CursorRanges, KeyLocation, Scatter, parse_cursor};

/// The low bits of a cursor hold the server's cursor, and the bits above hold the shard. The result stays below 2^53 for any number of
/// shards, because some clients parse cursors as floating-point numbers.
const CURSOR_BITS: u32 = 40;
/// The errors for commands whose guarantees the proxy cannot give with these servers.
const WAIT_REFUSED: &str = "ERR WAIT is not for shards of Redis servers: their connections serve many clients";
const SAVE_REFUSED: &str =
    "ERR SAVE is not for clients of a proxy: what is on the disks of these servers is theirs to say";

const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const ROLE: &[u8] = b"*1\r\n$4\r\nROLE\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

impl Router {
    pub fn handle_special(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Acceptance {
        match spec.route {
            Route::EveryShard(merge) => {
                if spec.name == "script|load" {
                    self.backend.scripts.add(args.get(2), &self.core.env);
                    self.backend.load_at_replicas(args.bytes());
                } else if spec.name == "script|exists" && self.checks_scripts() {
                    let (request, mut spans) = (self.backend.scripts.hide_unseen(args, &self.core.env), Vec::new());
                    parse_array(&request, &mut spans).expect("it was just put together");
                    return self.handle_every_shard(id, spec, Args::new(&request, &spans), merge);
                }
                self.handle_every_shard(id, spec, args, merge)
            }
            Route::Cursor => self.handle_cursor(id, spec, args),
            _ => self.handle_blocking(id, spec, args),
        }
    }

    /// Accepts a connection command that this backend handles specially.
    pub fn handle_for_servers(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Result<(), Acceptance> {
        let refusal = match spec.id {
            CommandId::Quit => return self.await_earlier_messages(id),
            _ if self.core.clients[id].is_resp2_subscriber()
                && !matches!(spec.id, CommandId::Ping | CommandId::Reset | CommandId::Foreign) =>
            {
                errors::only_listens(spec.name)
            }
            // The servers have functions and modules of their own.
            CommandId::Function => return Err(self.handle_every_shard(id, spec, args, Merge::AllOk)),
            CommandId::Module => return Err(self.send_to_shard(id, spec, args, None)),
            // Later requests will use other connections, and must not overtake earlier ones.
            CommandId::Hello | CommandId::Reset if self.core.clients.wait_for_replies(id) => {
                return Err(Acceptance::Later);
            }
            CommandId::Hello => return self.handle_hello(id, args),
            CommandId::Select => return self.handle_select(id, args),
            CommandId::SwapDb => return Err(self.handle_every_shard(id, spec, args, Merge::AllOk)),
            CommandId::Reset => {
                self.await_earlier_messages(id)?;
                self.backend.leave_database(&mut self.core, id);
                self.backend.unsubscribe_all(&mut self.core, id);
                return Ok(());
            }
            CommandId::Ping => return self.ping_subscriber(id, args),
            CommandId::Wait => WAIT_REFUSED.to_owned(),
            // The proxy can answer `ACL WHOAMI`, but has nothing else to report unless it has its own users.
            CommandId::Acl if spec.own_name() != "whoami" && !self.core.guard.has_users() => {
                errors::not_through_proxy("acl")
            }
            CommandId::Save => SAVE_REFUSED.to_owned(),
            CommandId::Foreign => return Err(self.handle_subscription(id, spec, args)),
            _ => return Ok(()),
        };
        self.core.env.stats().answered_locally.add(1);
        Err(self.reject(id, &refusal))
    }

    fn handle_blocking(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> Acceptance {
        let location = match self.find_location(id, spec, args) {
            Ok(location) => location,
            Err(acceptance) => return acceptance,
        };
        if self.core.clients.wait_for_replies(id) {
            return Acceptance::Later;
        }
        let request = self.prepare(id, spec, args.bytes(), None);
        self.core.block(request);
        self.enqueue(request, location);
        Acceptance::Accepted
    }

    fn handle_every_shard(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
        merge: Merge,
    ) -> Acceptance {
        if spec.name.starts_with("function") {
            self.core.env.server_state().scripts.note_change();
        }
        match self.backend.order[..] {
            [] => self.fail_locally(id, errors::NO_OWNER),
            [shard] => {
                let request = self.prepare(id, spec, args.bytes(), None);
                self.enqueue(request, locate_slot(shard));
            }
            _ => {
                let scatter = Scatter { rng: self.backend.rng.next(), ..Scatter::new(merge, spec.is_write()) };
                let parent = self.allocate_parent(id, spec, args.bytes().len(), scatter);
                self.ask_shards(parent, spec, args.bytes());
            }
        }
        Acceptance::Accepted
    }

    /// Accepts a scan. The cursor's upper bits select the shard, and the rest is valid only on that shard's leader.
    fn handle_cursor(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Acceptance {
        match parse_cursor(args.get(1)) {
            Some(cursor) if self.backend.page_at(cursor).is_some() => self.handle_scan(id, spec, args, cursor),
            Some(_) if self.backend.order.is_empty() => self.reject(id, errors::NO_OWNER),
            _ => self.reject(id, errors::INVALID_CURSOR),
        }
    }

    /// Accepts `HELLO`. Returns `Ok`, leaving it to the frontend, if the servers support what it asks for.
    fn handle_hello(&mut self, id: ClientId, args: Args<'_>) -> Result<(), Acceptance> {
        let client = &self.core.clients[id];
        if args.len() == 1 || args.get(1) != b"3" || client.session.resp3() {
            return Ok(());
        }
        let support = match self.backend.resp3_support(&self.core.env, &mut self.core.actions) {
            Some(support) => support,
            None => {
                self.core.postpone_within(id, self.core.env.settings().limits.request_deadline)?;
                Err(errors::not_sent("no server could be asked whether it speaks RESP3"))
            }
        };
        self.core.clients[id].stop_waiting();
        support.map_err(|text| {
            self.core.env.stats().answered_locally.add(1);
            self.reject(id, &text)
        })
    }

    /// Handles a command that is not in the table. Returns its row, unless the request was postponed or refused.
    #[cold]
    pub fn handle_unknown(
        &mut self,
        id: ClientId,
        args: Args<'_>,
        error: CommandError,
    ) -> Result<&'static CommandSpec, Acceptance> {
        let handling = match error {
            _ if needs_proof(error) => return self.prove_call(id, args),
            CommandError::UnknownCommand => {
                let lane = self.backend.lookup_lane(&self.core.env);
                self.backend.learned.handling(args, lane, &mut self.backend.links, &self.core.env)
            }
            _ => Handling::Absent,
        };
        let name = || String::from_utf8_lossy(args.name()).to_lowercase();
        let refusal = match handling {
            Handling::Row(spec, keys) if keys == Keys::Known || self.backend.order.len() <= 1 => return Ok(spec),
            Handling::Asked => {
                self.backend.learned.wait(self.core.clients.reference(id));
                return Err(Acceptance::Later);
            }
            Handling::Unasked => return Err(self.core.clients.postpone(id)),
            Handling::Absent | Handling::Container | Handling::Function(_) => {
                return Err(self.refuse_unresolved(id, args, error));
            }
            Handling::Unreachable => errors::not_sent("no server could be asked where the keys of this command are"),
            Handling::Row(_, Keys::None) => errors::keyless_for_one_shard(&name()),
            Handling::Row(..) => errors::keys_unknown(&name()),
            Handling::Refused => errors::not_through_proxy(&name()),
        };
        Err(self.refuse_known(id, &refusal))
    }
}

impl RedisShards {
    /// Disconnects the RESP3 clients that need a server without RESP3 support.
    pub(super) fn close_resp3_clients(&mut self, core: &mut Core) {
        for client in std::mem::take(&mut self.unserved_resp3) {
            if core.clients.find(client).is_some() {
                tracing::warn!(
                    client = client.serial,
                    "client disconnected: it uses RESP3, which a new leader does not support"
                );
                core.clients.close_at_once(client.id);
            }
        }
    }

    /// The position in `order` of the shard that a cursor selects.
    fn rank_of(&self, cursor: u64) -> Option<usize> {
        self.order.iter().position(|shard| cursor == 0 || tagged(*shard, 0) >> CURSOR_BITS == cursor >> CURSOR_BITS)
    }

    /// Loads a script on the replicas too, because scripts are not replicated since Redis 7.
    fn load_at_replicas(&mut self, command: &[u8]) {
        let replicas = self.order.iter().flat_map(|shard| &self.shards[*shard].replicas);
        for replica in replicas.copied().collect::<Vec<_>>() {
            if let Some(lane) = self.lane_of(replica, false) {
                self.links.writer(lane).put(command, AnswerTo::Nothing, 1);
            }
        }
    }
}

/// Each shard is one range.
impl CursorRanges for RedisShards {
    const POSITION_BITS: u32 = CURSOR_BITS;
    const READ_LEVEL: Option<ReadLevel> = Some(ReadLevel::Strong);

    fn page_at(&self, cursor: u64) -> Option<(KeyLocation, u64)> {
        Some((locate_slot(self.order[self.rank_of(cursor)?]), cursor & ((1 << CURSOR_BITS) - 1)))
    }

    fn next_range(&self, cursor: u64) -> Option<u64> {
        self.order.get(self.rank_of(cursor)? + 1).map(|shard| tagged(*shard, 0))
    }

    fn resume_at(&self, start: u64, returned: u64) -> Option<u64> {
        match returned {
            0 => Some(self.next_range(start).unwrap_or(0)),
            _ if returned >> CURSOR_BITS == 0 => Some(tagged(self.order[self.rank_of(start)?], returned)),
            _ => None,
        }
    }
}

const fn tagged(shard: usize, servers_own: u64) -> u64 {
    (shard as u64 + 1) << CURSOR_BITS | servers_own
}

/// The destination of a request without keys.
const fn locate_slot(shard: usize) -> KeyLocation {
    KeyLocation { shard: ShardIndex(shard as u32), slot: None, is_multi_slot: false }
}

/// Builds a transaction as one request, so that no other client's commands come between `MULTI` and `EXEC`.
pub fn fill_transaction(request: &mut Request, transaction: &[u8]) {
    let mut spans = Vec::new();
    let sent = split(transaction, &mut spans).expect("it was just put together");
    let is_guarded = sent.watched().next().is_some();
    // The leader may just have been demoted without the proxy knowing, so pipeline a `ROLE` check with the transaction.
    let role_check = if is_guarded { ROLE } else { &[] };
    request.backend.own = is_guarded;
    request.backend.replies = sent.count() as u32 + 2 + u32::from(is_guarded);
    request.fill_with([role_check, MULTI, sent.requests(), EXEC].concat());
}
