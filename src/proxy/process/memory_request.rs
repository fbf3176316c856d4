//! Recognizes the connection commands that concern the cluster's memory, so that a backend can query the nodes before they are answered.

use super::{EVENT_CLASSES, EVICTION_POLICY, MEMORY_LIMIT, ParameterKind, Parameters, find};
use crate::protocol::command::CommandSpec;
use crate::protocol::glob;
use crate::protocol::resp::request::Args;
use crate::topology::EvictionPolicy;

/// The `INFO` sections that report memory or evictions.
const INFO_SECTIONS: [&str; 5] = ["memory", "stats", "default", "all", "everything"];

/// The memory settings that a command changes. Empty if it only reads them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryRequest {
    /// `maxmemory`.
    pub limit_bytes: Option<u64>,
    /// `maxmemory-policy`.
    pub policy: Option<EvictionPolicy>,
}

impl MemoryRequest {
    /// Returns `None` if the command does not concern memory, or will be refused anyway.
    pub fn of(spec: &CommandSpec, args: Args<'_>, parameters: &Parameters) -> Option<Self> {
        let is_section = |at| INFO_SECTIONS.iter().any(|section| args.is(at, section));
        let is_ours =
            |pattern| [MEMORY_LIMIT, EVICTION_POLICY].iter().any(|name| glob::matches_nocase(pattern, name.as_bytes()));
        let reads = match spec.name {
            "config|set" => return Self::of_set(args, parameters).filter(Self::sets),
            "config|get" => args.from(2).any(is_ours),
            "config|resetstat" => true,
            "info" => args.len() == 1 || (1..args.len()).any(is_section),
            _ => false,
        };
        reads.then(Self::default)
    }

    /// The value of `notify-keyspace-events` that a command sets, unless it will be refused.
    pub fn events_of(spec: &CommandSpec, args: Args<'_>, parameters: &Parameters) -> Option<String> {
        (spec.name == "config|set").then(|| Self::of_set(args, parameters))??;
        let at = (2..args.len()).step_by(2).find(|at| args.is(*at, EVENT_CLASSES))?;
        ParameterKind::Events.fit(args.get(at + 1), "").ok()
    }

    /// The request of a connection whose database never loses keys. That cannot change the policy of the others: `noeviction` is in effect
    /// for it already, and any other policy is refused.
    pub fn without_policy(self) -> Option<Self> {
        (!self.policy.is_some_and(EvictionPolicy::evicts)).then_some(Self { policy: None, ..self })
    }

    pub const fn sets(&self) -> bool {
        self.limit_bytes.is_some() || self.policy.is_some()
    }

    /// `CONFIG SET` is all or nothing, so the other parameters must be valid too.
    fn of_set(args: Args<'_>, parameters: &Parameters) -> Option<Self> {
        let (mut request, mut names) = (Self::default(), Vec::new());
        for at in (2..args.len()).step_by(2) {
            let (name, kind) = find(args.get(at)).filter(|(name, _)| at + 1 < args.len() && !names.contains(name))?;
            names.push(name);
            let (wanted, present) = (args.get(at + 1), parameters.value(name));
            if matches!(kind, ParameterKind::Fixed | ParameterKind::Protected) && wanted == present.as_bytes() {
                continue;
            }
            let value = kind.fit(wanted, &present).ok()?;
            match name {
                MEMORY_LIMIT => request.limit_bytes = Some(value.parse().ok()?),
                EVICTION_POLICY => request.policy = Some(value.parse().ok()?),
                _ if parameters.refusal(name, &value).is_some() => return None,
                _ => {}
            }
        }
        Some(request)
    }
}
