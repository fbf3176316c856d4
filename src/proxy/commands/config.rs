//! `CONFIG`: reading and setting parameters.

use std::sync::atomic::Ordering::Relaxed;

use super::{Call, ConnectionAction, help};
use crate::protocol::reports::memory::lower_limit;
use crate::protocol::{errors, glob};
use crate::proxy::clients::DEFAULT_EVENTS;
use crate::proxy::process::{
    BadValue, EVENT_CLASSES, EVICTION_POLICY, MEMORY_LIMIT, OF_THE_CLUSTER, ParameterKind, find, is_hidden,
};

impl Call<'_, '_> {
    pub(super) fn config(&mut self) -> ConnectionAction {
        match self.spec.own_name() {
            "get" => self.config_get(),
            "help" => self.help(help::CONFIG),
            "resetstat" => {
                let memory = self.context.process_info.server_stats().memory;
                self.context.server_state.evicted_before.store(memory.evicted_keys, Relaxed);
                self.context.server_state.expired_before.store(memory.expired_keys, Relaxed);
                self.reply.ok();
                return ConnectionAction::ResetStatistics;
            }
            "rewrite" => self.reply.error("ERR The server is running without a config file"),
            "set" => self.config_set(),
            _ => self.subcommand_syntax(),
        }
        ConnectionAction::None
    }

    /// A literal name is echoed with the client's spelling.
    fn config_get(&mut self) {
        let server_state = self.context.server_state;
        let mut found: Vec<(&'static str, &[u8], String)> = Vec::new();
        for wanted in self.args.from(2) {
            let is_pattern = wanted.iter().any(|byte| b"[*?".contains(byte));
            let matcher = glob::Matcher::new(wanted).ignoring_case();
            let fits = |name: &str| match is_pattern {
                true => !is_hidden(name) && matcher.matches(name.as_bytes()),
                false => name.as_bytes().eq_ignore_ascii_case(wanted),
            };
            for (name, own) in server_state.parameters.values(fits) {
                let mut own = self.memory_parameter(name).unwrap_or(own);
                // Otherwise Spring Session tries to turn on events that it would get anyway.
                if name == EVENT_CLASSES && own.is_empty() && self.context.process_info.has_messages() {
                    own = DEFAULT_EVENTS.to_owned();
                }
                let Some(value) = server_state.parameter_behind(name).unwrap_or(Some(own)) else { continue };
                if found.iter().all(|(known, ..)| *known != name) {
                    found.push((name, if is_pattern { name.as_bytes() } else { wanted }, value));
                }
            }
            if let Err(error) = matcher.finish() {
                return self.reply.error(error);
            }
        }
        self.reply.map(found.len());
        for (_, name, value) in found {
            self.reply.bulk(name);
            self.reply.bulk(value.as_bytes());
        }
    }

    /// All or nothing: validates the names, then the values, and only then stores them.
    fn config_set(&mut self) {
        let args = self.args;
        if !args.len().is_multiple_of(2) {
            return self.reply.error(errors::SYNTAX);
        }
        let mut found = Vec::new();
        for at in (2..args.len()).step_by(2) {
            let Some((name, kind)) = find(args.get(at)) else {
                let before = "ERR Unknown option or number of arguments for CONFIG SET - '";
                return self.error_quoting(before, args.get(at), "'");
            };
            match self.context.server_state.parameter_behind(name) {
                None => found.push((name, kind, at)),
                // Tools often set a parameter to its current value.
                Some(told) if told.as_ref().is_some_and(|told| told.as_bytes() == args.get(at + 1)) => {}
                Some(_) => {
                    return self.config_failed(args.get(at), "the servers behind this proxy have it: set it there");
                }
            }
        }
        let parameters = &self.context.server_state.parameters;
        for (index, (name, kind, at)) in found.iter().enumerate() {
            let is_closed = matches!(kind, ParameterKind::Fixed | ParameterKind::Protected);
            // Tools needlessly set `requirepass ""` and the like.
            if is_closed && parameters.value(name).as_bytes() != args.get(at + 1) {
                let Err(BadValue(reason)) = kind.fit(args.get(at + 1), "") else { continue };
                let advice = if *name == "requirepass" { "; set passwords with `pontoon user`" } else { "" };
                return self.config_failed(args.get(*at), &format!("{reason}{advice}"));
            }
            if found[..index].iter().any(|(earlier, ..)| earlier == name) {
                return self.config_failed(args.get(*at), "duplicate parameter");
            }
        }
        let (mut values, mut unchanged) = (Vec::new(), None);
        for (name, kind, at) in
            found.into_iter().filter(|(_, kind, _)| !matches!(kind, ParameterKind::Fixed | ParameterKind::Protected))
        {
            match kind.fit(args.get(at + 1), &parameters.value(name)) {
                // If the cluster-wide setting can be changed from here, that has already happened.
                Ok(value) if !parameters.follows(name) && self.memory_parameter(name).is_some() => {
                    let is_lifted = name == MEMORY_LIMIT && value == "0" && !self.has_configured_limit();
                    if !is_lifted && self.memory_parameter(name) != Some(value) {
                        if name == EVICTION_POLICY && self.is_spared() {
                            let reason = "this database loses no keys, because `evict` in shards.toml leaves it out";
                            return self.config_failed(name.as_bytes(), reason);
                        }
                        unchanged = Some(name);
                    }
                }
                Ok(value) if name == MEMORY_LIMIT && self.is_above_cluster_limit(&value) => unchanged = Some(name),
                Ok(value) => match parameters.refusal(name, &value) {
                    Some(reason) => return self.config_failed(name.as_bytes(), &reason),
                    // Outside a transaction, the catalog has the new value by now.
                    None if name == EVENT_CLASSES && self.context.process_info.shares_events() => {
                        if value != parameters.value(name) {
                            return self
                                .config_failed(name.as_bytes(), "it applies to all proxies: set it outside of MULTI");
                        }
                    }
                    None => values.push((name, value)),
                },
                Err(BadValue(reason)) => return self.config_failed(name.as_bytes(), &reason),
            }
        }
        if let Some(name) = unchanged {
            return self.config_failed(name.as_bytes(), OF_THE_CLUSTER);
        }
        values.into_iter().for_each(|(name, value)| parameters.put(name, value));
        self.reply.ok();
    }

    /// The value of a memory parameter, which the nodes own.
    fn memory_parameter(&self, name: &str) -> Option<String> {
        let memory = || self.context.process_info.server_stats().memory;
        match name {
            MEMORY_LIMIT => {
                let own = self.context.server_state.parameters.memory_limit_bytes();
                let mut report = memory();
                report.cgroup = report.cgroup.filter(|_| own == 0);
                Some(lower_limit(own, report.limit_bytes()).to_string())
            }
            EVICTION_POLICY => Some(memory().config.policy_of(self.session.database()).name().to_owned()),
            _ => None,
        }
    }

    /// Whether the selected database is outside `evict`.
    fn is_spared(&self) -> bool {
        self.context.process_info.server_stats().memory.config.spared().has(self.session.database())
    }

    /// Whether the cluster or a node has a memory limit other than one derived from a cgroup.
    fn has_configured_limit(&self) -> bool {
        let memory = self.context.process_info.server_stats().memory;
        memory.config.limit_bytes > 0 || memory.own_limit_bytes > 0
    }

    /// Whether a node's own limit would exceed the cluster's, and so have no effect.
    fn is_above_cluster_limit(&self, value: &str) -> bool {
        let limit = self.context.process_info.server_stats().memory.config.limit_bytes;
        limit > 0 && value.parse().is_ok_and(|wanted: u64| wanted > limit)
    }

    fn config_failed(&mut self, name: &[u8], reason: &str) {
        let before = "ERR CONFIG SET failed (possibly related to argument '";
        self.error_quoting(before, name, &format!("') - {reason}"));
    }
}
