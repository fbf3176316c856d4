//! The accepted file as the page shows it, and an edit of it, tried out: `pontoon plan`, with the maps before and after.
//!
//! Invariant: no password and no whole hash comes near what is shown. Both files are compared with stand-ins in their places.

use std::collections::BTreeSet;

use anyhow::{Context, anyhow, bail};
use clap::Parser;
use serde::Serialize;

use crate::cluster_view::config_file::check_edit;
use crate::cluster_view::operator::Operator;
use crate::dashboard::overview::poller::SeenCluster;
use crate::dashboard::overview::slots::SlotMap;
use crate::status::gather::{Gathered, catalog_of};
use crate::status::plan::edit::{ReshardAction, changed_lines, with_catalog};
use crate::status::plan::look_ahead;
use crate::status::redis::RedisPlan;
use crate::topology::config::edit::{edited, raised};
use crate::topology::password::{with_stand_ins, without_hashes};
use crate::topology::plan::accepting;
use crate::topology::{Catalog, RedisConfig, ShardsConfig, ShardsFile};

/// What errors call it.
pub const TRIED_FILE: &str = "the edit";
/// The keys of a file of Redis servers whose values are passwords, and what is shown of those.
const PASSWORD_KEYS: [&str; 2] = ["password", "sentinel_password"];
const HIDDEN: &str = "(hidden)";

/// What somebody wants to try.
pub enum TriedEdit {
    /// A whole file.
    Text(String),
    /// What follows `pontoon reshard`.
    Command(String),
}

#[derive(Parser)]
#[command(name = "pontoon reshard", bin_name = "pontoon reshard", no_binary_name = true, about = None, long_about = None)]
struct TypedAction {
    #[command(subcommand)]
    action: ReshardAction,
}

/// What would come of it; what `/api/plan` answers.
#[derive(Serialize)]
pub struct EditTrial {
    /// What `pontoon plan --json` prints.
    #[serde(flatten)]
    plan: serde_json::Value,
    /// The owners now, and where their slots would go.
    pub before: SlotMap,
    /// The owners then.
    pub after: SlotMap,
    /// The plan for people, or why the file would be refused.
    #[serde(skip)]
    pub says: Result<String, String>,
    /// The command that makes the edit, and the lines that it changes.
    #[serde(skip)]
    pub command: Option<(String, String)>,
}

/// The accepted file, without what is secret in it.
pub fn shown_file(ground: &SeenCluster) -> anyhow::Result<String> {
    match ground {
        SeenCluster::Nodes(gathered, _) => Ok(without_hashes(&catalog_of(gathered)?.config_text)),
        SeenCluster::Redis(config) => Ok(without_hashes(&without_passwords(&config.text)?)),
    }
}

/// The same with the next version, to be edited.
pub fn draft(ground: &SeenCluster) -> anyhow::Result<String> {
    let file = ShardsFile::parse(&with_stand_ins(&shown_file(ground)?), "the accepted file")?;
    Ok(without_hashes(&raised(&file)?))
}

/// Comments go too, since that is where old passwords are kept.
fn without_passwords(text: &str) -> anyhow::Result<String> {
    let mut file: toml::Table =
        text.trim_start_matches('\u{feff}').parse().map_err(|_| anyhow!("the file is not TOML"))?;
    let shards = file.get_mut("shard").and_then(toml::Value::as_array_mut).into_iter().flatten();
    for (key, value) in shards.filter_map(toml::Value::as_table_mut).flatten() {
        if PASSWORD_KEYS.contains(&key.as_str()) {
            *value = HIDDEN.into();
        }
    }
    Ok(toml::to_string(&file)?)
}

/// Changes nothing.
///
/// # Errors
/// It is no edit of this cluster. One that the cluster would refuse is one.
pub async fn try_out(ground: &SeenCluster, edit: &TriedEdit) -> anyhow::Result<EditTrial> {
    let accepted = with_stand_ins(&shown_file(ground)?);
    let (text, command) = match edit {
        TriedEdit::Text(text) => (with_stand_ins(text), None),
        TriedEdit::Command(line) => {
            let catalog = if let SeenCluster::Nodes(gathered, _) = ground { gathered.catalog.as_ref() } else { None };
            let (text, command) = carried_out(line, &accepted, catalog)?;
            let changes = without_hashes(&changed_lines(&accepted, &text));
            (text, Some((command, changes)))
        }
    };
    let file = ShardsFile::parse(&text, TRIED_FILE)?;
    check_edit(&file, TRIED_FILE)?;
    let trial = match (ground, file) {
        (SeenCluster::Nodes(gathered, operator), file) => {
            let catalog = Catalog { config_text: accepted, ..catalog_of(gathered)?.clone() };
            of_nodes(operator, gathered, &catalog, &file.cluster(TRIED_FILE)?).await?
        }
        (SeenCluster::Redis(_), ShardsFile::Redis(_)) => {
            of_redis(&redis_file(&accepted)?, &redis_file(&without_passwords(&text)?)?)?
        }
        (SeenCluster::Redis(_), ShardsFile::Cluster(_)) => {
            bail!("the edit has nodes, and these shards are Redis servers")
        }
    };
    Ok(EditTrial { command, ..trial })
}

/// The file after a command of `pontoon reshard`, and that command whole.
fn carried_out(line: &str, accepted: &str, catalog: Option<&Catalog>) -> anyhow::Result<(String, String)> {
    // No name or address has a blank or a quote in it. Flags that say how to make the edit do not change it.
    let words = line
        .split_whitespace()
        .map(|word| word.trim_matches(['"', '\'']))
        .skip_while(|word| ["pontoon", "reshard"].contains(word));
    let words: Vec<&str> = words.filter(|word| !["-y", "--yes", "--watch", "--dry-run"].contains(word)).collect();
    let typed = TypedAction::try_parse_from(&words).map_err(|error| anyhow!("{}", error.render()))?;
    let edit = typed.action.edit()?.context("that changes nothing")?;
    let file = ShardsFile::parse(accepted, "the accepted file")?.cluster("the accepted file")?;
    let text = edited(&with_catalog(&file, catalog), &edit, file.version + 1, file.version)?;
    Ok((text, format!("pontoon reshard {}", words.join(" "))))
}

async fn of_nodes(
    operator: &Operator,
    gathered: &Gathered,
    catalog: &Catalog,
    file: &ShardsConfig,
) -> anyhow::Result<EditTrial> {
    let estimate = look_ahead(operator, gathered, catalog, file).await;
    let before = SlotMap::of(&accepting(catalog, file).0, &BTreeSet::new());
    let says = estimate.refusal().map_or_else(|| Ok(estimate.text()), Err);
    Ok(EditTrial { plan: serde_json::to_value(&estimate)?, after: before.arrived(), before, says, command: None })
}

fn redis_file(text: &str) -> anyhow::Result<RedisConfig> {
    match ShardsFile::parse(text, TRIED_FILE)? {
        ShardsFile::Redis(config) => Ok(config),
        ShardsFile::Cluster(_) => bail!("it is no file of Redis servers"),
    }
}

fn of_redis(current: &RedisConfig, file: &RedisConfig) -> anyhow::Result<EditTrial> {
    let plan = RedisPlan::of(file, Some(current));
    let [before, after] = [current, file].map(|config| SlotMap::of_redis(config, |_| false));
    let says = plan.refused.clone().map_or_else(|| Ok(plan.text.clone()), Err);
    Ok(EditTrial { plan: serde_json::to_value(&plan)?, before, after, says, command: None })
}
