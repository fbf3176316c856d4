//! What `status`, `where` and `plan` print for a file whose shards are groups of Redis or Tarantool servers.

use anyhow::bail;
use serde::Serialize;

use crate::cli::status::groups::{GroupsPlan, GroupsStatus, look};
use crate::cli::{print, print_json};
use crate::topology::{GroupConfig, GroupsConfig, ShardName, Slot};

/// `pontoon where --json`.
#[derive(Serialize)]
struct KeyPlace<'a> {
    key: &'a str,
    slot: Slot,
    shard: &'a ShardName,
    leader: Option<String>,
    servers: Vec<String>,
}

/// `pontoon status`. `config` is the file that proxies follow, and `refused` is why they rejected the operator's file.
pub async fn status(config: &GroupsConfig, refused: Option<String>, json: bool) -> anyhow::Result<()> {
    let status = GroupsStatus { refused, ..look(config).await };
    let text = || format!("{}\n{}", status.table().trim_end(), status.logins.lines().join("\n"));
    super::status::show(&status, &status.verdict(), text, &status.troubles(), json)?;
    if status.shards.iter().all(|shard| shard.servers_seen.iter().all(|server| server.role.is_none())) {
        bail!("no server answered");
    }
    Ok(())
}

/// `pontoon where`.
pub async fn locate(config: &GroupsConfig, key: &str, bytes: &[u8], json: bool) -> anyhow::Result<()> {
    let slot = Slot::of_key(bytes);
    let run = config.slots().into_iter().find(|run| (run.first..=run.last).contains(&slot.number()));
    let shard = &config.shards[run.expect("all slots have an owner").shard];
    let one = GroupsConfig { shards: vec![GroupConfig { weight: 1, ..shard.clone() }], ..config.clone() };
    let status = look(&one).await;
    let leader = status.shards[0].leader.clone();
    let servers = shard.servers.iter().map(ToString::to_string).collect();
    let place = KeyPlace { key, slot, shard: &shard.name, leader, servers };
    if json {
        return print_json(&place);
    }
    let leader = place.leader.as_deref().unwrap_or("nobody now");
    print(&format!("slot {slot}, shard {}, led by {leader}; servers: {}", shard.name, place.servers.join(", ")))
}

/// `pontoon plan`: how a proxy that follows `current` would handle this file.
pub fn plan(file: &GroupsConfig, current: Option<&GroupsConfig>, json: bool) -> anyhow::Result<()> {
    let plan = GroupsPlan::of(file, current);
    if json {
        print_json(&plan)?;
    }
    match plan.refused {
        Some(reason) => bail!("version {} would be refused: {reason}", file.version),
        None if json => Ok(()),
        None => print(&plan.text),
    }
}
