//! The commands with which Sentinel clients find their server. Such clients often have no password for a Sentinel, so none is needed.

use super::*;

const fn row(name: &'static str, arity: i8, summary: &'static str) -> CommandSpec {
    let spec = command(name, arity).flags(&[NoScript, Loading, Stale, NoAuth]).categories(&[Connection]);
    spec.level(REDIS_8_FROM).docs(CommandGroup::Connection, "2.8.4", "O(N) for N proxies", summary)
}

#[rustfmt::skip]
pub(super) const SENTINEL: &[CommandSpec] = &[
    row("sentinel", -2, "Presents the proxy as the master that a Sentinel watches.").subcommands(&[
        row("sentinel|ckquorum", 3, "Reports that a master can always be found."),
        row("sentinel|get-master-addr-by-name", 3, "Returns the address of this proxy."),
        row("sentinel|get-primary-addr-by-name", 3, "Returns the address of this proxy."),
        row("sentinel|help", 2, "Lists the subcommands."),
        row("sentinel|master", 3, "Describes this proxy as a master."),
        row("sentinel|masters", 2, "Describes this proxy as the master of each configured name."),
        row("sentinel|myid", 2, "Returns the id of this proxy."),
        row("sentinel|primaries", 2, "Describes this proxy as the master of each configured name."),
        row("sentinel|primary", 3, "Describes this proxy as a master."),
        row("sentinel|replicas", 3, "Returns no replicas."),
        row("sentinel|sentinels", 3, "Describes the other proxies."),
        row("sentinel|slaves", 3, "Returns no replicas."),
    ]),
];
