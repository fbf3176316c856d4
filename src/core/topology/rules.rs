//! ACL rules in the syntax of Redis 7.2's `ACL SETUSER`: parsing, and formatting as in `ACL LIST`.
//!
//! This module handles only the syntax. Command names and enforcement are in `protocol/access/`, so that what the catalog accepts does
//! not depend on a release's command set.
//!
//! Invariant: errors never quote the input, since any word may be a misplaced password.

use std::fmt;

use super::password::PasswordHash;
use super::{DATABASE_NUMBERS, DatabaseSet};

/// A user's parsed ACL rules. The default is disabled, with no password and no permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserRules {
    /// Whether the user may log in.
    pub is_on: bool,
    /// Whether any password will do.
    pub nopass: bool,
    /// The passwords, the oldest first.
    pub passwords: Vec<PasswordHash>,
    /// `skip-sanitize-payload`, which is kept and has no effect.
    skips_sanitizing: bool,
    /// The rules outside parentheses.
    pub root: Selector,
    /// The rules in parentheses.
    pub selectors: Vec<Selector>,
}

/// Commands, keys, channels and databases that are allowed together. A request needs one selector that allows all of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selector {
    /// `~*`.
    pub all_keys: bool,
    /// Which keys, if not all.
    pub keys: Vec<KeyRule>,
    /// `&*`.
    pub all_channels: bool,
    /// Patterns of channels, if not all.
    pub channels: Vec<String>,
    /// The databases that `db=` leaves out.
    pub denied_databases: DatabaseSet,
    /// Whether commands that match no rule are allowed.
    pub all_commands: bool,
    /// The last matching rule wins.
    pub commands: Vec<CommandRule>,
}

/// `~pattern`, `%R~pattern` or `%W~pattern`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRule {
    /// A glob.
    pub pattern: String,
    pub read: bool,
    pub write: bool,
}

/// `+name` or `-name`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandRule {
    /// Whether it is `+`.
    pub allows: bool,
    /// In lower case: `command`, `command|subcommand` or `@category`.
    pub name: String,
}

impl CommandRule {
    /// If it denies a category of Redis 8.8 that Pontoon lacks in whole or in part, how the names of those commands begin.
    pub fn denied_prefix(&self) -> Option<&'static str> {
        let prefix = match self.name.as_str() {
            "@array" => "ar",
            "@cms" => "cms.",
            "@cuckoo" => "cf.",
            "@search" => "ft.",
            "@tdigest" => "tdigest.",
            "@timeseries" => "ts.",
            "@topk" => "topk.",
            _ => return None,
        };
        (!self.allows).then_some(prefix)
    }
}

/// The first invalid word in a list of rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("word {word} of the rules: {reason}")]
pub struct RuleError {
    /// Counted from 1.
    word: usize,
    reason: &'static str,
}

const NO_RULE: &str =
    "it is not a rule; rules look like `on`, `#HASH`, `~keys:*`, `%R~keys:*`, `&channels:*`, `+get` and `-@admin`";
const NO_DATABASES: &str = "`db=` takes database numbers from 0 to 15, separated by commas, as in `db=1,2`";
const NO_HASH: &str = "a hash has 64 of the digits 0-9 a-f";
const MASKED_HASH: &str =
    "this hash was truncated for display: `pontoon reshard show --output FILE` writes complete hashes";
const PLAIN_PASSWORD: &str =
    "a password may not appear here in plain text: write `#` and its SHA-256, or let `pontoon user` generate one";

impl UserRules {
    /// Reads the rules of a new user.
    pub fn parse(text: &str) -> Result<Self, RuleError> {
        Self::default().with(text)
    }

    /// Applies additional rules.
    pub fn with(mut self, text: &str) -> Result<Self, RuleError> {
        let mut open: Option<(usize, Selector)> = None;
        for (word, mut rule) in (1..).zip(text.split_ascii_whitespace()) {
            let error = |reason| RuleError { word, reason };
            if rule.contains(|c: char| c.is_control() || c.is_whitespace()) {
                return Err(error("it has a control character, or whitespace other than a plain space"));
            }
            if let (None, Some(rest)) = (&open, rule.strip_prefix('(')) {
                (open, rule) = (Some((word, Selector::default())), rest);
            }
            let Some((_, selector)) = &mut open else {
                self.apply(rule).map_err(error)?;
                continue;
            };
            // When formatted again, such a pattern would close its selector.
            if rule.ends_with("))") {
                return Err(error("it has an unmatched `)`"));
            }
            selector.apply(rule.strip_suffix(')').unwrap_or(rule)).map_err(error)?;
            self.selectors.extend(open.take_if(|_| rule.ends_with(')')).map(|(_, selector)| selector));
        }
        open.map_or(Ok(self), |(word, _)| Err(RuleError { word, reason: "its `(` is never closed" }))
    }

    fn apply(&mut self, rule: &str) -> Result<(), &'static str> {
        match rule.to_ascii_lowercase().as_str() {
            word @ ("on" | "off") => self.is_on = word == "on",
            word @ ("nopass" | "resetpass") => (self.nopass, self.passwords) = (word == "nopass", Vec::new()),
            "sanitize-payload" => self.skips_sanitizing = false,
            "skip-sanitize-payload" => self.skips_sanitizing = true,
            "clearselectors" => self.selectors.clear(),
            "reset" => *self = Self::default(),
            _ if rule.starts_with(['>', '<']) => return Err(PLAIN_PASSWORD),
            _ if rule.starts_with('#') => self.add_password(hash_in(rule)?),
            _ if rule.starts_with('!') => {
                let hash = hash_in(rule)?;
                let at = self.passwords.iter().position(|known| *known == hash);
                self.passwords.remove(at.ok_or("it removes a password that the user does not have")?);
            }
            _ => return self.root.apply(rule),
        }
        Ok(())
    }

    /// Adds a password and clears `nopass`.
    pub fn add_password(&mut self, hash: PasswordHash) {
        self.nopass = false;
        if !self.passwords.contains(&hash) {
            self.passwords.push(hash);
        }
    }

    /// Whether a client with this password, or without one, may log in.
    pub fn admits(&self, password: Option<&PasswordHash>) -> bool {
        self.is_on && (self.nopass || password.is_some_and(|hash| self.passwords.contains(hash)))
    }

    /// The root, then the other selectors.
    pub fn all_selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.selectors)
    }

    /// The flags of `ACL GETUSER`.
    pub fn flags(&self) -> Vec<&'static str> {
        let sanitizing = if self.skips_sanitizing { "skip-sanitize-payload" } else { "sanitize-payload" };
        let switch = if self.is_on { "on" } else { "off" };
        [switch].into_iter().chain(self.nopass.then_some("nopass")).chain([sanitizing]).collect()
    }

    /// What is allowed, as rules, without flags and passwords.
    pub fn permissions(&self) -> String {
        let others = self.selectors.iter().map(|selector| format!(" ({selector})"));
        std::iter::once(self.root.to_string()).chain(others).collect()
    }

    /// As in `ACL LIST`, with whole hashes.
    pub fn reveal(&self) -> String {
        let hashes: Vec<String> = self.passwords.iter().map(|hash| format!(" #{}", hash.reveal())).collect();
        format!("{}{} {}", self.flags().join(" "), hashes.concat(), self.permissions())
    }

    /// Like `reveal`, but omits default words.
    pub fn reveal_briefly(&self) -> String {
        let text = self.reveal().replace(" (resetchannels ", " (");
        text.split(' ')
            .filter(|word| !["sanitize-payload", "resetchannels"].contains(word))
            .collect::<Vec<_>>()
            .join(" ")
    }
}

fn hash_in(rule: &str) -> Result<PasswordHash, &'static str> {
    PasswordHash::parse(&rule[1..]).ok_or(if rule.ends_with('…') { MASKED_HASH } else { NO_HASH })
}

impl Selector {
    fn apply(&mut self, rule: &str) -> Result<(), &'static str> {
        match rule.to_ascii_lowercase().as_str() {
            // A parenthesis that stood alone.
            "" => {}
            "alldbs" => self.denied_databases = DatabaseSet::EMPTY,
            "resetdbs" => self.denied_databases = DatabaseSet::ALL,
            lower if let Some(list) = lower.strip_prefix("db=") => {
                let number = |word: &str| word.parse().ok().filter(|number| *number < DATABASE_NUMBERS);
                let allowed: Option<DatabaseSet> = list.split(',').map(number).collect();
                self.denied_databases = allowed.ok_or(NO_DATABASES)?.complement();
            }
            "allkeys" | "~*" => (self.all_keys, self.keys) = (true, Vec::new()),
            "resetkeys" => (self.all_keys, self.keys) = (false, Vec::new()),
            "allchannels" | "&*" => (self.all_channels, self.channels) = (true, Vec::new()),
            "resetchannels" => (self.all_channels, self.channels) = (false, Vec::new()),
            "allcommands" | "+@all" => (self.all_commands, self.commands) = (true, Vec::new()),
            "nocommands" | "-@all" => (self.all_commands, self.commands) = (false, Vec::new()),
            _ if rule.starts_with(['~', '%']) => return self.add_keys(rule),
            _ if rule.starts_with('&') => return self.add_channels(&rule[1..]),
            lower if rule.starts_with(['+', '-']) => return self.add_commands(rule.starts_with('+'), &lower[1..]),
            _ => return Err(NO_RULE),
        }
        Ok(())
    }

    fn add_keys(&mut self, rule: &str) -> Result<(), &'static str> {
        if self.all_keys {
            return Err("all keys are allowed already: `resetkeys` has to come before a pattern");
        }
        let (modes, pattern) = rule.split_once('~').ok_or(NO_RULE)?;
        let (read, write) = match modes.to_ascii_uppercase().as_str() {
            "" | "%RW" | "%WR" => (true, true),
            "%R" => (true, false),
            "%W" => (false, true),
            _ => return Err(NO_RULE),
        };
        match self.keys.iter_mut().find(|known| known.pattern == pattern) {
            Some(known) => (known.read, known.write) = (known.read || read, known.write || write),
            None => self.keys.push(KeyRule { pattern: pattern.to_owned(), read, write }),
        }
        Ok(())
    }

    fn add_channels(&mut self, pattern: &str) -> Result<(), &'static str> {
        if self.all_channels {
            return Err("all channels are allowed already: `resetchannels` has to come before a pattern");
        }
        if self.channels.iter().all(|known| known != pattern) {
            self.channels.push(pattern.to_owned());
        }
        Ok(())
    }

    fn add_commands(&mut self, allows: bool, name: &str) -> Result<(), &'static str> {
        if name.split('|').count() > 2 || name.split('|').any(str::is_empty) || name.ends_with(')') {
            return Err(NO_RULE);
        }
        self.commands.retain(|rule| !is_or_is_under(&rule.name, name));
        self.commands.push(CommandRule { allows, name: name.to_owned() });
        Ok(())
    }

    pub fn keys_text(&self) -> String {
        let words = self.keys.iter().map(|rule| match (rule.read, rule.write) {
            (true, false) => format!("%R~{}", rule.pattern),
            (false, true) => format!("%W~{}", rule.pattern),
            // Redis writes `~*`, but no further pattern could be parsed after that.
            _ if rule.pattern == "*" => "%RW~*".to_owned(),
            _ => format!("~{}", rule.pattern),
        });
        if self.all_keys { "~*".to_owned() } else { words.collect::<Vec<_>>().join(" ") }
    }

    pub fn channels_text(&self) -> String {
        let words = self.channels.iter().map(|pattern| format!("&{pattern}"));
        if self.all_channels { "&*".to_owned() } else { words.collect::<Vec<_>>().join(" ") }
    }

    /// Empty if all databases are allowed.
    pub fn databases_text(&self) -> String {
        match self.denied_databases {
            DatabaseSet::EMPTY => String::new(),
            DatabaseSet::ALL => "resetdbs".to_owned(),
            denied => format!("db={}", denied.complement()),
        }
    }

    pub fn commands_text(&self) -> String {
        let sign = |allows| if allows { '+' } else { '-' };
        let words = self.commands.iter().map(|rule| format!(" {}{}", sign(rule.allows), rule.name));
        std::iter::once(format!("{}@all", sign(self.all_commands))).chain(words).collect()
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reset = if self.all_channels { "" } else { "resetchannels" };
        for words in [&self.keys_text(), reset, &self.channels_text(), &self.databases_text()]
            .into_iter()
            .filter(|words| !words.is_empty())
        {
            write!(f, "{words} ")?;
        }
        f.write_str(&self.commands_text())
    }
}

/// Whether a name is that of `command`, or of one of its subcommands.
pub fn is_or_is_under(name: &str, command: &str) -> bool {
    name.strip_prefix(command).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn errors_count_words_and_quote_none() {
        for (text, word, reason) in [
            ("on >hunter2", 2, "plain text"),
            ("on <hunter2", 2, "plain text"),
            ("hunter2", 1, "not a rule"),
            ("on (+get >hunter2)", 3, "not a rule"),
            ("#hunter2", 1, "64"),
            ("on db=0,16", 2, "from 0 to 15"),
            ("alldbs (db=hunter2 +get)", 2, "from 0 to 15"),
            ("db=", 1, "from 0 to 15"),
            ("#5e88…", 1, "--output"),
            ("~* ~hunter2", 2, "resetkeys"),
            ("&* &hunter2", 2, "resetchannels"),
            ("%X~hunter2", 1, "not a rule"),
            ("+a|b|hunter2", 1, "not a rule"),
            ("(+get ~hunter2))", 2, "unmatched"),
            ("on (~hunter2 +get", 2, "never closed"),
            ("+@all ~hunter2\u{a0}-@admin", 2, "other than a plain space"),
        ] {
            let error = UserRules::parse(text).unwrap_err();
            assert!(error.word == word && error.reason.contains(reason), "{text}: {error}");
            assert!(!error.to_string().contains("hunter2"));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3000))]

        /// Scripts get their caller's rights in this way, and `pontoon user` writes them.
        #[test]
        fn rules_that_are_written_are_read_as_the_same(text in r"(\(?(on|reset|alldbs|resetdbs|db=[0-9](,1[0-5])?|(~|%R~|%W~|&|\+|-|\+@)[a*|()é]{0,2})\)? ){0,6}") {
            if let Ok(rules) = UserRules::parse(&text) {
                prop_assert_eq!(UserRules::parse(&rules.reveal()), Ok(rules.clone()));
                prop_assert_eq!(UserRules::parse(&rules.reveal_briefly()), Ok(rules));
            }
        }
    }
}
