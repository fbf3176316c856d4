//! Requests that groups of Redis servers are asked in a way of their own: those over all keys, cursors, those that block, transactions, and
//! commands of the connection that servers carry out here.

use super::link::AnswerTo;
use super::{RedisShards, Request};
use crate::cluster_view::routing::ShardIndex;
use crate::frontend::routing::request::{Answer, RequestKey};
use crate::frontend::routing::route::Place;
use crate::frontend::routing::scatter::Scatter;
use crate::frontend::{Frontend, Taken};
use crate::protocol::command::{CommandId, CommandSpec, Merge, Route};
use crate::protocol::errors;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::transaction::split;
use crate::protocol::resp::request::{Args, write_array};

/// Of a cursor, the bits that are the server's; above them is the shard. Below 2^53 with all shards that there may be: some clients
/// read cursors as floating point numbers.
const CURSOR_BITS: u32 = 40;
/// Commands that would promise what these servers do not keep.
const WAIT_REFUSED: &str = "ERR WAIT is not for shards of Redis servers: their connections serve many clients";
const SAVE_REFUSED: &str =
    "ERR SAVE is not for clients of a proxy: what is on the disks of these servers is theirs to say";

const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const ROLE: &[u8] = b"*1\r\n$4\r\nROLE\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

impl Frontend<RedisShards> {
    pub(super) fn take_specially(&mut self, key: u32, spec: &'static CommandSpec, args: Args<'_>) -> Taken {
        match spec.route {
            Route::EveryShard(merge) => {
                if spec.name == "script|load" {
                    self.load_at_replicas(args.bytes());
                }
                self.take_every_shard(key, spec, args, merge)
            }
            Route::Cursor => self.take_cursor(key, spec, args),
            _ => self.take_blocking(key, spec, args),
        }
    }

    /// A command of the connection that is not answered as elsewhere.
    pub(super) fn take_of_servers(&mut self, key: u32, spec: &'static CommandSpec, args: Args<'_>) -> Option<Taken> {
        let refusal = match spec.id {
            CommandId::Quit => return self.await_earlier_messages(key),
            id if self.only_listens(key) && !matches!(id, CommandId::Ping | CommandId::Reset | CommandId::Foreign) => {
                errors::only_listens(spec.name)
            }
            // The servers have functions and modules of their own.
            CommandId::Function => return Some(self.take_every_shard(key, spec, args, Merge::AllOk)),
            CommandId::Module => return Some(self.take_one_shard(key, spec, args, None)),
            // What comes behind it goes on other connections: it must not overtake what came before.
            CommandId::Hello | CommandId::Reset if self.must_drain(key) => return Some(Taken::Later),
            CommandId::Hello => return self.take_hello(key, args),
            CommandId::Select => return self.take_select(key, args),
            CommandId::SwapDb => return Some(self.take_every_shard(key, spec, args, Merge::AllOk)),
            CommandId::Reset => {
                if let Some(later) = self.await_earlier_messages(key) {
                    return Some(later);
                }
                self.leave_database(key);
                self.stop_listening(key);
                return None;
            }
            CommandId::Ping => return self.ping_listener(key, args),
            CommandId::Wait => WAIT_REFUSED.to_owned(),
            // Who the client is to the proxy, it knows; without users of its own it has no more to tell.
            CommandId::Acl if spec.own_name() != "whoami" && !self.has_users() => errors::not_through_proxy("acl"),
            CommandId::Save => SAVE_REFUSED.to_owned(),
            CommandId::Foreign => return Some(self.take_subscription(key, spec, args)),
            _ => return None,
        };
        self.stats.answered_here.add(1);
        self.error_here(key, &refusal);
        Some(Taken::Yes)
    }

    fn take_blocking(&mut self, key: u32, spec: &CommandSpec, args: Args<'_>) -> Taken {
        let place = match self.find_place(key, spec, args) {
            Ok(place) => place,
            Err(taken) => return taken,
        };
        if self.must_drain(key) {
            return Taken::Later;
        }
        let request = self.prepare(key, spec, args.bytes(), None);
        self.block(request);
        self.launch(request, place);
        Taken::Yes
    }

    fn take_every_shard(&mut self, key: u32, spec: &'static CommandSpec, args: Args<'_>, merge: Merge) -> Taken {
        match self.backend.order[..] {
            [] => self.error_here(key, errors::NO_OWNER),
            [shard] => {
                let request = self.prepare(key, spec, args.bytes(), None);
                self.launch(request, place_of(shard));
            }
            _ => {
                let scatter = Scatter { rng: self.backend.rng.next(), ..Scatter::new(merge, spec.is_write()) };
                let whole = self.claim_scatter(key, spec, args.bytes().len(), scatter);
                self.ask_shards(whole, spec, args.bytes());
            }
        }
        Taken::Yes
    }

    /// Gives replicas a script, too: from Redis 7 on they do not get it from their leaders.
    fn load_at_replicas(&mut self, command: &[u8]) {
        let replicas = self.backend.order.iter().flat_map(|shard| &self.backend.shards[*shard].replicas);
        for replica in replicas.copied().collect::<Vec<_>>() {
            if let Some(lane) = self.lane_of(replica, false) {
                self.backend.links[lane].put(command, AnswerTo::Nothing, 1);
                self.mark_link(lane);
            }
        }
    }

    /// Sends the same command to every shard that has slots, for a request whose parts those are.
    pub(super) fn ask_shards(&mut self, whole: RequestKey, spec: &CommandSpec, command: &[u8]) {
        let (client, shards) = (self.requests[whole].client, self.backend.order.clone());
        let parts: Vec<RequestKey> = shards.iter().map(|_| self.claim_part(client, spec, whole)).collect();
        for (part, shard) in parts.into_iter().zip(shards) {
            self.requests[part].fill(command, None);
            self.launch(part, place_of(shard));
        }
    }

    /// A cursor's upper bits are the shard at which the scan goes on. Only its leader knows the rest.
    fn take_cursor(&mut self, key: u32, spec: &CommandSpec, args: Args<'_>) -> Taken {
        let cursor = std::str::from_utf8(args.get(1)).ok().and_then(|text| text.parse::<u64>().ok());
        let Some(cursor) = cursor else {
            self.error_here(key, errors::INVALID_CURSOR);
            return Taken::Yes;
        };
        let (order, place) = (&self.backend.order, (cursor >> CURSOR_BITS) as usize);
        let shard = if cursor == 0 { order.first().copied() } else { place.checked_sub(1) };
        let Some(shard) = shard.filter(|shard| order.contains(shard)) else {
            let text = if order.is_empty() { errors::NO_OWNER } else { errors::INVALID_CURSOR };
            self.error_here(key, text);
            return Taken::Yes;
        };
        let servers_own = (cursor & ((1 << CURSOR_BITS) - 1)).to_string();
        let mut command = Vec::new();
        let words: Vec<&[u8]> = [args.name(), servers_own.as_bytes()].into_iter().chain(args.from(2)).collect();
        write_array(&mut command, words.into_iter());
        let request = self.prepare(key, spec, &command, None);
        let it = &mut self.requests[request];
        (it.answer, it.level) = (Answer::Backend, ReadLevel::Strong);
        self.launch(request, place_of(shard));
        Taken::Yes
    }

    /// The cursor that follows one of a shard's own: none, if that was the end of the last shard.
    pub(super) fn next_cursor(&self, shard: usize, servers_own: u64) -> Option<u64> {
        if servers_own >> CURSOR_BITS != 0 {
            return None;
        }
        let tagged = |shard: usize, own: u64| (shard as u64 + 1) << CURSOR_BITS | own;
        if servers_own != 0 {
            return Some(tagged(shard, servers_own));
        }
        let order = &self.backend.order;
        let next = order.iter().position(|other| *other == shard).and_then(|at| order.get(at + 1));
        Some(next.map_or(0, |next| tagged(*next, 0)))
    }
}

/// Whatever has no keys.
const fn place_of(shard: usize) -> Place {
    Place { shard: ShardIndex(shard as u32), slot: None, many: false }
}

/// All of a transaction is put on a connection at once, so that nothing of other clients gets between `MULTI` and `EXEC`.
pub fn fill_transaction(request: &mut Request, transaction: &[u8]) {
    let mut spans = Vec::new();
    let sent = split(transaction, &mut spans).expect("it was just put together");
    let is_guarded = sent.watched().next().is_some();
    // Of a leader that was demoted a moment ago, the proxy may not have heard: it is asked in the same breath.
    let question = if is_guarded { ROLE } else { &[] };
    request.backend.own = is_guarded;
    request.backend.replies = sent.count() as u32 + 2 + u32::from(is_guarded);
    request.fill_with([question, MULTI, sent.requests(), EXEC].concat());
}
