//! The `CLIENT` requests that may name a connection of another worker or proxy. Client IDs are unique among all processes.

mod unblock;
pub mod views;

use std::collections::BTreeMap;
use std::time::Duration;

use self::unblock::HeldExec;
use crate::net::Moment;
use crate::protocol::command::{CommandSpec, command_of};
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Action, Core, Unblock};
use crate::proxy::commands::ClientFilter;
use crate::proxy::process::{ClientId, ClientRef, ClientView};
use crate::proxy::routing::Backend;
use crate::topology::Level;
use crate::topology::gates::PROXY_REQUESTS_FROM;

/// One proxy contributes at most this much to another's `CLIENT LIST`.
const ANSWER_BYTES_MAX: usize = 32 << 20;

/// What a worker's clients have asked about other connections.
#[derive(Debug, Default)]
pub struct Peers {
    /// The connections of other workers and proxies, by the serial number of the client that requested them.
    views: BTreeMap<u64, Vec<ClientView>>,
    /// The attempts to end a wait, by the client that waits for the outcome, with its deadline.
    sent: BTreeMap<ClientId, (Unblock, Moment)>,
    /// By the blocked client, in the order of their arrival. Only the first can end the wait.
    received: BTreeMap<ClientId, Vec<Unblock>>,
    execs: BTreeMap<ClientId, HeldExec>,
}

impl Peers {
    pub fn forget(&mut self, client: ClientRef) {
        self.forget_views(client.serial);
        self.sent.remove(&client.id);
        self.received.remove(&client.id);
        self.execs.remove(&client.id);
    }
}

/// A `CLIENT` request about other connections.
#[derive(Debug)]
pub struct ClientQuery {
    filter: ClientFilter,
    effect: Effect,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    List,
    Kill,
    Unblock(CancelHow),
    /// A pause of this length, which is zero for `UNPAUSE`.
    Pause {
        length: Duration,
        writes_only: bool,
    },
}

#[derive(Debug, Default)]
pub struct QueryResult<'a> {
    /// The connections that the request concerns, as they were before it.
    pub found: Vec<&'a ClientView>,
    /// Whether some were left out.
    pub is_cut: bool,
    /// The attempt to end the wait of the first.
    pub unblock: Option<Unblock>,
}

impl ClientQuery {
    /// The feature level from which other proxies execute it.
    pub const fn level(&self) -> Level {
        if matches!(self.effect, Effect::Pause { .. }) { PROXY_REQUESTS_FROM } else { Level::OLDEST }
    }

    pub fn only_lists(&self) -> bool {
        self.effect == Effect::List
    }

    pub const fn unpauses(&self) -> bool {
        matches!(self.effect, Effect::Pause { length: Duration::ZERO, .. })
    }

    pub const fn unblocks(&self) -> bool {
        matches!(self.effect, Effect::Unblock(_))
    }

    /// The IDs to which it is restricted. Empty if it is not.
    fn ids(&self) -> impl Iterator<Item = u64> {
        self.filter.ids().iter().filter_map(|id| u64::try_from(*id).ok())
    }
}

/// `None` for other commands, and for one that will be refused.
fn parse_query<B: Backend>(core: &Core<B>, spec: &CommandSpec, args: Args<'_>) -> Option<ClientQuery> {
    let (filter, effect) = match spec.name {
        "client|list" => (ClientFilter::of_list(args, core.guard.users()).ok()?, Effect::List),
        "client|kill" => (ClientFilter::of_kill(args, core.guard.users()).ok()?, Effect::Kill),
        "client|unblock" => {
            let how = match args.len() {
                3 => CancelHow::Timeout,
                4 if args.is(3, "timeout") => CancelHow::Timeout,
                4 if args.is(3, "error") => CancelHow::Unblocked,
                _ => return None,
            };
            (ClientFilter::of_id(parse_i64(args.get(2))?), Effect::Unblock(how))
        }
        "client|pause" => {
            let writes_only = args.is(3, "write");
            let is_valid = args.len() == 3 || args.len() == 4 && (writes_only || args.is(3, "all"));
            let timeout_ms = parse_i64(args.get(2)).filter(|_| is_valid)?;
            timeout_ms.checked_add_unsigned(core.env.wall().get())?;
            let length = Duration::from_millis(timeout_ms.try_into().ok()?);
            (ClientFilter::default(), Effect::Pause { length, writes_only })
        }
        "client|unpause" => (ClientFilter::default(), Effect::Pause { length: Duration::ZERO, writes_only: false }),
        _ => return None,
    };
    Some(ClientQuery { filter, effect })
}

/// The client of this process that a request unblocks, and how.
pub(super) fn local_unblock<B: Backend>(
    core: &Core<B>,
    spec: &CommandSpec,
    args: Args<'_>,
) -> Option<(u64, CancelHow)> {
    let query = parse_query(core, spec, args)?;
    let Effect::Unblock(how) = query.effect else { return None };
    let serial = query.ids().find(|id| core.env.process().client_ids().contains(id))?;
    Some((serial, how))
}

/// The query of a request that has to go to the other proxies.
pub fn query_for_other_proxies<B: Backend>(core: &Core<B>, spec: &CommandSpec, args: Args<'_>) -> Option<ClientQuery> {
    let query = parse_query(core, spec, args)?;
    let is_about_all = query.filter.ids().is_empty() && core.env.server_state().lists_cluster;
    let is_needed = is_about_all || foreign_ids(core, &query).next().is_some();
    is_needed.then_some(query)
}

/// The IDs in a query that this process has not issued.
pub fn foreign_ids<B: Backend>(core: &Core<B>, query: &ClientQuery) -> impl Iterator<Item = u64> {
    let issued = core.env.process().client_ids();
    query.ids().filter(move |id| !issued.contains(id))
}

/// Executes another proxy's request on this process's connections.
pub fn execute_query<'a, B: Backend>(core: &mut Core<B>, request: &[u8], views: &'a [ClientView]) -> QueryResult<'a> {
    let mut spans = Vec::new();
    let Some(query) = command_of(request, &mut spans).and_then(|(spec, args)| parse_query(core, spec, args)) else {
        return QueryResult::default();
    };
    // No client has the ID 0.
    let matches = |view: &&ClientView| query.filter.matches(view, 0);
    let mut unblock = None;
    match query.effect {
        Effect::List => {}
        Effect::Pause { length, writes_only } => {
            core.actions.push(Action::Pause(core.env.now() + length, writes_only));
            return QueryResult::default();
        }
        Effect::Kill => core.actions.push(Action::Kill(views.iter().filter(matches).map(|it| it.id).collect())),
        Effect::Unblock(how) => {
            if let Some(view) = views.iter().filter(matches).find(|view| view.is_blocked) {
                let attempt = Unblock::new(view.id, how);
                core.actions.push(Action::Unblock(attempt.clone()));
                unblock = Some(attempt);
            }
        }
    }
    let mut bytes = 0;
    let is_named = |view: &ClientView| query.filter.ids().binary_search(&(view.id as i64)).is_ok();
    let fits = |view: &&ClientView| {
        bytes += view.line.len();
        bytes <= ANSWER_BYTES_MAX
    };
    let found = views.iter().filter(|view| matches(view) || is_named(view)).take_while(fits).collect();
    QueryResult { found, is_cut: bytes > ANSWER_BYTES_MAX, unblock }
}
