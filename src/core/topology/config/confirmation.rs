//! Keys that confirm a dangerous edit of a `shards.toml` of either kind.
//!
//! The value of such a key is the version that makes the edit. It counts only while the version in use is lower, so a key that remains in
//! an old copy confirms nothing later, whatever version that copy is given.

use super::edit::{EditError, rewritten};
use super::parse::{Reader, Section};
use super::{AccessConfig, ClientPolicy, DEFAULT_USER, ShardsConfig, UserList};

/// An edit that needs confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Risk {
    /// Clients get in without a password, a certificate or the secret.
    Open,
    /// A node exceeds its memory limit.
    OverLimit,
}

impl Risk {
    pub const fn key(self) -> &'static str {
        match self {
            Self::Open => "confirm_open",
            Self::OverLimit => "confirm_over_limit",
        }
    }

    /// The line that confirms `version`.
    pub fn line(self, version: u64) -> String {
        format!("{} = {version}", self.key())
    }

    /// Adds that line to the text of an edit that follows version `accepted`.
    pub fn confirm(self, text: &str, version: u64, accepted: u64) -> Result<String, EditError> {
        rewritten(text, version, accepted, |document| {
            document.set_number(self.key(), version);
            Ok(())
        })
    }
}

/// The versions that a file confirms, or zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Confirmations {
    open: u64,
    over_limit: u64,
}

impl Confirmations {
    /// Whether the risk is confirmed for an edit that follows version `accepted`.
    pub const fn covers(self, risk: Risk, accepted: u64) -> bool {
        match risk {
            Risk::Open => self.open > accepted,
            Risk::OverLimit => self.over_limit > accepted,
        }
    }
}

impl ShardsConfig {
    /// Whether the file confirms the risk to a cluster with this accepted version.
    pub const fn confirms(&self, risk: Risk, accepted: u64) -> bool {
        self.confirmations.covers(risk, accepted)
    }
}

impl UserList {
    /// The user as which clients would get in without a password under `after`, where they needed one under this list.
    pub fn opened_by<'a>(&self, after: &'a Self) -> Option<&'a str> {
        if self.is_open() {
            return (self.guards_anything() && after.is_wide_open()).then_some(DEFAULT_USER);
        }
        if after.is_open() {
            return Some(DEFAULT_USER);
        }
        let needed_one = |name: &str| self.get(name).is_none_or(|user| !user.rules.admits(None));
        after.iter().find(|user| user.rules.admits(None) && needed_one(&user.name)).map(|user| user.name.as_str())
    }

    /// Whether anything needs a login. Even if `default` needs none, passwords guard whatever that user may not do.
    pub fn guards_anything(&self) -> bool {
        !self.is_open() || (self.has_password() && !self.is_wide_open())
    }

    /// Whether clients that do not log in may run every command on every key.
    fn is_wide_open(&self) -> bool {
        self.get(DEFAULT_USER).is_none_or(|user| {
            let mut selectors = user.rules.all_selectors();
            user.rules.admits(None)
                && selectors.any(|it| it.all_keys && it.all_commands && it.commands.iter().all(|rule| rule.allows))
        })
    }
}

/// What guards a cluster: its users and `[access]`.
pub type Guards<'a> = (&'a UserList, AccessConfig);

/// Why an edit is refused unless it is confirmed, if it removes the need for a credential. `redo` is the cure for an old copy, and `line`
/// the confirmation.
pub fn unconfirmed_opening(before: Guards<'_>, after: Guards<'_>, redo: &str, line: &str) -> Option<String> {
    let (effect, command) = if let Some(user) = before.0.opened_by(after.0) {
        (format!("clients in as user `{user}` without a password"), "use `pontoon user`, or ")
    } else if after.1.links < before.1.links {
        // A link has full access, and can change the users.
        ("anyone in as a proxy or operator, without the secret and without a password".to_owned(), "")
    } else if before.1.clients == ClientPolicy::Certificate && after.1.clients != ClientPolicy::Certificate {
        ("clients in without a certificate".to_owned(), "")
    } else {
        return None;
    };
    Some(format!(
        "it would let {effect}. If the file is an old copy, {redo}. To open the cluster on purpose, {command}add the \
         line `{line}` below `version`"
    ))
}

impl Reader<'_> {
    pub(super) fn confirmations(&mut self, root: &Section<'_>, version: Option<u64>) -> Confirmations {
        let [open, over_limit] = [Risk::Open, Risk::OverLimit].map(|risk| {
            let (key, value) = (risk.key(), root.get(risk.key())?);
            let number = value.get_ref().is_integer().then(|| self.integer(value, key, 1..=i64::MAX as u64));
            // A higher number would confirm future edits.
            if number.is_none_or(|number| number.zip(version).is_some_and(|(number, version)| number > version)) {
                self.broken(
                    value.span().start,
                    format!("`{key}` is the number of the version that it confirms: at most `version`"),
                );
            }
            number?
        });
        Confirmations { open: open.unwrap_or(0), over_limit: over_limit.unwrap_or(0) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::Level;
    use crate::topology::{Catalog, CatalogOutcome, ClusterId, GroupsConfig, ShardsFile, plan::Plan};

    const NODES: &str = "[[node]]\nname = 'n1'\naddr = 'h:1'\n[[shard]]\nname = 'a'\nnodes = ['n1']\n";
    const SERVERS: &str = "[[shard]]\nname = 'a'\nkind = 'redis'\nservers = ['h:1']\n";
    const CLOSED: &str = "default on # ~* +@all";

    /// Users as `NAME RULES`, separated by commas, where `#` stands for a hash.
    fn text(head: &str, shards: &str, users: &str) -> String {
        let users = users.replace('#', &format!("#{}", "a".repeat(64)));
        let tables = users.split(',').filter_map(|user| user.split_once(' '));
        tables.fold(format!("{head}\n{shards}"), |text, (name, rules)| {
            text + &format!("[[user]]\nname = '{name}'\nrules = '{rules}'\n")
        })
    }

    fn file(head: &str, users: &str) -> ShardsConfig {
        ShardsConfig::parse(&text(head, NODES, users), "f").unwrap()
    }

    #[test]
    fn every_way_to_get_in_without_a_password_is_an_opening() {
        for (before, after, opened) in [
            (CLOSED, "", Some("default")),
            (CLOSED, "default on nopass +get", Some("default")),
            ("default off,shop on #", "default on nopass,shop on #", Some("default")),
            ("default off,shop on #", "default off,shop on nopass", Some("shop")),
            ("default off,shop off nopass", "default off,shop on nopass", Some("shop")),
            ("default off", "default off,guest on nopass", Some("guest")),
            ("default on nopass +ping,shop on #", "", Some("default")),
            ("default on nopass +ping,shop on #", "default on nopass +ping (~* +@all)", Some("default")),
            ("default off,shop on #", "default off", None),
            ("default off,guest on nopass", "default off,guest on nopass +get", None),
            ("default on nopass ~* +@all,shop on #", "", None),
            ("default on nopass +ping", "", None),
            (CLOSED, "default on ~* +@all", None),
            ("", CLOSED, None),
        ] {
            let [from, to] = [before, after].map(|users| file("version = 1", users).users);
            assert_eq!(from.opened_by(&to), opened, "{before} -> {after}");
        }
    }

    #[test]
    fn a_confirmation_counts_once() {
        let mut catalog = Catalog::found(ClusterId(1), 0, &file("version = 2", CLOSED), &Default::default());
        catalog.level = Level::OLDEST;
        let refusal =
            |catalog: &Catalog, text: &str| match Plan::of(catalog, &ShardsConfig::parse(text, "f").unwrap()).outcome {
                CatalogOutcome::Refused { reason, .. } => Some(reason),
                _ => None,
            };
        let open = file("version = 3", "");
        let reason = refusal(&catalog, &open.text).unwrap();
        assert!(reason.contains("show --output") && reason.contains(&Risk::Open.line(3)), "{reason}");
        assert!(catalog.after(&open).is_none());
        let replaying = Catalog { level: Level(1), ..catalog.clone() };
        assert!(replaying.after(&open).is_some(), "an old entry is applied as it was");

        for head in ["base = 2", "# confirm_open = 3", "confirm_over_limit = 3"] {
            assert!(refusal(&catalog, &file(&format!("version = 3\n{head}"), "").text).is_some(), "{head}");
        }

        let confirmed = Risk::Open.confirm(&open.text, 3, 2).unwrap();
        assert_eq!(refusal(&catalog, &confirmed), None);
        let opened = catalog.after(&ShardsConfig::parse(&confirmed, "f").unwrap()).unwrap();
        let closed = opened.after(&file("version = 4", CLOSED)).unwrap();
        assert!(refusal(&closed, &confirmed.replace("version = 3", "version = 5")).is_some());
    }

    #[test]
    fn a_proxy_for_redis_servers_needs_the_confirmation_even_if_it_missed_versions() {
        let file = |head: &str, users: &str| -> GroupsConfig {
            let Ok(ShardsFile::Groups(config)) = ShardsFile::parse(&text(head, SERVERS, users), "f") else {
                panic!("{head}")
            };
            config
        };
        let closed = file("version = 4", CLOSED);
        for (head, follows) in [
            ("version = 5", false),
            ("version = 5\nbase = 4", false),
            ("version = 5\nconfirm_open = 3", false),
            ("version = 5\nconfirm_open = 5", true),
            ("version = 7\nconfirm_open = 5", true),
        ] {
            assert_eq!(file(head, "").may_follow(&closed).is_ok(), follows, "{head}");
        }
    }

    #[test]
    fn dropping_the_secret_or_client_certificates_is_an_opening() {
        for (before, after, opens) in [
            ("access.links = 'secret'", "", true),
            ("access.links = 'secret'", "confirm_open = 3", false),
            ("access.clients = 'certificate'", "access.clients = 'tls'", true),
            ("access.clients = 'tls'", "", false),
            ("", "access.links = 'secret'", false),
        ] {
            let heads = [format!("version = 2\n{before}"), format!("version = 3\n{after}")];
            let mut catalog = Catalog::found(ClusterId(1), 0, &file(&heads[0], CLOSED), &Default::default());
            catalog.level = Level::NEWEST;
            assert_eq!(catalog.after(&file(&heads[1], CLOSED)).is_none(), opens, "{before} -> {after}");
            // Redis servers have no links.
            if let [Ok(ShardsFile::Groups(old)), Ok(ShardsFile::Groups(new))] =
                heads.map(|head| ShardsFile::parse(&text(&head, SERVERS, CLOSED), "f"))
            {
                assert_eq!(new.may_follow(&old).is_err(), opens, "{before} -> {after}");
            } else {
                assert!(before.contains("links") || after.contains("links"));
            }
        }
    }

    #[test]
    fn nothing_is_confirmed_in_advance() {
        for value in ["4", "true"] {
            let error = ShardsConfig::parse(&text(&format!("version = 3\nconfirm_open = {value}"), NODES, ""), "f");
            let error = error.unwrap_err().to_string();
            assert!(error.starts_with("f:2:16: `confirm_open` is the number of the version"), "{error}");
        }
    }
}
