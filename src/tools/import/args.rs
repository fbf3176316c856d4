//! The command line of `pontoon import`.

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use clap::Args;

use crate::protocol::deadlines;
use crate::tools::workspace::WorkFlags;
use crate::topology::flag_values::{host_port, rate};
use crate::topology::{DatabaseMap, DatabasePair, HostPort, TargetDatabase};

const EXIT_CODES: &str = "Exit codes: 0 success, or stopped by a signal while following its source; 1 failed, not \
    finished, or --compare found differences; 2 usage error; 3 like 0, but something was left out or evicted";
const PASSWORD_IN_ADDRESS: &str = "a password here would show in `ps`: use --source-password-file and --source-user for \
    the source, and --to-password-file and --to-user for the proxy";

/// `pontoon import`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXIT_CODES)]
pub struct ImportArgs {
    /// redis://HOST:PORT (rediss:// with TLS), memcached://HOST:PORT, gobeansdb://HOST:PORT, an RDB or AOF file (- is standard input), or an appendonlydir. Several Redis servers go into the same databases
    #[arg(value_name = "SOURCE", value_parser = source, required_unless_present = "release")]
    pub sources: Vec<SourceAddress>,
    /// Address of a proxy of the target cluster (rediss://HOST:PORT with TLS). With /N, database 0 goes to database N
    #[arg(long, env = "PONTOON_TO", value_name = "HOST:PORT[/N]", value_parser = target)]
    pub to: ProxyAddress,
    /// Import only keys that match this pattern
    #[arg(long = "match", value_name = "GLOB")]
    pub pattern: Option<OsString>,
    /// For memcached or GoBeansDB: import only the keys in this file, one per line. Required if the source cannot list its keys
    #[arg(long, value_name = "FILE", conflicts_with = "release")]
    pub keys: Option<PathBuf>,
    /// Import only this database, optionally into another, as in 0=4; can be repeated
    #[arg(long, value_name = "SOURCE[=TARGET]")]
    pub db: Vec<DatabasePair>,
    /// Import into databases that are in use: add only the missing keys, with their current values in the source
    #[arg(long, conflicts_with = "switch")]
    pub merge: bool,
    /// Makes a merge overwrite existing keys. It still deletes none.
    #[arg(skip)]
    pub replace: bool,
    /// Read Redis with SCAN and DUMP instead of replicating it. Concurrent writes may be missed
    #[arg(long, conflicts_with = "switch")]
    pub scan: bool,
    /// Compare all keys, or N of them, with the source and write nothing. With --switch: how many keys to compare (default: 1000; always all for a source without PSYNC)
    #[arg(long, value_name = "N", num_args = 0..=1, value_parser = clap::value_parser!(u64).range(1..))]
    pub compare: Option<Option<u64>>,
    /// Cut over once the cluster has caught up: make Redis refuse writes, apply the last ones, compare, and finish the import
    #[arg(long)]
    pub switch: bool,
    /// For a source without PSYNC, which cannot be made to refuse writes: confirm that all its writers and consumers have stopped
    #[arg(long, requires = "switch")]
    pub writers_stopped: bool,
    /// Cut over even if some data was left out
    #[arg(long, requires = "switch")]
    pub allow_left_out: bool,
    /// Replace the cluster's copy even if the source has restarted with less than half as many keys
    #[arg(long, conflicts_with_all = ["merge", "release"])]
    pub allow_shrink: bool,
    /// End an import, or only its hold on the databases of --to or --db: keys expire again, clients may write, and an unfinished switch is undone
    #[arg(long, conflicts_with_all = ["sources", "merge", "scan", "compare", "switch", "pattern"])]
    pub release: bool,
    /// Rate limit for writes to the cluster, like 16mb
    #[arg(long, env = "PONTOON_BYTES_PER_SECOND", value_name = "BYTES", value_parser = rate)]
    pub bytes_per_second: Option<u64>,
    /// Directory for the import's progress, the data it has received, and the list of what it left out
    #[arg(long, env = "PONTOON_STATE", value_name = "DIR", default_value = "./pontoon-import")]
    pub state: PathBuf,
    #[command(flatten)]
    pub work: WorkFlags,
    /// Milliseconds that writes may remain in flight after a crash or a lost connection. Must exceed the proxy's --deadline-ms
    #[arg(long, env = "PONTOON_SETTLE_MS", default_value_t = deadlines::LONGEST.as_millis() as u64)]
    pub settle_ms: u64,
    /// Print progress and the result as JSON lines
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub logins: LoginFlags,
}

/// The authentication and TLS flags for the source and the proxy.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Users and TLS")]
pub struct LoginFlags {
    #[command(flatten)]
    pub proxy: ProxyLogin,
    /// User name for the source Redis, if not the default user
    #[arg(long, env = "PONTOON_SOURCE_USER", value_name = "NAME", requires = "source_password_file")]
    pub source_user: Option<String>,
    /// File with the password for the source Redis
    #[arg(long, env = "PONTOON_SOURCE_PASSWORD_FILE", value_name = "FILE", hide_env_values = true)]
    pub source_password_file: Option<PathBuf>,
    /// Connect to the source Redis with TLS, with files as for --to-tls. Without this, rediss:// trusts the system's CAs
    #[arg(long, env = "PONTOON_SOURCE_TLS", value_name = "DIR")]
    pub source_tls: Option<PathBuf>,
}

/// The authentication and TLS flags for the proxy.
#[derive(Clone, Debug, Args)]
pub struct ProxyLogin {
    /// User name for the proxy, if not the default user
    #[arg(long, env = "PONTOON_TO_USER", value_name = "NAME", requires = "to_password_file")]
    pub to_user: Option<String>,
    /// File with the password for the proxy
    #[arg(long, env = "PONTOON_TO_PASSWORD_FILE", value_name = "FILE", hide_env_values = true)]
    pub to_password_file: Option<PathBuf>,
    /// Connect to the proxy with TLS: ca.crt in this directory verifies it, and tls.crt and tls.key, if present, identify the client
    #[arg(long, env = "PONTOON_TO_TLS", value_name = "DIR")]
    pub to_tls: Option<PathBuf>,
}

impl ImportArgs {
    /// The flags of a merge whose keys come from this process, and which keeps no state.
    pub fn merging(to: ProxyAddress, proxy: ProxyLogin, work: WorkFlags) -> Self {
        Self {
            sources: Vec::new(),
            to,
            pattern: None,
            keys: None,
            db: Vec::new(),
            merge: true,
            replace: false,
            scan: false,
            compare: None,
            switch: false,
            writers_stopped: false,
            allow_left_out: false,
            allow_shrink: false,
            release: false,
            bytes_per_second: None,
            state: PathBuf::new(),
            work,
            settle_ms: deadlines::LONGEST.as_millis() as u64,
            json: false,
            logins: LoginFlags { proxy, source_user: None, source_password_file: None, source_tls: None },
        }
    }

    pub fn database_map(&self) -> anyhow::Result<DatabaseMap> {
        DatabaseMap::new(&self.db, self.to.database).map_err(anyhow::Error::msg)
    }

    /// Whether the flags name target databases, instead of giving each database its own number.
    pub const fn names_targets(&self) -> bool {
        !self.db.is_empty() || self.to.database.is_some()
    }

    pub const fn keeps_existing(&self) -> bool {
        self.merge && !self.replace
    }
}

/// Where the data comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceAddress {
    /// A Redis or Valkey, or any instance of a Redis Cluster.
    Redis {
        address: HostPort,
        is_tls: bool,
    },
    Memcached(HostPort),
    GoBeansDb(HostPort),
    /// A file, or a directory of them.
    Path(PathBuf),
}

impl fmt::Display for SourceAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Redis { address, is_tls: false } => write!(f, "redis://{address}"),
            Self::Redis { address, is_tls: true } => write!(f, "rediss://{address}"),
            Self::Memcached(address) => write!(f, "memcached://{address}"),
            Self::GoBeansDb(address) => write!(f, "gobeansdb://{address}"),
            Self::Path(path) => path.display().fmt(f),
        }
    }
}

fn source(text: &str) -> Result<SourceAddress, String> {
    let Some((scheme, rest)) = text.split_once("://") else {
        // A mistyped URL must not be quoted in an error about a missing file.
        let is_url = text.split_once(':').is_some_and(|(_, rest)| has_password(rest)) && !Path::new(text).exists();
        return if is_url { Err(PASSWORD_IN_ADDRESS.to_owned()) } else { Ok(SourceAddress::Path(text.into())) };
    };
    match scheme {
        "redis" | "valkey" => Ok(SourceAddress::Redis { address: server(rest, 6379)?, is_tls: false }),
        "rediss" | "valkeys" => Ok(SourceAddress::Redis { address: server(rest, 6379)?, is_tls: true }),
        "memcached" => server(rest, 11211).map(SourceAddress::Memcached),
        "gobeansdb" => server(rest, 7900).map(SourceAddress::GoBeansDb),
        _ => Err("a source begins with redis://, rediss://, memcached:// or gobeansdb://, or is a path".to_owned()),
    }
}

/// Where the data goes. Displays as `host:port`.
#[derive(Clone, Debug)]
pub struct ProxyAddress {
    address: HostPort,
    pub is_tls: bool,
    pub database: Option<TargetDatabase>,
}

impl fmt::Display for ProxyAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.address)
    }
}

pub fn proxy(text: &str) -> Result<ProxyAddress, String> {
    let secured = text.strip_prefix("rediss://");
    let address = server(secured.or_else(|| text.strip_prefix("redis://")).unwrap_or(text), 6379)?;
    Ok(ProxyAddress { address, is_tls: secured.is_some(), database: None })
}

/// Like [`proxy`], optionally followed by `/N`.
pub fn target(text: &str) -> Result<ProxyAddress, String> {
    match text.rsplit_once('/') {
        Some((address, number)) if !number.is_empty() && !address.ends_with('/') && !has_password(text) => {
            Ok(ProxyAddress { database: Some(number.parse()?), ..proxy(address)? })
        }
        _ => proxy(text),
    }
}

fn server(text: &str, usual_port: u16) -> Result<HostPort, String> {
    let text = text.strip_suffix('/').unwrap_or(text);
    if has_password(text) {
        return Err(PASSWORD_IN_ADDRESS.to_owned());
    }
    if text.contains('?') {
        return Err("an address has no parameters".to_owned());
    }
    if text.contains('/') {
        return Err("an address has no path; --db chooses a database".to_owned());
    }
    if text.contains(':') && !text.ends_with(']') {
        host_port(text)
    } else {
        host_port(&format!("{text}:{usual_port}"))
    }
}

fn has_password(text: &str) -> bool {
    text.contains('@') || text.to_ascii_lowercase().contains("password=")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheme_of_a_proxy_chooses_tls() {
        for (text, is_tls) in [("db:1", false), ("redis://db:1", false), ("rediss://db:1/", true)] {
            let parsed = proxy(text).unwrap();
            assert_eq!((parsed.to_string(), parsed.is_tls), ("db:1".to_owned(), is_tls));
        }
    }

    #[test]
    fn the_path_of_a_target_is_its_database() {
        for (text, number) in
            [("db:1/4", Some(4)), ("rediss://db:1/15", Some(15)), ("redis://db:1", None), ("db:1/", None)]
        {
            let parsed = target(text).unwrap();
            assert_eq!((parsed.to_string(), parsed.database.map(TargetDatabase::number)), ("db:1".to_owned(), number));
        }
        assert!(["db:1/16", "db:1/a", "db:1/1/2", "u:secret@db:1/1"].iter().all(|text| target(text).is_err()));
    }

    #[test]
    fn sources_are_read_or_refused() {
        for (text, meant) in [
            ("redis://a", "redis://a:6379"),
            ("valkeys://[::1]/", "rediss://[::1]:6379"),
            ("memcached://a:1", "memcached://a:1"),
            ("backup/dump.rdb", "backup/dump.rdb"),
        ] {
            assert_eq!(source(text).unwrap().to_string(), meant);
        }
        for text in [
            "redis://:secret@a",
            "redis:/:secret@a",
            "a:1,password=secret",
            "redis://a?auth=secret",
            "redis://a:1/2",
            "http://a",
            "redis://",
        ] {
            assert!(source(text).is_err(), "{text}");
        }
    }
}
