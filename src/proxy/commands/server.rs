//! Simple server commands, such as `TIME`, `ROLE`, `MEMORY` and `LATENCY`.

use super::{Call, ConnectionAction, help};
use crate::protocol::command::CommandGroup;
use crate::protocol::errors;
use crate::proxy::clients::PortRole;
use crate::proxy::process::Behind;
use crate::topology::Level;

/// The version of the modules that come with Redis 8.8.
pub(super) const MODULE_VERSION: i64 = 80800;

/// The modules whose commands are built in, by the names that clients look for. Redis servers have modules of their
/// own, which only they can list.
pub(super) fn built_in_modules(behind: Option<&Behind>, level: Level) -> &'static [(&'static str, CommandGroup)] {
    const ALL: &[(&str, CommandGroup)] =
        &[("ReJSON", CommandGroup::Json), ("bf", CommandGroup::Bloom), ("search", CommandGroup::Search)];
    if behind.is_none() && level >= Level::OLDEST { ALL } else { &[] }
}

impl Call<'_, '_> {
    pub(super) fn time(&mut self) {
        let wall_ms = self.context.wall.get();
        self.reply.array(2);
        self.reply.bulk((wall_ms / 1000).to_string().as_bytes());
        self.reply.bulk((wall_ms % 1000 * 1000).to_string().as_bytes());
    }

    /// The role of the port. The process represents the whole cluster, whose real replicas are not exposed to clients.
    pub(super) fn role(&mut self) {
        match self.session.role() {
            PortRole::Master => {
                self.reply.array(3);
                self.reply.bulk(b"master");
                self.reply.integer(0);
                let replica = self.own_replica();
                self.reply.array(replica.iter().len());
                if let Some((host, port)) = replica {
                    self.reply.array(3);
                    self.reply.bulk(host.as_bytes());
                    self.reply.bulk(port.to_string().as_bytes());
                    self.reply.bulk(b"0");
                }
            }
            PortRole::Replica => {
                let (host, port) = self.own_master();
                self.reply.array(5);
                self.reply.bulk(b"slave");
                self.reply.bulk(host.as_bytes());
                self.reply.integer(port.into());
                self.reply.bulk(b"connected");
                self.reply.integer(0);
            }
            PortRole::Sentinel => {
                let names = &self.context.server_state.sentinel_names;
                self.reply.array(2);
                self.reply.bulk(b"sentinel");
                self.reply.array(names.len());
                names.iter().for_each(|name| self.reply.bulk(name.as_bytes()));
            }
        }
    }

    pub(super) fn last_save(&mut self) {
        let last_save = self.last_save_of(&self.context.process_info.server_stats());
        self.reply.integer(last_save as i64);
    }

    /// Without a known snapshot, this is the start time, as in Redis. Clients treat 0 as no answer.
    pub(super) fn last_save_of(&self, server_stats: &crate::proxy::process::ServerStats) -> u64 {
        let started = (self.context.wall.get() / 1000).saturating_sub(server_stats.uptime.as_secs());
        server_stats.last_save.max(started)
    }

    /// Only `DEBUG ERROR` is allowed. Client library tests use it, and it has no side effects.
    pub(super) fn debug(&mut self) {
        if self.args.len() == 3 && self.args.is(1, "error") {
            return self.reply.error(&String::from_utf8_lossy(self.args.get(2)).replace(['\r', '\n'], " "));
        }
        self.reply.error(errors::DEBUG_NOT_ALLOWED);
    }

    pub(super) fn module(&mut self) {
        match self.spec.own_name() {
            "help" => self.help(help::MODULE),
            "list" => self.write_modules(),
            _ => self.reply.error("ERR modules are not supported"),
        }
    }

    pub(super) fn modules(&self) -> &'static [(&'static str, CommandGroup)] {
        built_in_modules(self.context.server_state.behind.load().as_deref(), self.context.process_info.level())
    }

    /// Writes the list that `MODULE LIST` and `HELLO` return.
    pub(super) fn write_modules(&mut self) {
        let modules = self.modules();
        self.reply.array(modules.len());
        for (name, _) in modules {
            self.reply.map(4);
            self.reply.bulk(b"name");
            self.reply.bulk(name.as_bytes());
            self.reply.bulk(b"ver");
            self.reply.integer(MODULE_VERSION);
            self.reply.bulk(b"path");
            self.reply.bulk(b"");
            self.reply.bulk(b"args");
            self.reply.array(0);
        }
    }

    pub(super) fn monitor(&mut self) -> ConnectionAction {
        self.reply.ok();
        ConnectionAction::Monitor
    }

    /// The subcommands of `SCRIPT` and `FUNCTION` that need no shard.
    pub(super) fn scripting(&mut self) {
        match self.spec.name {
            "function|flush" => self.function_flush(),
            "function|help" => self.help(help::FUNCTION),
            "script|help" => self.help(help::SCRIPT),
            "script|debug" if self.args.is(2, "no") => self.reply.ok(),
            "script|debug" => {
                self.reply.error("ERR SCRIPT DEBUG is not supported: a script cannot be halted on all replicas")
            }
            // A script's execution budget stops it long before a client could kill it.
            _ => self.reply.error("NOTBUSY No scripts in execution right now."),
        }
    }

    /// A backend without shards has no functions, so the flush succeeds trivially. Test suites start with it.
    fn function_flush(&mut self) {
        let args = self.args;
        match args.len() {
            2 => self.reply.ok(),
            3 if args.is(2, "sync") || args.is(2, "async") => self.reply.ok(),
            3 => self.reply.error(errors::FUNCTION_FLUSH_MODE),
            _ => self.subcommand_syntax(),
        }
    }

    pub(super) fn lolwut(&mut self) {
        let behind = self.context.server_state.behind.load();
        let version = Behind::version_of(behind.as_deref(), self.context.process_info.level());
        let art = format!(
            "      __________________________\n     /_________________________/|\n~~~~(o)~~~~(o)~~~~(o)~~~~(o)~~~~~~\n\
             ~ ~~ ~~ ~ ~~ ~ ~~~ ~ ~~ ~ ~~ ~ ~ ~\nRedis ver. {version}\n"
        );
        self.reply.verbatim("txt", art.as_bytes());
    }

    pub(super) fn memory(&mut self) {
        match self.spec.own_name() {
            "doctor" => self.reply.verbatim("txt", b"No memory problem is known: see MEMORY STATS and INFO memory.\n"),
            "help" => self.help(help::MEMORY),
            "malloc-stats" => self.reply.bulk(b"Stats not supported for the current allocator"),
            "purge" => self.reply.ok(),
            "stats" => self.memory_stats(),
            _ => self.subcommand_syntax(),
        }
    }

    fn memory_stats(&mut self) {
        let server_stats = self.context.process_info.server_stats();
        let rows = [
            ("peak.allocated", server_stats.resident_bytes_peak),
            ("total.allocated", server_stats.resident_bytes),
            ("startup.allocated", 0),
            ("replication.backlog", 0),
            ("clients.slaves", 0),
            ("clients.normal", 0),
            ("cluster.links", 0),
            ("aof.buffer", 0),
            ("lua.caches", 0),
            ("functions.caches", 0),
            ("overhead.total", server_stats.resident_bytes.saturating_sub(server_stats.data_bytes)),
            ("keys.count", server_stats.keys.all()),
            ("keys.bytes-per-key", server_stats.data_bytes.checked_div(server_stats.keys.all()).unwrap_or(0)),
            ("dataset.bytes", server_stats.data_bytes),
            ("allocator.allocated", server_stats.resident_bytes),
            ("allocator.active", server_stats.resident_bytes),
            ("allocator.resident", server_stats.resident_bytes),
        ];
        self.reply.map(rows.len());
        for (name, number) in rows {
            self.reply.bulk(name.as_bytes());
            self.reply.integer(i64::try_from(number).unwrap_or(i64::MAX));
        }
    }

    /// No latency events are recorded here. The metrics report latency instead.
    pub(super) fn latency(&mut self) {
        match self.spec.own_name() {
            "doctor" => self.reply.verbatim(
                "txt",
                b"No latency events are kept by this server: its metrics have a histogram of every class of command.\n",
            ),
            "graph" => self.error_quoting("ERR No samples available for event '", self.args.get(2), "'"),
            "help" => self.help(help::LATENCY),
            "histogram" => self.latency_histogram(),
            "history" | "latest" => self.reply.array(0),
            "reset" => self.reply.integer(0),
            _ => self.subcommand_syntax(),
        }
    }

    /// The name of a container command selects all of its subcommands.
    fn latency_histogram(&mut self) {
        let args = self.args;
        let is_named = |name: &str| args.from(2).any(|asked| asked.eq_ignore_ascii_case(name.as_bytes()));
        let is_asked = |name: &str| args.len() == 2 || is_named(name) || name.split('|').next().is_some_and(is_named);
        let mut commands = self.context.process_info.server_stats().commands;
        commands.retain(|command| command.latencies.iter().any(|count| *count > 0) && is_asked(command.name));
        self.reply.map(commands.len());
        for command in commands {
            self.reply.bulk(command.name.as_bytes());
            self.reply.map(2);
            self.reply.bulk(b"calls");
            self.reply.integer(command.latencies.iter().sum::<u64>() as i64);
            self.reply.bulk(b"histogram_usec");
            let buckets = (0..).zip(command.latencies).filter(|(_, count)| *count > 0);
            self.reply.map(buckets.clone().count());
            let mut so_far = 0;
            for (bucket, count) in buckets {
                so_far += count;
                self.reply.integer(1 << bucket);
                self.reply.integer(so_far as i64);
            }
        }
    }
}
