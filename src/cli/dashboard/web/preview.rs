//! Shows the accepted file and previews an edit of it, like `pontoon plan` with slot maps for before and after.
//!
//! Invariant: no password or complete hash reaches the output. Both files have placeholders in their place when they are compared.

use std::collections::BTreeSet;

use anyhow::{Context, anyhow, bail};
use clap::Parser;
use serde::Serialize;

use crate::cli::dashboard::overview::poller::SeenCluster;
use crate::cli::dashboard::overview::slots::SlotMap;
use crate::cli::status::gather::{Gathered, catalog_of};
use crate::cli::status::groups::GroupsPlan;
use crate::cli::status::plan::edit::{ReshardAction, changed_lines};
use crate::cli::status::plan::estimate_plan;
use crate::cluster::client::operator::Operator;
use crate::cluster::reload::config_file::check_edit;
use crate::topology::config::edit::{edited, raised};
use crate::topology::password::{with_stand_ins, without_hashes};
use crate::topology::plan::accepting;
use crate::topology::{Catalog, GroupsConfig, ShardsConfig, ShardsFile};

/// The name of the edited file in error messages.
pub const TRIED_FILE: &str = "the edit";
/// The keys that hold passwords in a file for Redis servers, and the placeholder shown for their values.
const PASSWORD_KEYS: [&str; 2] = ["password", "sentinel_password"];
const HIDDEN: &str = "(hidden)";

/// An edit to preview.
pub enum ProposedEdit {
    /// A whole file.
    Text(String),
    /// The arguments of a `pontoon reshard` command.
    Command(String),
}

#[derive(Parser)]
#[command(name = "pontoon reshard", bin_name = "pontoon reshard", no_binary_name = true, about = None, long_about = None)]
struct TypedAction {
    #[command(subcommand)]
    action: ReshardAction,
}

/// The preview of an edit, and the body of `/api/plan`.
#[derive(Serialize)]
pub struct EditPreview {
    /// What `pontoon plan --json` prints.
    #[serde(flatten)]
    plan: serde_json::Value,
    /// The current owners, with their migration targets.
    pub before: SlotMap,
    /// The owners after the edit.
    pub after: SlotMap,
    /// The human-readable plan, or why the file would be rejected.
    #[serde(skip)]
    pub says: Result<String, String>,
    /// The command that makes the edit.
    #[serde(skip)]
    pub command: Option<String>,
    /// The lines that it changes, unless they may contain passwords.
    #[serde(skip)]
    pub changes: Option<String>,
    /// The `version` and `base` that an edit by hand must set too.
    #[serde(skip)]
    pub version_lines: String,
}

impl EditPreview {
    fn new(plan: serde_json::Value, [before, after]: [SlotMap; 2], says: Result<String, String>) -> Self {
        Self { plan, before, after, says, command: None, changes: None, version_lines: String::new() }
    }
}

/// The accepted file, with its secrets redacted.
pub fn shown_file(cluster: &SeenCluster) -> anyhow::Result<String> {
    match cluster {
        SeenCluster::Nodes(gathered, _) => Ok(without_hashes(&catalog_of(gathered)?.config_text)),
        SeenCluster::Redis(config) => Ok(without_hashes(&without_passwords(&config.text)?)),
    }
}

/// The redacted file with its version incremented, as a starting point for an edit.
pub fn draft(cluster: &SeenCluster) -> anyhow::Result<String> {
    let file = ShardsFile::parse(&with_stand_ins(&shown_file(cluster)?), "the accepted file")?;
    Ok(without_hashes(&raised(&file)?))
}

/// Redacts passwords. Also drops comments, since those often contain old passwords.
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

/// Previews an edit without changing anything.
///
/// # Errors
/// The input is not a valid edit for this cluster. An edit that the cluster would reject is not an error.
pub async fn preview_edit(cluster: &SeenCluster, edit: &ProposedEdit) -> anyhow::Result<EditPreview> {
    let accepted = with_stand_ins(&shown_file(cluster)?);
    let (text, command) = match edit {
        ProposedEdit::Text(text) => (with_stand_ins(text), None),
        ProposedEdit::Command(line) => {
            let catalog = if let SeenCluster::Nodes(gathered, _) = cluster { gathered.catalog.as_ref() } else { None };
            let (text, command) = carried_out(line, &accepted, catalog)?;
            (text, Some(command))
        }
    };
    let file = ShardsFile::parse(&text, TRIED_FILE)?;
    check_edit(&file, TRIED_FILE)?;
    let changes = matches!(cluster, SeenCluster::Nodes(..)).then(|| without_hashes(&changed_lines(&accepted, &text)));
    let base = if let ShardsFile::Cluster(config) = &file { config.base } else { None };
    let base = base.map_or_else(String::new, |base| format!(", base = {base}"));
    let version_lines = format!("version = {}{base}", file.version());
    let trial = match (cluster, file) {
        (SeenCluster::Nodes(gathered, operator), file) => {
            let catalog = Catalog { config_text: accepted, ..catalog_of(gathered)?.clone() };
            of_nodes(operator, gathered, &catalog, &file.cluster(TRIED_FILE)?).await?
        }
        (SeenCluster::Redis(_), ShardsFile::Groups(_)) => {
            of_redis(&redis_file(&accepted)?, &redis_file(&without_passwords(&text)?)?)?
        }
        (SeenCluster::Redis(_), ShardsFile::Cluster(_)) => {
            bail!("the edit has nodes, and these shards are Redis servers")
        }
    };
    Ok(EditPreview { command, changes, version_lines, ..trial })
}

/// Applies a `pontoon reshard` command to the file. Returns the new text and the complete command.
fn carried_out(line: &str, accepted: &str, catalog: Option<&Catalog>) -> anyhow::Result<(String, String)> {
    // Names and addresses contain no spaces or quotes. Flags that only control how the edit is applied are ignored.
    let words = line
        .split_whitespace()
        .map(|word| word.trim_matches(['"', '\'']))
        .skip_while(|word| ["pontoon", "reshard"].contains(word));
    let words: Vec<&str> = words.filter(|word| !["-y", "--yes", "--watch", "--dry-run"].contains(word)).collect();
    let typed = TypedAction::try_parse_from(&words).map_err(|error| anyhow!("{}", error.render()))?;
    let edit = typed.action.edit()?.context("that changes nothing")?;
    let file = ShardsFile::parse(accepted, "the accepted file")?.cluster("the accepted file")?;
    let text = edited(&file, catalog, &edit, file.version + 1, file.version)?;
    Ok((text, format!("pontoon reshard {}", words.join(" "))))
}

async fn of_nodes(
    operator: &Operator,
    gathered: &Gathered,
    catalog: &Catalog,
    file: &ShardsConfig,
) -> anyhow::Result<EditPreview> {
    let estimate = estimate_plan(operator, gathered, catalog, file).await;
    let before = SlotMap::of(&accepting(catalog, file).0, &BTreeSet::new());
    let says = estimate.refusal().map_or_else(|| Ok(estimate.text()), Err);
    let after = before.arrived();
    Ok(EditPreview::new(serde_json::to_value(&estimate)?, [before, after], says))
}

fn redis_file(text: &str) -> anyhow::Result<GroupsConfig> {
    match ShardsFile::parse(text, TRIED_FILE)? {
        ShardsFile::Groups(config) => Ok(config),
        ShardsFile::Cluster(_) => bail!("the file does not describe Redis servers"),
    }
}

fn of_redis(current: &GroupsConfig, file: &GroupsConfig) -> anyhow::Result<EditPreview> {
    let plan = GroupsPlan::of(file, Some(current));
    let maps = [current, file].map(|config| SlotMap::of_redis(config, |_| false));
    let says = plan.refused.clone().map_or_else(|| Ok(plan.text.clone()), Err);
    Ok(EditPreview::new(serde_json::to_value(&plan)?, maps, says))
}
