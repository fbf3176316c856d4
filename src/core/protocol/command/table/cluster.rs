//! Redis Cluster commands. Cluster clients see the proxies as the masters.

use super::*;

const VARIES: &[&str] = &["nondeterministic_output"];

#[rustfmt::skip]
pub(super) const CLUSTER: &[CommandSpec] = &[
    command("asking", 1).flags(&[Fast]).categories(&[Connection]).level(Level(1))
        .docs(CommandGroup::Cluster, "3.0.0", "O(1)", "Has no effect: every proxy serves every key."),
    command("cluster", -2)
        .docs(CommandGroup::Cluster, "3.0.0", "Depends on subcommand.", "Shows the proxies as the masters of a Redis Cluster.")
        .subcommands(&[
            command("cluster|addslots", -3).flags(&[Admin, Stale, NoAsyncLoading])
                .docs(CommandGroup::Cluster, "3.0.0", "O(1)", "Not supported: the cluster is changed in shards.toml."),
            command("cluster|addslotsrange", -4).flags(&[Admin, Stale, NoAsyncLoading])
                .docs(CommandGroup::Cluster, "7.0.0", "O(1)", "Not supported: the cluster is changed in shards.toml."),
            command("cluster|bumpepoch", 2).flags(&[Admin, Stale, NoAsyncLoading]).tips(VARIES)
                .docs(CommandGroup::Cluster, "3.0.0", "O(1)", "Not supported: the cluster is changed in shards.toml."),
            command("cluster|count-failure-reports", 3).flags(&[Admin, Stale]).tips(VARIES)
                .docs(CommandGroup::Cluster, "3.0.0", "O(1)", "Returns 0: proxies do not watch each other."),
            command("cluster|countkeysinslot", 3).flags(&[Stale])
                .docs(CommandGroup::Cluster, "3.0.0", "O(1)", "Not supported: keys are not kept by these slots."),
            command("cluster|delslots", -3).flags(&[Admin, Stale, NoAsyncLoading])
                .docs(CommandGroup::Cluster, "3.0.0", "O(1)", "Not supported: the cluster is changed in shards.toml."),
            command("cluster|delslotsrange", -4).flags(&[Admin, Stale, NoAsyncLoading])
                .docs(CommandGroup::Cluster, "7.0.0", "O(1)", "Not supported: the cluster is changed in shards.toml."),
            command("cluster|failover", -2).flags(&[Admin, Stale, NoAsyncLoading])
                .docs(CommandGroup::Cluster, "3.0.0", "O(1)", "Not supported: the cluster is changed in shards.toml."),
            command("cluster|flushslots", 2).flags(&[Admin, Stale, NoAsyncLoading])
                .docs(CommandGroup::Cluster, "3.0.0", "O(1)", "Not supported: the cluster is changed in shards.toml."),
            command("cluster|forget", 3).flags(&[Admin, Stale, NoAsyncLoading])
                .docs(CommandGroup::Cluster, "3.0.0", "O(1)", "Not supported: the cluster is changed in shards.toml."),
            command("cluster|getkeysinslot", 4).flags(&[Stale]).tips(VARIES)
                .docs(CommandGroup::Cluster, "3.0.0", "O(1)", "Not supported: keys are not kept by these slots."),
            command("cluster|help", 2).flags(&[Loading, Stale])
                .docs(CommandGroup::Cluster, "5.0.0", "O(1)", "Lists the subcommands."),
            command("cluster|info", 2).flags(&[Stale]).tips(VARIES)
                .docs(CommandGroup::Cluster, "3.0.0", "O(1)", "Summarizes the proxies that share the slots."),
            command("cluster|keyslot", 3).flags(&[Stale])
                .docs(CommandGroup::Cluster, "3.0.0", "O(N)", "Returns the slot that clients compute for a key."),
            command("cluster|links", 2).flags(&[Stale]).tips(VARIES)
                .docs(CommandGroup::Cluster, "7.0.0", "O(1)", "Returns the links between proxies, of which there are none."),
            command("cluster|meet", -4).flags(&[Admin, Stale, NoAsyncLoading])
                .docs(CommandGroup::Cluster, "3.0.0", "O(1)", "Not supported: the cluster is changed in shards.toml."),
            command("cluster|myid", 2).flags(&[Stale])
                .docs(CommandGroup::Cluster, "3.0.0", "O(1)", "Returns the id of this proxy."),
            command("cluster|myshardid", 2).flags(&[Stale]).tips(VARIES)
                .docs(CommandGroup::Cluster, "7.2.0", "O(1)", "Returns the id of this proxy."),
            command("cluster|nodes", 2).flags(&[Stale]).tips(VARIES)
                .docs(CommandGroup::Cluster, "3.0.0", "O(N)", "Describes the proxies that share the slots."),
            command("cluster|replicas", 3).flags(&[Admin, Stale]).tips(VARIES)
                .docs(CommandGroup::Cluster, "5.0.0", "O(1)", "Returns the replicas of a proxy, of which there are none."),
            command("cluster|replicate", 3).flags(&[Admin, Stale, NoAsyncLoading])
                .docs(CommandGroup::Cluster, "3.0.0", "O(1)", "Not supported: the cluster is changed in shards.toml."),
            command("cluster|reset", -2).flags(&[Admin, NoScript, Stale])
                .docs(CommandGroup::Cluster, "3.0.0", "O(1)", "Not supported: the cluster is changed in shards.toml."),
            command("cluster|saveconfig", 2).flags(&[Admin, Stale, NoAsyncLoading])
                .docs(CommandGroup::Cluster, "3.0.0", "O(1)", "Has no effect: the configuration is always on disk."),
            command("cluster|set-config-epoch", 3).flags(&[Admin, Stale, NoAsyncLoading])
                .docs(CommandGroup::Cluster, "3.0.0", "O(1)", "Not supported: the cluster is changed in shards.toml."),
            command("cluster|setslot", -4).flags(&[Admin, Stale, NoAsyncLoading])
                .docs(CommandGroup::Cluster, "3.0.0", "O(1)", "Not supported: the cluster is changed in shards.toml."),
            command("cluster|shards", 2).flags(&[Loading, Stale]).tips(VARIES)
                .docs(CommandGroup::Cluster, "7.0.0", "O(N)", "Returns the slots of each proxy."),
            command("cluster|slaves", 3).flags(&[Admin, Stale]).tips(VARIES)
                .docs(CommandGroup::Cluster, "3.0.0", "O(1)", "Returns the replicas of a proxy, of which there are none."),
            command("cluster|slots", 2).flags(&[Loading, Stale]).tips(VARIES)
                .docs(CommandGroup::Cluster, "3.0.0", "O(N)", "Returns the proxy of each slot range."),
        ]),
];
