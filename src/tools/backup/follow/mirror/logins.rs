//! Who may use the mirror's port: the password, and the limit on connections.
//!
//! Invariant: connections without a login never keep out a new one. The oldest of them gives way.

use std::collections::BTreeMap;
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use crate::cluster::AUDIT;
use crate::net::{Clock, Moment, lock};
use crate::proxy::process::FailedLogins;
use crate::topology::password::PasswordHash;

const CONNECTIONS_MAX: usize = 64;
/// Failed logins are logged at most this often.
const LOG_PAUSE: Duration = Duration::from_secs(1);

pub struct Logins {
    password: Option<PasswordHash>,
    state: Mutex<State>,
    /// Ends the wait of a throttled connection that has had to give way.
    evicted: Condvar,
    throttle: FailedLogins,
    clock: Clock,
}

#[derive(Default)]
struct State {
    /// By age. Those without a login have their socket here.
    connections: BTreeMap<u64, Option<TcpStream>>,
    admitted: u64,
    failures: u64,
    next_log: Moment,
}

/// One connection's place. Dropping it frees the place.
pub struct Admission {
    logins: Arc<Logins>,
    number: u64,
    is_logged_in: bool,
}

impl Logins {
    pub fn new(password: Option<PasswordHash>, clock: Clock) -> Self {
        Self { password, state: Mutex::default(), evicted: Condvar::new(), throttle: FailedLogins::default(), clock }
    }

    /// Returns `None` if connections with a login have all places.
    pub fn admit(self: &Arc<Self>, socket: &TcpStream) -> Option<Admission> {
        let socket = socket.try_clone().ok()?;
        let mut state = lock(&self.state);
        if state.connections.len() == CONNECTIONS_MAX {
            let (&oldest, socket) = state.connections.iter().find_map(|(number, it)| Some((number, it.as_ref()?)))?;
            // It may be closed already.
            let _ = socket.shutdown(Shutdown::Both);
            state.connections.remove(&oldest);
            self.evicted.notify_all();
        }
        state.admitted += 1;
        let number = state.admitted;
        state.connections.insert(number, Some(socket));
        assert!(state.connections.len() <= CONNECTIONS_MAX);
        Some(Admission { logins: Arc::clone(self), number, is_logged_in: false })
    }
}

impl Admission {
    /// Whether the connection may send requests. If there is no password, its first request is its login.
    pub fn allows_request(&mut self) -> bool {
        if self.logins.password.is_none() {
            self.accept();
        }
        self.is_logged_in
    }

    /// Checks a password. If it is wrong and too many are, this blocks for up to a second.
    pub fn log_in(&mut self, password: &[u8], client: SocketAddr) -> bool {
        let is_right = self.logins.password.is_none_or(|own| own == PasswordHash::of(password));
        if is_right {
            self.accept()
        } else {
            self.reject(client)
        }
        is_right
    }

    fn accept(&mut self) {
        self.is_logged_in = true;
        if let Some(socket) = lock(&self.logins.state).connections.get_mut(&self.number) {
            *socket = None;
        }
    }

    fn reject(&self, client: SocketAddr) {
        let now = self.logins.clock.now();
        let mut state = lock(&self.logins.state);
        state.failures += 1;
        if now >= state.next_log {
            state.next_log = now + LOG_PAUSE;
            tracing::warn!(target: AUDIT, %client, count = state.failures, "login failed");
        }
        if let Some(turn) = self.logins.throttle.count(now) {
            let has_place = |state: &mut State| state.connections.contains_key(&self.number);
            drop(self.logins.evicted.wait_timeout_while(state, turn.since(now), has_place));
        }
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        lock(&self.logins.state).connections.remove(&self.number);
    }
}
