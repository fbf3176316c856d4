//! What a command does when it gives a cluster its first password: links on loopback then need the secret too.
//!
//! The catalog's leader would arrange that by itself. A command takes part so that it has the secret itself afterwards, and so that the
//! cluster is closed when it returns.

use std::time::Duration;

use crate::cli::process::logging::Log;
use crate::cli::status::gather::{Gathered, gather};
use crate::cluster::client::operator::Operator;
use crate::cluster::security::provide_secret;
use crate::net::Clock;
use crate::topology::config::LinkPolicy;
use crate::topology::gates::CLOSED_BY_DEFAULT_FROM;
use crate::topology::{Catalog, Level, ShardsConfig};

/// Processes notice a new secret within a second, and then renew their links one by one.
const CLOSING_MAX: Duration = Duration::from_secs(8);
const POLL: Duration = Duration::from_millis(100);

fn needs_secret(file: &ShardsConfig) -> bool {
    file.users.has_password() && file.access.links == LinkPolicy::Any
}

/// Provides the secret that `file` needs at this feature level, if no node has one. Call this before the file is submitted.
pub async fn prepare(operator: &Operator, gathered: &Gathered, level: Level, file: &ShardsConfig) {
    let has_secret = gathered.reports().any(|report| !report.tls.secrets.is_empty());
    if level < CLOSED_BY_DEFAULT_FROM || has_secret || !needs_secret(file) {
        return;
    }
    match provide_secret(operator, file).await {
        Ok(Some(secret)) => tracing::info!(
            "created {}: a user has a password, so nodes, proxies and commands need this secret from now on",
            secret.path.display()
        ),
        Ok(None) => {}
        Err(reason) => tracing::warn!("{reason}"),
    }
}

/// Waits until links on loopback need the secret, if `file` has just brought the first password. Warns if they still do not.
pub async fn confirm(operator: &Operator, before: Option<&Catalog>, file: &ShardsConfig, log: &Log) {
    if !needs_secret(file) || before.is_some_and(|it| it.guards_loopback) {
        return;
    }
    let clock = Clock::system();
    let is_first = before.is_none_or(|it| !it.awaits_secret());
    let deadline = clock.now() + if is_first { CLOSING_MAX } else { Duration::ZERO };
    loop {
        let gathered = gather(operator, file).await;
        let warning = match gathered.first_problem() {
            Some(problem) if gathered.is_silent() => Some(format!("no node answers this command any more: {problem}")),
            _ => gathered.tls_survey().loopback_warning(),
        };
        // The catalog's leader may be the only node that knows of the edit or the rule yet.
        let is_settled = gathered.catalog.as_ref().is_some_and(|catalog| {
            catalog.version >= file.version
                && (!catalog.guards_loopback || gathered.reports().all(|it| it.revision >= catalog.revision))
        });
        if is_settled && warning.is_none() {
            return;
        }
        if gathered.is_silent() || clock.now() >= deadline {
            let warning = warning.unwrap_or_else(|| "some nodes have not confirmed the password yet".to_owned());
            let silent = gathered.first_problem().filter(|_| !gathered.is_silent());
            return log.say(&format!("warning: {warning}{}", silent.map_or_else(String::new, |it| format!("; {it}"))));
        }
        tokio::time::sleep(POLL).await;
    }
}
