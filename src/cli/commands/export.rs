//! `pontoon export FILE`: all data of a cluster as an RDB file that Redis and Valkey load.
//!
//! The export is written to a temporary file and renamed when complete, so a failed export leaves an earlier one intact.

use std::fs::File;
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::cli::flags::output::OutputFlag;
use crate::cli::status::cluster_files::ClusterFiles;
use crate::cli::status::gather::catalog_of;
use crate::cli::{print, print_json};
use crate::cluster::client::export::{ExportError, Exporter, FrozenCluster, MissingData};
use crate::net::{Clock, Entropy};
use crate::protocol::internal::export::{ExportCounts, ExportDialect, LoadedModules};
use crate::protocol::prose::{joined, size};
use crate::storage::WholeFile;

/// `pontoon export`.
#[derive(Clone, Debug, Args)]
pub struct ExportArgs {
    /// Output file, or `-` for standard output
    file: PathBuf,
    /// Servers that must be able to load the file
    #[arg(long = "for", value_enum, default_value_t = Loaders::Any)]
    loaders: Loaders,
    #[command(flatten)]
    modules: ModulesFlag,
    /// Leave out the shards that have no leader, and list what is missing
    #[arg(long)]
    skip_lost: bool,
    #[command(flatten)]
    files: ClusterFiles,
    #[command(flatten)]
    output: OutputFlag,
    /// Milliseconds to wait for shards without a leader
    #[arg(long, env = "PONTOON_TIMEOUT_MS", default_value_t = 30_000, value_parser = clap::value_parser!(u64).range(1..))]
    timeout_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Loaders {
    /// Redis 4.0 and later (7.0 with streams or functions), and Valkey. Hash fields lose their expiry
    Any,
    /// Redis 7.4 and later
    #[value(name = "redis-7.4")]
    Redis74,
    /// Valkey 9 and later
    #[value(name = "valkey-9")]
    Valkey9,
}

impl Loaders {
    pub const fn dialect(self) -> ExportDialect {
        match self {
            Self::Any => ExportDialect::Plain,
            Self::Redis74 => ExportDialect::Redis74,
            Self::Valkey9 => ExportDialect::Valkey9,
        }
    }
}

#[derive(Clone, Debug, Args)]
pub struct ModulesFlag {
    /// Modules that those servers have, separated by commas. Keys of the other module types are left out
    #[arg(long, value_enum, value_delimiter = ',', value_name = "MODULES")]
    with_modules: Vec<Module>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Module {
    /// JSON documents: Redis 8, Redis Stack, or Valkey with its JSON module
    Json,
    /// Bloom filters: Redis 8 or Redis Stack
    Bloom,
}

impl ModulesFlag {
    pub fn loaded(&self) -> LoadedModules {
        LoadedModules {
            json: self.with_modules.contains(&Module::Json),
            bloom: self.with_modules.contains(&Module::Bloom),
        }
    }
}

/// What `--json` prints.
#[derive(Debug, Serialize)]
struct Exported {
    bytes: u64,
    loaded_by: &'static str,
    #[serde(flatten)]
    counts: ExportCounts,
    #[serde(skip_serializing_if = "Option::is_none")]
    missing: Option<MissingData>,
}

pub async fn run(args: &ExportArgs) -> anyhow::Result<()> {
    let (to_stdout, name) = (args.file == Path::new("-"), args.file.display());
    if to_stdout && std::io::stdout().is_terminal() {
        bail!("cannot write an RDB file to a terminal: name a file, or a pipe");
    }
    let (operator, _, gathered) = args.files.gather("export").await?;
    if catalog_of(&gathered)?.level.is_first() {
        bail!("exports require feature level 1: `pontoon upgrade` says how to get there");
    }
    let whole = (!to_stdout).then(|| WholeFile::create(&args.file)).transpose();
    let whole = whole.map_err(ExportError::from).with_context(|| format!("cannot write {name}"))?;
    let dialect = args.loaders.dialect();
    let loaded_by = match args.loaders {
        Loaders::Any => "Redis 4.0 and later, and Valkey",
        Loaders::Redis74 => "Redis 7.4 and later",
        Loaders::Valkey9 => "Valkey 9 and later",
    };
    let (targets, clock, entropy) = (gathered.targets(), Clock::system(), Entropy::system());
    let exporter = Exporter {
        operator,
        targets,
        dialect,
        modules: args.modules.loaded(),
        functions_only: false,
        skips_lost: args.skip_lost,
        clock,
        entropy,
    };
    let mut frozen = match exporter.freeze(Duration::from_millis(args.timeout_ms)).await {
        Err(error) if error.lacks_leader() && args.skip_lost => bail!("{error}; `pontoon recover DIR` needs no leader"),
        Err(error) if error.lacks_leader() => bail!("{error}; --skip-lost exports the other shards"),
        frozen => frozen?,
    };
    let missing = frozen.missing();
    let needs_redis_7 = dialect == ExportDialect::Plain && frozen.needs_redis_7();
    let written = write(&mut frozen, whole).await;
    frozen.end().await;
    let (bytes, counts) = written.with_context(|| format!("{name} was not written"))?;
    let loaded_by = if needs_redis_7 { "Redis 7.0 and later, and Valkey" } else { loaded_by };
    let exported = Exported { bytes, loaded_by, counts, missing };
    match (to_stdout, args.output.json) {
        (false, true) => print_json(&exported),
        (false, false) => print(&exported.text()),
        (true, true) => Ok(writeln!(std::io::stderr(), "{}", serde_json::to_string(&exported)?)?),
        (true, false) => Ok(writeln!(std::io::stderr(), "{}", exported.text())?),
    }
}

/// Writes the export to the file, or to standard output if there is none.
async fn write(frozen: &mut FrozenCluster, whole: Option<WholeFile>) -> Result<(u64, ExportCounts), ExportError> {
    let (mut bytes, mut file): (u64, Option<&File>) = (0, whole.as_ref().map(WholeFile::file));
    let output = async |piece: Vec<u8>| {
        bytes += piece.len() as u64;
        file.as_mut().map_or_else(|| std::io::stdout().write_all(&piece), |file| file.write_all(&piece))
    };
    let counts = frozen.write(false, output).await?;
    whole.map_or_else(|| std::io::stdout().flush(), WholeFile::finish)?;
    Ok((bytes, counts))
}

impl Exported {
    fn text(&self) -> String {
        let ExportCounts {
            keys,
            libraries,
            without_field_expiries,
            without_flags,
            queues_left_out,
            module_keys_left_out,
            libraries_left_out,
            indexes_left_out,
        } = self.counts;
        let mut lines = vec![format!("keys: {keys}, in {}; for {}", size(self.bytes), self.loaded_by)];
        let others = [
            (libraries, "libraries of functions", ""),
            (
                libraries_left_out,
                "libraries that were left out",
                "; those servers cannot load them, and a node's log says why",
            ),
            (without_field_expiries, "hashes whose fields lost their expiry", "; --for redis-7.4 or valkey-9 keeps it"),
            (indexes_left_out, "search indexes that were left out", "; `pontoon indexes` prints their definitions"),
            (without_flags, "strings that lost memcached's flags", "; RDB cannot store them"),
            (queues_left_out, "queues and groups that were left out", "; RDB cannot store them, but a backup can"),
            (
                module_keys_left_out,
                "JSON documents and Bloom filters that were left out",
                "; --with-modules json,bloom keeps them",
            ),
        ];
        let others = others.into_iter().filter(|(count, ..)| *count > 0);
        lines.extend(others.map(|(count, what, advice)| format!("{what}: {count}{advice}")));
        if let Some(MissingData { shards, slots }) = &self.missing {
            lines.extend(shards.iter().map(|name| format!("missing: shard {name}, which has no leader")));
            let ranges = joined(slots.iter().map(|(first, last)| format!("{first}-{last}")));
            lines.extend((!slots.is_empty()).then(|| format!("missing slots: {ranges}")));
        }
        lines.join("\n")
    }
}
