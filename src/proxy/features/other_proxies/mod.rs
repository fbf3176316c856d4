//! Requests to all other proxies: `CLIENT LIST`, `KILL`, `PAUSE` and `UNBLOCK`, and those about the [state](shared_state) that each proxy
//! keeps. The client waits while the roster's node forwards its request.
//!
//! The other proxies execute the request, and return the connections that it concerns. The client's proxy then answers as if they were
//! its own. A forwarded request is never forwarded again, and its client's rights are checked only where it arrived.

mod shared_state;

use std::collections::BTreeMap;
use std::time::Duration;

use self::shared_state::{HeldReply, ProxyRequest};
use super::peers::{Peers, QueryResult, execute_query, foreign_ids, query_for_other_proxies};
use crate::net::Moment;
use crate::protocol::command::CommandSpec;
use crate::protocol::errors;
use crate::protocol::internal::clients::ClientsMessage;
use crate::protocol::internal::frame::FrameError;
use crate::protocol::resp::request::{Args, request_of};
use crate::proxy::clients::{Acceptance, Action, Transaction, Unblock};
use crate::proxy::forward::{Core, Router};
use crate::proxy::leaders::{Nodes, roster};
use crate::proxy::process::{ClientId, ClientRef, ClientView, INTERNAL_CLIENT, NodeIndex};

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
    held: Vec<HeldReply>,
    /// When this worker last proposed a value of `notify-keyspace-events`.
    proposed_events: Option<Moment>,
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
    /// The answers to a [`ProxyRequest`].
    answers: Vec<Vec<u8>>,
}

impl SentQuery {
    fn is_pending(&self, now: Moment) -> bool {
        self.missing != Some(0) && now < self.deadline
    }

    fn is_complete(&self) -> bool {
        self.missing == Some(0) && !self.has_left_out
    }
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
        self.sent
            .values_mut()
            .chain(self.held.iter_mut().map(|held| &mut held.query))
            .find(|query| query.number == number)
    }

    /// Makes a `CLIENT` command wait for the other proxies, if it concerns them. Returns `Ok` if it can be answered now.
    pub fn handle(
        &mut self,
        router: &mut Router,
        peers: &mut Peers,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> Result<(), Acceptance> {
        let Some(query) = query_for_other_proxies(&router.core, spec, args) else { return Ok(()) };
        match router.backend.nodes.is_enabled(query.level()) {
            Some(true) => {}
            Some(false) => return Ok(()),
            None => {
                router.core.postpone_within(id, TIMEOUT)?;
                return Err(router.refuse_known(id, errors::PROXY_TIMEOUT));
            }
        }
        // An earlier request may have been refused while it waited.
        let sent = self.sent.remove(&id).filter(|sent| sent.request == args.bytes());
        let timeout =
            if query.unblocks() { router.core.env.settings().limits.request_deadline.max(TIMEOUT) } else { TIMEOUT };
        let sent = sent.unwrap_or_else(|| self.send_query(router, args.bytes(), timeout));
        if sent.views.contains_key(&CUT_MARK) {
            peers.forget_views(router.core.clients[id].serial);
            return Err(router.refuse_known(id, errors::CLIENT_LIST_TOO_LONG));
        }
        let core = &mut router.core;
        let lacks_any = foreign_ids(core, &query).any(|id| !sent.views.contains_key(&id));
        let has_found_all = !lacks_any && foreign_ids(core, &query).next().is_some();
        if !has_found_all && sent.is_pending(core.env.now()) {
            self.sent.insert(id, sent);
            return Err(core.clients.postpone(id));
        }
        let is_incomplete = !has_found_all && !sent.is_complete();
        core.env.stats().late_client_queries.add(is_incomplete.into());
        if is_incomplete {
            if query.unpauses() {
                core.actions.push(Action::Pause(core.env.now(), false));
            }
            peers.forget_views(router.core.clients[id].serial);
            return Err(router.refuse_known(id, errors::PROXY_TIMEOUT));
        }
        peers.add_foreign_views(router.core.clients[id].serial, sent.views.into_values().collect());
        Ok(())
    }

    /// Makes an `EXEC` wait for the other proxies' connections, if it has a command that covers them. This also shows that all of them
    /// answer, before anything has run.
    pub fn before_exec(&mut self, router: &mut Router, peers: &mut Peers, id: ClientId) -> Result<(), Acceptance> {
        let plan = router.core.clients[id].session.transaction().and_then(Transaction::plan);
        let covers_all = |spec: &CommandSpec, args: Args<'_>| {
            query_for_other_proxies(&router.core, spec, args).is_some_and(|query| !query.unblocks())
        };
        if !plan.is_some_and(|plan| plan.any_local(covers_all)) {
            return Ok(());
        }
        let request = request_of(&[b"CLIENT", b"LIST"]);
        let error = match self.ask(router, id, &request)? {
            None => errors::PROXY_TIMEOUT,
            Some(sent) if sent.views.contains_key(&CUT_MARK) => errors::CLIENT_LIST_TOO_LONG,
            Some(sent) => {
                peers.add_foreign_views(router.core.clients[id].serial, sent.views.into_values().collect());
                return Ok(());
            }
        };
        peers.forget_views(router.core.clients[id].serial);
        Err(router.abort(id, error))
    }

    /// Forwards a `CLIENT` command that a transaction has just run here.
    pub fn tell(&mut self, router: &mut Router, spec: &CommandSpec, args: Args<'_>) {
        let query = query_for_other_proxies(&router.core, spec, args);
        let level = router.backend.nodes.enabled_level();
        if query.is_some_and(|query| !query.only_lists() && !query.unblocks() && level >= query.level()) {
            self.send_query(router, args.bytes(), TIMEOUT);
        }
    }

    /// Makes a client wait until all other proxies have answered a request. Returns `None` if one has not.
    fn ask(&mut self, router: &mut Router, id: ClientId, request: &[u8]) -> Result<Option<SentQuery>, Acceptance> {
        let sent = self.sent.remove(&id).filter(|sent| sent.request == request);
        let sent = sent.unwrap_or_else(|| self.send_query(router, request, TIMEOUT));
        if sent.is_pending(router.core.env.now()) {
            self.sent.insert(id, sent);
            return Err(router.core.clients.postpone(id));
        }
        router.core.env.stats().late_client_queries.add((!sent.is_complete()).into());
        Ok(sent.is_complete().then_some(sent))
    }

    fn send_query(&mut self, router: &mut Router, request: &[u8], timeout: Duration) -> SentQuery {
        let Nodes { links, routing, .. } = &mut router.backend.nodes;
        let (number, mut deadline) = (self.next_number(), router.core.env.now());
        if let Some(node) = roster::source(links, routing) {
            links.send(node, |out| ClientsMessage::Ask { number, request }.frame(out));
            deadline = deadline + timeout + links.round_trip() * 2;
        }
        router.core.env.stats().client_queries.add(1);
        SentQuery {
            number,
            request: request.into(),
            deadline,
            missing: None,
            has_left_out: false,
            views: BTreeMap::new(),
            answers: Vec::new(),
        }
    }

    pub fn receive(&mut self, router: &mut Router, node: NodeIndex, payload: &[u8]) -> Result<(), FrameError> {
        let links = &mut router.backend.nodes.links;
        match ClientsMessage::decode(payload)? {
            ClientsMessage::Ask { .. } => return Err(FrameError::Malformed("clients")),
            ClientsMessage::Asked { number, asked, silent } => {
                if let Some(sent) = self.sent_as(number) {
                    sent.missing = Some(asked);
                    sent.has_left_out = silent > 0;
                }
            }
            ClientsMessage::Answer { number, clients, .. } => {
                if let Some(sent) = self.sent_as(number) {
                    if ProxyRequest::decode(&sent.request).is_some() {
                        sent.answers.push(clients.into());
                    } else {
                        let views: Vec<ClientView> =
                            serde_json::from_slice(clients).map_err(|_| FrameError::Malformed("clients"))?;
                        sent.views.extend(views.into_iter().map(|view| (view.id, view)));
                    }
                    sent.missing = sent.missing.map(|missing| missing.saturating_sub(1));
                }
            }
            ClientsMessage::Forward { asker, number, request } if let Some(request) = ProxyRequest::decode(request) => {
                let clients = &request.execute(&router.core.env);
                links.send(node, |out| ClientsMessage::Answer { asker, number, clients }.frame(out));
            }
            ClientsMessage::Forward { .. } if self.forwarded.len() >= FORWARDED_MAX => {}
            ClientsMessage::Forward { asker, number, request } => {
                let link = links[node].hub.number();
                self.forwarded.push(ForwardedQuery { node, link, asker, number, request: request.into() });
                self.collect_for_forwarded(&mut router.core);
            }
        }
        self.release_replies(&mut router.core);
        router.core.clients.wake_postponed();
        Ok(())
    }

    fn collect_for_forwarded(&mut self, core: &mut Core) {
        let Self { collecting, forwarded, .. } = self;
        if collecting.is_empty() && !forwarded.is_empty() {
            std::mem::swap(collecting, forwarded);
            core.actions.push(Action::CollectViews(ClientRef { id: INTERNAL_CLIENT, serial: 0 }));
        }
    }

    /// Executes and answers forwarded requests, once the connections of all workers are known.
    pub fn answer_forwarded(&mut self, router: &mut Router, views: &[ClientView]) {
        for query in std::mem::take(&mut self.collecting) {
            let QueryResult { found, is_cut, unblock } = execute_query(&mut router.core, &query.request, views);
            if let Some((unblock, &view)) = unblock.zip(found.first()) {
                let deadline = router.core.env.now() + router.core.env.settings().limits.request_deadline;
                self.unblocking.push(ForwardedUnblock { query, view: view.clone(), unblock, deadline });
            } else if is_cut {
                send_answer(router, &query, &[&ClientView { id: CUT_MARK, ..ClientView::default() }]);
            } else {
                send_answer(router, &query, &found);
            }
        }
        self.collect_for_forwarded(&mut router.core);
    }

    /// After its deadline a request gets no answer, so its client gets `TIMEOUT`.
    pub fn tick(&mut self, router: &mut Router) {
        self.release_replies(&mut router.core);
        for mut open in std::mem::take(&mut self.unblocking) {
            match open.unblock.outcome() {
                _ if router.core.env.now() >= open.deadline => {}
                Some(is_blocked) => send_answer(router, &open.query, &[&ClientView { is_blocked, ..open.view }]),
                None => self.unblocking.push(open),
            }
        }
    }
}

fn send_answer(router: &mut Router, query: &ForwardedQuery, found: &[&ClientView]) {
    let &ForwardedQuery { node, link, asker, number, .. } = query;
    let clients = &serde_json::to_vec(found).expect("views are plain data");
    let links = &mut router.backend.nodes.links;
    if links[node].is_open() && links[node].hub.number() == link {
        links.send(node, |out| ClientsMessage::Answer { asker, number, clients }.frame(out));
    }
}
