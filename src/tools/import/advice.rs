//! Tells the operator which flag helps.

use super::evictions::may_lose_keys;
use super::job::ImportJob;
use super::redis::server::RedisMaster;
use crate::net::resp_client::server_info::ServerInfo;
use crate::net::resp_client::{Endpoint, ErrorReply, RespValue};
use crate::protocol::prose::named;

/// One of the two servers that an import logs in at.
#[derive(Clone, Copy)]
pub enum Side {
    Source,
    Target,
}

/// The context of an error that already names its flag.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct LoginAdvice(String);

/// If an error is about authentication or permissions, adds the flags of this side, unless it already has those of the other.
pub fn with_login_advice(error: anyhow::Error, side: Side) -> anyhow::Error {
    let Some(ErrorReply(reply)) = error.downcast_ref().filter(|_| !error.is::<LoginAdvice>()) else { return error };
    let (server, flag) = match side {
        Side::Source => ("the source", "--source"),
        Side::Target => ("the proxy", "--to"),
    };
    let has = |words: &[&str]| words.iter().any(|word| reply.contains(word));
    let advice = if has(&["NOAUTH"]) {
        format!("{server} requires a password (put it in a file, and name that with {flag}-password-file)")
    } else if has(&["WRONGPASS", "invalid password"]) {
        format!("{server} rejects the login (check {flag}-password-file and {flag}-user)")
    } else if has(&["without any password configured", "no password is set"]) {
        format!("{server} has no password for its default user (omit {flag}-password-file, or add {flag}-user)")
    } else if has(&["NOPERM"]) {
        format!("{server} denies a permission (grant it, or name another user with {flag}-user)")
    } else {
        return error;
    };
    error.context(LoginAdvice(advice))
}

/// Warns if a source never evicts keys, but the cluster may evict them from its target.
pub fn warn_of_eviction(job: &ImportJob, masters: &[RedisMaster]) {
    let Some(master) = masters.first() else { return };
    let info = master.endpoint().connect().and_then(|mut it| ServerInfo::ask_all(&mut it, &["memory", "keyspace"]));
    let Some(info) = info.ok().filter(|info| info.text("maxmemory_policy") == "noeviction") else { return };
    let targets = info.databases().filter_map(|(database, _)| job.map.target(database));
    if let Some(targets) = named(targets.filter(|target| may_lose_keys(job, *target).unwrap_or(false))) {
        tracing::warn!(
            "the source evicts no keys, but the cluster may evict them from database {targets}: leave that out of `evict` \
             in [memory]"
        );
    }
}

/// Warns if applications that probe for a Redis Cluster will find one at the proxy, but did not at the source. `masters` is empty for
/// files, which do not record the mode of their server.
pub fn warn_of_cluster_mode(job: &ImportJob, masters: &[RedisMaster]) {
    let answers = |server: &Endpoint| {
        matches!(server.connect().and_then(|mut it| it.ask(&["CLUSTER", "INFO"])), Ok(RespValue::Text(_)))
    };
    let source = match masters.first() {
        Some(master) if !master.slots.is_empty() || answers(&master.endpoint()) => return,
        Some(_) => "unlike the source",
        None => "unlike a Redis without cluster mode",
    };
    if answers(&job.target) {
        tracing::warn!(
            "{} answers CLUSTER, {source}. Some applications, such as JuiceFS, then name their keys differently and will \
             not find the imported ones. For those, use a proxy without --cluster-enabled",
            job.args.to
        );
    }
}
