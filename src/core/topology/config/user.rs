//! The `[[user]]` tables of a `shards.toml` of either kind.
//!
//! Invariant: a file with users must define `default`, so that an omission never locks clients out or lets them in.

use super::parse::{Definitions, Keys, Reader, Section};
use super::{ClientPolicy, LineColumn, ShardsFile};
use crate::topology::gates::TENANTS_FROM;
use crate::topology::history::{MODULE_TYPES_FROM, ONCE_FROM, PASTED_RULES_FROM, SEARCH_FROM};
use crate::topology::rules::UserRules;

/// The user of a client that has not authenticated.
pub const DEFAULT_USER: &str = "default";
/// The maximum number of users. They are sent with every revision of the catalog.
const USERS_MAX: usize = 256;
/// The maximum length of one user's rules.
const RULES_BYTES_MAX: usize = 1024;
const LIMIT_MAX: u64 = 1_000_000_000;
/// These keys were introduced with `user`, which carries their feature level.
const USER_KEYS: Keys =
    Keys::of_first_release(&["name", "rules", "connections", "requests_per_second", "unchecked_scripts"]);

/// The reasons for which a file cannot restrict users to databases.
pub(super) const NEEDS_CLUSTER: &str = "only a cluster of nodes can restrict a user to some databases, because other \
    servers would not check its scripts: remove this rule, and restrict the keys instead";
pub(super) const NEEDS_EVICT: &str = "this user has databases of its own, but the eviction policy would remove keys from \
    all of them: list the databases of the caches in [memory], as in `evict = [0]`";

/// A `[[user]]`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserConfig {
    /// What clients log in as.
    pub name: String,
    /// The ACL rules: passwords and permissions.
    pub rules: UserRules,
    /// The connection limit per proxy.
    pub connections: Option<u64>,
    /// The rate limit per proxy.
    pub requests_per_second: Option<u64>,
    /// Whether the user may run scripts on Redis servers, where the ACL rules cannot be enforced on the commands that they call.
    pub unchecked_scripts: bool,
}

impl UserConfig {
    /// The unrestricted default user of a file without users.
    pub fn open_default() -> Self {
        let rules = UserRules::parse("on nopass ~* &* +@all").expect("these are rules");
        Self { name: DEFAULT_USER.to_owned(), rules, ..Self::default() }
    }
}

/// The users in file order, each with the position of its rules. Equality ignores order and positions.
#[derive(Clone, Debug, Default)]
pub struct UserList(Vec<(UserConfig, LineColumn)>);

impl UserList {
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &UserConfig> {
        self.0.iter().map(|(user, _)| user)
    }

    pub fn with_places(&self) -> &[(UserConfig, LineColumn)] {
        &self.0
    }

    pub fn get(&self, name: &str) -> Option<&UserConfig> {
        self.iter().find(|user| user.name == name)
    }

    /// Whether clients get in without a login.
    pub fn is_open(&self) -> bool {
        self.get(DEFAULT_USER).is_none_or(|user| user.rules.admits(None))
    }

    pub fn has_password(&self) -> bool {
        self.iter().any(|user| !user.rules.passwords.is_empty())
    }

    /// A user that is restricted to some databases, if there is one.
    pub fn confined(&self) -> Option<&str> {
        self.iter().find(|user| is_confined(&user.rules)).map(|user| user.name.as_str())
    }

    /// The enabled users that need no password.
    pub fn without_password(&self) -> impl Iterator<Item = &str> {
        let listed = self.iter().filter(|user| user.rules.admits(None)).map(|user| user.name.as_str());
        listed.chain(self.is_empty().then_some(DEFAULT_USER))
    }

    /// The name of a user that is not the same in both.
    pub fn difference<'a>(&'a self, other: &'a Self) -> Option<&'a str> {
        self.iter().chain(other.iter()).map(|user| user.name.as_str()).find(|name| self.get(name) != other.get(name))
    }
}

impl PartialEq for UserList {
    fn eq(&self, other: &Self) -> bool {
        self.difference(other).is_none()
    }
}

impl ShardsFile {
    /// Whether every client must present a password, a user name or a certificate.
    pub fn demands_login(&self) -> bool {
        self.tarantool().is_some() || !self.users().is_open() || self.access().clients == ClientPolicy::Certificate
    }

    pub const fn users(&self) -> &UserList {
        match self {
            Self::Cluster(config) => &config.users,
            Self::Groups(config) => &config.users,
        }
    }
}

fn is_confined(rules: &UserRules) -> bool {
    rules.all_selectors().any(|selector| !selector.denied_databases.is_empty())
}

impl Reader<'_> {
    /// `database_error` is the error for rules that restrict a user to some databases, if the file cannot have those.
    pub(super) fn users(&mut self, root: &Section<'_>, database_error: Option<&str>) -> UserList {
        if root.get("user").is_none() {
            return UserList::default();
        }
        let mut names = Definitions::default();
        let sections = self.sections(root, "user", USER_KEYS, USERS_MAX);
        let users =
            UserList(sections.iter().filter_map(|section| self.user(section, &mut names, database_error)).collect());
        let all_read = !users.is_empty() && users.0.len() == sections.len();
        if all_read && users.get(DEFAULT_USER).is_none() {
            let rule = "a file with users needs one called `default`, for clients that do not log in: `rules = \"off\"` \
                        shuts them out, `rules = \"on nopass ~* &* +@all\"` lets them do everything";
            self.broken(sections[0].start, rule);
        }
        users
    }

    fn user(
        &mut self,
        section: &Section<'_>,
        names: &mut Definitions,
        database_error: Option<&str>,
    ) -> Option<(UserConfig, LineColumn)> {
        self.check_keys(section);
        let name = self.name(section, "user", names);
        let [connections, requests_per_second] = ["connections", "requests_per_second"]
            .map(|key| section.get(key).and_then(|value| self.integer(value, key, 1..=LIMIT_MAX)));
        let unchecked = section.get("unchecked_scripts").and_then(|value| self.boolean(value, "unchecked_scripts"));
        let text = self.required_word(section, "rules")?;
        if text.text.len() > RULES_BYTES_MAX {
            self.broken(text.start, format!("`rules` has at most {RULES_BYTES_MAX} bytes"));
            return None;
        }
        let rules = UserRules::parse(text.text).map_err(|error| self.broken(text.start, error.to_string())).ok()?;
        for word in text.text.to_ascii_lowercase().split_ascii_whitespace().map(|word| word.trim_matches(['(', ')'])) {
            if word == "alldbs" {
                self.needs_level(PASTED_RULES_FROM);
            } else if word == "resetdbs" || word.starts_with("db=") {
                self.needs_level(TENANTS_FROM);
            }
        }
        if let Some(error) = database_error.filter(|_| is_confined(&rules)) {
            self.broken(text.start, error);
        }
        for rule in rules.all_selectors().flat_map(|it| &it.commands) {
            // Older releases accept any name with a dot, but report these as unknown.
            match rule.name.split('|').next() {
                Some("@json" | "@bloom") => self.needs_level(MODULE_TYPES_FROM),
                Some("@search") => self.needs_level(SEARCH_FROM),
                Some("once") => self.needs_level(ONCE_FROM),
                Some("hotkeys") if rule.name.contains('|') => self.needs_level(PASTED_RULES_FROM),
                _ if rule.denied_prefix().is_some() => self.needs_level(PASTED_RULES_FROM),
                _ => {}
            }
        }
        let (name, unchecked_scripts) = (name?.to_owned(), unchecked.unwrap_or(false));
        let user = UserConfig { name, rules, connections, requests_per_second, unchecked_scripts };
        Some((user, LineColumn::of(self.text, text.start)))
    }
}

#[cfg(test)]
mod tests {
    use crate::topology::ShardsConfig;
    use crate::topology::history::MODULE_TYPES_FROM;

    #[test]
    fn new_names_in_rules_need_their_feature_level() {
        for (rule, is_gated) in [("+@JSON", true), ("(-@bloom)", true), ("-once", true), ("+json.get", false)] {
            let nodes = "[[node]]\nname = 'n1'\naddr = 'h:1'\n[[shard]]\nname = 'a'\nnodes = ['n1']\n";
            let text = format!("version = 1\n{nodes}[[user]]\nname = 'default'\nrules = 'on nopass {rule}'\n");
            let level = ShardsConfig::parse(&text, "f").unwrap().level;
            assert_eq!(level == MODULE_TYPES_FROM, is_gated, "{rule}");
        }
    }
}
