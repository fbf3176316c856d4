//! The `[tarantool]` table: the one login, and where each stored procedure is called.

use std::collections::BTreeMap;

use super::groups::SHARD_KEYS;
use super::parse::{Definitions, Keys, Reader, Section, shown};
use super::{Risk, SHARDS_MAX, Secret};

/// Proxies call it on the servers, and answer it themselves for clients.
pub const INFO_PROCEDURE: &str = "box.info";
const KEYS: Keys = Keys::of_first_release(&["username", "password", "leader", "replica", "keyless"]);
const LISTS: [(&str, CallRoute); 3] =
    [("leader", CallRoute::Leader), ("replica", CallRoute::Replica), ("keyless", CallRoute::Keyless)];
const ALLOWED_SHARD_KEYS: [&str; 4] = ["name", "kind", "servers", "weight"];
const PROCEDURES_MAX: usize = 4096;
const TEXT_BYTES_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TarantoolConfig {
    pub username: String,
    pub password: Secret,
    /// By name; at least one.
    pub procedures: BTreeMap<Box<[u8]>, CallRoute>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallRoute {
    /// To the leader of the first argument's group.
    Leader,
    /// To a replica of that group.
    Replica,
    /// To each group's leader in turn.
    Keyless,
}

impl Reader<'_> {
    pub(super) fn tarantool(&mut self, root: &Section<'_>) -> Option<TarantoolConfig> {
        self.refuse_redis_keys(root);
        if root.get("tarantool").is_none() && !self.is_misspelled(root, "tarantool") {
            self.broken(0, "[tarantool] is missing: add it, with `username`, `password` and the procedures to route");
        }
        let section = self.table(root, "tarantool", "[tarantool]", KEYS)?;
        let username = self.credential(&section, "username");
        let password = self.credential(&section, "password");
        let procedures = self.procedures(&section);
        Some(TarantoolConfig { username: username?, password: Secret(password?), procedures })
    }

    fn refuse_redis_keys(&mut self, root: &Section<'_>) {
        let shards = self.sections(root, "shard", SHARD_KEYS, SHARDS_MAX);
        let foreign = SHARD_KEYS.first.iter().filter(|key| !ALLOWED_SHARD_KEYS.contains(key));
        let in_shards = foreign.flat_map(|key| shards.iter().map(move |shard| (shard, *key)));
        for (section, key) in in_shards.chain(["user", "access", Risk::Open.key()].map(|key| (root, key))) {
            if let Some(value) = section.get(key) {
                let reason = "Tarantool shards have one login, in [tarantool], and neither TLS nor sentinels";
                self.broken(value.span().start, format!("delete `{key}`: {reason}"));
            }
        }
    }

    fn credential(&mut self, section: &Section<'_>, key: &'static str) -> Option<String> {
        let word = self.required_word(section, key)?;
        if !(1..=TEXT_BYTES_MAX).contains(&word.text.len()) {
            self.broken(word.start, format!("`{key}` has 1 to {TEXT_BYTES_MAX} bytes"));
        }
        Some(word.text.to_owned())
    }

    fn procedures(&mut self, section: &Section<'_>) -> BTreeMap<Box<[u8]>, CallRoute> {
        let mut procedures = BTreeMap::new();
        let mut seen = Definitions::default();
        let mut has_list = false;
        for (key, route) in LISTS {
            let Some(list) = section.get(key) else { continue };
            if list.get_ref().as_array().is_some_and(|items| items.is_empty()) {
                continue;
            }
            has_list = true;
            for item in self.array(list, key, ("procedure", "an array of procedure names"), PROCEDURES_MAX) {
                let Some(name) = self.word(item, key) else { continue };
                let rule = if !(1..=TEXT_BYTES_MAX).contains(&name.text.len()) {
                    format!("a procedure's name has 1 to {TEXT_BYTES_MAX} bytes")
                } else if name.text == INFO_PROCEDURE {
                    format!("delete `{INFO_PROCEDURE}`: proxies answer it themselves")
                } else if let Some((other, start)) = seen.insert(name.text.to_owned(), key, name.start) {
                    format!("procedure `{}` is also in `{other}` (line {})", shown(name.text), self.line(start))
                } else if procedures.len() == PROCEDURES_MAX {
                    format!("there may be at most {PROCEDURES_MAX} procedures")
                } else {
                    procedures.insert(name.text.as_bytes().into(), route);
                    continue;
                };
                self.broken(name.start, rule);
                break;
            }
        }
        if !has_list && section.unknown_keys().next().is_none() {
            self.broken(section.start, "[tarantool] needs a procedure in `leader`, `replica` or `keyless`");
        }
        procedures
    }
}

#[cfg(test)]
mod tests {
    use crate::topology::{GroupsConfig, ShardsFile};

    const TABLE: &str = "[tarantool]\nusername = 'u'\npassword = 'p'\nleader = ['put']\nreplica = []\n";
    const SHARD: &str = "[[shard]]\nname = 'a'\nkind = 'tarantool'\nservers = ['h:1']\n";

    fn edited(old: &str, new: &str) -> Result<GroupsConfig, String> {
        match ShardsFile::parse(&format!("version = 1\n{TABLE}{SHARD}").replace(old, new), "f") {
            Ok(ShardsFile::Groups(config)) => Ok(config),
            other => Err(other.unwrap_err().to_string()),
        }
    }

    #[test]
    fn each_mistake_is_reported_at_its_position() {
        let many = format!("{:?}", Vec::from_iter((0..4096).map(|number| number.to_string())));
        for (old, new, error) in [
            (TABLE, "", "1:1: [tarantool] is missing"),
            ("password = 'p'", "", "2:1: [tarantool] has no `password`"),
            ("'u'", "''", "3:12: `username` has 1 to 256"),
            ("'put'", "", "2:1: [tarantool] needs a procedure"),
            ("leader", "leaders", "5:1: unknown key"),
            ("put", "box.info", "5:11: delete `box.info`"),
            ("put", &"p".repeat(257), "5:11: a procedure's name"),
            ("[]", "['put']", "6:12: procedure `put` is also in `leader` (line 5)"),
            ("[]", &many, "at most 4096 procedures"),
            ("'tarantool'", "'tarantul'", "9:8: `kind` is"),
            ("'tarantool'", "'redis'", "2:1: [tarantool] is for"),
            ("1']", "1']\ntls = false", "11:7: delete `tls`"),
            ("1']", "1']\nusername = 'u'", "11:12: delete `username`"),
            ("1']", "1']\n[access]", "11:1: delete `access`"),
            ("1']", "1']\n[[user]]", "11:1: delete `user`"),
            ("1']", "1']\n[[shard]]\nkind = 'redis'\nname = 'b'\nservers = ['h:2']", "12:8: the shards of a file"),
        ] {
            let reported = edited(old, new).unwrap_err();
            assert!(reported.contains(error), "{reported} instead of {error}");
        }
    }

    #[test]
    fn the_table_is_part_of_an_edit_and_the_kind_never_changes() {
        let first = edited("", "").unwrap();
        let second = edited("[]", "['get']").unwrap();
        assert!(second.may_follow(&first).unwrap_err().contains("different content"));
        assert_eq!(GroupsConfig { version: 2, ..second }.may_follow(&first), Ok(Vec::new()));
        let redis =
            edited(&format!("1\n{TABLE}{SHARD}"), &format!("2\n{}", SHARD.replace("tarantool", "redis"))).unwrap();
        assert!(redis.may_follow(&first).unwrap_err().contains("those in use are Tarantool servers"));
    }
}
