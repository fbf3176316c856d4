//! Asks a replica, as an ordinary client, what the replication protocol does not show: what it can load, and what it has refused.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::backlog::StreamFormat;
use super::refusals::Counters;
use crate::keyspace::Cut;
use crate::net::resp_client::server_info::ServerInfo;
use crate::net::resp_client::{Endpoint, ErrorReply, Limits, RespConnection};
use crate::protocol::internal::export::{ExportDialect, LoadedModules};
use crate::topology::DATABASE_NUMBERS;

const TIMEOUT: Duration = Duration::from_secs(2);
const LIMITS: Limits = Limits { connect: TIMEOUT, silence: TIMEOUT, reply_time: TIMEOUT, reply_bytes: 256 << 10 };

/// `None` if the replica has announced no port.
#[derive(Clone)]
pub struct Probe(Option<Endpoint>);

/// A server that waits for a full sync.
pub struct Applicant {
    info: ServerInfo,
    /// The first database number that it is known to lack.
    databases: u8,
    modules: LoadedModules,
}

#[derive(Debug, thiserror::Error)]
#[error("the login at the replica does not work; check --replica-password-file, and the rights +info +select: {0:#}")]
pub struct LoginRefused(anyhow::Error);

impl Probe {
    pub fn new(address: Option<String>, login: &[Vec<u8>]) -> Self {
        Self(address.map(|address| Endpoint { address, login: login.to_vec(), tls: None, limits: LIMITS }))
    }

    fn ask(&self) -> Result<(RespConnection, ServerInfo)> {
        let mut connection = self.0.as_ref().context("it has announced no port")?.connect()?;
        let info = ServerInfo::ask(&mut connection, "default")?;
        Ok((connection, info))
    }

    /// The counters of the server that replicates this stream. Behind a tunnel, the address may be another server's.
    pub fn counters(&self, stream_id: &str) -> Result<Counters> {
        let (_, info) = self.ask()?;
        let is_replica = info.text("master_replid") == stream_id && info.text("master_link_status") == "up";
        ensure!(is_replica, "the server at its address is not connected to this mirror");
        counters_in(&info).context("its INFO has no count of errors")
    }

    /// Whether a failure shows that the mirror has no means to check the replica. A login that is refused must be corrected instead.
    pub fn is_futile(&self, error: &anyhow::Error, has_worked: bool) -> bool {
        let Some(ErrorReply(text)) = error.downcast_ref() else { return !has_worked };
        let is_transient = text.starts_with("BUSY") || text.contains("max number of clients");
        !is_transient && !self.has_login()
    }

    /// The server that asks for a full sync, or why the mirror has no means to check it. Fails if the mirror has a login that does not work.
    pub fn applicant(&self) -> Result<Result<Applicant>, LoginRefused> {
        match self.inspect() {
            Err(error) if self.has_login() && error.is::<ErrorReply>() => Err(LoginRefused(error)),
            inspected => Ok(inspected),
        }
    }

    fn has_login(&self) -> bool {
        self.0.as_ref().is_some_and(|endpoint| !endpoint.login.is_empty())
    }

    fn inspect(&self) -> Result<Applicant> {
        let (mut connection, info) = self.ask()?;
        let listed = connection.ask(&["INFO", "modules"])?.into_text()?;
        let has = |name: &str| listed.contains(&format!("name={name},"));
        let modules = LoadedModules { json: has("ReJSON") || has("json"), bloom: has("bf") };
        let mut databases = DATABASE_NUMBERS;
        for number in (1..DATABASE_NUMBERS).rev() {
            match connection.select(number.into()) {
                Err(error) if error.to_string().contains("out of range") => databases = number,
                Err(error) if self.has_login() && error.to_string().starts_with("NOPERM") => return Err(error),
                _ => break,
            }
        }
        ensure!(info.text("master_link_status") == "down", "the server at its address is not waiting for a full sync");
        Ok(Applicant { info, databases, modules })
    }
}

fn counters_in(info: &ServerInfo) -> Option<Counters> {
    Some(Counters {
        run_id: info.text("run_id").to_owned(),
        connections: info.text("total_connections_received").parse().ok()?,
        errors: info.text("unexpected_error_replies").parse().ok()?,
        offset: info.text("master_repl_offset").parse().ok()?,
    })
}

impl Applicant {
    pub fn counters(&self) -> Option<Counters> {
        counters_in(&self.info)
    }

    /// The stream that its data is from. After a full sync has broken off, `PSYNC` may no longer name it.
    pub fn stream_id(&self) -> &str {
        self.info.text("master_replid")
    }

    /// The format in which it gets the most.
    pub fn best_format(&self) -> StreamFormat {
        let dialect = [ExportDialect::Valkey9, ExportDialect::Redis74].into_iter().find(|it| self.knows(*it));
        // Valkey's module has the name of Redis's, but another format.
        let bloom = self.modules.bloom && self.info.text("valkey_version").is_empty();
        StreamFormat { dialect: dialect.unwrap_or_default(), modules: LoadedModules { bloom, ..self.modules } }
    }

    /// Why it cannot load this cut, if that is certain. It would lose its data in the attempt, or exit.
    pub fn obstacle(&self, cut: &Cut, StreamFormat { dialect, modules }: StreamFormat) -> Option<&'static str> {
        if !self.knows(dialect) {
            return Some("the replica cannot load the dialect of --for: choose another");
        }
        if cut.highest_database() >= self.databases {
            return Some("the replica has too few databases: raise its `databases` to 16");
        }
        let loadable =
            LoadedModules { json: modules.json && self.modules.json, bloom: modules.bloom && self.modules.bloom };
        let lacks_module = cut.keys_needing_other_than(loadable) > cut.keys_needing_other_than(modules);
        lacks_module.then_some("the replica lacks a module of --with-modules: load it, or leave it out")
    }

    fn knows(&self, dialect: ExportDialect) -> bool {
        // Valkey reports itself as Redis 7.2.
        let (field, least) = match dialect {
            ExportDialect::Plain => ("redis_version", [7, 0]),
            ExportDialect::Redis74 => ("redis_version", [7, 4]),
            ExportDialect::Valkey9 => ("valkey_version", [9, 0]),
        };
        self.info.text(field).split('.').map_while(|part| part.parse::<u32>().ok()).ge(least)
    }
}
