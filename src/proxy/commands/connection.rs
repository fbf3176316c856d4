//! Commands about the connection itself.

use super::{Call, ConnectionAction};
use crate::protocol::errors;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::numbers::parse_i64;
use crate::proxy::clients::PortRole;
use crate::proxy::process::Behind;
use crate::topology::config::DEFAULT_USER;

impl<'a> Call<'a, '_> {
    pub(super) fn ping(&mut self) {
        match self.args.len() {
            1 | 2 if self.session.only_listens() => {
                self.reply.array(2);
                self.reply.bulk(b"pong");
                self.reply.bulk(self.args.from(1).next().unwrap_or_default());
            }
            1 => self.reply.simple("PONG"),
            2 => self.reply.bulk(self.args.get(1)),
            _ => self.reply.error(&errors::wrong_arity(self.spec.name)),
        }
    }

    pub(super) fn echo(&mut self) {
        self.reply.bulk(self.args.get(1));
    }

    pub(super) fn quit(&mut self) -> ConnectionAction {
        self.reply.ok();
        ConnectionAction::Close
    }

    pub(super) fn reset(&mut self) -> ConnectionAction {
        self.session.reset();
        self.renew_reply();
        self.reply.simple("RESET");
        if self.session.listens() { ConnectionAction::Messages } else { ConnectionAction::None }
    }

    pub(super) fn select(&mut self) {
        let Some(number) = self.integer(1, errors::NOT_AN_INTEGER) else { return };
        match i32::try_from(number) {
            Ok(number) if self.is_database(number) => {
                self.session.select(number as u8);
                self.reply.ok();
            }
            Ok(_) => self.reply.error(errors::DB_INDEX),
            Err(_) => self.reply.error(errors::NOT_AN_INT32),
        }
    }

    pub(super) fn swap_db(&mut self) {
        let number = |position| parse_i64(self.args.get(position)).and_then(|number| i32::try_from(number).ok());
        match (number(1), number(2)) {
            (None, _) => self.reply.error(errors::SWAPDB_FIRST),
            (_, None) => self.reply.error(errors::SWAPDB_SECOND),
            (Some(first), Some(second)) if !self.is_database(first) || !self.is_database(second) => {
                self.reply.error(errors::DB_INDEX)
            }
            (first, second) if first == second => self.reply.ok(),
            _ => self.reply.error(errors::SWAPDB_REFUSED),
        }
    }

    fn is_database(&self, number: i32) -> bool {
        (0..self.context.process_info.databases().into()).contains(&number)
    }

    /// `Err` means that an error reply was written, and holds the follow-up action.
    pub(super) fn hello(&mut self) -> Result<(), ConnectionAction> {
        let mut version = None;
        if self.args.len() > 1 {
            let number = self.integer(1, errors::PROTOCOL_NOT_A_NUMBER).ok_or(ConnectionAction::None)?;
            if !(2..=3).contains(&number) {
                return self.refuse_login(errors::NO_PROTOCOL);
            }
            version = Some(number);
        }
        let options = self.hello_options().ok_or(ConnectionAction::None)?;
        let has_login = self.session.role() != PortRole::Sentinel;
        if let Some((user, password)) = options.login.filter(|_| has_login) {
            self.log_in(user, password)?;
        }
        if has_login && self.session.seat().is_none() && self.context.users.needs_login {
            return self.refuse_login(errors::HELLO_NO_AUTH);
        }
        if has_login && self.session.seat().is_none() && self.context.users.denies_anonymous(self.session.is_stranger())
        {
            return self.deny_stranger(DEFAULT_USER.as_bytes());
        }
        if let Some(name) = options.name {
            self.session.labels_mut().name = name.to_vec();
        }
        if let Some(version) = version {
            self.session.set_resp3(version == 3);
            self.renew_reply();
        }
        self.write_hello();
        Ok(())
    }

    fn write_hello(&mut self) {
        let (id, resp3) = (self.session.id(), self.session.resp3());
        self.reply.map(7);
        self.reply.bulk(b"server");
        self.reply.bulk(b"redis");
        self.reply.bulk(b"version");
        let behind = self.context.server_state.behind.load();
        self.reply.bulk(Behind::version_of(behind.as_deref(), self.context.process_info.level()).as_bytes());
        self.reply.bulk(b"proto");
        self.reply.integer(if resp3 { 3 } else { 2 });
        self.reply.bulk(b"id");
        self.reply.integer(id as i64);
        let (mode, role) = match self.session.role() {
            PortRole::Master => (self.context.server_state.cluster.mode(), "master"),
            PortRole::Replica => (self.context.server_state.cluster.mode(), "replica"),
            PortRole::Sentinel => ("sentinel", "sentinel"),
        };
        ["mode", mode, "role", role].iter().for_each(|word| self.reply.bulk(word.as_bytes()));
        self.reply.bulk(b"modules");
        self.write_modules();
    }

    /// Parses the options after the protocol version. Returns `None` after writing an error reply.
    fn hello_options(&mut self) -> Option<HelloOptions<'a>> {
        let args = self.args;
        let mut options = HelloOptions { login: None, name: None };
        let mut at = 2;
        while at < args.len() {
            let behind = args.len() - 1 - at;
            if args.is(at, "auth") && behind >= 2 {
                options.login = Some((args.get(at + 1), args.get(at + 2)));
                at += 3;
            } else if args.is(at, "setname") && behind >= 1 {
                options.name = Some(args.get(at + 1));
                if self.refuses_long_label(args.get(at + 1)) {
                    return None;
                }
                if !is_label(args.get(at + 1)) {
                    self.reply.error(errors::CLIENT_NAME);
                    return None;
                }
                at += 2;
            } else {
                self.error_quoting("ERR Syntax error in HELLO option '", args.get(at), "'");
                return None;
            }
        }
        Some(options)
    }

    /// Cluster clients also send this to masters, and expect them to stay current.
    pub(super) fn read_only(&mut self) {
        if self.context.process_info.is_node() {
            self.session.set_reads(ReadLevel::Any);
        } else {
            self.session.allow_fallback();
        }
        self.reply.ok();
    }

    pub(super) fn read_write(&mut self) {
        self.session.set_reads(ReadLevel::Strong);
        self.reply.ok();
    }

    /// `WAIT` returns immediately, because every acknowledged write is already on a majority. The reply is the number of followers in that
    /// majority. More is never guaranteed, so waiting for more would be pointless.
    pub(super) fn wait(&mut self) {
        if self.integer(1, errors::NOT_AN_INTEGER).is_some() && self.timeout_ms(2).is_some() {
            self.reply.integer(self.context.process_info.replicas_acknowledging() as i64);
        }
    }

    /// Parses a timeout in milliseconds. Returns `None` after writing an error reply.
    pub(super) fn timeout_ms(&mut self, position: usize) -> Option<u64> {
        let number = self.integer(position, "ERR timeout is not an integer or out of range")?;
        let wall = i64::try_from(self.context.wall.get()).unwrap_or(i64::MAX);
        match u64::try_from(number) {
            Err(_) => self.reply.error("ERR timeout is negative"),
            Ok(_) if number.checked_add(wall).is_none() => self.reply.error("ERR timeout is out of range"),
            Ok(timeout) => return Some(timeout),
        }
        None
    }
}

struct HelloOptions<'a> {
    login: Option<(&'a [u8], &'a [u8])>,
    name: Option<&'a [u8]>,
}

/// Whether a name is safe to show in `CLIENT LIST`: visible ASCII only.
pub(super) fn is_label(text: &[u8]) -> bool {
    text.iter().all(|byte| (b'!'..=b'~').contains(byte))
}
