//! Routing for shards that are groups of Redis servers: scripts, and the commands that Pontoon's own shards do not implement.
//!
//! These rows give only key positions, the write flag and ACL data. `COMMAND` does not list them.

use Category::{PubSub, Scripting};

use super::*;

const fn foreign(name: &'static str, arity: i8) -> CommandSpec {
    command(name, arity).one_shard()
}

/// A subscription command. The process that holds the client's connection handles it.
const fn listen(name: &'static str, arity: i8) -> CommandSpec {
    command(name, arity).flags(&[NoMulti]).categories(&[PubSub])
}

const fn write(name: &'static str, arity: i8) -> CommandSpec {
    foreign(name, arity).flags(&[Write])
}

/// A command that is routed to the leader like a write, but is not a write for ACL purposes.
const fn at_leader(name: &'static str, arity: i8, category: Category) -> CommandSpec {
    write(name, arity).only(&[category, Slow])
}

/// A script or function call. Only its declared keys are known here.
const fn script(name: &'static str, access: Flag) -> CommandSpec {
    let keys = if matches!(access, Read) { COUNTED_READ } else { COUNTED };
    foreign(name, -3).flags(&[access, MovableKeys]).keys(keys).only(&[Scripting, Slow])
}

const UPDATES: &[KeySpec] = &[key(1, &[Rw, Update])];
const COUNTED: &[KeySpec] = &[counted_keys(2, &[Rw, Access, Update])];
const COUNTED_READ: &[KeySpec] = &[counted_keys(2, &[Ro, Access])];

/// Sorted by name.
#[rustfmt::skip]
pub(in crate::protocol::command) static FOREIGN: &[CommandSpec] = &[
    script("eval", Write), script("eval_ro", Read), script("evalsha", Write), script("evalsha_ro", Read),
    script("fcall", Write), script("fcall_ro", Read),
    // The subcommands beyond the one that Pontoon's nodes implement. All leaders have the same functions, so any leader can list them.
    // Replicas receive functions later, so these are routed to a leader like writes.
    command("function", -2).subcommands(&[
        write("function|delete", 3).every_shard(Merge::AllOk).categories(&[Scripting]),
        at_leader("function|dump", 2, Scripting), at_leader("function|list", -2, Scripting),
        write("function|load", -3).every_shard(Merge::AnyOne).categories(&[Scripting]),
        write("function|restore", -3).every_shard(Merge::AllOk).categories(&[Scripting]),
        at_leader("function|stats", 2, Scripting),
    ]),
    listen("psubscribe", -2), write("publish", 3).only(&[PubSub, Category::Fast]),
    // Routed to leaders like writes, because replicas do not know the leader's subscribers.
    command("pubsub", -2).subcommands(&[
        at_leader("pubsub|channels", -2, PubSub), at_leader("pubsub|numpat", 2, PubSub), at_leader("pubsub|numsub", -2, PubSub),
        write("pubsub|help", 2).only(&[Slow]),
        at_leader("pubsub|shardchannels", -2, PubSub).every_shard(Merge::Concatenate),
        at_leader("pubsub|shardnumsub", -2, PubSub).keys(&[key(2, &[Ro]).through(-1, 1)]),
    ]),
    listen("punsubscribe", -1),
    command("script", -2).subcommands(&[
        // Routed to leaders like writes, because a replica would answer only for itself.
        at_leader("script|exists", -3, Scripting).every_shard(Merge::Least),
        at_leader("script|flush", -2, Scripting).every_shard(Merge::AllOk),
        at_leader("script|load", 3, Scripting).every_shard(Merge::AnyOne),
        at_leader("script|show", 3, Scripting),
    ]),
    write("spublish", 3).keys(UPDATES).only(&[PubSub, Category::Fast]),
    listen("ssubscribe", -2), listen("subscribe", -2), listen("sunsubscribe", -1), listen("unsubscribe", -1),
];

impl CommandSpec {
    /// These categories, and none that follow from its flags.
    const fn only(mut self, categories: &[Category]) -> Self {
        self.categories = Categories::of(categories);
        self
    }

    /// A command learned from a server, which validates its requests itself. A write command is assumed to read its keys too.
    pub fn learned(name: std::string::String, flags: &[Flag], categories: &[Category], places: &[KeyPlace]) -> Self {
        let done: &[KeyFlag] = if flags.contains(&Write) { &[Rw, Access, Update] } else { &[Ro, Access] };
        let keys: Vec<KeySpec> = places.iter().map(|place| key(1, done).at(*place)).collect();
        let spec = foreign(std::string::String::leak(name), -1).flags(flags).keys(Vec::leak(keys));
        if categories.is_empty() { spec } else { spec.only(categories) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_in_order_and_only_scripts_and_messages_are_ours_too() {
        assert!(FOREIGN.is_sorted_by_key(|spec| spec.name));
        for spec in FOREIGN
            .iter()
            .flat_map(|spec| std::iter::once(spec).filter(|it| it.subcommands.is_empty()).chain(spec.subcommands))
        {
            let ours = crate::protocol::command::lookup_full(spec.name.as_bytes());
            assert!(
                ours.is_none_or(|ours| ours.route == Route::Script || ours.group == CommandGroup::PubSub),
                "{}",
                spec.name
            );
        }
    }

    /// The positions of the keys in a request.
    fn positions(line: &str) -> Vec<usize> {
        use crate::protocol::resp::request::{parse_array, write_array};
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let (mut bytes, mut spans) = (Vec::new(), Vec::new());
        write_array(&mut bytes, words.into_iter());
        parse_array(&bytes, &mut spans).unwrap();
        let args = crate::protocol::resp::request::Args::new(&bytes, &spans);
        crate::protocol::command::resolve_with_foreign(args).unwrap().key_positions(args).collect()
    }

    #[test]
    fn all_keys_are_found() {
        for (line, expected) in [
            ("GEORADIUS k 1 2 3 km STORE t", &[1, 7][..]),
            ("georadius store 1 2 3 km COUNT 3 any Store s storedist t", &[1, 12]),
            ("GEORADIUS k 1 2 3 km ASC STORE", &[1]),
            ("GEORADIUS k 1 2 3 km STORE store ASC", &[1, 7]),
            ("GEORADIUS_RO k 1 2 3 km", &[1]),
            ("GEORADIUSBYMEMBER k store 3 km STOREDIST t", &[1, 6]),
            ("GEORADIUSBYMEMBER k store 3 km", &[1]),
            ("GEOSEARCHSTORE t k FROMMEMBER m BYRADIUS 1 km", &[1, 2]),
            ("SORT k BY w* GET # STORE t", &[1, 1, 7]),
            ("EVAL return 2 a b c", &[3, 4]),
            ("XREADGROUP GROUP streams c STREAMS a b 0 0", &[5, 6]),
            ("PFMERGE t a b", &[1, 2, 3]),
        ] {
            let mut found = positions(line);
            found.dedup();
            let mut expected = expected.to_vec();
            expected.dedup();
            assert_eq!(found, expected, "{line}");
        }
    }
}
