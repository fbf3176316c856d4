//! Transaction commands.

use super::*;

#[rustfmt::skip]
pub(super) const TRANSACTIONS: &[CommandSpec] = &[
    command("discard", 1).flags(&[NoScript, Loading, Stale, Fast, AllowBusy]).categories(&[Transaction])
        .docs(CommandGroup::Transactions, "2.0.0", "O(N), when N is the number of queued commands",
            "Drops the transaction and forgets the watched keys."),
    command("exec", 1).flags(&[NoScript, Loading, Stale, SkipSlowLog]).categories(&[Transaction])
        .docs(CommandGroup::Transactions, "1.2.0", "Depends on commands in the transaction",
            "Executes the queued commands, all or none, unless a watched key was changed."),
    command("multi", 1).flags(&[NoScript, Loading, Stale, Fast, AllowBusy]).categories(&[Transaction])
        .docs(CommandGroup::Transactions, "1.2.0", "O(1)", "Starts a transaction."),
    command("once", 3).flags(&[Write, DenyOom, NoScript, Fast]).categories(&[Transaction]).level(crate::topology::history::ONCE_FROM)
        .keys(&[key(1, &[Rw, Access, Update])]).one_shard()
        .docs(CommandGroup::Transactions, "8.8.0", "O(N) where N is the size of the transaction's reply.",
            "Makes a transaction count once: keeps its reply in a key, and returns that reply if it is sent again."),
    command("unwatch", 1).flags(&[NoScript, Loading, Stale, Fast, AllowBusy]).categories(&[Transaction])
        .docs(CommandGroup::Transactions, "2.2.0", "O(1)", "Forgets the watched keys."),
    command("watch", -2).flags(&[NoScript, Loading, Stale, Fast, AllowBusy]).categories(&[Transaction])
        .keys(&[key(1, &[Ro]).through(-1, 1)]).one_shard()
        .docs(CommandGroup::Transactions, "2.2.0", "O(1) for every key.",
            "Aborts the next transaction if a key changes before it runs.").ignores_values(),
];
