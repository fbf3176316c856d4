//! `AUTH` and `ACL`: authentication, and read-only inspection of users. Users can be changed only in `shards.toml`.

use super::{Call, ConnectionAction, help};
use crate::protocol::access::Denial;
use crate::protocol::command::{Category, CommandError, CommandId, all_with_foreign, resolve_at, resolve_with_foreign};
use crate::protocol::errors;
use crate::proxy::process::{AclLogEntry, Credential, Incident, Seat, UsersSource};
use crate::topology::Level;
use crate::topology::config::DEFAULT_USER;
use crate::topology::password::PasswordHash;
use crate::topology::rules::Selector;

const PASSWORD_BITS: i64 = 256;
const PASSWORD_BITS_MAX: i64 = 4096;
const LOG_ENTRIES: i64 = 10;

/// The number of a selector's fields in `ACL GETUSER`. It has Valkey's `databases` only if it is restricted to some.
const fn field_count(selector: &Selector) -> usize {
    if selector.denied_databases.is_empty() { 3 } else { 4 }
}

impl Call<'_, '_> {
    pub(super) fn auth(&mut self) -> ConnectionAction {
        let (args, default) = (self.args, DEFAULT_USER.as_bytes());
        let needs_none = self.context.users.get(default).is_some_and(|user| user.config.rules.nopass);
        let outcome = match args.len() {
            2 if needs_none && !self.context.users.denies_anonymous(self.session.is_stranger()) => {
                self.refuse_login(errors::AUTH_WITHOUT_PASSWORD)
            }
            2 => self.log_in(default, args.get(1)),
            3 => self.log_in(args.get(1), args.get(2)),
            _ => self.refuse_login(errors::SYNTAX),
        };
        outcome.map(|()| self.reply.ok()).err().unwrap_or(ConnectionAction::None)
    }

    /// Authenticates the connection as this user. On failure, it keeps its current user and the error reply is written.
    pub(super) fn log_in(&mut self, name: &[u8], password: &[u8]) -> Result<(), ConnectionAction> {
        match self.context.users.source {
            UsersSource::Listed => {}
            _ if self.context.users.denies_anonymous(self.session.is_stranger()) => return self.deny_stranger(name),
            // An empty password suggests no protection, and the connection is `default` already.
            UsersSource::Implied if name == DEFAULT_USER.as_bytes() && password.is_empty() => {
                return Ok(());
            }
            // Accepting a password without checking it would be worse than refusing it.
            _ => return self.refuse_login(errors::AUTH_WITHOUT_PASSWORD),
        }
        // Hash first, so that timing does not reveal which user names exist.
        let credential = Credential::Password(PasswordHash::of(password));
        let Some(user) = self.context.users.admit(name, credential) else {
            self.reply.error(errors::WRONG_PASSWORD);
            return Err(ConnectionAction::LoginFailed(Incident::new("auth", "toplevel", self.args.name(), name)));
        };
        if self.context.users.denies(self.session.is_stranger(), user) {
            return self.deny_stranger(name);
        }
        let Some(seat) = Seat::take(user, credential, self.session.seat()) else {
            return self.refuse_login(errors::TOO_MANY_CLIENTS);
        };
        self.session.set_seat(Some(seat));
        Ok(())
    }

    /// Refuses a client on another machine, which would act as this user without a password.
    pub(super) fn deny_stranger(&mut self, name: &[u8]) -> Result<(), ConnectionAction> {
        self.reply.error(errors::DENIED);
        Err(ConnectionAction::LoginFailed(Incident::new("no-password", "toplevel", self.args.name(), name)))
    }

    pub(super) fn refuse_login(&mut self, error: &str) -> Result<(), ConnectionAction> {
        self.reply.error(error);
        Err(ConnectionAction::None)
    }

    pub(super) fn acl(&mut self) {
        let users = self.context.users.iter().map(|user| &user.config);
        match (self.spec.own_name(), self.args.len()) {
            ("cat", 2) => self.texts(Category::names()),
            ("cat", 3) => self.acl_category(),
            ("deluser" | "load" | "save" | "setuser", _) => self.reply.error(errors::USERS_IN_FILE),
            ("dryrun", _) => self.acl_dry_run(),
            ("genpass", 2 | 3) => self.acl_password(),
            ("getuser", _) => self.acl_user(),
            ("help", _) => self.help(help::ACL),
            ("list", _) => self.texts(users.map(|user| format!("user {} {}", user.name, user.rules.reveal()))),
            ("log", 2 | 3) => self.acl_log(),
            ("users", _) => self.texts(users.map(|user| &user.name)),
            ("whoami", _) => self.reply.bulk(self.session.user_name().as_bytes()),
            _ => self.subcommand_syntax(),
        }
    }

    pub(super) fn texts(&mut self, texts: impl ExactSizeIterator<Item = impl AsRef<str>>) {
        self.reply.array(texts.len());
        texts.for_each(|text| self.reply.bulk(text.as_ref().as_bytes()));
    }

    fn text_fields<const N: usize>(&mut self, fields: [(&str, &[u8]); N]) {
        for (name, text) in fields {
            self.reply.bulk(name.as_bytes());
            self.reply.bulk(text);
        }
    }

    /// The optional integer after the subcommand. Returns `None` after writing an error reply.
    fn number_or(&mut self, default: i64) -> Option<i64> {
        if self.args.len() > 2 { self.integer(2, errors::NOT_AN_INTEGER) } else { Some(default) }
    }

    fn acl_category(&mut self) {
        let name = self.args.get(2);
        let Some(category) = Category::named(name) else {
            return self.error_quoting("ERR Unknown category '", &name[..name.len().min(128)], "'");
        };
        let has_servers = self.context.server_state.behind.load().is_some();
        let served = all_with_foreign().filter(|spec| has_servers || spec.id != CommandId::Foreign);
        let names = served.filter(|spec| spec.categories.has(category)).map(|spec| spec.name);
        self.texts(names.collect::<std::collections::BTreeSet<_>>().into_iter());
    }

    fn acl_dry_run(&mut self) {
        let (name, request) = (self.args.get(2), self.args.tail(3));
        let Some(user) = self.context.users.get(name) else {
            return self.error_quoting("ERR User '", name, "' not found");
        };
        let spec = match resolve_at(request, Level::NEWEST).or_else(|_| resolve_with_foreign(request)) {
            Err(CommandError::WrongArity(spec)) if !spec.accepts(request.len()) => {
                return self.reply.error(&errors::wrong_arity(spec.name));
            }
            Ok(spec) | Err(CommandError::WrongArity(spec)) => spec,
            Err(_) => return self.error_quoting("ERR Command '", request.name(), "' not found"),
        };
        match user.rights.check(spec, request, self.session.database()).err().filter(|denial| !denial.is_of_command()) {
            None => self.reply.ok(),
            Some(denial @ (Denial::Key(_) | Denial::Channel(_))) => {
                let (kind, object) = denial.object(spec, request);
                self.reply.bulk(
                    &[b"User ", name, b" has no permissions to access the '", object, b"' ", kind.as_bytes()].concat(),
                );
            }
            Some(denial) => self.reply.bulk(user.rights.reason(denial, spec).as_bytes()),
        }
    }

    fn acl_password(&mut self) {
        match self.number_or(PASSWORD_BITS) {
            None => {}
            Some(bits @ 1..=PASSWORD_BITS_MAX) => self.reply.bulk(self.context.access.entropy.hex(bits as usize).as_bytes()),
            Some(_) => self.reply.error(&format!(
                "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to {PASSWORD_BITS_MAX}"
            )),
        }
    }

    fn acl_user(&mut self) {
        let Some(user) = self.context.users.get(self.args.get(2)) else { return self.reply.null() };
        let (rules, flags) = (&user.config.rules, user.config.rules.flags());
        self.reply.map(3 + field_count(&rules.root));
        self.reply.bulk(b"flags");
        self.reply.set(flags.len());
        flags.iter().for_each(|flag| self.reply.bulk(flag.as_bytes()));
        self.reply.bulk(b"passwords");
        self.texts(rules.passwords.iter().map(PasswordHash::reveal));
        self.selector_fields(&rules.root);
        self.reply.bulk(b"selectors");
        self.reply.array(rules.selectors.len());
        for selector in &rules.selectors {
            self.reply.map(field_count(selector));
            self.selector_fields(selector);
        }
    }

    fn selector_fields(&mut self, selector: &Selector) {
        self.text_fields([
            ("commands", selector.commands_text().as_bytes()),
            ("keys", selector.keys_text().as_bytes()),
            ("channels", selector.channels_text().as_bytes()),
        ]);
        if !selector.denied_databases.is_empty() {
            self.text_fields([("databases", selector.databases_text().as_bytes())]);
        }
    }

    fn acl_log(&mut self) {
        let log = &self.context.access.log;
        if self.args.is(2, "reset") {
            log.reset();
            return self.reply.ok();
        }
        let Some(count) = self.number_or(LOG_ENTRIES) else { return };
        let entries = log.newest(usize::try_from(count).unwrap_or(0));
        self.reply.array(entries.len());
        entries.iter().for_each(|entry| self.log_entry(entry));
    }

    fn log_entry(&mut self, entry: &AclLogEntry) {
        let Incident { reason, context, object, user } = &entry.incident;
        self.reply.map(10);
        self.reply.bulk(b"count");
        self.reply.integer(entry.count as i64);
        self.text_fields([
            ("reason", reason.as_bytes()),
            ("context", context.as_bytes()),
            ("object", object),
            ("username", user),
        ]);
        self.reply.bulk(b"age-seconds");
        self.reply.double(self.context.wall.0.saturating_sub(entry.updated.0) as f64 / 1000.0);
        self.text_fields([("client-info", &entry.client)]);
        for (name, number) in [
            ("entry-id", entry.id),
            ("timestamp-created", entry.created.0),
            ("timestamp-last-updated", entry.updated.0),
        ] {
            self.reply.bulk(name.as_bytes());
            self.reply.integer(number as i64);
        }
    }
}
