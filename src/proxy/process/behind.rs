//! What a proxy in front of Redis servers reports about them to clients: the weakest guarantee among all of the servers.
//!
//! Clients choose their commands by the version, and rely on the reported memory and persistence settings. So nothing is reported that any
//! server does not guarantee. Parameters that are neither reported by the servers nor the proxy's own are omitted.

use crate::protocol::redis_version;
use crate::topology::Level;

/// The server properties that clients rely on. A field is `None` if no server reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Behind {
    /// The Redis version whose commands they support.
    pub version: Option<String>,
    pub eviction: Option<String>,
    /// Their `maxmemory`; `0` means no limit.
    pub memory_limit_bytes: Option<String>,
    /// The highest `used_memory`, and the lowest `total_system_memory`.
    pub used_bytes: Option<u64>,
    pub system_bytes: Option<u64>,
    /// Whether the append-only file (AOF) is enabled.
    pub is_logging: bool,
}

impl Behind {
    /// Parameters of the proxy itself.
    #[rustfmt::skip]
    pub(super) const OWN: &[&str] = &[
        "bind", "client-output-buffer-limit", "client-query-buffer-limit", "cluster-enabled", "daemonize", "io-threads", "logfile",
        "loglevel", "maxclients", "port", "proto-max-bulk-len", "protected-mode", "requirepass", "slowlog-log-slower-than",
        "slowlog-max-len", "commandlog-execution-slower-than", "commandlog-large-reply-max-len", "commandlog-large-request-max-len",
        "commandlog-reply-larger-than", "commandlog-request-larger-than", "commandlog-slow-execution-max-len",
        "supervised", "tcp-backlog", "tcp-keepalive", "timeout", "tls-auth-clients-user", "unixsocket",
    ];

    /// The version by which clients choose their commands.
    pub(crate) fn version_of(behind: Option<&Self>, level: Level) -> &str {
        behind.and_then(|behind| behind.version.as_deref()).unwrap_or(redis_version(level))
    }

    /// Parses a server's reply to `INFO`.
    pub fn of_info(reply: &[u8]) -> Self {
        let text = String::from_utf8_lossy(reply);
        let field = |name: &str| {
            let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
            value.map(|value| value.trim().to_owned())
        };
        Self {
            version: field("redis_version"),
            eviction: field("maxmemory_policy"),
            memory_limit_bytes: field("maxmemory"),
            used_bytes: field("used_memory").and_then(|bytes| bytes.parse().ok()),
            system_bytes: field("total_system_memory").and_then(|bytes| bytes.parse().ok()).filter(|bytes| *bytes > 0),
            is_logging: field("aof_enabled").as_deref() == Some("1"),
        }
    }

    /// Combines two servers' properties into what both guarantee.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        let lower = |one: &String, other: &String| numbers(one) <= numbers(other);
        Self {
            version: choose(self.version, other.version, lower),
            eviction: choose(self.eviction, other.eviction, |one, _| one != "noeviction"),
            memory_limit_bytes: choose(self.memory_limit_bytes, other.memory_limit_bytes, |one, _| one != "0"),
            used_bytes: self.used_bytes.max(other.used_bytes),
            system_bytes: self.system_bytes.into_iter().chain(other.system_bytes).min(),
            is_logging: self.is_logging && other.is_logging,
        }
    }

    /// The value of a server-side parameter, if the servers report it.
    pub(super) fn parameter(&self, name: &str) -> Option<String> {
        match name {
            "appendonly" => Some(if self.is_logging { "yes" } else { "no" }.to_owned()),
            "maxmemory" => self.memory_limit_bytes.clone(),
            "maxmemory-policy" => self.eviction.clone(),
            _ => None,
        }
    }
}

/// The one that is known, or that `first_is_less` chooses.
fn choose(one: Option<String>, other: Option<String>, first_is_less: fn(&String, &String) -> bool) -> Option<String> {
    match (one, other) {
        (Some(one), Some(other)) => Some(if first_is_less(&one, &other) { one } else { other }),
        (one, other) => one.or(other),
    }
}

fn numbers(version: &str) -> Vec<u32> {
    version.split('.').map(|number| number.parse().unwrap_or(0)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_all_servers_keep_is_told() {
        let of = |version: &str, policy: &str, limit: u32, aof: u8| {
            Behind::of_info(
                format!(
                    "$9\r\n# Server\r\nredis_version:{version}\r\n# Memory\r\nmaxmemory:{limit}\r\nmaxmemory_human:x\r\n\
                     maxmemory_policy:{policy}\r\naof_enabled:{aof}\r\n\r\n"
                )
                .as_bytes(),
            )
        };
        let both = of("7.0.15", "noeviction", 0, 1).and(of("6.2.14", "allkeys-lru", 100, 0));
        assert_eq!(both, of("6.2.14", "allkeys-lru", 100, 0));
        assert_eq!(
            of("10.0.0", "volatile-lru", 7, 1).and(of("9.9.9", "noeviction", 0, 1)),
            of("9.9.9", "volatile-lru", 7, 1)
        );
        let silent = Behind::of_info(b"-NOPERM this user has no permissions to run the 'info' command\r\n");
        assert_eq!(silent, Behind::default());
    }

    #[test]
    fn what_servers_do_not_say_is_not_told() {
        let behind = Behind { eviction: Some("allkeys-lru".to_owned()), ..Behind::default() };
        let told = |name: &str| behind.parameter(name).unwrap_or_default();
        assert_eq!([told("maxmemory-policy"), told("appendonly"), told("save")], ["allkeys-lru", "no", ""]);
    }
}
