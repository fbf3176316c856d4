//! Applies a `pontoon user` action to the list of users.

use anyhow::{Context, bail, ensure};

use super::args::{Account, UserAction, UserSettings};
use crate::net::Entropy;
use crate::storage::text_file::read_password;
use crate::topology::DatabaseSet;
use crate::topology::config::{DEFAULT_USER, UserConfig, UserList};
use crate::topology::password::PasswordHash;
use crate::topology::rules::UserRules;

/// Default rules that client libraries work with: pools send `PING` and `CLIENT SETNAME`, pipelines `MULTI`, and ioredis waits for `INFO`.
/// Some libraries read settings with `CONFIG GET`. Sentinel clients check their master with `ROLE`.
pub const APPLICATION: &str = "on +@all -@admin -@dangerous +info +config|get +role";
/// All users share the scripts, and the functions, which run with their callers' rights. So these commands reach beyond any key rule.
const CODE_CHANGES: [&str; 5] =
    ["script|flush", "function|load", "function|delete", "function|flush", "function|restore"];
/// Password hashes are fast and unsalted, so a generated password must be too long to brute-force.
pub const PASSWORD_BITS: usize = 256;

/// The users after an action.
pub struct ChangedUsers {
    pub users: Vec<UserConfig>,
    /// The generated password, if any.
    pub password: Option<String>,
}

impl ChangedUsers {
    pub fn of(before: &UserList, action: &UserAction) -> anyhow::Result<Self> {
        // Keep the implicit open `default` user, so that adding the first user locks no client out.
        let implied = before.is_empty().then(UserConfig::open_default);
        let (mut users, mut password): (Vec<_>, _) =
            (implied.into_iter().chain(before.iter().cloned()).collect(), None);
        match action {
            UserAction::Add(settings) => {
                let name = settings.account.name.clone();
                ensure!(
                    find(&mut users, &name).is_err(),
                    "user `{name}` already exists: `pontoon user set` changes it"
                );
                let mut user = UserConfig { name, rules: UserRules::parse(APPLICATION)?, ..UserConfig::default() };
                if !settings.databases.is_empty() {
                    user.rules = user.rules.with("+keys +flushdb")?;
                }
                password = add(&mut user, settings)?;
                users.push(user);
            }
            UserAction::Set(settings) => password = set(find(&mut users, &settings.account.name)?, settings)?,
            UserAction::Rotate(account) => {
                let rules = &mut find(&mut users, &account.name)?.rules;
                ensure!(
                    !rules.nopass,
                    "user `{0}` has no password: `pontoon user set {0}` generates one",
                    account.name
                );
                password = give_password(rules, account)?;
            }
            UserAction::DropOld { name } => {
                let passwords = &mut find(&mut users, name)?.rules.passwords;
                ensure!(passwords.len() > 1, "user `{name}` has no old password: run `pontoon user rotate` first");
                passwords.drain(..passwords.len() - 1);
            }
            UserAction::Remove { name } => {
                ensure!(
                    name != DEFAULT_USER,
                    "`default` cannot be removed: `pontoon user set default off` disables it"
                );
                find(&mut users, name)?;
                users.retain(|user| user.name != *name);
            }
            UserAction::List => {}
        }
        Ok(Self { users, password })
    }
}

fn find<'a>(users: &'a mut [UserConfig], name: &str) -> anyhow::Result<&'a mut UserConfig> {
    users.iter_mut().find(|user| user.name == name).with_context(|| format!("there is no user `{name}` in the file"))
}

/// Without key rules, a new user gets all keys. Without channel rules, it gets the channels that match its read-write key patterns.
/// With key rules, it cannot change functions or flush scripts, unless its rules say so.
fn add(user: &mut UserConfig, settings: &UserSettings) -> anyhow::Result<Option<String>> {
    apply(user, settings)?;
    let words = settings.rules.join(" ").to_ascii_lowercase();
    let says = |word: &str| words.split_ascii_whitespace().any(|said| said == word || said == "reset");
    let (rules, account) = (&mut user.rules, &settings.account);
    rules.root.all_keys |= rules.root.keys.is_empty() && rules.selectors.is_empty() && !says("resetkeys");
    let root = &mut rules.root;
    if !root.all_channels && root.channels.is_empty() && !says("resetchannels") {
        root.all_channels = root.all_keys;
        root.channels =
            root.keys.iter().filter(|keys| keys.read && keys.write).map(|keys| keys.pattern.clone()).collect();
    }
    if !rules.root.all_keys && !["+@all", "allcommands"].into_iter().any(says) {
        let is_granted = |name: &str| name.split('|').take(1).chain([name]).any(|it| says(&format!("+{it}")));
        for command in CODE_CHANGES.into_iter().filter(|command| !is_granted(command)) {
            *rules = rules.clone().with(&format!("-{command}"))?;
        }
    }
    let has_own = rules.nopass || !rules.passwords.is_empty();
    if has_own && account.password_file.is_none() { Ok(None) } else { give_password(rules, account) }
}

fn set(user: &mut UserConfig, settings: &UserSettings) -> anyhow::Result<Option<String>> {
    let UserSettings { account, rules, databases, connections, requests_per_second, unchecked_scripts } = settings;
    apply(user, settings)?;
    let is_bare = rules.is_empty()
        && databases.is_empty()
        && connections.or(*requests_per_second).is_none()
        && unchecked_scripts.is_none();
    match (&account.password_file, is_bare) {
        (Some(_), _) => user.rules.passwords.clear(),
        (None, false) => return Ok(None),
        (None, true) if user.rules.passwords.is_empty() => {}
        (None, true) => {
            bail!("user `{}` has a password: give rules or limits, or use `pontoon user rotate`", user.name)
        }
    }
    give_password(&mut user.rules, account)
}

fn apply(user: &mut UserConfig, settings: &UserSettings) -> anyhow::Result<()> {
    let limit = |given: Option<u64>, before| given.or(before).filter(|limit| *limit > 0);
    let databases = DatabaseSet::from_iter(settings.databases.iter().copied());
    if !databases.is_empty() {
        let denials = CODE_CHANGES.map(|command| format!("-{command}")).join(" ");
        user.rules = user.rules.clone().with(&format!("db={databases} {denials}"))?;
    }
    user.rules = user.rules.clone().with(&settings.rules.join(" "))?;
    ensure!(
        databases.is_empty()
            || user.rules.all_selectors().all(|it| it.denied_databases.includes(databases.complement())),
        "the rules of user `{}` allow other databases than --db does: write `db={databases}` in each `(...)`, and after `reset`",
        user.name
    );
    user.connections = limit(settings.connections, user.connections);
    user.requests_per_second = limit(settings.requests_per_second, user.requests_per_second);
    user.unchecked_scripts = settings.unchecked_scripts.unwrap_or(user.unchecked_scripts);
    Ok(())
}

/// Adds a password as the newest one, and returns it if it was generated.
fn give_password(rules: &mut UserRules, account: &Account) -> anyhow::Result<Option<String>> {
    let Some(path) = &account.password_file else {
        let password = Entropy::system().hex(PASSWORD_BITS);
        rules.add_password(PasswordHash::of(password.as_bytes()));
        return Ok(Some(password));
    };
    let hash = PasswordHash::of(&read_password(path).map_err(anyhow::Error::msg)?);
    rules.passwords.retain(|known| *known != hash);
    rules.add_password(hash);
    Ok(None)
}
