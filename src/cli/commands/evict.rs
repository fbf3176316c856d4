//! `pontoon evict-leaders NODE`: transfers all leaders off a node before maintenance, and keeps them off until `--undo`.

use std::time::Duration;

use anyhow::bail;
use serde::Serialize;

use crate::cli::args::EvictArgs;
use crate::cli::status::gather::{Gathered, catalog_of, gather};
use crate::cli::{print, print_json};
use crate::cluster::client::operator::Operator;
use crate::cluster::reload::config_file;
use crate::net::Clock;
use crate::protocol::internal::control::ControlRequest;
use crate::topology::{Catalog, NodeName, ShardName, ShardRecord};

/// The polling interval while waiting for the leaders to leave.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What `--json` prints.
#[derive(Debug, Serialize)]
struct Evicted {
    node: NodeName,
    evicted: bool,
    /// The shards that the node still leads or might lead, each with the reason.
    left: Vec<Hindrance>,
}

/// Why a shard's leadership has not been transferred.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Hindrance {
    shard: ShardName,
    reason: String,
    /// Whether the node is known to lead it.
    #[serde(skip)]
    is_known: bool,
}

pub async fn run(args: &EvictArgs) -> anyhow::Result<()> {
    let (operator, config, gathered) = args.files.gather("evict-leaders").await?;
    let catalog = catalog_of(&gathered)?;
    let (node, evicted) = (args.node.clone(), !args.undo);
    let request = ControlRequest::EvictLeaders { node: node.clone(), evicted };
    gathered.commit(&operator, &request, "refused").await?;
    // The node may have become a leader since the reports from before the commit.
    let left = if evicted {
        wait(args, &operator, catalog.clone(), gather(&operator, &config).await).await
    } else {
        Vec::new()
    };
    let result = Evicted { node: node.clone(), evicted, left };
    if args.output.json {
        print_json(&result)?;
    }
    if let Some(first) = result.left.first() {
        let others =
            if result.left.len() > 1 { format!(", and {} more", result.left.len() - 1) } else { String::new() };
        let leads = if first.is_known { "leads" } else { "may lead" };
        bail!("node {node} {leads} shard {} still: {}{others}", first.shard, first.reason);
    }
    let done = if evicted { "leads no shard, and will not until `--undo`" } else { "may lead again" };
    if args.output.json { Ok(()) } else { print(&format!("node {node} {done}")) }
}

/// Waits until every shard of the node is known to have its leader elsewhere. On timeout, returns the remaining shards.
async fn wait(args: &EvictArgs, operator: &Operator, mut catalog: Catalog, first: Gathered) -> Vec<Hindrance> {
    let clock = Clock::system();
    let began = clock.now();
    let wait_max = Duration::from_millis(args.timeout_ms);
    let mut gathered = first;
    loop {
        let left = hindrances(&catalog, &gathered, &args.node);
        if left.is_empty() || clock.now().since(began) >= wait_max {
            return left;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let Ok(config) = config_file::load_cluster(&args.files.config) else { return left };
        gathered = gather(operator, &config).await;
        // Keep the previous catalog if no node responded: the shards still exist.
        catalog = gathered.catalog.take().unwrap_or(catalog);
    }
}

fn hindrances(catalog: &Catalog, gathered: &Gathered, node: &NodeName) -> Vec<Hindrance> {
    let left = catalog.shards.iter().filter(|shard| gathered.may_lead(shard, node));
    left.map(|shard| Hindrance {
        shard: shard.name.clone(),
        reason: reason(catalog, gathered, shard, node),
        is_known: gathered.leader(shard.id).is_some(),
    })
    .collect()
}

fn reason(catalog: &Catalog, gathered: &Gathered, shard: &ShardRecord, node: &NodeName) -> String {
    let evicted = |name: &NodeName| catalog.nodes.get(name).is_some_and(|record| record.evicted);
    let others: Vec<_> = shard.replicas.iter().filter(|replica| replica.node != *node).collect();
    if others.is_empty() {
        return "it has no other replica".to_owned();
    }
    if others.iter().all(|replica| evicted(&replica.node)) {
        return "leaders are being evicted from all of its nodes".to_owned();
    }
    if gathered.leader(shard.id).is_none() {
        return "its leader does not respond".to_owned();
    }
    let committed = gathered.replicas(shard.id).map(|(_, replica)| replica.committed).max().unwrap_or_default();
    let report_of = |id| gathered.replicas(shard.id).find(|(_, report)| report.replica == id).map(|(_, report)| report);
    let able = others.iter().filter(|replica| !evicted(&replica.node)).filter_map(|replica| report_of(replica.id));
    match able.map(|replica| committed.get() - replica.applied.get().min(committed.get())).min() {
        None => "no other replica of it is alive".to_owned(),
        Some(0) => "its leader has not transferred leadership yet".to_owned(),
        Some(lag) => format!("its other replicas are {lag} entries behind, or more"),
    }
}
