//! Parses and validates `shards.toml` into a [`ShardsFile`]. The parts specific to groups of servers are in `groups`.
//!
//! The text is parsed once into values with source spans. All validation errors are collected and the earliest in the file is reported,
//! so that an operator can fix the file from the top. TOML syntax errors take priority, because nothing after one can be trusted.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::str::FromStr;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::confirmation::Risk;
use super::nearest::nearest;
use super::placement::ValidNodes;
use super::shard::SHARD_KEYS;
use super::{
    CATALOG_NAME, ConfigError, FILE_BYTES_MAX, LineColumn, NODES_MAX, NodeConfig, PlacementConfig, REPLICAS_MAX,
    SHARDS_MAX, ShardConfig, ShardSettings, ShardsConfig, ShardsFile, WEIGHT_MAX, check_name,
};
use crate::topology::history::{
    CONFIG_ACCESS_FROM, CONFIG_MEMORY_FROM, CONFIRMATIONS_FROM, DATABASES_FROM, PLACEMENT_FROM, SCRIPT_LIMIT_FROM,
};
use crate::topology::{HostPort, Level, NodeName, ShardName};

const ROOT_KEYS: Keys = Keys {
    first: &["version", "base", "node", "shard", "catalog", "balance"],
    later: &[
        ("access", CONFIG_ACCESS_FROM),
        (Risk::Open.key(), CONFIRMATIONS_FROM),
        (Risk::OverLimit.key(), CONFIRMATIONS_FROM),
        ("databases", DATABASES_FROM),
        ("memory", CONFIG_MEMORY_FROM),
        ("placement", PLACEMENT_FROM),
        ("scripts", SCRIPT_LIMIT_FROM),
        ("user", CONFIG_ACCESS_FROM),
    ],
};
const NODE_KEYS: Keys =
    Keys { first: &["name", "addr", "zone", "host", "weight"], later: &[("capacity", PLACEMENT_FROM)] };
const CATALOG_KEYS: Keys = Keys::of_first_release(&["nodes"]);
/// The largest TOML integer.
const VERSION_MAX: u64 = i64::MAX as u64;

/// Parses a file, and tolerates unknown keys in a cluster's file unless they look like misspelled required keys.
pub fn parse_known(text: &str, file: &str) -> Result<ShardsFile, ConfigError> {
    if text.len() > FILE_BYTES_MAX {
        return Err(ConfigError::too_large(file));
    }
    // Dropping a byte order mark shifts byte offsets, but not lines and columns.
    let bare = text.strip_prefix('\u{feff}').unwrap_or(text);
    let (document, syntax) = DeTable::parse_recoverable(bare);
    let syntax = syntax.iter().min_by_key(|e| e.span().map_or(0, |s| s.start));
    if let Some(error) = syntax {
        let place = LineColumn::of(bare, error.span().map_or(0, |s| s.start));
        return Err(ConfigError::at(file, place, format!("not TOML: {}", error.message())));
    }
    let mut reader =
        Reader { text: bare, broken: Vec::new(), unknown: Vec::new(), is_misspelled: false, level: Level::FIRST };
    let config = reader.file(document.get_ref(), text);
    let Reader { broken, unknown, is_misspelled, .. } = reader;
    let is_broken = !broken.is_empty() || is_misspelled;
    let first = broken.into_iter().chain(unknown).min_by_key(|(offset, _)| *offset);
    let first = first.map(|(offset, rule)| ConfigError::at(file, LineColumn::of(bare, offset), rule));
    match (first, config) {
        (Some(error), Some(ShardsFile::Cluster(config))) if !is_broken => {
            Ok(ShardsFile::Cluster(ShardsConfig { beyond: Some(error), ..config }))
        }
        (Some(error), _) => Err(error),
        (None, Some(config)) => Ok(config),
        (None, None) => unreachable!("a value is missing only where a rule was broken"),
    }
}

/// The keys that a table may have.
#[derive(Clone, Copy)]
pub(super) struct Keys {
    /// Those that all releases know.
    pub(super) first: &'static [&'static str],
    /// Later keys with their [feature level](crate::topology::Level). A cluster below it rejects a file that uses them.
    pub(super) later: &'static [(&'static str, Level)],
}

impl Keys {
    pub(super) const fn of_first_release(first: &'static [&'static str]) -> Self {
        Self { first, later: &[] }
    }

    fn names(self) -> impl Iterator<Item = &'static str> {
        self.first.iter().copied().chain(self.later.iter().map(|(name, _)| *name))
    }
}

/// A TOML table, with its name for error messages.
pub(super) struct Section<'a> {
    pub(super) what: &'static str,
    pub(super) known: Keys,
    pub(super) start: usize,
    pub(super) table: &'a DeTable<'a>,
}

impl<'a> Section<'a> {
    pub(super) fn get(&self, key: &str) -> Option<&'a Spanned<DeValue<'a>>> {
        self.table.get(key)
    }

    pub(super) fn unknown_keys(&self) -> impl Iterator<Item = &'a Spanned<Cow<'a, str>>> {
        let known = self.known;
        self.table.keys().filter(move |key| known.names().all(|name| name != key.get_ref()))
    }

    /// The known key that an unknown one most likely means.
    fn meant(&self, key: &str) -> &'static str {
        nearest(key, self.known.names()).expect("every section has a key")
    }

    /// Whether an unknown key, which is already reported, is a misspelling of this missing key.
    fn misspells(&self, missing: &str) -> bool {
        self.unknown_keys().any(|key| self.meant(key.get_ref()) == missing)
    }
}

pub(super) struct Reader<'t> {
    pub(super) text: &'t str,
    /// Validation errors with their byte offsets.
    broken: Vec<(usize, String)>,
    /// Unknown keys with their byte offsets. A later release may know them.
    unknown: Vec<(usize, String)>,
    /// Whether an unknown key looks like a misspelling of a missing required key.
    is_misspelled: bool,
    /// The feature level of the newest key.
    level: Level,
}

/// A string value and its byte offset.
pub(super) struct TextValue<'a> {
    pub(super) text: &'a str,
    pub(super) start: usize,
}

impl Reader<'_> {
    fn file(&mut self, root: &DeTable<'_>, text: &str) -> Option<ShardsFile> {
        match self.groups_place(root) {
            Some((kind, place)) => self.groups_config(root, text, kind, place).map(ShardsFile::Groups),
            None => self.config(root, text).map(ShardsFile::Cluster),
        }
    }

    fn config(&mut self, root: &DeTable<'_>, text: &str) -> Option<ShardsConfig> {
        let root = Section { what: "the file", known: ROOT_KEYS, start: 0, table: root };
        self.check_keys(&root);
        let version = self.version(&root);
        let base = self.base(&root, version);
        let confirmations = self.confirmations(&root, version);
        let (nodes, names) = self.nodes(&root);
        let valid_nodes = (!nodes.is_empty() && nodes.len() == names.len()).then_some(&nodes[..]);
        let placement = self.placement(&root, valid_nodes);
        let shards = self.shards(&root, (&names, valid_nodes), placement);
        let (memory, limit_has_unit) = self.memory(&root);
        let users = self.users(&root, memory.evicts_anywhere().then_some(super::user::NEEDS_EVICT));
        let catalog_nodes = self.catalog_nodes(&root, &names);
        let access = self.access(&root, true);
        let balance = self.balance(&root, valid_nodes);
        let spread = self.spread(&root).unwrap_or_default();
        let script_steps = self.script_steps(&root);
        Some(ShardsConfig {
            text: text.into(),
            version: version?,
            base,
            confirmations,
            nodes,
            shards,
            placement,
            users,
            catalog_nodes,
            access,
            memory,
            limit_has_unit,
            balance,
            spread,
            script_steps: script_steps.filter(|steps| u64::from(*steps) != super::SCRIPT_STEPS_DEFAULT),
            sets_script_steps: script_steps.is_some(),
            level: self.level,
            beyond: None,
        })
    }

    pub(super) fn version(&mut self, root: &Section<'_>) -> Option<u64> {
        let Some(value) = root.get("version") else {
            if !self.is_misspelled(root, "version") {
                self.broken(0, "`version` is missing: start with `version = 1` and raise it with every edit");
            }
            return None;
        };
        self.integer(value, "version", 1..=VERSION_MAX)
    }

    pub(super) fn base(&mut self, root: &Section<'_>, version: Option<u64>) -> Option<u64> {
        let value = root.get("base")?;
        let base = self.integer(value, "base", 1..=VERSION_MAX)?;
        if version.is_some_and(|version| base >= version) {
            self.broken(value.span().start, "`base` is the version that the edit was made from: it is below `version`");
        }
        Some(base)
    }

    /// Returns the valid nodes and the names of all nodes, since a shard may refer to a node that only has an invalid address.
    fn nodes<'a>(&mut self, root: &Section<'a>) -> (Vec<NodeConfig>, Vec<&'a str>) {
        let (mut seen_names, mut seen_addresses) = (Definitions::default(), Definitions::default());
        let (mut nodes, mut names) = (Vec::new(), Vec::new());
        let sections = self.sections(root, "node", NODE_KEYS, NODES_MAX);
        self.check_zones(root, &sections);
        for section in sections {
            self.check_keys(&section);
            let name = self.name(&section, "node", &mut seen_names);
            let addr = self.address(&section, name, &mut seen_addresses);
            let (zone, host) = (self.label(&section, "zone"), self.label(&section, "host"));
            let (weight, capacity) = (self.node_weight(&section), self.capacity(root, &section));
            names.extend(name);
            if let (Some(name), Some(addr)) = (name, addr) {
                nodes.push(NodeConfig { name: NodeName::new(name), addr, zone, host, weight, capacity });
            }
        }
        (nodes, names)
    }

    pub(super) fn host_port(&mut self, word: &TextValue<'_>) -> Option<HostPort> {
        let report = |reason| self.broken(word.start, format!("address `{}`: {reason}", shown(word.text)));
        HostPort::from_str(word.text).map_err(report).ok()
    }

    fn address(&mut self, section: &Section<'_>, name: Option<&str>, seen: &mut Definitions) -> Option<HostPort> {
        let word = self.required_word(section, "addr")?;
        let addr = self.host_port(&word)?;
        let owner = name.unwrap_or("?");
        if let Some((other, start)) = seen.insert(addr.to_string(), owner, word.start) {
            let line = self.line(start);
            self.broken(word.start, format!("address `{addr}` is that of node `{other}` already (line {line})"));
        }
        Some(addr)
    }

    /// A node's optional `zone` or `host`, which follow the rules for names.
    fn label(&mut self, section: &Section<'_>, key: &str) -> Option<String> {
        let word = self.word(section.get(key)?, key)?;
        if let Err(rule) = check_name(word.text) {
            self.broken(word.start, format!("{key} `{}`: {rule}", shown(word.text)));
        }
        Some(word.text.to_owned())
    }

    fn shards(
        &mut self,
        root: &Section<'_>,
        (known, valid_nodes): (&[&str], ValidNodes<'_>),
        placement: Option<PlacementConfig>,
    ) -> Vec<ShardConfig> {
        let has_placement = root.get("placement").is_some();
        if has_placement && root.get("shard").is_none() {
            return Vec::new();
        }
        let mut names = Definitions::default();
        let mut shards = Vec::new();
        let sections = self.sections(root, "shard", SHARD_KEYS, SHARDS_MAX);
        for section in &sections {
            self.check_keys(section);
            let name = self.name(section, "shard", &mut names);
            self.needs_placement(root, section, "replicas");
            let (nodes, automatic_voters) = if has_placement && section.get("nodes").is_none() {
                (Vec::new(), self.replica_count(section, valid_nodes).or(placement.map(|it| it.replicas)))
            } else {
                if let Some(value) = section.get("replicas").filter(|_| has_placement) {
                    self.broken(
                        value.span().start,
                        "`nodes` already gives the number of `replicas`: delete one of them",
                    );
                }
                (self.members(section, known), None)
            };
            let settings = self.weight(section).map(|weight| ShardSettings { weight, automatic_voters });
            if let (Some(name), Some(settings)) = (name, settings) {
                shards.push(ShardConfig { name: ShardName::new(name), nodes, settings });
            }
        }
        let all_read = !sections.is_empty() && shards.len() == sections.len();
        let are_all = placement.is_none_or(|placement| placement.shards == shards.len());
        if all_read && are_all && shards.iter().all(|s| s.settings.weight == 0) {
            self.weightless(&sections);
        }
        shards
    }

    pub(super) fn weight(&mut self, section: &Section<'_>) -> Option<u32> {
        match section.get("weight") {
            Some(value) => self.integer(value, "weight", 0..=u64::from(WEIGHT_MAX)).map(|weight| weight as u32),
            None => Some(1),
        }
    }

    /// Reports that all shards have weight zero.
    pub(super) fn weightless(&mut self, sections: &[Section<'_>]) {
        if let Some(value) = sections.iter().find_map(|section| section.get("weight")) {
            self.broken(value.span().start, "every shard has weight 0: no shard would own the slots");
        }
    }

    fn catalog_nodes(&mut self, root: &Section<'_>, known: &[&str]) -> Option<Vec<NodeName>> {
        let section = self.table(root, "catalog", "[catalog]", CATALOG_KEYS)?;
        Some(self.members(&section, known))
    }

    /// A table that the file may have once, with its keys checked.
    pub(super) fn table<'a>(
        &mut self,
        root: &Section<'a>,
        key: &str,
        what: &'static str,
        known: Keys,
    ) -> Option<Section<'a>> {
        let value = root.get(key)?;
        let Some(table) = value.get_ref().as_table() else {
            self.wrong_type(value, key, &format!("a table, `{what}`"));
            return None;
        };
        let section = Section { what, known, start: value.span().start, table };
        self.check_keys(&section);
        Some(section)
    }

    /// The tables of `[[node]]`, `[[shard]]` or `[[user]]`, of which there is at least one.
    pub(super) fn sections<'a>(
        &mut self,
        root: &Section<'a>,
        key: &'static str,
        known: Keys,
        count_max: usize,
    ) -> Vec<Section<'a>> {
        let what = match key {
            "node" => "[[node]]",
            "user" => "[[user]]",
            _ => "[[shard]]",
        };
        let Some(value) = root.get(key) else {
            if !self.is_misspelled(root, key) {
                self.broken(0, format!("at least one {what} is needed"));
            }
            return Vec::new();
        };
        let Some(items) = value.get_ref().as_array() else {
            self.wrong_type(value, key, &format!("an array of tables, {what}"));
            return Vec::new();
        };
        if items.is_empty() {
            self.broken(value.span().start, format!("at least one {what} is needed"));
        }
        if let Some(item) = items.get(count_max) {
            self.broken(item.span().start, format!("there may be at most {count_max} {what}"));
        }
        let mut sections = Vec::new();
        for item in items.iter().take(count_max) {
            match item.get_ref().as_table() {
                Some(table) => sections.push(Section { what, known, start: item.span().start, table }),
                None => self.wrong_type(item, key, &format!("an array of tables, {what}")),
            }
        }
        sections
    }

    /// The items of an array of 1 to `count_max` items. Errors call an item `noun`, and the array `form`.
    pub(super) fn array<'a>(
        &mut self,
        value: &'a Spanned<DeValue<'a>>,
        key: &str,
        (noun, form): (&str, &str),
        count_max: usize,
    ) -> &'a [Spanned<DeValue<'a>>] {
        let Some(items) = value.get_ref().as_array() else {
            self.wrong_type(value, key, form);
            return &[];
        };
        if items.is_empty() {
            self.broken(value.span().start, format!("`{key}` needs at least one {noun}"));
        }
        if let Some(item) = items.get(count_max) {
            self.broken(item.span().start, format!("there may be at most {count_max} `{key}`"));
        }
        &items[..items.len().min(count_max)]
    }

    /// The nodes of a shard or of the catalog.
    fn members(&mut self, section: &Section<'_>, known: &[&str]) -> Vec<NodeName> {
        let Some(value) = self.required(section, "nodes") else { return Vec::new() };
        let (mut members, mut in_order) = (BTreeSet::new(), Vec::new());
        for item in self.array(value, "nodes", ("node", "an array of node names"), REPLICAS_MAX) {
            let Some(word) = self.word(item, "nodes") else { continue };
            if !known.contains(&word.text) {
                let hint = nearest(word.text, known.iter().copied()).map(|n| format!("; the nearest is `{n}`"));
                let hint = hint.unwrap_or_default();
                self.broken(word.start, format!("there is no node `{}`{hint}", shown(word.text)));
            } else if !members.insert(word.text.to_owned()) {
                self.broken(word.start, format!("node `{}` is in `nodes` twice", word.text));
            }
            in_order.push(NodeName::new(word.text));
        }
        in_order
    }

    pub(super) fn name<'a>(
        &mut self,
        section: &Section<'a>,
        what: &'static str,
        seen: &mut Definitions,
    ) -> Option<&'a str> {
        let word = self.required_word(section, "name")?;
        if let Err(rule) = check_name(word.text) {
            self.broken(word.start, format!("{what} `{}`: {rule}", shown(word.text)));
        } else if what == "shard" && word.text == CATALOG_NAME {
            self.broken(word.start, "a shard may not be called `catalog`: the catalog's own group has that name");
        } else if let Some((_, start)) = seen.insert(word.text.to_owned(), "", word.start) {
            let line = self.line(start);
            self.broken(word.start, format!("there is a {what} `{}` already (line {line})", word.text));
        }
        Some(word.text)
    }

    /// Notes that the file uses something that releases below this feature level do not understand.
    pub(super) fn needs_level(&mut self, level: Level) {
        self.level = self.level.max(level);
    }

    pub(super) fn check_keys(&mut self, section: &Section<'_>) {
        let later = section.known.later.iter().filter(|(name, _)| section.get(name).is_some());
        self.level = later.map(|(_, level)| *level).fold(self.level, Level::max);
        for key in section.unknown_keys() {
            let (word, meant) = (shown(key.get_ref()), section.meant(key.get_ref()));
            let rule = format!("unknown key `{word}` in {}; the nearest known key is `{meant}`", section.what);
            self.unknown.push((key.span().start, rule));
        }
    }

    /// Whether a missing key is present but misspelled. The error is then reported for the misspelled key.
    pub(super) fn is_misspelled(&mut self, section: &Section<'_>, missing: &str) -> bool {
        let is_misspelled = section.misspells(missing);
        self.is_misspelled |= is_misspelled;
        is_misspelled
    }

    pub(super) fn required_word<'a>(&mut self, section: &Section<'a>, key: &'static str) -> Option<TextValue<'a>> {
        self.required(section, key).and_then(|value| self.word(value, key))
    }

    pub(super) fn word<'a>(&mut self, value: &'a Spanned<DeValue<'a>>, key: &str) -> Option<TextValue<'a>> {
        match value.get_ref() {
            DeValue::String(text) => Some(TextValue { text, start: value.span().start }),
            _ => {
                let wanted = if key == "nodes" { "an array of node names" } else { "a string" };
                self.wrong_type(value, key, wanted);
                None
            }
        }
    }

    pub(super) fn integer(
        &mut self,
        value: &Spanned<DeValue<'_>>,
        key: &str,
        range: std::ops::RangeInclusive<u64>,
    ) -> Option<u64> {
        let DeValue::Integer(digits) = value.get_ref() else {
            self.wrong_type(value, key, "an integer");
            return None;
        };
        let number = i128::from_str_radix(digits.as_str(), digits.radix()).ok().and_then(|n| u64::try_from(n).ok());
        let number = number.filter(|n| range.contains(n));
        if number.is_none() {
            let rule = format!("`{key}` is an integer from {} to {}", range.start(), range.end());
            self.broken(value.span().start, rule);
        }
        number
    }

    pub(super) fn required<'a>(&mut self, section: &Section<'a>, key: &str) -> Option<&'a Spanned<DeValue<'a>>> {
        let value = section.get(key);
        if value.is_none() && !self.is_misspelled(section, key) {
            self.broken(section.start, format!("{} has no `{key}`", section.what));
        }
        value
    }

    pub(super) fn wrong_type(&mut self, value: &Spanned<DeValue<'_>>, key: &str, wanted: &str) {
        let rule = format!("`{key}` is {wanted}, not {}", kind(value.get_ref()));
        self.broken(value.span().start, rule);
    }

    pub(super) fn broken(&mut self, offset: usize, rule: impl Into<String>) {
        self.broken.push((offset, rule.into()));
    }

    pub(super) fn line(&self, offset: usize) -> usize {
        LineColumn::of(self.text, offset).line
    }
}

/// The names and addresses seen so far, with their offsets, for detecting duplicates.
#[derive(Default)]
pub(super) struct Definitions(HashMap<String, (String, usize)>);

impl Definitions {
    /// The earlier definition, if there is one.
    pub(super) fn insert(&mut self, key: String, owner: &str, start: usize) -> Option<(String, usize)> {
        match self.0.entry(key) {
            std::collections::hash_map::Entry::Occupied(entry) => Some(entry.get().clone()),
            std::collections::hash_map::Entry::Vacant(entry) => {
                entry.insert((owner.to_owned(), start));
                None
            }
        }
    }
}

const fn kind(value: &DeValue<'_>) -> &'static str {
    match value {
        DeValue::String(_) => "a string",
        DeValue::Integer(_) => "an integer",
        DeValue::Float(_) => "a float",
        DeValue::Boolean(_) => "a boolean",
        DeValue::Datetime(_) => "a date or time",
        DeValue::Array(_) => "an array",
        DeValue::Table(_) => "a table",
    }
}

/// Escapes and truncates a word from the file for an error message.
pub(super) fn shown(word: &str) -> String {
    const CHARACTERS_MAX: usize = 64;
    // A URL or a connection string may hold a password.
    if word.contains(['@', '=']) {
        return "***".to_owned();
    }
    let mut shown: String = word.chars().take(CHARACTERS_MAX).flat_map(char::escape_debug).collect();
    if word.chars().nth(CHARACTERS_MAX).is_some() {
        shown.push('…');
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_level_of_a_file_is_that_of_its_newest_key() {
        const KEYS: Keys = Keys { first: &["name"], later: &[("older", Level(1)), ("newer", Level(2))] };
        let level_of = |text: &str| {
            let (document, _) = DeTable::parse_recoverable(text);
            let mut reader =
                Reader { text, broken: Vec::new(), unknown: Vec::new(), is_misspelled: false, level: Level::FIRST };
            reader.check_keys(&Section { what: "a table", known: KEYS, start: 0, table: document.get_ref() });
            (reader.level, reader.unknown.len())
        };
        assert_eq!(level_of("name = 1"), (Level::FIRST, 0));
        assert_eq!(level_of("name = 1\nnewer = 1\nolder = 1"), (Level(2), 0));
        assert_eq!(level_of("older = 1\nnewest = 1"), (Level(1), 1));
    }
}
