//! Finds the users to whom one file grants access that another does not. In doubt, the access counts as revoked.

use super::{Grant, command, glob};
use crate::topology::config::{UserConfig, UserList};
use crate::topology::rules::{KeyRule, Selector};

/// The users of `before` that have a login or a right which `after` lacks.
pub fn revoked_users(before: &UserList, after: &UserList) -> Vec<String> {
    let [before, after] = [before, after]
        .map(|users| Vec::from_iter(users.iter().cloned().chain(users.is_empty().then(UserConfig::open_default))));
    let keeps_all = |old: &UserConfig| after.iter().any(|new| new.name == old.name && includes_user(new, old));
    before.into_iter().filter(|old| old.rules.is_on && !keeps_all(old)).map(|old| old.name).collect()
}

fn includes_user(new: &UserConfig, old: &UserConfig) -> bool {
    let mut logins = old.rules.passwords.iter().map(Some).chain(old.rules.nopass.then_some(None));
    new.rules.is_on
        && logins.all(|password| new.rules.admits(password))
        && old.rules.all_selectors().all(|old| new.rules.all_selectors().any(|new| includes(new, old)))
}

fn includes(new: &Selector, old: &Selector) -> bool {
    let has_keys = |old: &KeyRule| {
        new.keys.iter().any(|new| {
            new.read >= old.read
                && new.write >= old.write
                && glob::includes(new.pattern.as_bytes(), old.pattern.as_bytes())
        })
    };
    (new.all_keys || !old.all_keys && old.keys.iter().all(has_keys))
        && (new.all_channels || !old.all_channels && old.channels.iter().all(|it| new.channels.contains(it)))
        && old.denied_databases.includes(new.denied_databases)
        && includes_commands(new, old)
}

fn includes_commands(new: &Selector, old: &Selector) -> bool {
    let (Some(granted), Some(was_granted)) = (Grant::new(new), Grant::new(old)) else { return false };
    // A rule like `+select|0` depends on the first argument.
    let arguments = new.commands.iter().chain(&old.commands).filter_map(|rule| Some(rule.name.split_once('|')?.1));
    let arguments = Vec::from_iter(arguments.map(|word| Some(word.as_bytes())).chain([None]));
    let mut specs = command::all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    specs.all(|spec| {
        arguments.iter().all(|first| granted.allows_command(spec, *first) >= was_granted.allows_command(spec, *first))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::ShardsConfig;

    /// A file whose only user has these rules, or that has no users.
    fn users(rules: &str) -> UserList {
        let nodes = "[[node]]\nname = 'n1'\naddr = 'h:1'\n[[shard]]\nname = 'a'\nnodes = ['n1']\n";
        let rules = rules.replace("#a", &format!("#{}", "a".repeat(64))).replace("#b", &format!("#{}", "b".repeat(64)));
        let user =
            if rules.is_empty() { String::new() } else { format!("[[user]]\nname = 'default'\nrules = '{rules}'") };
        ShardsConfig::parse(&format!("version = 1\n{nodes}{user}"), "f").unwrap().users
    }

    #[test]
    fn only_the_step_to_less_access_is_a_revocation() {
        for (less, more) in [
            ("off", "on #a"),
            ("on nopass +get", ""),
            ("on #a", "on #a #b"),
            ("on #a", "on nopass"),
            ("on #a ~shop:cart:*", "on #a ~shop:*"),
            ("on #a ~shop:*", "on #a ~*"),
            ("on #a %R~shop:*", "on #a ~shop:*"),
            ("on #a &a", "on #a &a &b"),
            ("on #a +get", "on #a +@read"),
            ("on #a +@all -function|load", "on #a +@all"),
            ("on #a +select|0", "on #a +select|0 +select|1"),
            ("on #a +get ~a", "on #a +get ~a (+set ~b)"),
        ] {
            assert_eq!(revoked_users(&users(more), &users(less)), ["default"], "{more} -> {less}");
            assert_eq!(revoked_users(&users(less), &users(more)), [""; 0], "{less} -> {more}");
        }
    }
}
