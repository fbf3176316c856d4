//! `pontoon init`: bootstraps the cluster that a `shards.toml` describes.
//!
//! The command first identifies all nodes, to detect one that belongs to another cluster or has another name before anything is created.
//! Then one node makes the catalog durable, which is the commit point. The rest is ordinary reconciliation, which this command only
//! watches.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use serde::Serialize;
use tokio::time::timeout;

use super::closing;
use crate::cli::args::InitArgs;
use crate::cli::process::logging::Log;
use crate::cli::status::gather::{ClusterQuery, gather};
use crate::cli::status::membership::MemberInTransit;
use crate::cli::status::report::StatusReport;
use crate::cluster::client::operator::{Operator, OperatorError, Target};
use crate::cluster::reload::baseline::Baseline;
use crate::cluster::reload::config_file;
use crate::net::{Clock, Entropy};
use crate::protocol::internal::control::{ControlReply, ControlRequest, Welcome};
use crate::protocol::prose::count_of;
use crate::topology::{Catalog, ClusterId, Incarnation, Level, NodeName, ShardsConfig};

/// How long the shards may take to elect their leaders, and the catalog to have all its replicas.
const LEADERS_TIMEOUT: Duration = Duration::from_secs(30);
const ASK_INTERVAL: Duration = Duration::from_millis(100);
/// The polling interval for nodes that are not running yet.
pub const NODES_INTERVAL: Duration = Duration::from_millis(500);
/// How long `pontoon dev` waits before it reports what it is waiting for.
const QUIET: Duration = Duration::from_secs(3);

/// What `--json` prints.
#[derive(Serialize)]
struct Created {
    cluster: ClusterId,
    version: u64,
    nodes: usize,
    shards: usize,
    /// Whether `--if-new` found an existing cluster.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    existed: bool,
}

pub async fn run(args: &InitArgs, log: &Log) -> anyhow::Result<()> {
    let (operator, config, existing) = &await_nodes(args, log).await?;
    let cluster = complete(operator, config, *existing, Duration::ZERO, log).await?;
    if existing.is_none() {
        Baseline::of(&args.files.config).record(cluster, config);
        closing::confirm(operator, None, config, log).await;
    }
    let (version, nodes, shards, existed) =
        (config.version, config.nodes.len(), config.shard_count(), existing.is_some());
    let text = if existed {
        format!("cluster {cluster} already exists, and all its shards have a leader")
    } else {
        let (nodes, shards) = (count_of(nodes, "node"), count_of(shards, "shard"));
        format!("created cluster {cluster}: version {version}, {nodes}, {shards}, all with a leader")
    };
    args.output.show(&Created { cluster, version, nodes, shards, existed }, &text)
}

/// Loads the configuration and the secret. With `--if-new`, retries until it is known whether a cluster exists, and reloads both files each
/// time, since they may be the problem.
async fn await_nodes(args: &InitArgs, log: &Log) -> anyhow::Result<(Operator, ShardsConfig, Option<ClusterId>)> {
    let mut told = String::new();
    loop {
        let config = config_file::load_cluster_edit(&args.files.config)?;
        let operator = args.files.operator("init")?;
        match if args.if_new { existing(&operator, &config).await } else { Ok(None) } {
            Ok(cluster) => return Ok((operator, config, cluster)),
            Err(error) if error.to_string() == told => {}
            Err(error) => {
                told = error.to_string();
                log.say(&format!("waiting for {told}"));
            }
        }
        tokio::time::sleep(NODES_INTERVAL).await;
    }
}

/// The cluster that any of the nodes belongs to. `None` requires a response from every node, because a silent one may hold data.
async fn existing(operator: &Operator, config: &ShardsConfig) -> Result<Option<ClusterId>, OperatorError> {
    let mut found = Ok(None);
    for answer in operator.ask_all(&Target::of_config(config), &ControlRequest::Identify).await {
        match answer {
            Ok(ControlReply::Identity(Welcome { cluster: Some(cluster), .. })) => return Ok(Some(cluster)),
            Ok(_) => {}
            Err(error) => found = found.and(Err(error)),
        }
    }
    found
}

/// Creates the cluster and waits for its leaders. If a node already belongs to a cluster, only waits.
pub async fn bootstrap_if_new(operator: &Operator, config: &ShardsConfig, log: &Log) -> anyhow::Result<()> {
    complete(operator, config, existing(operator, config).await?, QUIET, log).await.map(drop)
}

async fn complete(
    operator: &Operator,
    config: &ShardsConfig,
    existing: Option<ClusterId>,
    quiet: Duration,
    log: &Log,
) -> anyhow::Result<ClusterId> {
    if let Some(cluster) = existing {
        return await_leaders(operator, config, cluster, false, quiet, log).await.map(|()| cluster);
    }
    let incarnations = &identify(operator, config).await?;
    let entropy = Entropy::system();
    let mut catalog = Catalog::found(ClusterId(entropy.next_u128()), entropy.next(), config, incarnations);
    // Start at the newest feature level: while it was still waiting to be raised, proxies would reject the first clients.
    let gathered = gather(operator, config).await;
    catalog.level = match crate::cli::status::upgrade::lagging(&gathered, Level::NEWEST) {
        Some(reason) if config.level < Level::NEWEST => {
            log.say(&format!("the cluster stays at level {}: {reason}", Level::OLDEST));
            Level::OLDEST
        }
        _ => Level::NEWEST,
    };
    catalog.has_standalone_databases = true;
    closing::prepare(operator, &gathered, catalog.level, config).await;
    create(operator, config, &catalog).await?;
    await_leaders(operator, config, catalog.cluster, true, quiet, log).await?;
    Ok(catalog.cluster)
}

/// Returns the incarnations of all nodes, and fails if any already belongs to a cluster.
pub async fn identify(operator: &Operator, config: &ShardsConfig) -> anyhow::Result<BTreeMap<NodeName, Incarnation>> {
    if let Some(reason) = config.unitless_limit() {
        bail!("no cluster was created: {reason}");
    }
    let targets = Target::of_config(config);
    let mut incarnations = BTreeMap::new();
    for answer in operator.ask_all(&targets, &ControlRequest::Identify).await {
        let need = match answer {
            Err(OperatorError::Refused { .. }) => "no cluster was created",
            _ => "all nodes must be running before the cluster is created",
        };
        let ControlReply::Identity(identity) = answer.context(need)? else {
            bail!("a node sent an unexpected response");
        };
        if let Some(cluster) = identity.cluster {
            bail!("node `{}` already belongs to cluster {cluster}: a cluster is created only once", identity.node);
        }
        if identity.release.level < config.level {
            let (node, needed) = (identity.node, config.level.came_with());
            bail!(
                "node `{node}` runs release {}, which does not support all keys of the file: run {needed} or newer",
                identity.release.version
            );
        }
        incarnations.insert(identity.node, identity.incarnation);
    }
    Ok(incarnations)
}

/// The commit point: the catalog's first node bootstraps the catalog.
pub async fn create(operator: &Operator, config: &ShardsConfig, catalog: &Catalog) -> anyhow::Result<()> {
    let first = &catalog.catalog_shard().birth[0].node;
    let targets = Target::of_config(config);
    let target =
        targets.iter().find(|target| target.node == *first).context("the catalog's first node is in the file")?;
    let request = ControlRequest::Init { catalog: Box::new(catalog.clone()) };
    match operator.ask(target, &request).await? {
        ControlReply::Initialized => Ok(()),
        other => bail!("node `{first}` sent an unexpected response: {other:?}"),
    }
}

/// Waits up to 30 seconds for all shards to have a leader and, with `and_voters`, all their voters. After `quiet`, reports what is missing
/// whenever it changes.
pub async fn await_leaders(
    operator: &Operator,
    config: &ShardsConfig,
    cluster: ClusterId,
    and_voters: bool,
    quiet: Duration,
    log: &Log,
) -> anyhow::Result<()> {
    let (clock, mut missing, mut reported) = (Clock::system(), Vec::new(), Vec::new());
    let began = clock.now();
    let watch = async {
        let mut known = None;
        loop {
            // Some nodes may not know of the cluster yet.
            let (gathered, _) =
                ClusterQuery { operator, known: known.as_ref(), events: None, samples: 0 }.gather(config).await;
            let report = StatusReport::of(&gathered);
            known = gathered.catalog;
            missing = report.leaderless().iter().map(|name| format!("a leader for {name}")).collect();
            missing.extend(report.cluster.is_none().then(|| "the catalog".to_owned()));
            // The catalog starts on one node: until the others are voters too, all cluster metadata is on one disk.
            missing.extend(report.changes.iter().filter(|_| and_voters).map(MemberInTransit::text));
            if missing.is_empty() {
                return;
            }
            if missing != reported && clock.now().since(began) >= quiet {
                log.say(&format!("waiting for: {}", missing.join(", ")));
                reported.clone_from(&missing);
            }
            tokio::time::sleep(ASK_INTERVAL).await;
        }
    };
    timeout(LEADERS_TIMEOUT, watch).await.map_err(|_| {
        let (seconds, missing) = (LEADERS_TIMEOUT.as_secs(), missing.join(", "));
        anyhow!("cluster {cluster} exists, but after {seconds} s it is still waiting for: {missing}; `pontoon status` shows more")
    })
}
