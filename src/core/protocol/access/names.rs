//! Checks that the commands and categories in a file's ACL rules exist, so that a typo like `-flushal` is not mistaken for a ban.
//!
//! Every reader of an operator's file runs this check. The catalog does not, since its members may run releases with different commands.

use crate::protocol::command::{Category, all_with_foreign, unsupported};
use crate::topology::config::nearest;
use crate::topology::password::masked;
use crate::topology::rules::CommandRule;
use crate::topology::{ConfigError, ShardsFile};

/// Redis and Valkey commands that are not in Pontoon's tables. Imported rules may name them.
const ELSEWHERE: &str = "client|capa clusterscan hotkeys pubsub|help trimslots cluster|flushslot \
    cluster|cancelslotmigrations cluster|getslotmigrations cluster|migrateslots cluster|migration cluster|slot-stats cluster|syncslots \
    hotkeys|get hotkeys|help hotkeys|reset hotkeys|start hotkeys|stop";

/// Checks the names in all users' rules, and fails at the first unknown one. `name` is what errors call the file.
pub fn check_names(file: &ShardsFile, name: &str) -> Result<(), ConfigError> {
    for (user, place) in file.users().with_places() {
        let mut rules = user.rules.all_selectors().flat_map(|selector| &selector.commands);
        if let Some(reason) = rules.find_map(complaint) {
            return Err(ConfigError::at(name, *place, format!("user `{}`: {}", user.name, masked(&reason))));
        }
    }
    Ok(())
}

fn commands() -> impl Iterator<Item = &'static str> {
    all_with_foreign().map(|spec| spec.name).chain(ELSEWHERE.split(' ')).chain(unsupported::names())
}

fn complaint(rule: &CommandRule) -> Option<String> {
    let name = rule.name.as_str();
    if let Some(category) = name.strip_prefix('@') {
        let meant = nearest(category, Category::names()).unwrap_or_default();
        let is_unknown = Category::named(category.as_bytes()).is_none() && rule.denied_prefix().is_none();
        return is_unknown.then(|| format!("there is no category `{name}`; the nearest is `@{meant}`"));
    }
    let is_about_argument = name.split_once('|').is_some_and(|(command, _)| {
        let is_plain = all_with_foreign().any(|spec| spec.name == command && spec.subcommands.is_empty());
        is_plain && rule.allows
    });
    if !is_about_argument && name.contains('*') {
        return Some(format!(
            "`{name}` matches no command, because rules have no wildcards; use a category such as `@json`"
        ));
    }
    // Commands of modules have a dot.
    if is_about_argument || name.contains('.') || commands().any(|known| known == name) {
        return None;
    }
    Some(format!("there is no command `{name}`; the nearest is `{}`", nearest(name, commands()).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complaint_about(allows: bool, name: &str) -> Option<String> {
        complaint(&CommandRule { allows, name: name.into() })
    }

    #[test]
    fn a_wildcard_is_not_mistaken_for_the_commands_of_a_module() {
        for (allows, name) in [(false, "json.*"), (true, "bs.*"), (false, "flush*"), (false, "config|*")] {
            assert!(complaint_about(allows, name).is_some_and(|text| text.contains("no wildcards")), "{name}");
        }
        for name in ["json.set", "ts.add", "keys|*"] {
            assert_eq!(complaint_about(true, name), None);
        }
    }
}
