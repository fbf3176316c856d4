//! Routes one client's calls. It has no I/O and no clock: its task passes in bytes, events and the time, and writes its buffers.
//!
//! A call either waits here or is on a [`Link`], from which it never returns. So `UNAVAILABLE` is true of a waiting call, and no call is
//! sent twice. Waiting calls are tried before new ones, so calls reach a server in the client's order.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::buffers::{Inbox, Outbox};
use super::link::Link;
use super::picker::ServerPicker;
use super::replies::{Call, Replies};
use super::routes::{Routes, ServerId};
use super::session::{Session, Target};
use crate::net::Moment;
use crate::protocol::errors::not_sent;
use crate::protocol::tarantool::frame::{Frame, FrameError};
use crate::proxy::process::Outcome;

pub const UNANSWERED_MAX: usize = 1024;
const UNSENT_BYTES_MAX: usize = 16 << 20;
pub const UNREAD_BYTES_MAX: usize = 1 << 20;
/// So that clients without a login take little of the budget for buffers.
const ANONYMOUS_UNREAD_BYTES_MAX: usize = 4 << 10;
const SHUTTING_DOWN: &str = "UNAVAILABLE this request was not sent: the proxy is shutting down";
pub const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

/// What the task must do with a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkAction {
    Open(ServerId),
    Close(ServerId),
}

/// A link that calls need, and that is not open.
#[derive(Debug)]
struct Attempt {
    /// `None` while the task is connecting.
    retry_at: Option<Moment>,
    last_failure: Option<String>,
}

#[derive(Debug)]
struct UnsentCall {
    call: Call,
    target: Target,
    /// Where it would go at present.
    server: Option<ServerId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Serving,
    Draining,
    Closing,
}

#[derive(Debug)]
pub struct CallRouter {
    routes: Arc<Routes>,
    session: Session,
    phase: Phase,
    deadline: Duration,
    input: Inbox,
    replies: Replies,
    /// With their bodies, the oldest first.
    waiting: VecDeque<(UnsentCall, Box<[u8]>)>,
    waiting_bytes: usize,
    links: BTreeMap<ServerId, Link>,
    attempts: BTreeMap<ServerId, Attempt>,
    actions: VecDeque<LinkAction>,
    picker: ServerPicker,
}

impl CallRouter {
    pub fn new(routes: Arc<Routes>, session: Session, replies: Replies, deadline: Duration, seed: u64) -> Self {
        let picker = ServerPicker::new(seed);
        Self {
            routes,
            session,
            phase: Phase::Serving,
            deadline,
            input: Inbox::default(),
            replies,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            links: BTreeMap::new(),
            attempts: BTreeMap::new(),
            actions: VecDeque::new(),
            picker,
        }
    }

    pub fn routes(&self) -> &Routes {
        &self.routes
    }

    pub fn next_action(&mut self) -> Option<LinkAction> {
        self.actions.pop_front()
    }

    pub const fn client_output(&mut self) -> &mut Outbox {
        &mut self.replies.output
    }

    pub fn link_output(&mut self, server: ServerId) -> Option<&mut Outbox> {
        self.links.get_mut(&server).map(|link| &mut link.output)
    }

    pub fn reads_client(&self) -> bool {
        self.has_room(self.unanswered(), self.unsent_bytes())
    }

    pub fn reads_links(&self) -> bool {
        let is_anonymous = self.session.login_deadline().is_some();
        self.replies.output.unwritten_bytes() < if is_anonymous { ANONYMOUS_UNREAD_BYTES_MAX } else { UNREAD_BYTES_MAX }
    }

    /// Whether the client is disconnected once its output is written.
    pub fn is_finished(&self) -> bool {
        self.phase == Phase::Closing || self.phase == Phase::Draining && self.unanswered() == 0
    }

    pub fn held_bytes(&self) -> usize {
        let in_links: usize = self.links.values().map(Link::held_bytes).sum();
        let waiting = self.waiting_bytes + self.waiting.len() * size_of::<(UnsentCall, Box<[u8]>)>();
        in_links + waiting + self.input.held_bytes() + self.replies.output.held_bytes()
    }

    /// When [`Self::advance`] must be called although nothing has happened.
    pub fn wake_at(&self, now: Moment) -> Option<Moment> {
        let Some((oldest, _)) = self.waiting.front() else { return self.session.login_deadline() };
        let retries = self.attempts.values().filter_map(|attempt| attempt.retry_at).filter(|at| *at > now);
        retries.chain([oldest.call.arrived + self.deadline]).min()
    }

    /// Sends or expires waiting calls, and handles the client's input, of which `bytes` are new. Call it after every event.
    pub fn advance(&mut self, bytes: &[u8], now: Moment) {
        for (unsent, body) in std::mem::take(&mut self.waiting) {
            self.waiting_bytes -= body.len();
            if now >= unsent.call.arrived + self.deadline {
                self.expire(&unsent, now);
            } else {
                self.dispatch(unsent, body, now);
            }
        }
        let mut input = std::mem::take(&mut self.input);
        let is_broken = input.feed(bytes, |input| self.take_requests(input, now)).is_err();
        self.input = input;
        if is_broken || self.session.login_deadline().is_some_and(|deadline| now >= deadline) {
            self.phase = Phase::Closing;
        }
    }

    pub fn follow(&mut self, routes: Arc<Routes>, now: Moment) {
        let servers = self.links.keys().chain(self.attempts.keys()).copied();
        for server in Vec::from_iter(servers.filter(|server| !routes.keeps_links(*server))) {
            self.close_link(server, None, now);
        }
        for (server, link) in &mut self.links {
            link.latencies = Arc::clone(&routes.group_of_server(*server).expect("it is kept").latencies);
        }
        self.picker.follow(&routes);
        self.routes = routes;
    }

    /// Refuses further calls, and finishes once the earlier ones are answered.
    pub fn drain(&mut self) {
        self.phase = self.phase.max(Phase::Draining);
    }

    /// The result of a [`LinkAction::Open`].
    pub fn link_opened(&mut self, server: ServerId, result: Result<(), String>, now: Moment) {
        self.attempts.remove(&server).expect("the link was asked for");
        if let Err(reason) = result {
            self.picker.forget(server);
            self.actions.push_back(LinkAction::Close(server));
            self.attempts.insert(server, Attempt { retry_at: Some(now + RECONNECT_PAUSE), last_failure: Some(reason) });
            return;
        }
        let route = &self.routes.servers[&server];
        let latencies = Arc::clone(&self.routes.groups[route.group].latencies);
        self.links.insert(server, Link::new(latencies, route.links.clone(), route.features.unwrap_or_default()));
    }

    pub fn link_input(&mut self, server: ServerId, bytes: &[u8], now: Moment) {
        let link = self.links.get_mut(&server).expect("the link is open");
        if let Err(error) = link.receive(bytes, &mut self.replies, now) {
            self.close_link(server, Some(error), now);
        } else if link.is_drained() {
            self.close_link(server, None, now);
        }
    }

    pub fn link_broke(&mut self, server: ServerId, now: Moment) {
        self.close_link(server, None, now);
    }

    fn close_link(&mut self, server: ServerId, cause: Option<FrameError>, now: Moment) {
        self.attempts.remove(&server);
        self.actions.push_back(LinkAction::Close(server));
        if let Some(link) = self.links.remove(&server) {
            // Calls still wait for such a link, and would otherwise reopen it without a pause.
            if link.is_paused() {
                self.picker.forget(server);
                self.attempts.insert(server, Attempt { retry_at: Some(now + RECONNECT_PAUSE), last_failure: None });
            }
            link.close(cause, &mut self.replies, now);
        }
    }

    fn unanswered(&self) -> usize {
        self.waiting.len() + self.links.values().map(Link::unanswered).sum::<usize>()
    }

    fn unsent_bytes(&self) -> usize {
        self.waiting_bytes + self.links.values().map(|link| link.output.unwritten_bytes()).sum::<usize>()
    }

    /// Unread replies count too, because the proxy answers some requests itself.
    fn has_room(&self, unanswered: usize, unsent_bytes: usize) -> bool {
        unanswered < UNANSWERED_MAX
            && unsent_bytes < UNSENT_BYTES_MAX
            && self.reads_links()
            && self.phase != Phase::Closing
    }

    fn take_requests(&mut self, input: &mut &[u8], now: Moment) -> Result<(), FrameError> {
        if input.is_empty() {
            return Ok(());
        }
        let mut unanswered = self.unanswered();
        let mut unsent_bytes = self.unsent_bytes();
        while self.has_room(unanswered, unsent_bytes)
            && let Some(frame @ Frame { kind, sync, body, .. }) = self.session.split(input, &mut self.replies)?
        {
            let Some((route, target)) = self.session.admit(&frame, &self.routes, &mut self.replies) else {
                continue;
            };
            if self.phase == Phase::Draining {
                self.replies.unavailable(sync, SHUTTING_DOWN);
                continue;
            }
            self.dispatch(
                UnsentCall { call: Call { kind, sync, route, arrived: now }, target, server: None },
                body,
                now,
            );
            unanswered += 1;
            unsent_bytes += body.len();
        }
        Ok(())
    }

    /// Sends a call, or lets it wait.
    fn dispatch(&mut self, mut unsent: UnsentCall, body: impl AsRef<[u8]> + Into<Box<[u8]>>, now: Moment) {
        unsent.server = self.picker.pick(&self.routes, unsent.call.route, unsent.target, unsent.server);
        if let Some(server) = unsent.server {
            match self.links.get_mut(&server) {
                Some(link) => {
                    if link.prepare(self.session.features()) {
                        return link.send(unsent.call, body.as_ref());
                    }
                }
                None => self.open_link(server, now),
            }
        }
        self.waiting_bytes += body.as_ref().len();
        self.waiting.push_back((unsent, body.into()));
    }

    fn open_link(&mut self, server: ServerId, now: Moment) {
        let attempt = self.attempts.entry(server).or_insert(Attempt { retry_at: Some(now), last_failure: None });
        if attempt.retry_at.take_if(|at| *at <= now).is_some() {
            self.close_replaced_links(now);
            self.actions.push_back(LinkAction::Open(server));
        }
    }

    /// Closes the idle links to former leaders and replicas, so that failovers do not add to the client's share of the sockets.
    fn close_replaced_links(&mut self, now: Moment) {
        let is_replaced = |server: &ServerId| {
            let leader = self.routes.group_of_server(*server).and_then(|group| group.leader.as_ref().ok());
            leader.is_some_and(|leader| leader != server) && !self.picker.reads_from(*server)
        };
        let idle = self.links.iter().filter(|(_, link)| link.unanswered() == 0).map(|(server, _)| *server);
        for server in Vec::from_iter(idle.filter(is_replaced)) {
            self.close_link(server, None, now);
        }
    }

    fn expire(&mut self, unsent: &UnsentCall, now: Moment) {
        let group = match unsent.target {
            Target::Slot(slot) => Some(self.routes.group_of_slot(slot)),
            Target::InTurn(_) => None,
        };
        let reason = match unsent.server.and_then(|id| self.routes.servers.get_key_value(&id)) {
            Some((id, server)) => {
                let failure = self.attempts.get(id).and_then(|attempt| attempt.last_failure.as_deref());
                format!("{}: {}", server.address, failure.unwrap_or("it accepted no call in time"))
            }
            None => match group {
                Some(group) => group.leader.clone().err().unwrap_or_default(),
                None => self.routes.problem().unwrap_or_default().to_owned(),
            },
        };
        self.replies.unavailable(unsent.call.sync, &not_sent(&reason));
        if let Some(group) = group {
            self.replies.record(&group.latencies, unsent.call, Outcome::TimedOut, now);
        }
    }
}
