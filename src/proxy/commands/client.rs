//! `CLIENT`: a connection's name and reply mode, and operations on other connections.

use std::time::Duration;

use super::client_filter::ClientFilter;
use super::connection::is_label;
use super::{Call, ConnectionAction, help};
use crate::protocol::errors;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::identity::CancelHow;
use crate::proxy::clients::Replies;
use crate::proxy::process::ClientView;

impl Call<'_, '_> {
    pub(super) fn client(&mut self) -> ConnectionAction {
        match self.spec.own_name() {
            "caching" => self.client_caching(),
            "getname" => self.client_get_name(),
            "getredir" => self.reply.integer(self.session.redirect()),
            "help" => self.help(help::CLIENT),
            "id" => self.reply.integer(self.session.id() as i64),
            "import-source" => {
                if let Some(on) = self.switch() {
                    self.session.set_import_source(on);
                }
            }
            "info" => self.client_info(),
            "kill" => return self.client_kill(),
            "list" => self.client_list(),
            "maint_notifications" => self.client_maintenance(),
            "no-evict" => {
                if let Some(on) = self.switch() {
                    self.session.set_no_evict(on);
                }
            }
            "no-touch" => {
                if let Some(on) = self.switch() {
                    self.session.set_no_touch(on);
                }
            }
            "order" => self.client_order(),
            "pause" => return self.client_pause(),
            "reads" => self.client_reads(),
            "reply" => self.client_reply(),
            "setinfo" => self.client_set_info(),
            "setname" => self.client_set_name(),
            "tracking" => return self.client_tracking(),
            "trackinginfo" => self.client_tracking_info(),
            "unblock" => return self.client_unblock(),
            "unpause" => {
                self.reply.ok();
                return ConnectionAction::Unpause;
            }
            _ => self.subcommand_syntax(),
        }
        ConnectionAction::None
    }

    /// The error for arguments that do not fit a subcommand.
    pub(super) fn subcommand_syntax(&mut self) {
        let mut error = Vec::new();
        errors::write_subcommand_syntax(&mut error, self.args);
        self.reply.raw(&error);
    }

    /// Parses `ON` or `OFF` and replies `OK`. For anything else, writes a syntax error and returns `None`.
    fn switch(&mut self) -> Option<bool> {
        let on = self.args.is(2, "on");
        if !on && !self.args.is(2, "off") {
            self.reply.error(errors::SYNTAX);
            return None;
        }
        self.reply.ok();
        Some(on)
    }

    /// The backend has already noted the request. Further options concern notifications that are never sent.
    fn client_maintenance(&mut self) {
        let state = self.context.server_state;
        if !state.cluster.shares_map() || state.behind.load().is_some() {
            return self.reply.error(errors::CLUSTER_DISABLED);
        }
        self.switch();
    }

    fn client_get_name(&mut self) {
        match self.session.name() {
            [] => self.reply.null(),
            name => self.reply.bulk(name),
        }
    }

    /// Replies with an error if a client's name, or that of its library, is too long. Logs copy it into each of their entries.
    pub(super) fn refuses_long_label(&mut self, label: &[u8]) -> bool {
        const BYTES_MAX: usize = 64 << 10;
        let is_too_long = label.len() > BYTES_MAX;
        if is_too_long {
            self.reply.error(&errors::too_large("the name", BYTES_MAX));
        }
        is_too_long
    }

    fn client_set_name(&mut self) {
        let name = self.args.get(2);
        if self.refuses_long_label(name) {
            return;
        }
        if !is_label(name) {
            return self.reply.error(errors::CLIENT_NAME);
        }
        if !name.is_empty() || !self.session.name().is_empty() {
            self.session.labels_mut().name = name.to_vec();
        }
        self.reply.ok();
    }

    fn client_set_info(&mut self) {
        let (option, value) = (self.args.get(2), self.args.get(3));
        let is_name = self.args.is(2, "lib-name");
        if !is_name && !self.args.is(2, "lib-ver") {
            return self.error_quoting("ERR Unrecognized option '", option, "'");
        }
        if self.refuses_long_label(value) {
            return;
        }
        if !is_label(value) {
            return self.error_quoting("ERR ", option, " cannot contain spaces, newlines or special characters.");
        }
        let labels = self.session.labels_mut();
        let label = if is_name { &mut labels.library_name } else { &mut labels.library_version };
        *label = value.to_vec();
        self.reply.ok();
    }

    fn client_info(&mut self) {
        let mut line = self.session.view(self.context.connection_info, self.context.now).line;
        line.push('\n');
        self.reply.verbatim("txt", line.as_bytes());
    }

    /// All connections, with an up-to-date entry for this one.
    fn clients(&self) -> Vec<ClientView> {
        let mut clients = self.context.process_info.clients();
        let own = self.session.view(self.context.connection_info, self.context.now);
        match clients.iter_mut().find(|client| client.id == own.id) {
            Some(client) => *client = own,
            None => clients.push(own),
        }
        clients.sort_unstable_by_key(|client| client.id);
        clients
    }

    fn client_list(&mut self) {
        let chosen = match ClientFilter::of_list(self.args, self.context.users) {
            Ok(filter) => filter,
            Err(error) => return self.reply.raw(&error),
        };
        let own = self.session.id();
        let clients = self.clients();
        let lines = clients.iter().filter(|client| chosen.matches(client, own)).map(|client| &client.line);
        let text: String = lines.flat_map(|line| [line.as_str(), "\n"]).collect();
        self.reply.verbatim("txt", text.as_bytes());
    }

    fn client_kill(&mut self) -> ConnectionAction {
        let filter = match ClientFilter::of_kill(self.args, self.context.users) {
            Ok(filter) => filter,
            Err(error) => {
                self.reply.raw(&error);
                return ConnectionAction::None;
            }
        };
        let own = self.session.id();
        let ids: Vec<u64> =
            self.clients().iter().filter(|client| filter.matches(client, own)).map(|client| client.id).collect();
        match (self.args.len(), ids.is_empty()) {
            (3, true) => self.reply.error(errors::NO_SUCH_CLIENT),
            (3, false) => self.reply.ok(),
            _ => self.reply.integer(ids.len() as i64),
        }
        if ids.is_empty() { ConnectionAction::None } else { ConnectionAction::Kill(ids) }
    }

    fn client_pause(&mut self) -> ConnectionAction {
        if self.args.len() > 4 {
            self.subcommand_syntax();
            return ConnectionAction::None;
        }
        let writes_only = self.args.is(3, "write");
        if self.args.len() == 4 && !writes_only && !self.args.is(3, "all") {
            self.reply.error("ERR CLIENT PAUSE mode must be WRITE or ALL");
            return ConnectionAction::None;
        }
        let Some(timeout_ms) = self.timeout_ms(2) else { return ConnectionAction::None };
        self.reply.ok();
        ConnectionAction::Pause { until: self.context.now + Duration::from_millis(timeout_ms), writes_only }
    }

    fn client_unblock(&mut self) -> ConnectionAction {
        let how = match self.args.len() {
            3 => CancelHow::Timeout,
            4 if self.args.is(3, "timeout") => CancelHow::Timeout,
            4 if self.args.is(3, "error") => CancelHow::Unblocked,
            4 => {
                self.reply.error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR");
                return ConnectionAction::None;
            }
            _ => {
                self.subcommand_syntax();
                return ConnectionAction::None;
            }
        };
        let Some(id) = self.integer(2, errors::NOT_AN_INTEGER) else { return ConnectionAction::None };
        let found = self.context.process_info.clients().iter().any(|c| u64::try_from(id) == Ok(c.id) && c.is_blocked);
        self.reply.integer(i64::from(found));
        if found { ConnectionAction::Unblock { id: id.unsigned_abs(), how } } else { ConnectionAction::None }
    }

    fn client_order(&mut self) {
        match self.args.len() {
            2 => self.reply.bulk(self.session.order().to_string().as_bytes()),
            3 => match String::from_utf8_lossy(self.args.get(2)).parse() {
                Ok(order) => {
                    self.session.set_order(order);
                    self.reply.ok();
                }
                Err(_) => self.reply.error(errors::ORDER_LIMIT),
            },
            _ => self.subcommand_syntax(),
        }
    }

    fn client_reads(&mut self) {
        match self.args.len() {
            2 => self.reply.bulk(self.session.reads().name().as_bytes()),
            3 => match ReadLevel::from_name(self.args.get(2)) {
                Some(reads) => {
                    self.session.set_reads(reads);
                    self.reply.ok();
                }
                None => self.reply.error(errors::READ_LEVEL),
            },
            _ => self.subcommand_syntax(),
        }
    }

    /// `CLIENT REPLY ON` always gets a reply, while `OFF` and `SKIP` never do.
    fn client_reply(&mut self) {
        if self.args.is(2, "on") {
            self.session.set_replies(Replies::On);
            self.reply.ok();
        } else if self.args.is(2, "off") {
            self.session.set_replies(Replies::Off);
        } else if self.args.is(2, "skip") {
            self.session.set_replies(Replies::SkipNext);
        } else {
            self.reply.error(errors::SYNTAX);
        }
    }
}
