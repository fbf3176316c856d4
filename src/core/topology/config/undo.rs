//! Finds the accepted change that an edit of a stale copy of `shards.toml` would undo.
//!
//! This is a three-way comparison with the *baseline*, the copy's text when it was last current. A change is undone if the accepted file
//! differs from the baseline, and the edit still has what the baseline had. The texts are compared as TOML documents, so that a new table
//! or key needs no rule here.

use std::collections::BTreeSet;

use toml::{Table, Value};

use super::ShardsConfig;
use super::tables::{is_settings, tables_of};
use crate::planted::{self, Bug};

impl ShardsConfig {
    /// Describes each change from `baseline` to `accepted` that this file lacks.
    pub fn undoes(&self, baseline: &Self, accepted: &Self) -> Vec<String> {
        if planted::is(Bug::StaleCopyUndoes) {
            return Vec::new();
        }
        let [old, current, edit] = [baseline, accepted, self].map(tables_of);
        let places: BTreeSet<&String> = old.keys().chain(current.keys()).collect();
        let empty = Table::new();
        let undone = places.into_iter().filter_map(|place| match [&old, &current, &edit].map(|it| it.get(place)) {
            tables if is_settings(place) => undone_key(place, tables.map(|it| it.unwrap_or(&empty))),
            [None, Some(_), None] => Some(format!("the addition of {place}")),
            [Some(_), None, Some(_)] => Some(format!("the removal of {place}")),
            [Some(old), Some(current), Some(edit)] => undone_key(place, [old, current, edit]),
            _ => None,
        });
        undone.collect()
    }
}

fn undone_key(place: &str, tables: [&Table; 3]) -> Option<String> {
    let [old, current, _] = tables;
    let key = old.keys().chain(current.keys()).find(|key| is_undone(key, tables.map(|table| table.get(*key))))?;
    Some(format!("the change of `{key}` of {place}"))
}

fn is_undone(key: &str, values: [Option<&Value>; 3]) -> bool {
    let [old, current, edit] = values;
    let [Some(old), Some(current), Some(edit)] = values.map(|value| members_of(key, value?)) else {
        return old != current && edit == old;
    };
    // The edit may change other members, such as a user's keys after its password was replaced.
    let restores = old.difference(&current).any(|member| edit.contains(member));
    let lacks_all = old.is_subset(&current) && old != current && current.difference(&old).all(|it| !edit.contains(it));
    restores || lacks_all
}

/// The items of a list, or the words of a user's rules.
fn members_of(key: &str, value: &Value) -> Option<BTreeSet<String>> {
    match value {
        Value::Array(items) => Some(items.iter().map(Value::to_string).collect()),
        Value::String(rules) if key == "rules" => Some(rules.split_whitespace().map(str::to_owned).collect()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASELINE: &str = "version = 1\n[placement]\nshards = 2\nreplicas = 1\n[[node]]\nname = 'n1'\naddr = 'h:1'\n\
        [[node]]\nname = 'n2'\naddr = 'h:2'\n[[user]]\nname = 'default'\nrules = 'on ~a* +get'\n# end";
    const USER: (&str, &str) = ("# end", "[[user]]\nname = 'shop'\nrules = 'on +get'\n# end");
    const SHARDS: (&str, &str) = ("shards = 2", "shards = 3");

    type Changes<'a> = &'a [(&'a str, &'a str)];

    fn undone(accepted: Changes<'_>, edit: Changes<'_>) -> String {
        let file = |changes: Changes<'_>| {
            let text = changes.iter().fold(BASELINE.to_owned(), |text, (old, new)| text.replace(old, new));
            ShardsConfig::parse(&text, "f").unwrap()
        };
        file(edit).undoes(&file(&[]), &file(accepted)).join(", ")
    }

    #[test]
    fn each_kind_of_change_is_named_unless_the_edit_contains_it() {
        for (change, expected) in [
            (USER, "the addition of user `shop`"),
            (("[[node]]\nname = 'n2'\naddr = 'h:2'\n", ""), "the removal of node `n2`"),
            (("h:2", "h:3"), "the change of `addr` of node `n2`"),
            (("# end", "connections = 5"), "the change of `connections` of user `default`"),
            (("# end", "[memory]\nlimit = '1gb'"), "the change of `limit` of [memory]"),
            (("on ~a*", "off ~a*"), "the change of `rules` of user `default`"),
        ] {
            assert_eq!(undone(&[change], &[SHARDS]), expected);
            assert_eq!(undone(&[change], &[SHARDS, change]), "");
            assert_eq!(undone(&[], &[change]), "", "the copy was current");
        }
    }

    #[test]
    fn an_edit_may_change_what_was_changed_but_not_bring_the_old_value_back() {
        let rules = "the change of `rules` of user `default`";
        assert_eq!(undone(&[SHARDS], &[("shards = 2", "shards = 4")]), "");
        assert_eq!(undone(&[USER], &[USER, ("'on +get'", "'on +set'")]), "");
        assert_eq!(undone(&[("~a*", "~b*")], &[("~a*", "~c*")]), "");
        assert_eq!(undone(&[("~a*", "~b*")], &[("+get", "+get +set")]), rules);
        assert_eq!(undone(&[("+get", "+get -@all")], &[("~a*", "~c*")]), rules);
        assert_eq!(
            undone(&[("version = 1", "version = 2\nconfirm_open = 2")], &[("version = 1", "\u{feff}version = 3")]),
            ""
        );
    }
}
