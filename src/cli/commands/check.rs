//! `pontoon check FILE`: validates a `shards.toml` exactly as a running process does.

use serde::Serialize;

use crate::cli::args::CheckArgs;
use crate::cli::print_json;
use crate::cli::status::groups;
use crate::cluster::reload::config_file;
use crate::protocol::prose::{count_of, joined};
use crate::topology::{ConfigError, NodeName, ShardsConfig, ShardsFile};

/// The `--json` output for a valid file.
#[derive(Serialize)]
struct Valid<'a> {
    valid: bool,
    file: &'a str,
    version: u64,
    base: Option<u64>,
    nodes: usize,
    shards: usize,
    catalog: Vec<NodeName>,
}

/// The `--json` output for an invalid file.
#[derive(Serialize)]
struct Invalid<'a> {
    valid: bool,
    file: &'a str,
    line: Option<usize>,
    column: Option<usize>,
    rule: &'a str,
}

pub fn run(args: &CheckArgs) -> anyhow::Result<()> {
    let outcome = config_file::load_edit(&args.file);
    let file = args.file.display().to_string();
    match &outcome {
        Ok(ShardsFile::Cluster(config)) => {
            args.output.show(&valid(&file, config), &summary(&file, config))?;
            config
                .crowded_hosts(&config.first_catalog_members())
                .iter()
                .for_each(|warning| tracing::warn!("{warning}"));
        }
        Ok(ShardsFile::Groups(config)) => {
            args.output.show(&groups::valid(&file, config), &groups::summary(&file, config))?
        }
        Err(error) if args.output.json => print_json(&invalid(error))?,
        Err(_) => {}
    }
    outcome.map(|config| config_file::warn_if_exposed(&config, &args.file)).map_err(Into::into)
}

fn valid<'a>(file: &'a str, config: &ShardsConfig) -> Valid<'a> {
    Valid {
        valid: true,
        file,
        version: config.version,
        base: config.base,
        nodes: config.nodes.len(),
        shards: config.shard_count(),
        catalog: config.first_catalog_members(),
    }
}

fn invalid(error: &ConfigError) -> Invalid<'_> {
    Invalid {
        valid: false,
        file: &error.file,
        line: error.place.map(|place| place.line),
        column: error.place.map(|place| place.column),
        rule: &error.rule,
    }
}

fn summary(file: &str, config: &ShardsConfig) -> String {
    format!(
        "{file}: valid, version {}: {}, {}, catalog on {}",
        config.version,
        count_of(config.nodes.len(), "node"),
        count_of(config.shard_count(), "shard"),
        joined(config.first_catalog_members())
    )
}
