//! `CLIENT UNBLOCK`, `KILL ID` and `LIST` across proxies. The client waits while the roster's node forwards its request.
//!
//! The other proxies execute the request, and return the connections that it concerns. The client's proxy then answers as if they were
//! its own. A forwarded request is never forwarded again, and its client's rights are checked only where it arrived.

use std::collections::BTreeMap;
use std::time::Duration;

use super::peers::QueryResult;
use crate::net::Moment;
use crate::protocol::command::CommandSpec;
use crate::protocol::errors;
use crate::protocol::internal::clients::ClientsMessage;
use crate::protocol::internal::frame::FrameError;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Action, Unblock};
use crate::proxy::forward::RaftShards;
use crate::proxy::frontend::Frontend;
use crate::proxy::leaders::roster;
use crate::proxy::process::{ClientId, ClientRef, ClientView, INTERNAL_CLIENT, NodeIndex};
use crate::proxy::routing::Acceptance;
use crate::topology::gates::{CLIENT_QUERIES_FROM, LONG_LISTS_FROM};

/// How long a client waits for the other proxies, plus two round trips.
const TIMEOUT: Duration = Duration::from_millis(500);
/// While this many requests of other proxies wait for this one's workers, further ones get no answer.
const FORWARDED_MAX: usize = 1024;
/// No client has this ID. In an answer, it means that the list was too long to send.
const CUT_MARK: u64 = 0;

/// The requests that a worker has sent to other proxies, and those that it has received.
#[derive(Debug, Default)]
pub struct OtherProxies {
    last_number: u64,
    sent: BTreeMap<ClientId, SentQuery>,
    /// The received requests for which the workers' connections are being collected.
    collecting: Vec<ForwardedQuery>,
    /// Those that came later. They share the next collection.
    forwarded: Vec<ForwardedQuery>,
    unblocking: Vec<ForwardedUnblock>,
}

/// A `CLIENT UNBLOCK` whose outcome is open. The answer shows the client as blocked if the request has ended its wait.
#[derive(Debug)]
struct ForwardedUnblock {
    query: ForwardedQuery,
    view: ClientView,
    unblock: Unblock,
    deadline: Moment,
}

#[derive(Debug)]
struct SentQuery {
    number: u64,
    request: Vec<u8>,
    deadline: Moment,
    /// How many answers are missing, once the node has said how many will come.
    missing: Option<u32>,
    has_left_out: bool,
    views: BTreeMap<u64, ClientView>,
}

#[derive(Debug)]
struct ForwardedQuery {
    node: NodeIndex,
    /// The number of the link on which it came. On a later one, `asker` could be another connection.
    link: u64,
    asker: u32,
    number: u64,
    request: Vec<u8>,
}

impl OtherProxies {
    pub fn forget(&mut self, client: ClientId) {
        self.sent.remove(&client);
    }

    pub const fn is_unblocking(&self) -> bool {
        !self.unblocking.is_empty()
    }

    const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn sent_as(&mut self, number: u64) -> Option<&mut SentQuery> {
        self.sent.values_mut().find(|query| query.number == number)
    }
}

impl Frontend<RaftShards> {
    /// Makes a `CLIENT` command wait for the other proxies, if it concerns them. Returns `None` if it can be answered now.
    pub(crate) fn await_other_proxies(
        &mut self,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> Option<Acceptance> {
        let query = self.query_for_other_proxies(spec, args)?;
        match self.backend.is_enabled(CLIENT_QUERIES_FROM) {
            Some(true) => {}
            Some(false) => return None,
            None => return self.postpone_within(id, TIMEOUT),
        }
        // An earlier request may have been refused while it waited.
        let sent = self.backend.other_proxies.sent.remove(&id).filter(|sent| sent.request == args.bytes());
        let timeout = if query.unblocks() { self.env.settings().limits.request_deadline.max(TIMEOUT) } else { TIMEOUT };
        let sent = sent.unwrap_or_else(|| self.send_query(args, timeout));
        if sent.views.contains_key(&CUT_MARK) {
            self.forget_views(id);
            return Some(self.refuse_known(id, errors::CLIENT_LIST_TOO_LONG));
        }
        let lacks_any = self.foreign_ids(&query).any(|id| !sent.views.contains_key(&id));
        let has_found_all = !lacks_any && self.foreign_ids(&query).next().is_some();
        if !has_found_all && sent.missing != Some(0) && self.env.now() < sent.deadline {
            self.backend.other_proxies.sent.insert(id, sent);
            return Some(self.clients.postpone(id));
        }
        let is_incomplete = !has_found_all && (sent.missing != Some(0) || sent.has_left_out);
        self.env.stats().late_client_queries.add(is_incomplete.into());
        if is_incomplete && query.needs_all() {
            self.forget_views(id);
            return Some(self.refuse_known(id, errors::PROXY_TIMEOUT));
        }
        self.add_foreign_views(id, sent.views.into_values().collect());
        None
    }

    fn send_query(&mut self, args: Args<'_>, timeout: Duration) -> SentQuery {
        let RaftShards { other_proxies, links, routing, .. } = &mut self.backend;
        let (number, mut deadline) = (other_proxies.next_number(), self.env.now());
        if let Some(node) = roster::source(links, routing) {
            links.send(node, |out| ClientsMessage::Ask { number, request: args.bytes() }.frame(out));
            deadline = deadline + timeout + links.round_trip() * 2;
        }
        self.env.stats().client_queries.add(1);
        SentQuery {
            number,
            request: args.bytes().into(),
            deadline,
            missing: None,
            has_left_out: false,
            views: BTreeMap::new(),
        }
    }

    pub(crate) fn receive_clients_message(&mut self, node: NodeIndex, payload: &[u8]) -> Result<(), FrameError> {
        let RaftShards { other_proxies, links, .. } = &mut self.backend;
        match ClientsMessage::decode(payload)? {
            ClientsMessage::Ask { .. } => return Err(FrameError::Malformed("clients")),
            ClientsMessage::Asked { number, asked, silent } => {
                if let Some(sent) = other_proxies.sent_as(number) {
                    sent.missing = Some(asked);
                    sent.has_left_out = silent > 0;
                }
            }
            ClientsMessage::Answer { number, clients, .. } => {
                if let Some(sent) = other_proxies.sent_as(number) {
                    let views: Vec<ClientView> =
                        serde_json::from_slice(clients).map_err(|_| FrameError::Malformed("clients"))?;
                    sent.views.extend(views.into_iter().map(|view| (view.id, view)));
                    sent.missing = sent.missing.map(|missing| missing.saturating_sub(1));
                }
            }
            ClientsMessage::Forward { .. } if other_proxies.forwarded.len() >= FORWARDED_MAX => {}
            ClientsMessage::Forward { asker, number, request } => {
                let link = links[node].hub.number();
                other_proxies.forwarded.push(ForwardedQuery { node, link, asker, number, request: request.into() });
                self.collect_for_forwarded();
            }
        }
        self.clients.wake_postponed();
        Ok(())
    }

    fn collect_for_forwarded(&mut self) {
        let OtherProxies { collecting, forwarded, .. } = &mut self.backend.other_proxies;
        if collecting.is_empty() && !forwarded.is_empty() {
            std::mem::swap(collecting, forwarded);
            self.actions.push(Action::CollectViews(ClientRef { id: INTERNAL_CLIENT, serial: 0 }));
        }
    }

    /// Executes and answers forwarded requests, once the connections of all workers are known.
    pub(crate) fn answer_forwarded(&mut self, views: &[ClientView]) {
        for query in std::mem::take(&mut self.backend.other_proxies.collecting) {
            let QueryResult { found, is_cut, unblock } = self.execute_query(&query.request, views);
            if let Some((unblock, &view)) = unblock.zip(found.first()) {
                let deadline = self.env.now() + self.env.settings().limits.request_deadline;
                self.backend.other_proxies.unblocking.push(ForwardedUnblock {
                    query,
                    view: view.clone(),
                    unblock,
                    deadline,
                });
            } else if is_cut && self.backend.level() >= LONG_LISTS_FROM {
                self.send_answer(&query, &[&ClientView { id: CUT_MARK, ..ClientView::default() }]);
            } else {
                self.send_answer(&query, &found);
            }
        }
        self.collect_for_forwarded();
    }

    /// After its deadline a request gets no answer, so its client gets `TIMEOUT`.
    pub(crate) fn answer_settled_unblocks(&mut self) {
        for mut open in std::mem::take(&mut self.backend.other_proxies.unblocking) {
            match open.unblock.outcome() {
                _ if self.env.now() >= open.deadline => {}
                Some(is_blocked) => self.send_answer(&open.query, &[&ClientView { is_blocked, ..open.view }]),
                None => self.backend.other_proxies.unblocking.push(open),
            }
        }
    }

    fn send_answer(&mut self, query: &ForwardedQuery, found: &[&ClientView]) {
        let &ForwardedQuery { node, link, asker, number, .. } = query;
        let clients = &serde_json::to_vec(found).expect("views are plain data");
        let links = &mut self.backend.links;
        if links[node].is_open() && links[node].hub.number() == link {
            links.send(node, |out| ClientsMessage::Answer { asker, number, clients }.frame(out));
        }
    }
}
