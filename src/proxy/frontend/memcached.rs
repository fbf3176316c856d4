//! Serves [memcached's protocol](crate::protocol::memcached). Requests are translated into commands and take the normal path, and their
//! replies are translated back at the end.
//!
//! An `mg` that must win the right to refill its key is followed by `MC.WIN`. Resending the `mg` as a write instead
//! could expose writes that the client pipelined after it. Flags and marks are part of the serialized value, so
//! snapshots, moves, digests and transactions need no special handling.
//!
//! Invariant: every read or change of data is a command that gets the same checks as a Redis client's. So logins, ACL rules, rate limits
//! and pauses apply here too.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;

use super::Frontend;
use super::backend_features::BackendFeatures;
use crate::protocol::command::{CommandId, CommandSpec, command_of, resolve};
use crate::protocol::errors;
use crate::protocol::memcached::{
    DURATION_SECONDS_MAX, Demand, MemcachedParser, MemcachedRequest, MetaFlags, Permissions, around_marks, lines,
    stats, translate, translate_error,
};
use crate::protocol::resp::request::{Args, Span, request_of};
use crate::proxy::clients::{Acceptance, Answer, KEPT_BYTES_MAX, RequestKey, Session, State};
use crate::proxy::process::{ClientId, CommandClass, INTERNAL_CLIENT};
use crate::topology::password::PasswordHash;

/// The magic byte of a binary protocol response, and its "not supported" status.
const BINARY_REPLY: u8 = 0x81;
const BINARY_NOT_SUPPORTED: u16 = 0x83;

impl<B: BackendFeatures> Frontend<B> {
    /// Accepts the request at the start of `input`. Returns its length, 0 if it is incomplete, or `None` if it must wait.
    #[inline(never)]
    pub(super) fn handle_memcached(
        &mut self,
        id: ClientId,
        parser: &mut MemcachedParser,
        input: &[u8],
        scratch: &mut Vec<u8>,
        spans: &mut Vec<Span>,
    ) -> Option<usize> {
        let permissions = self.router.core.permissions(id);
        let mut request = match parser.parse(input, permissions, scratch, spans) {
            Ok(request) => request,
            Err(bytes_min) => {
                self.router.core.clients[id].input_wanted = bytes_min;
                return Some(0);
            }
        };
        let is_first_set = request.demand == Demand::Command && parser.is_first_set(input);
        if is_first_set && self.holds_login(Args::new(scratch, spans)) {
            let login = parser.parse(input, Permissions { lacks_login: true, ..permissions }, scratch, spans);
            request.demand = login.expect("the whole request has arrived").demand;
        }
        // A large command is shared, not copied again, and its buffer is not kept.
        let large = (scratch.len() > KEPT_BYTES_MAX).then(|| Bytes::from(std::mem::take(scratch)));
        let args = Args::new(large.as_deref().unwrap_or(scratch), spans);
        if self.meet(id, request, input, args, large.clone()) == Acceptance::Later {
            return None;
        }
        if is_first_set {
            parser.note_set();
        }
        Some(parser.advance(request, input.len()))
    }

    /// Whether the value of this command is a user's name and password. Its client means to log in although it need not, and storing
    /// the value would show the password to other users. Under the customary key `auth`, a mistyped password counts too.
    #[cold]
    fn holds_login(&self, args: Args<'_>) -> bool {
        const VALUE_AT: usize = 5;
        let value = if args.is(0, "mc.store") { args.get(VALUE_AT) } else { return false };
        let Some(space) = memchr::memchr(b' ', value) else { return false };
        let Some(user) = self.router.core.guard.users().get(&value[..space]) else { return false };
        args.is(1, "auth") || user.config.rules.passwords.contains(&PasswordHash::of(&value[space + 1..]))
    }

    /// Such clients hide the error from their users, and reconnect for each request.
    fn log_binary_client(&self, id: ClientId) {
        let core = &self.router.core;
        let minute = core.env.wall().get() / 60_000;
        if core.env.process().memcached.binary_logged_minute.swap(minute, Relaxed) != minute {
            tracing::warn!(
                client = core.clients[id].address(),
                "a client uses memcached's binary protocol, which is not supported: switch it to the text or meta protocol \
                 (Dalli: `protocol: :meta`; PHP sessions: `memcached.sess_binary_protocol=0`)"
            );
        }
    }

    /// Executes a parsed request. `args` is valid only if the request translates into a command.
    fn meet(
        &mut self,
        id: ClientId,
        request: MemcachedRequest,
        input: &[u8],
        args: Args<'_>,
        large: Option<Bytes>,
    ) -> Acceptance {
        let MemcachedRequest { demand, noreply, .. } = request;
        self.router.core.clients[id].session.skip_next_reply(noreply || demand == Demand::TooLarge);
        let acceptance = match demand {
            Demand::Command | Demand::TooLarge => self.handle_request(id, args, large),
            Demand::Flush(expiry) => self.handle_flush(id, expiry, args),
            _ => Acceptance::Accepted,
        };
        if acceptance == Acceptance::Later || demand == Demand::Unwanted {
            return acceptance;
        }
        self.router.core.env.stats().memcached_requests.add(1);
        let is_bad = matches!(demand, Demand::Error(_) | Demand::Fatal(_) | Demand::TooLarge | Demand::Binary);
        self.router.core.env.stats().memcached_bad_requests.add(u64::from(is_bad));
        match demand {
            _ if noreply => {}
            Demand::Error(lines::NO_LOGIN | lines::BAD_LOGIN) | Demand::Fatal(lines::NO_LOGIN)
                if self.is_denied(id) =>
            {
                self.router.core.record_stranger(id, b"");
                self.router.core.put_locally(id, |out| translate_error(errors::DENIED, out))
            }
            Demand::Line(line) | Demand::Error(line) | Demand::Fatal(line) => {
                self.router.core.put_locally(id, |out| lines::put(out, line))
            }
            Demand::TooLarge => self.router.core.put_locally(id, |out| lines::put(out, lines::TOO_LARGE)),
            Demand::Binary => {
                self.log_binary_client(id);
                self.router.core.put_locally(id, |out| refuse_binary(input, out));
            }
            Demand::Settings => {
                let (clients_max, workers) = (
                    self.router.core.env.server_state().parameters.clients_max(),
                    self.router.core.env.settings().workers,
                );
                let (permissions, needs_login) =
                    (self.router.core.permissions(id), self.router.core.guard.users().needs_login);
                self.router
                    .core
                    .put_locally(id, |out| stats::settings(clients_max, workers, permissions, needs_login, out));
            }
            Demand::Command | Demand::Flush(_) | Demand::Quit | Demand::Unwanted => {}
        }
        let has_failed = matches!(demand, Demand::TooLarge | Demand::Error(lines::NO_LOGIN | lines::BAD_LOGIN));
        if matches!(demand, Demand::Quit | Demand::Fatal(_) | Demand::Binary) || has_failed && noreply {
            self.router.core.clients.close_after_replies(id);
        }
        Acceptance::Accepted
    }

    fn is_denied(&self, id: ClientId) -> bool {
        self.router.core.guard.is_denied(&self.router.core.clients[id].session)
    }

    /// As in memcached, each `flush_all` replaces a pending one.
    fn handle_flush(&mut self, id: ClientId, expiry: i64, args: Args<'_>) -> Acceptance {
        let (spec, now_ms) = (resolve(args).expect("FLUSHDB is a command"), self.router.core.env.wall().get());
        let origin_ms = if expiry > DURATION_SECONDS_MAX { 0 } else { now_ms };
        let due_ms = origin_ms.saturating_add(expiry.max(0).cast_unsigned().saturating_mul(1000));
        if due_ms <= now_ms {
            let acceptance = self.handle_request(id, args, None);
            if acceptance == Acceptance::Accepted && has_rights(&self.router.core.clients[id].session, spec, args) {
                self.router.core.env.process().memcached.flush_due_ms.store(0, Relaxed);
            }
            return acceptance;
        }
        if let Err(acceptance) = self.router.authorize(id, spec, args) {
            return acceptance;
        }
        let core = &mut self.router.core;
        core.env.process().memcached.flush_due_ms.store(due_ms, Relaxed);
        if core.clients[id].session.starts_request() {
            core.put_locally(id, |out| lines::put(out, "OK"));
        }
        Acceptance::Accepted
    }

    /// Executes a delayed `flush_all` that is due, unless another worker claims it first.
    pub(super) fn flush_if_due(&mut self) {
        let due_ms = self.router.core.env.process().memcached.flush_due_ms.load(Relaxed);
        let exchange = |it: &Self, from, to| {
            it.core().env.process().memcached.flush_due_ms.compare_exchange(from, to, Relaxed, Relaxed)
        };
        if due_ms == 0 || due_ms > self.router.core.env.wall().get() || exchange(self, due_ms, 0).is_err() {
            return;
        }
        let (bytes, mut spans) = (request_of(&[b"FLUSHDB"]), Vec::new());
        let (spec, args) = command_of(&bytes, &mut spans).expect("FLUSHDB is a command");
        self.router.core.clients[INTERNAL_CLIENT].session.skip_next_reply(true);
        if self.router.core.is_paused(INTERNAL_CLIENT, spec)
            || self.handle_ordinary(INTERNAL_CLIENT, spec, args, None) == Acceptance::Later
        {
            // Put it back for the next scan. This fails if a newer one has arrived in the meantime.
            let _ = exchange(self, 0, due_ms);
        }
        let internal = &mut self.router.core.clients[INTERNAL_CLIENT];
        internal.session.skip_next_reply(false);
        internal.stop_waiting();
    }

    /// Deletes the item that a `set` was to replace, if there is no room for the new one. As in memcached, it must no longer be served.
    /// Returns whether the request is now that deletion, after which it gets its error.
    #[cold]
    pub(super) fn delete_replaced(&mut self, key: RequestKey, error: &[u8]) -> bool {
        let core = &mut self.router.core;
        let request = &core.requests[key];
        let lacks_room = error.starts_with(b"-OOM ") || error[1..].starts_with(errors::DISK_FULL.as_bytes());
        let deletion = command_of(request.body(), &mut Vec::new())
            .filter(|(spec, args)| lacks_room && overwrites(spec, *args))
            .map(|(_, args)| request_of(&[b"MC.DELETE", args.get(1)]));
        let location = request.slot.and_then(|slot| self.router.backend.locate_slot(slot));
        let Some((deletion, location)) = deletion.zip(location) else { return false };
        // A later request may have used the old item. Without a reply the connection is closed, so the client never sees that.
        let is_overtaken = core.requests.chain_from(request.next.some()).any(|later| {
            let later = &core.requests[later];
            later.slot == request.slot || later.is_multi_slot || later.state == State::Scattered
        });
        let request = core.requests.restart(key);
        request.delivery.muted |= is_overtaken;
        request.large = None;
        request.answer = Answer::Failed(error.into());
        request.fill_with(deletion);
        self.router.enqueue(key, location);
        true
    }

    /// Translates an answer for a memcached client, records its latency, and delivers it.
    #[inline(never)]
    pub(super) fn deliver_to_memcached(&mut self, key: RequestKey, took: Option<Duration>, reply: &[u8]) {
        let (command, mut text) = (self.router.core.requests[key].command, self.router.core.clients.take_buffer());
        let (found, missed) = if command.id() == CommandId::McMg && reply.starts_with(b"*") {
            if self.send_to_win(key, reply, &mut text) {
                return self.router.core.clients.recycle(text);
            }
            (1, 0)
        } else {
            translate(command.id(), reply, &mut text)
        };
        let core = &mut self.router.core;
        core.env.stats().command_stats.answered_with(command, took, reply, (found, missed));
        core.env.stats().memcached_hits.add(found);
        core.env.stats().memcached_misses.add(missed);
        core.pass_on_text(key, text);
    }

    /// Handles an `mg` whose key needs to be recached. Its answer is the write that decides which client wins that job, and is sent in its
    /// place. A client that may not write now gets the value that was read, in `text`, and leaves the recaching to others.
    #[cold]
    fn send_to_win(&mut self, key: RequestKey, write: &[u8], text: &mut Vec<u8>) -> bool {
        let core = &mut self.router.core;
        let (client, slot, mut spans) = (core.requests[key].client, core.requests[key].slot, Vec::new());
        let Some((spec, args)) = command_of(write, &mut spans).filter(|(spec, _)| spec.id == CommandId::McWin) else {
            translate_error(errors::UNEXPECTED_REPLY, text);
            return false;
        };
        let location = slot.and_then(|slot| self.router.backend.locate_slot(slot));
        let Some(location) =
            location.filter(|_| has_rights(&core.clients[client].session, spec, args) && !core.is_paused(client, spec))
        else {
            let (before, behind) = around_marks(args.get(4));
            [before, args.get(3), behind].iter().for_each(|part| text.extend_from_slice(part));
            return false;
        };
        let request = core.requests.restart(key);
        (request.write, request.class, request.large) = (true, CommandClass::Write, None);
        request.deadline.allow(request.accepted_at, core.env.settings().limits.timeout(write.len()));
        request.fill_with(write.to_vec());
        self.router.enqueue(key, location);
        true
    }
}

/// Refuses a binary protocol request with a binary response, which echoes the opcode and opaque if they have arrived.
fn refuse_binary(request: &[u8], out: &mut Vec<u8>) {
    let mut head = [0; 24];
    (head[0], head[1]) = (BINARY_REPLY, request.get(1).copied().unwrap_or(0));
    head[6..8].copy_from_slice(&BINARY_NOT_SUPPORTED.to_be_bytes());
    head[8..12].copy_from_slice(&(lines::NO_BINARY.len() as u32).to_be_bytes());
    head[12..16].copy_from_slice(request.get(12..16).unwrap_or(&[0; 4]));
    out.extend_from_slice(&head);
    out.extend_from_slice(lines::NO_BINARY.as_bytes());
}

/// Whether a command stores an item whatever the key holds.
fn overwrites(spec: &CommandSpec, args: Args<'_>) -> bool {
    match spec.name {
        "mc.store" => args.get(2) == b"S" && args.len() == 6,
        "mc.ms" => {
            MetaFlags::parse(args.get(2), || true).is_ok_and(|it| it.mode.unwrap_or(b'S') == b'S' && it.token.is_none())
        }
        _ => false,
    }
}

fn has_rights(session: &Session, spec: &'static CommandSpec, args: Args<'_>) -> bool {
    session.seat().is_some_and(|seat| seat.user.rights.check(spec, args, session.database()).is_ok())
}
