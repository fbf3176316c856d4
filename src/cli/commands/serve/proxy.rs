//! `pontoon proxy`: builds the options from the command line, and runs one proxy until a signal stops it.

use std::time::Duration;

use super::mapping;
use crate::cli::announce;
use crate::cli::args::ProxyArgs;
use crate::cli::flags::threads::share;
use crate::cli::process::logging::Log;
use crate::cli::process::{signals, systemd};
use crate::cluster::client::old_releases;
use crate::cluster::client::operator::Operator;
use crate::cluster::reload::accepted::AcceptedFile;
use crate::cluster::reload::config_file;
use crate::net::scheduling::Cpus;
use crate::net::tls::Keyring;
use crate::proxy::tarantool::TarantoolProxy;
use crate::proxy::{self, ProxyOptions};
use crate::topology::{GroupsConfig, ShardsFile};

pub async fn run(args: ProxyArgs, log: &Log) -> anyhow::Result<()> {
    let accepted = args.accepted.map_or_else(|| AcceptedFile::beside(&args.files.config), AcceptedFile::at);
    accepted.await_rest(&args.files.config).await;
    let (mut file, mut refused) = accepted.load(&args.files.config)?;
    let mut provisional = None;
    if let ShardsFile::Groups(config) = &mut file
        && !args.trust_mapping
    {
        let checked = mapping::check(config.clone(), &accepted, &args.files.config)?;
        refused.take_if(|_| checked.config.text != config.text);
        provisional = checked.is_provisional.then(|| checked.config.clone());
        *config = checked.config;
    }
    accepted.set_unchecked(provisional.is_some());
    let misfit = mapping::await_misfit(provisional, accepted.clone());
    config_file::warn_if_exposed(&file, &args.files.config);
    if let Some(reason) = refused {
        tracing::warn!(
            "{} is not applied; using the previously accepted {accepted}: {reason}. Deleting the accepted copy applies \
             the file unchecked, even if it lacks passwords or gives slots to other servers",
            args.files.config.display()
        );
    }
    if file.tarantool().is_some()
        && let Some(flag) = args.clients.beyond_one_port()
    {
        anyhow::bail!("remove {flag}: a proxy for Tarantool shards has one client port, --listen, without TLS");
    }
    let keyring = args.clients.keys.of_proxy(&args.files, &file).watch(&args.files, &file)?;
    let mut options = ProxyOptions::new(args.files.config, file, args.clients.listen);
    options.keyring = keyring;
    options.accepted = accepted;
    options.name = args.name.unwrap_or_else(|| format!("proxy-{}", std::process::id()));
    let cpus = share(Cpus::detect(args.total_memory.bytes).available, 1);
    options.workers =
        args.workers.map_or_else(|| cpus.min(crate::proxy::default_workers_max(&options.file)), usize::from);
    args.clients.apply(&mut options)?;
    options.zone = args.zone;
    options.container.total_bytes = args.total_memory.bytes;
    options.limits.request_deadline = Duration::from_millis(args.deadline_ms);
    options.health.silence_max = Duration::from_millis(args.silence_ms);
    options.lost_lines = log.lost();
    if let ShardsFile::Groups(config) = &options.file
        && options.file.tarantool().is_some()
    {
        return run_tarantool(&options, config.clone(), args.drain_delay_ms).await;
    }
    let old_cluster = await_old_cluster(options.file.clone(), options.keyring.clone());
    let proxy = proxy::start(options)?;
    crate::cli::flags::beanstalk::drain_on_signal(&proxy)?;
    let mut text = format!("proxy listens on {}\n", proxy.address());
    if let Some(address) = proxy.memcached_address() {
        text += &format!("memcached on {address}\n");
    }
    if let Some(address) = proxy.beanstalk_address() {
        text += &format!("beanstalk on {address}\n");
    }
    for (name, address) in proxy.role_addresses() {
        text += &format!("{name} on {address}\n");
    }
    for socket in args.clients.unix_sockets() {
        text += &format!("unix socket {}\n", socket.path.display());
    }
    if let Some(address) = proxy.admin_address() {
        text += &format!("metrics on http://{address}/metrics\n");
    }
    announce(text);
    systemd::ready();
    let ended = tokio::select! {
        () = signals::stop() => Ok(()),
        error = proxy.shut_out() => Err(error.into()),
        error = misfit => Err(error),
        reason = old_cluster => anyhow::bail!("{reason}"),
        // A drain would retry requests that belong to another history or cluster.
        reason = proxy.must_exit() => anyhow::bail!("{reason}"),
    };
    systemd::stopping();
    proxy.announce_end();
    await_drain_delay(if ended.is_ok() { args.drain_delay_ms } else { 0 }).await;
    proxy.drain().await;
    ended
}

/// Returns the reason to exit with if the nodes run a release that this proxy cannot use. Otherwise it never returns.
async fn await_old_cluster(file: ShardsFile, keyring: Keyring) -> String {
    let operator = Operator { keyring, ..Operator::new("proxy") };
    if let ShardsFile::Cluster(config) = &file
        && let Err(reason) = old_releases::check_cluster(&operator, config).await
    {
        return reason;
    }
    std::future::pending().await
}

async fn run_tarantool(options: &ProxyOptions, config: GroupsConfig, drain_delay_ms: u64) -> anyhow::Result<()> {
    let proxy = TarantoolProxy::start(options, config)?;
    let metrics = proxy.admin_address().map(|address| format!("metrics on http://{address}/metrics"));
    announce(format!("proxy listens on {}\n{}", proxy.address(), metrics.unwrap_or_default()));
    systemd::ready();
    signals::stop().await;
    systemd::stopping();
    proxy.announce_end();
    await_drain_delay(drain_delay_ms).await;
    proxy.drain().await;
    Ok(())
}

async fn await_drain_delay(delay_ms: u64) {
    if delay_ms > 0 {
        tracing::info!("stopping in {delay_ms} ms: /readyz answers 503");
        // A second signal skips the delay.
        let _ = tokio::time::timeout(Duration::from_millis(delay_ms), signals::stop()).await;
    }
    tracing::info!("stopping: no new connections, finishing open requests");
}
