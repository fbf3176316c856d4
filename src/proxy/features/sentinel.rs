//! The Sentinel port, and the announcements that move Sentinel clients away from a proxy that has left.
//!
//! `SUBSCRIBE` replays no announcement, because ioredis resubscribes after each.
//!
//! Invariants: the port needs no login, so it answers only the commands listed here, and reveals nothing but the addresses of proxies. Its
//! subscriptions never reach a node, and receive no application's messages.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::command::{CommandError, CommandId, CommandSpec, resolve};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, request_of};
use crate::protocol::{errors, glob, redis_version};
use crate::proxy::clients::{Acceptance, Core, PortRole, write_change};
use crate::proxy::process::{ClientId, Departure};
use crate::proxy::routing::{Backend, Router};

/// The channel on which Sentinels announce a new master.
pub const SWITCH_CHANNEL: &[u8] = b"+switch-master";
/// The limits on the subscriptions of one connection.
const SUBSCRIPTIONS_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 256;

/// The subscriptions on a worker's Sentinel port.
#[derive(Debug, Default)]
pub struct Sentinel {
    /// Each client's channels and patterns.
    names: BTreeMap<ClientId, [Names; 2]>,
    /// Whether the proxy and this worker were ready at the last tick. The proxy may have been ready only between two ticks.
    were_ready: [bool; 2],
}

/// Channels or patterns, each with whether it matches [`SWITCH_CHANNEL`] as a pattern.
type Names = BTreeMap<Vec<u8>, bool>;

/// A subscription to [`SWITCH_CHANNEL`]: a client, and its pattern if it has used one.
type Listener = (ClientId, Option<Vec<u8>>);

impl Sentinel {
    pub fn forget(&mut self, id: ClientId) {
        self.names.remove(&id);
    }

    fn of_switches(&self) -> impl Iterator<Item = Listener> {
        let of_client = |(id, [channels, patterns]): (&ClientId, &[Names; 2])| {
            let direct = channels.contains_key(SWITCH_CHANNEL).then_some((*id, None));
            let matching = patterns.iter().filter(|(_, matches)| **matches);
            Vec::from_iter(direct.into_iter().chain(matching.map(|(pattern, _)| (*id, Some(pattern.clone())))))
        };
        self.names.iter().flat_map(of_client)
    }
}

/// Requests.
impl Sentinel {
    /// Answers or refuses a request on the Sentinel port. Returns `Ok` if the frontend is to answer it as on a data port.
    #[cold]
    pub fn handle<B: Backend>(
        &mut self,
        router: &mut Router<B>,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Result<(), Acceptance> {
        router.core.env.stats().sentinel_requests.add(1);
        router.core.clients[id].session.note(spec, router.core.env.now());
        let mut out = Vec::new();
        let mut reply = ReplyWriter::new(&mut out, router.core.clients[id].session.resp3());
        match spec.name {
            "hello" | "ping" | "echo" | "quit" | "role" | "client|id" | "client|setinfo" | "client|setname" => {
                return Ok(());
            }
            "client|getname" | "client|getredir" | "client|trackinginfo" => return Ok(()),
            _ if spec.id == CommandId::Sentinel => return Ok(()),
            // Some libraries greet a Sentinel as they greet a data server.
            "auth" | "client|tracking" | "client|caching" | "client|no-evict" | "client|no-touch" => reply.ok(),
            "info" => reply.verbatim("txt", sentinel_info(router).as_bytes()),
            "subscribe" | "psubscribe" | "unsubscribe" | "punsubscribe" => {
                self.change_names(&mut router.core, id, spec, args, &mut reply)
            }
            _ => CommandError::UnknownCommand.write(args, &mut out),
        }
        router.reply_locally(id, |output| output.extend_from_slice(&out));
        Err(Acceptance::Accepted)
    }

    fn change_names<B: Backend>(
        &mut self,
        core: &mut Core<B>,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
        reply: &mut ReplyWriter<'_>,
    ) {
        let (kind, listens) = (usize::from(spec.name.starts_with('p')), !spec.name.contains("unsubscribe"));
        let names = self.names.entry(id).or_default();
        let count = |names: &[Names; 2]| names[0].len() + names[1].len();
        let new = BTreeSet::from_iter(args.from(1).filter(|name| listens && !names[kind].contains_key(*name)));
        if count(names) + new.len() > SUBSCRIPTIONS_MAX || new.iter().any(|name| name.len() > NAME_BYTES_MAX) {
            return reply.error(errors::SENTINEL_SUBSCRIPTIONS);
        }
        let all = if args.len() == 1 { Vec::from_iter(names[kind].keys().cloned()) } else { Vec::new() };
        if args.len() == 1 && all.is_empty() {
            write_change(reply, spec.name, None, count(names));
        }
        for name in args.from(1).chain(all.iter().map(Vec::as_slice)) {
            if listens {
                names[kind].entry(name.to_vec()).or_insert_with(|| glob::matches(name, SWITCH_CHANNEL));
            } else {
                names[kind].remove(name);
            }
            write_change(reply, spec.name, Some(name), count(names));
        }
        core.clients[id].session.listen(|listening| listening.counts = [names[0].len(), names[1].len(), 0]);
    }
}

/// Announcements.
impl Sentinel {
    /// Tells this worker's listeners of proxies that have left. When this one stops being ready, closes them, so that they ask again.
    pub fn tick<B: Backend>(
        &mut self,
        router: &mut Router<B>,
        on_data_port: Vec<ClientId>,
        departures: Vec<Departure>,
    ) {
        let are_ready =
            [router.core.env.process().not_ready().is_none(), router.core.env.stats().readiness.reason().is_none()];
        let were_ready = std::mem::replace(&mut self.were_ready, are_ready);

        let withdraws = were_ready.into_iter().zip(are_ready).any(|(was_ready, is_ready)| was_ready && !is_ready);
        if departures.is_empty() && !withdraws {
            return;
        }
        let on_data_port = on_data_port.into_iter().map(|id| (id, None));
        let listeners: Vec<Listener> = self.of_switches().chain(on_data_port).collect();
        if withdraws {
            // node-redis listens to other channels of a Sentinel.
            let all = BTreeSet::from_iter(listeners.iter().map(|(id, _)| id).chain(self.names.keys()));
            all.into_iter().for_each(|id| router.core.clients.dismiss(*id, router.core.env.stats()));
        }
        for departure in departures {
            listeners.iter().for_each(|listener| announce(router, listener, &departure));
        }
    }
}

/// Closes a connection to the Sentinel port while the proxy is not ready. Lettuce and redis-rs try their next
/// Sentinel only if this one does not answer at all.
#[cold]
pub fn close_unready_sentinel<B: Backend>(core: &mut Core<B>, id: ClientId) -> Result<(), Acceptance> {
    if core.clients[id].session.role() != PortRole::Sentinel || core.env.process().not_ready().is_none() {
        return Ok(());
    }
    core.postpone_while_starting(id)?;
    core.clients.close_after_replies(id);
    Err(Acceptance::Accepted)
}

/// Whether this is `SENTINEL` on the Sentinel port. A starting proxy must not call it unknown before it knows the feature level.
#[cold]
pub fn is_discovery<B: Backend>(core: &Core<B>, id: ClientId, args: Args<'_>) -> bool {
    core.clients[id].session.role() == PortRole::Sentinel
        && resolve(args).is_ok_and(|spec| spec.id == CommandId::Sentinel)
}

fn sentinel_info<B: Backend>(router: &Router<B>) -> String {
    let (version, run_id) = (redis_version(router.backend.command_level()), &router.core.env.process().constant.run_id);
    let masters = if router.core.env.process().not_ready().is_none() {
        router.core.env.server_state().sentinel_names.len()
    } else {
        0
    };
    format!(
        "# Server\r\nredis_version:{version}\r\nredis_mode:sentinel\r\nrun_id:{run_id}\r\n\r\n\
             # Sentinel\r\nsentinel_masters:{masters}\r\nsentinel_tilt:0\r\n"
    )
}

fn announce<B: Backend>(router: &mut Router<B>, (id, pattern): &Listener, departure: &Departure) {
    let core = &mut router.core;
    let (client, state) = (&core.clients[*id], std::sync::Arc::clone(core.env.server_state()));
    let Some([old, own]) = state.cluster.switch(departure, client.local_ip()) else { return };
    let may_know = client.session.role() == PortRole::Sentinel || client.session.may_know_proxies(core.guard.users());
    let old = if may_know { format!("{} {}", old.host, old.port) } else { "0.0.0.0 0".to_owned() };
    let roster = router.backend.roster(core.env.now()).filter(|_| may_know).unwrap_or_default();
    let agreed = state.cluster.agreed_master(&departure.own.run_id, client.local_ip(), roster);
    let (host, port) = agreed.map_or((own.host, own.port), |(master, _)| (master.host, master.port));
    for name in &state.sentinel_names {
        let body = format!("{name} {old} {host} {port}");
        let message = match pattern {
            Some(pattern) => request_of(&[b"pmessage", pattern, SWITCH_CHANNEL, body.as_bytes()]),
            None => request_of(&[b"message", SWITCH_CHANNEL, body.as_bytes()]),
        };
        core.push_in_order(*id, &message, None);
        core.env.stats().sentinel_announcements.add(1);
    }
}
