//! Commands on strings and on the bits in them.

use super::*;
use crate::topology::history::REDIS_8_FROM;

#[rustfmt::skip]
pub(super) const STRINGS: &[CommandSpec] = &[
    command("append", 3).flags(&[Write, DenyOom, Fast])
        .keys(&[key(1, &[Rw, Insert])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "2.0.0", "O(1)", "Appends to a string, creating it if it does not exist.")
        .costs(Cost::Edits),
    command("bitcount", -2).flags(&[Read]).keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[Bitmap])
        .docs(CommandGroup::Bitmap, "2.6.0", "O(N)", "Counts the bits that are set in a string.")
        .does(Work::Passes).costs(Cost::Bits),
    command("bitfield", -2).flags(&[Write, DenyOom]).keys(&[key(1, &[Rw, Update, Access, VariableFlags])
        .note("This command allows both access and modification of the key")]).one_shard().categories(&[Bitmap])
        .docs(CommandGroup::Bitmap, "3.2.0", "O(1) for each subcommand specified",
            "Reads and changes integers of any width inside a string.").does(Work::Little).costs(Cost::Edits),
    command("bitfield_ro", -2).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[Bitmap])
        .docs(CommandGroup::Bitmap, "6.0.0", "O(1) for each subcommand specified",
            "Reads integers of any width inside a string."),
    command("bitop", -4).flags(&[Write, DenyOom])
        .keys(&[key(2, &[Ow, Update]), key(3, &[Ro, Access]).through(-1, 1)]).one_shard().categories(&[Bitmap])
        .docs(CommandGroup::Bitmap, "2.6.0", "O(N)", "Combines strings bit by bit and stores the result."),
    command("bitpos", -3).flags(&[Read]).keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[Bitmap])
        .docs(CommandGroup::Bitmap, "2.8.7", "O(N)", "Finds the first bit that is set or clear.")
        .does(Work::Passes).costs(Cost::Bits),
    command("decr", 2).flags(&[Write, DenyOom, Fast])
        .keys(&[key(1, &[Rw, Access, Update])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "1.0.0", "O(1)", "Subtracts one from an integer."),
    command("decrby", 3).flags(&[Write, DenyOom, Fast])
        .keys(&[key(1, &[Rw, Access, Update])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "1.0.0", "O(1)", "Subtracts a number from an integer."),
    command("get", 2).flags(&[Read, Fast]).keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "1.0.0", "O(1)", "Returns the value of a key.").costs(Cost::Constant),
    command("getbit", 3).flags(&[Read, Fast]).keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[Bitmap])
        .docs(CommandGroup::Bitmap, "2.2.0", "O(1)", "Returns one bit of a string."),
    command("delex", -2).frees().flags(&[Write, Fast]).level(REDIS_8_FROM)
        .keys(&[key(1, &[Rw, Delete, VariableFlags])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "8.4.0", "O(1), or O(N) to compare a string of N bytes",
            "Deletes a key, or only if its value or digest passes a test."),
    command("digest", 2).flags(&[Read, Fast]).level(REDIS_8_FROM)
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "8.4.0", "O(N) where N is the length of the string", "Returns a hash of a string.")
        .costs(Cost::Bits),
    command("increx", -2).flags(&[Write, DenyOom, Fast]).level(REDIS_8_FROM)
        .keys(&[key(1, &[Rw, Access, Update])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "8.8.0", "O(1)", "Adds to a number within bounds, and may set when it expires."),
    command("msetex", -4).flags(&[Write, DenyOom, MovableKeys]).level(REDIS_8_FROM)
        .keys(&[counted_keys(1, &[Ow, Update]).at(KeyPlace::Counted { number: 1, step: 2 })])
        .one_shard().categories(&[String]).tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        .docs(CommandGroup::String, "8.4.0", "O(N) where N is the number of keys to set.",
            "Sets several keys with one expiry, all of them or none.")
        .does(Work::Little).costs(Cost::Constant).ignores_values(),
    command("delifeq", 3).frees().flags(&[Write]).level(Level(1))
        .keys(&[key(1, &[Rm, Access, Delete])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "9.0.0", "O(1)", "Deletes a key if it has this value.")
        .does(Work::Little).costs(Cost::Constant),
    command("getdel", 2).frees().flags(&[Write, Fast])
        .keys(&[key(1, &[Rw, Access, Delete])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "6.2.0", "O(1)", "Returns the value of a key and deletes the key.")
        .returns_values(),
    command("getex", -2).flags(&[Write, Fast]).keys(&[key(1, &[Rw, Access, Update])
        .note("RW and UPDATE because it changes the TTL")]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "6.2.0", "O(1)", "Returns the value of a key and may set when it expires.")
        .returns_values(),
    command("getrange", 4).flags(&[Read]).keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "2.4.0", "O(N)", "Returns a part of a string.")
        .does(Work::Little).costs(Cost::Constant),
    command("getset", 3).flags(&[Write, DenyOom, Fast])
        .keys(&[key(1, &[Rw, Access, Update])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "1.0.0", "O(1)", "Returns the value of a key and gives it a new one.")
        .deprecated("6.2.0", "`SET` with the `!GET` argument").returns_values(),
    command("incr", 2).flags(&[Write, DenyOom, Fast])
        .keys(&[key(1, &[Rw, Access, Update])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "1.0.0", "O(1)", "Adds one to an integer."),
    command("incrby", 3).flags(&[Write, DenyOom, Fast])
        .keys(&[key(1, &[Rw, Access, Update])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "1.0.0", "O(1)", "Adds a number to an integer."),
    command("incrbyfloat", 3).flags(&[Write, DenyOom, Fast])
        .keys(&[key(1, &[Rw, Access, Update])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "2.6.0", "O(1)", "Adds a number to a floating point value.")
        .does(Work::Arithmetic),
    command("lcs", -3).flags(&[Read])
        .keys(&[key(1, &[Ro, Access]).through(1, 1)]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "7.0.0", "O(N*M)", "Finds the longest common subsequence of two strings.")
        .does(Work::Compares),
    command("mget", -2).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro, Access]).through(-1, 1)]).split(Merge::Interleave).categories(&[String])
        .tips(&["request_policy:multi_shard"])
        .docs(CommandGroup::String, "1.0.0", "O(N) where N is the number of keys to retrieve.",
            "Returns the values of several keys."),
    command("mset", -3).flags(&[Write, DenyOom])
        .keys(&[key(1, &[Ow, Update]).through(-1, 2)]).split(Merge::AllOk).categories(&[String])
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        .docs(CommandGroup::String, "1.0.1", "O(N) where N is the number of keys to set.",
            "Sets several keys.").does(Work::Little).costs(Cost::Constant).ignores_values().takes_pairs(),
    command("msetnx", -3).flags(&[Write, DenyOom])
        .keys(&[key(1, &[Ow, Insert]).through(-1, 2)]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "1.0.1", "O(N) where N is the number of keys to set.",
            "Sets several keys if none of them exists.")
        .does(Work::Little).costs(Cost::Constant).ignores_values().takes_pairs(),
    command("psetex", 4).flags(&[Write, DenyOom])
        .keys(&[key(1, &[Ow, Update])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "2.6.0", "O(1)", "Sets a key and its time to live in milliseconds.")
        .deprecated("2.6.12", "`SET` with the `PX` argument")
        .does(Work::Little).costs(Cost::Constant).ignores_values(),
    command("set", -3).flags(&[Write, DenyOom]).keys(&[key(1, &[Rw, Access, Update, VariableFlags])
        .note("RW and ACCESS due to the optional `GET` argument")]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "1.0.0", "O(1)", "Sets a key, whatever it held before.")
        .does(Work::Little).costs(Cost::Constant),
    command("setbit", 4).flags(&[Write, DenyOom])
        .keys(&[key(1, &[Rw, Access, Update])]).one_shard().categories(&[Bitmap])
        .docs(CommandGroup::Bitmap, "2.2.0", "O(1)", "Sets or clears one bit of a string.")
        .does(Work::Little).costs(Cost::Edits),
    command("setex", 4).flags(&[Write, DenyOom])
        .keys(&[key(1, &[Ow, Update])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "2.0.0", "O(1)", "Sets a key and its time to live in seconds.")
        .deprecated("2.6.12", "`SET` with the `EX` argument")
        .does(Work::Little).costs(Cost::Constant).ignores_values(),
    command("setnx", 3).flags(&[Write, DenyOom, Fast])
        .keys(&[key(1, &[Ow, Insert])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "1.0.0", "O(1)", "Sets a key if it does not exist.")
        .deprecated("2.6.12", "`SET` with the `NX` argument").ignores_values(),
    command("setrange", 4).flags(&[Write, DenyOom])
        .keys(&[key(1, &[Rw, Update])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "2.2.0", "O(1)", "Overwrites a part of a string.")
        .does(Work::Little).costs(Cost::Edits),
    command("strlen", 2).flags(&[Read, Fast]).keys(&[key(1, &[Ro])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "2.2.0", "O(1)", "Returns the length of a string."),
    command("substr", 4).flags(&[Read]).keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "1.0.0", "O(N)", "Returns a part of a string.").deprecated("2.0.0", "`GETRANGE`")
        .does(Work::Little).costs(Cost::Constant),
];
