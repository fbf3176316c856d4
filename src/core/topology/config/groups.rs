//! The variant of `shards.toml` whose shards are groups of Redis, Valkey or Tarantool servers.
//!
//! Such a file needs no nodes, catalog or consensus: each proxy follows its own copy. The slot assignment therefore depends only on the
//! file: slots are divided by weight in file order, regardless of earlier versions.
//!
//! Invariant: a group is identified by its shard's name. Its servers may change; a slot counts as remapped only if another name gets it.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Serialize;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::parse::{Definitions, Keys, Reader, Section};
use super::{
    AccessConfig, Confirmations, LineColumn, Risk, SHARDS_MAX, TarantoolConfig, UserList, unconfirmed_opening,
};
use crate::topology::assignment::apportion;
use crate::topology::compact::CompactSort;
use crate::topology::{HostPort, SLOT_COUNT, ShardName};

/// The maximum number of servers in a group, and of sentinels.
pub const SERVERS_MAX: usize = 16;
const ROOT_KEYS: Keys = Keys::of_first_release(&[
    "version",
    "base",
    "shard",
    "remap",
    "node",
    "catalog",
    "access",
    "user",
    "tarantool",
    Risk::Open.key(),
]);
pub(super) const SHARD_KEYS: Keys = Keys::of_first_release(&[
    "name",
    "kind",
    "servers",
    "weight",
    "username",
    "password",
    "sentinels",
    "sentinel_master",
    "sentinel_username",
    "sentinel_password",
    "tls",
    "sentinel_tls",
]);

const KIND_RULE: &str = "`kind` is \"redis\" or \"tarantool\", or left out for a shard on Pontoon's own nodes";
const REDIS: &str = "Redis";
const TARANTOOL: &str = "Tarantool";
/// The cure for an edit of an outdated copy.
const REDO: &str = "repeat your edit on a copy of the file in use, which the proxy saves as shards.toml.accepted";

/// What the servers of a file are. It is displayed as the product's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupKind {
    Redis,
    Tarantool(Arc<TarantoolConfig>),
}

impl GroupKind {
    /// The value of `kind`.
    pub const fn key(&self) -> &'static str {
        match self {
            Self::Redis => "redis",
            Self::Tarantool(_) => "tarantool",
        }
    }
}

impl fmt::Display for GroupKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Redis => REDIS,
            Self::Tarantool(_) => TARANTOOL,
        })
    }
}

/// A valid file whose shards are groups of servers.
#[derive(Clone, Debug)]
pub struct GroupsConfig {
    pub kind: GroupKind,
    pub text: Arc<str>,
    /// Raised with every edit; at least 1.
    pub version: u64,
    /// The version that the edit was made from, where the file says so; lower than `version`.
    pub base: Option<u64>,
    pub confirmations: Confirmations,
    /// Whether the edit may give slots to other groups than before, whose servers do not have their keys.
    pub remap: bool,
    /// The security requirements for client connections.
    pub access: AccessConfig,
    /// The shards in the order of the file; at least one, names unique, one weight not 0.
    pub shards: Vec<GroupConfig>,
    pub users: UserList,
    /// The position of the first `kind` key.
    pub kind_place: LineColumn,
}

/// A `[[shard]]` that is a group of servers. Only Redis servers have a login of their own, TLS and sentinels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    /// The name that identifies the group.
    pub name: ShardName,
    /// Its servers, one of which leads; at least one, each in one group only.
    pub servers: Vec<HostPort>,
    /// Its share of the slots.
    pub weight: u32,
    /// The credentials for the servers, if needed.
    pub login: Option<Login>,
    /// `None` for plaintext connections.
    pub tls: Option<ServerTls>,
    /// The sentinels, which also report which server is the master.
    pub sentinels: Option<Sentinels>,
}

/// TLS to Redis servers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServerTls {
    /// The directory with the CA's certificate and the client's own. Without one, the system's CAs are trusted.
    pub directory: Option<PathBuf>,
}

/// How to open a TLS connection to one server or sentinel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsTarget {
    pub tls: ServerTls,
    pub address: String,
    /// The address in the file whose host the certificate may name instead. It differs for a server that only sentinels report.
    pub given: String,
}

impl GroupConfig {
    /// The TLS settings for one of its servers or sentinels, unless the connection is plaintext.
    pub fn tls_target(&self, address: &str, is_sentinel: bool) -> Option<TlsTarget> {
        let (tls, listed) = match &self.sentinels {
            Some(sentinels) if is_sentinel => (sentinels.tls.clone()?, &sentinels.addrs),
            _ => (self.tls.clone()?, &self.servers),
        };
        let given = listed.iter().find(|listed| listed.to_string() == address).or(listed.first())?;
        Some(TlsTarget { tls, address: address.to_owned(), given: given.to_string() })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sentinels {
    /// Their addresses; at least one.
    pub addrs: Vec<HostPort>,
    /// The group's master name in Sentinel.
    pub master: String,
    /// The credentials for the sentinels, if needed.
    pub login: Option<Login>,
    pub tls: Option<ServerTls>,
}

/// Credentials for a Redis server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// The user; none: the default user.
    pub username: Option<String>,
    pub password: Secret,
}

impl Login {
    /// The arguments of the `AUTH` request.
    pub fn words(&self) -> Vec<&str> {
        ["AUTH"].into_iter().chain(self.username.as_deref()).chain([self.password.reveal()]).collect()
    }
}

/// A string that is redacted in debug output.
#[derive(Clone, PartialEq, Eq, Serialize, serde::Deserialize)]
pub struct Secret(pub(super) String);

impl Secret {
    pub const fn new(text: String) -> Self {
        Self(text)
    }

    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// A run of slots of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotRun {
    pub first: u16,
    /// The last slot, included.
    pub last: u16,
    /// The shard's index in the file.
    pub shard: usize,
}

/// Slots that another group gets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Remapped {
    /// The group that had them.
    pub from: ShardName,
    /// The group that gets them.
    pub to: ShardName,
    pub slots: u32,
}

impl fmt::Display for Remapped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = if self.slots == 1 { "" } else { "s" };
        write!(f, "{} slot{plural} from {} to {}", self.slots, self.from, self.to)
    }
}

impl GroupsConfig {
    /// Which shard has which slots: in order, without gaps.
    pub fn slots(&self) -> Vec<SlotRun> {
        let weights: Vec<u32> = self.shards.iter().map(|shard| shard.weight).collect();
        let (mut first, mut runs) = (0, Vec::new());
        for (shard, count) in apportion(SLOT_COUNT as u32, &weights).into_iter().enumerate() {
            if count > 0 {
                runs.push(SlotRun { first: first as u16, last: (first + count - 1) as u16, shard });
                first += count;
            }
        }
        runs
    }

    /// The slots that `later` assigns to different groups than this file, largest count first. Empty if no slot changes its group.
    pub fn remapped_by(&self, later: &Self) -> Vec<Remapped> {
        let (mine, theirs) = (self.slots(), later.slots());
        let mut counts: BTreeMap<(&ShardName, &ShardName), u32> = BTreeMap::new();
        for before in &mine {
            for after in &theirs {
                let (first, last) = (before.first.max(after.first), before.last.min(after.last));
                let (from, to) = (&self.shards[before.shard].name, &later.shards[after.shard].name);
                if first <= last && from != to {
                    *counts.entry((from, to)).or_default() += u32::from(last - first) + 1;
                }
            }
        }
        let each = counts.into_iter().map(|((from, to), slots)| Remapped { from: from.clone(), to: to.clone(), slots });
        let mut remapped: Vec<_> = each.collect();
        remapped.compact_sort_by_key(|remapped| std::cmp::Reverse(remapped.slots));
        remapped
    }

    /// Whether both files mean the same; versions, comments and the permission to re-map do not count.
    pub fn same_meaning(&self, other: &Self) -> bool {
        self.kind == other.kind
            && self.shards == other.shards
            && self.access == other.access
            && self.users == other.users
    }

    /// Checks whether this file may replace `current`, and returns the slots that it remaps. An equivalent file is allowed.
    ///
    /// # Errors
    /// A human-readable reason why it may not.
    pub fn may_follow(&self, current: &Self) -> Result<Vec<Remapped>, String> {
        if self.kind.key() != current.kind.key() {
            return Err(format!(
                "its shards are {} servers, and those in use are {} servers: stop the proxy, delete the saved copy \
                 (shards.toml.accepted), and start the proxy again",
                self.kind, current.kind
            ));
        }
        if self.version < current.version {
            return Err(format!(
                "version {} is older than version {}, which is in use: {REDO}",
                self.version, current.version
            ));
        }
        if self.same_meaning(current) {
            return Ok(Vec::new());
        }
        if self.version == current.version {
            return Err(format!("version {} is in use with different content: {REDO}", self.version));
        }
        if let Some(base) = self.base.filter(|base| *base != current.version) {
            return Err(format!("it was made from version {base}, and version {} is in use: {REDO}", current.version));
        }
        let line = Risk::Open.line(self.version);
        if !self.confirmations.covers(Risk::Open, current.version)
            && let Some(reason) =
                unconfirmed_opening((&current.users, current.access), (&self.users, self.access), REDO, &line)
        {
            return Err(reason);
        }
        let remapped = current.remapped_by(self);
        if remapped.is_empty() || self.remap {
            return Ok(remapped);
        }
        Err(format!(
            "it would re-map {}; their keys would not be found there, since no data is moved: write `remap = true` if \
             that is what you want",
            listed(&remapped)
        ))
    }
}

/// What is re-mapped, on one line.
pub fn listed(remapped: &[Remapped]) -> String {
    const SHOWN_MAX: usize = 8;
    let mut shown: Vec<String> = remapped.iter().take(SHOWN_MAX).map(ToString::to_string).collect();
    if remapped.len() > SHOWN_MAX {
        let rest: u32 = remapped[SHOWN_MAX..].iter().map(|remapped| remapped.slots).sum();
        shown.push(format!("{rest} slots more"));
    }
    shown.join(", ")
}

impl Reader<'_> {
    /// If the shards are groups of servers, the name of their product and the position of the first `kind` key.
    pub(super) fn groups_place(&mut self, root: &DeTable<'_>) -> Option<(&'static str, LineColumn)> {
        let items = root.get("shard").and_then(|value| value.get_ref().as_array())?;
        let mut first = None;
        for item in items.iter() {
            let Some(table) = item.get_ref().as_table() else { continue };
            let kind = table.get("kind");
            let start = kind.unwrap_or(item).span().start;
            let product = kind.map(|value| match value.get_ref().as_str() {
                Some("redis") => REDIS,
                Some("tarantool") => TARANTOOL,
                _ => {
                    self.broken(start, KIND_RULE);
                    if root.contains_key("tarantool") { TARANTOOL } else { REDIS }
                }
            });
            let (first_product, _) = *first.get_or_insert((product, start));
            if product != first_product {
                let describe =
                    |product: Option<&str>| product.map_or("on nodes".to_owned(), |name| format!("of {name} servers"));
                let [this, others] = [product, first_product].map(describe);
                let rule = format!(
                    "the shards of a file are of one kind: this one is {this}, the first of the file is {others}"
                );
                self.broken(start, rule);
            }
        }
        let (product, start) = first?;
        Some((product?, LineColumn::of(self.text, start)))
    }

    pub(super) fn groups_config(
        &mut self,
        root: &DeTable<'_>,
        text: &str,
        product: &str,
        kind_place: LineColumn,
    ) -> Option<GroupsConfig> {
        let root = Section { what: "the file", known: ROOT_KEYS, start: 0, table: root };
        self.check_keys(&root);
        for (key, what) in [("node", "[[node]]"), ("catalog", "[catalog]")] {
            if let Some(value) = root.get(key) {
                let rule =
                    format!("a file of {product} shards has no {what}: its servers are in each shard's `servers`");
                self.broken(value.span().start, rule);
            }
        }
        let kind = match root.get("tarantool") {
            _ if product == TARANTOOL => self.tarantool(&root).map(|table| GroupKind::Tarantool(Arc::new(table))),
            Some(table) => {
                self.broken(table.span().start, "[tarantool] is for shards with `kind = \"tarantool\"`");
                None
            }
            None => Some(GroupKind::Redis),
        };
        let version = self.version(&root);
        let base = self.base(&root, version);
        let confirmations = self.confirmations(&root, version);
        let remap = root.get("remap").and_then(|value| self.boolean(value, "remap")).unwrap_or(false);
        let access = self.access(&root, false);
        let shards = self.groups(&root);
        let users = self.users(&root, Some(super::user::NEEDS_CLUSTER));
        Some(GroupsConfig {
            kind: kind?,
            text: text.into(),
            version: version?,
            base,
            confirmations,
            remap,
            access,
            shards,
            users,
            kind_place,
        })
    }

    pub(super) fn boolean(&mut self, value: &Spanned<DeValue<'_>>, key: &str) -> Option<bool> {
        let boolean = value.get_ref().as_bool();
        if boolean.is_none() {
            self.wrong_type(value, key, "true or false");
        }
        boolean
    }

    fn groups(&mut self, root: &Section<'_>) -> Vec<GroupConfig> {
        let (mut names, mut addresses, mut shards) = (Definitions::default(), Definitions::default(), Vec::new());
        let sections = self.sections(root, "shard", SHARD_KEYS, SHARDS_MAX);
        for section in &sections {
            self.check_keys(section);
            let name = self.name(section, "shard", &mut names);
            let servers = self.required(section, "servers");
            let servers = servers
                .map_or_else(Vec::new, |value| self.servers(value, "servers", name.unwrap_or("?"), &mut addresses));
            let weight = self.weight(section);
            let login = self.login(section, "username", "password");
            let tls = section.get("tls").and_then(|value| self.server_tls(value, "tls"));
            let sentinels = self.sentinels(section, name.unwrap_or("?"), tls.as_ref());
            if let (Some(name), Some(weight)) = (name, weight) {
                let name = ShardName::new(name);
                shards.push(GroupConfig { name, servers, weight, login, tls, sentinels });
            }
        }
        let all_read = !sections.is_empty() && shards.len() == sections.len();
        if all_read && shards.iter().all(|shard| shard.weight == 0) {
            self.weightless(&sections);
        }
        shards
    }

    fn servers(
        &mut self,
        value: &Spanned<DeValue<'_>>,
        key: &str,
        owner: &str,
        seen: &mut Definitions,
    ) -> Vec<HostPort> {
        let mut addresses = Vec::new();
        for item in self.array(value, key, ("address", "an array of addresses, `[\"host:port\", ...]`"), SERVERS_MAX) {
            let Some(word) = self.word(item, key) else { continue };
            let Some(address) = self.host_port(&word) else { continue };
            if let Some((other, start)) = seen.insert(address.to_string(), owner, word.start) {
                let line = self.line(start);
                let rule = format!("address `{address}` is in `{key}` of shard `{other}` already (line {line})");
                self.broken(word.start, rule);
            }
            addresses.push(address);
        }
        addresses
    }

    fn login(&mut self, section: &Section<'_>, user_key: &str, password_key: &str) -> Option<Login> {
        let mut text = |key| section.get(key).and_then(|value| self.word(value, key)).map(|word| word.text.to_owned());
        let (username, password) = (text(user_key), text(password_key));
        if let (Some(value), None) = (section.get(user_key), section.get(password_key)) {
            self.broken(value.span().start, format!("a `{user_key}` needs a `{password_key}`"));
        }
        password.map(|password| Login { username, password: Secret(password) })
    }

    fn server_tls(&mut self, value: &Spanned<DeValue<'_>>, key: &str) -> Option<ServerTls> {
        match (value.get_ref().as_bool(), value.get_ref().as_str().map(Path::new)) {
            (Some(is_on), _) => is_on.then_some(ServerTls { directory: None }),
            (_, Some(directory)) if directory.is_absolute() => Some(ServerTls { directory: Some(directory.into()) }),
            _ => {
                let rule = format!(
                    "`{key}` is true (to trust the system's CAs), false, or the absolute path of a directory with ca.crt"
                );
                self.broken(value.span().start, rule);
                None
            }
        }
    }

    fn sentinels(&mut self, section: &Section<'_>, shard: &str, tls: Option<&ServerTls>) -> Option<Sentinels> {
        let named = section.get("sentinel_master");
        let Some(value) = section.get("sentinels") else {
            if let Some(value) = named {
                self.broken(value.span().start, "`sentinel_master` is what `sentinels` call the group: there are none");
            }
            for key in ["sentinel_username", "sentinel_password", "sentinel_tls"] {
                if let Some(value) = section.get(key) {
                    self.broken(value.span().start, format!("`{key}` is for `sentinels`: there are none"));
                }
            }
            return None;
        };
        let login = self.login(section, "sentinel_username", "sentinel_password");
        // One sentinel watches many groups.
        let addrs = self.servers(value, "sentinels", shard, &mut Definitions::default());
        let master = named.and_then(|value| self.word(value, "sentinel_master")).map(|word| word.text.to_owned());
        let tls = section.get("sentinel_tls").map_or(tls.cloned(), |value| self.server_tls(value, "sentinel_tls"));
        Some(Sentinels { addrs, master: master.unwrap_or_else(|| shard.to_owned()), login, tls })
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ShardsConfig, ShardsFile};
    use super::*;

    fn shard(name: &str, weight: u32) -> String {
        let port = 7000 + u32::from(name.as_bytes()[0]);
        format!("[[shard]]\nname = \"{name}\"\nkind = \"redis\"\nservers = [\"h:{port}\"]\nweight = {weight}\n")
    }

    fn file(head: &str, shards: &[(&str, u32)]) -> GroupsConfig {
        let shards: String = shards.iter().map(|(name, weight)| shard(name, *weight)).collect();
        redis(&format!("{head}\n{shards}"))
    }

    fn redis(text: &str) -> GroupsConfig {
        match ShardsFile::parse(text, "f").unwrap() {
            ShardsFile::Groups(config) => config,
            ShardsFile::Cluster(_) => panic!("no file of Redis shards:\n{text}"),
        }
    }

    fn error(text: &str) -> String {
        ShardsFile::parse(text, "f").map_or_else(|error| error.to_string(), |_| "valid".to_owned())
    }

    #[test]
    fn a_full_file_is_read_with_all_its_values() {
        let config = redis(
            "version = 3\nbase = 2\nremap = true\n[[shard]]\nname = \"r1\"\nkind = \"redis\"\n\
             servers = [\"127.0.0.1:7101\", \"[::1]:7102\"]\nweight = 3\nusername = \"u\"\npassword = \"top secret\"\n\
             sentinels = [\"s1:26379\", \"s2:26379\"]\nsentinel_master = \"mymaster\"\n\
             sentinel_username = \"v\"\nsentinel_password = \"also secret\"\n\
             [[shard]]\nname = \"r2\"\nkind = \"redis\"\nservers = [\"h:1\"]\nsentinels = [\"s1:26379\"]\n",
        );
        assert_eq!((config.version, config.base, config.remap), (3, Some(2), true));
        let (first, second) = (&config.shards[0], &config.shards[1]);
        assert_eq!((first.servers.len(), first.weight, second.weight), (2, 3, 1));
        assert_eq!(first.sentinels.as_ref().unwrap().master, "mymaster");
        assert_eq!(second.sentinels.as_ref().unwrap().master, "r2");
        let of = |login: &Option<Login>| login.as_ref().map(|login| login.words().join(" "));
        assert_eq!(of(&first.login).unwrap(), "AUTH u top secret");
        assert_eq!(of(&first.sentinels.as_ref().unwrap().login).unwrap(), "AUTH v also secret");
        assert!(second.login.is_none() && second.sentinels.as_ref().unwrap().login.is_none());
        assert!(!format!("{first:?}").contains(" secret"));
        let runs = config.slots();
        assert_eq!(runs[0], SlotRun { first: 0, last: 12287, shard: 0 });
        assert_eq!(runs[1], SlotRun { first: 12288, last: 16383, shard: 1 });
    }

    #[test]
    fn broken_files_get_their_error_at_its_place() {
        let good = shard("a", 1);
        let node = "[[node]]\nname = \"n\"\naddr = \"h:1\"\n";
        let on_nodes = "[[shard]]\nname = \"z\"\nnodes = [\"n\"]\n";
        for (text, expected) in [
            (
                format!("version = 1\n{good}{on_nodes}"),
                "7:1: the shards of a file are of one kind: this one is on nodes, the first of the file is of Redis servers",
            ),
            (
                format!("version = 1\n{node}{on_nodes}{good}"),
                "10:8: the shards of a file are of one kind: this one is of Redis servers, the first of the file is on nodes",
            ),
            (
                format!("version = 1\n{good}{node}"),
                "7:1: a file of Redis shards has no [[node]]: its servers are in each shard's `servers`",
            ),
            (
                good.replace("\"redis\"", "\"memcached\""),
                "1:1: `version` is missing: start with `version = 1` and raise it with every edit",
            ),
            (
                format!("version = 1\n{}", good.replace("\"redis\"", "\"memcached\"")),
                "4:8: `kind` is \"redis\" or \"tarantool\", or left out for a shard on Pontoon's own nodes",
            ),
            (format!("version = 1\n{good}").replace("servers", "nodes"), "2:1: [[shard]] has no `servers`"),
            (
                format!("version = 1\n{good}{}", good.replace("\"a\"", "\"b\"")),
                "10:12: address `h:7097` is in `servers` of shard `a` already (line 5)",
            ),
            (format!("version = 1\nremap = 1\n{good}"), "2:9: `remap` is true or false, not an integer"),
            (format!("version = 1\n{good}username = \"u\"\n"), "7:12: a `username` needs a `password`"),
            (
                format!("version = 1\n{good}sentinel_master = \"m\"\n"),
                "7:19: `sentinel_master` is what `sentinels` call the group: there are none",
            ),
            (
                format!("version = 1\n{good}sentinel_password = \"p\"\n"),
                "7:21: `sentinel_password` is for `sentinels`: there are none",
            ),
            (
                format!("version = 1\n{good}sentinels = [\"s:1\"]\nsentinel_username = \"u\"\n"),
                "8:21: a `sentinel_username` needs a `sentinel_password`",
            ),
            (
                format!("version = 1\n{good}tls = \"certs\"\n"),
                "7:7: `tls` is true (to trust the system's CAs), false, or the absolute path of a directory with ca.crt",
            ),
            (
                format!("version = 1\n{good}sentinel_tls = true\n"),
                "7:16: `sentinel_tls` is for `sentinels`: there are none",
            ),
            (format!("version = 1\n{good}sentinels = []\n"), "7:13: `sentinels` needs at least one address"),
            (format!("version = 1\n{}", shard("a", 0)), "6:10: every shard has weight 0: no shard would own the slots"),
        ] {
            assert_eq!(error(&text), format!("f:{expected}"), "{text}");
        }
    }

    #[test]
    fn who_needs_nodes_is_told_that_there_are_none() {
        let told = ShardsConfig::parse(&format!("version = 1\n{}", shard("a", 1)), "f").unwrap_err().to_string();
        assert!(told.starts_with("f:4:8: the shards of this file are groups of Redis servers"), "{told}");
    }

    #[test]
    fn an_edit_that_re_maps_slots_says_so_and_needs_leave() {
        let two = file("version = 1", &[("a", 1), ("b", 1)]);
        let three = |head| file(head, &[("a", 1), ("b", 1), ("c", 1)]);
        let refused = three("version = 2").may_follow(&two).unwrap_err();
        assert!(refused.starts_with("it would re-map 5461 slots from b to c, 2730 slots from a to b;"), "{refused}");
        let remapped = three("version = 2\nremap = true").may_follow(&two).unwrap();
        assert_eq!(listed(&remapped), "5461 slots from b to c, 2730 slots from a to b");
        for (head, reason) in [
            ("version = 1\nremap = true", "version 1 is in use with different content"),
            ("version = 4\nbase = 3\nremap = true", "it was made from version 3, and version 1 is in use"),
        ] {
            assert_eq!(three(head).may_follow(&two).unwrap_err(), format!("{reason}: {REDO}"));
        }
        assert!(two.may_follow(&file("version = 2", &[("a", 1), ("b", 1)])).unwrap_err().contains("is older"));
        assert_eq!(file("version = 2", &[("a", 2), ("b", 2)]).may_follow(&two), Ok(vec![]), "the same shares");
    }

    #[test]
    fn servers_come_and_go_without_leave() {
        let text = "version = 1\n".to_owned() + &shard("a", 1) + &shard("b", 1);
        let more = text.replace("version = 1", "version = 2").replace("\"h:7097\"", "\"h:1\", \"h:2\"");
        assert_eq!(redis(&more).may_follow(&redis(&text)), Ok(vec![]));
    }

    #[test]
    fn sentinels_share_the_tls_setting_and_a_discovered_server_may_have_a_listed_name() {
        let target = |keys: &str, address, is_sentinel| {
            let text = format!("version = 1\n{}sentinels = ['s:1']\n{keys}", shard("a", 1));
            let target = redis(&text).shards[0].tls_target(address, is_sentinel)?;
            Some((target.tls.directory, target.given))
        };
        assert_eq!(target("tls = false", "h:7097", false), None);
        assert_eq!(target("tls = true", "10.0.0.1:1", false), Some((None, "h:7097".to_owned())));
        assert_eq!(target("tls = '/certs'", "s:1", true), Some((Some("/certs".into()), "s:1".to_owned())));
        assert_eq!(target("tls = true\nsentinel_tls = false", "s:1", true), None);
    }
}
