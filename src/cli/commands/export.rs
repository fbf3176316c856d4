//! `pontoon export FILE`: all data of a cluster as an RDB file that Redis and Valkey load.
//!
//! The export is written to a temporary file and renamed when complete, so a failed export leaves an earlier one intact.

use std::fs::File;
use std::io::{IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, ValueEnum};
use serde::Serialize;

use super::import::EXIT_LEFT_OUT;
use crate::cli::flags::output::OutputFlag;
use crate::cli::status::cluster_files::ClusterFiles;
use crate::cli::status::gather::catalog_of;
use crate::cli::{print, print_json};
use crate::cluster::client::export::{ExportError, Exporter, FrozenCluster, MissingData};
use crate::keyspace::rdb::file::begins_as_rdb;
use crate::net::{Clock, Entropy};
use crate::protocol::internal::export::{ExportCounts, ExportDialect, LoadedModules, Omission};
use crate::protocol::prose::{joined, size};
use crate::storage::WholeFile;
use crate::topology::gates::MAPPED_EXPORTS_FROM;
use crate::topology::{Catalog, DATABASE_NUMBERS, DatabaseMap, DatabasePair};

/// `pontoon export`.
#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Exit codes: 0 success; 1 failed; 2 usage error; 3 the file is written, but something was left out"
)]
pub struct ExportArgs {
    /// Output file, or `-` for standard output
    file: PathBuf,
    /// Servers that must be able to load the file [default: the oldest format that loses nothing]
    #[arg(long = "for", value_enum)]
    loaders: Option<Loaders>,
    #[command(flatten)]
    modules: ModulesFlag,
    /// Export only this database, optionally under another number, as in 4=0, and no functions; can be repeated
    #[arg(long, value_name = "SOURCE[=TARGET]")]
    db: Vec<DatabasePair>,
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
    /// `None` without the flag.
    pub fn loaded(&self) -> Option<LoadedModules> {
        (!self.with_modules.is_empty()).then(|| LoadedModules {
            json: self.with_modules.contains(&Module::Json),
            bloom: self.with_modules.contains(&Module::Bloom),
        })
    }
}

impl ExportArgs {
    fn databases(&self, catalog: &Catalog) -> anyhow::Result<Option<DatabaseMap>> {
        if self.db.is_empty() {
            return Ok(None);
        }
        if catalog.level < MAPPED_EXPORTS_FROM {
            bail!("--db needs feature level {MAPPED_EXPORTS_FROM}: run `pontoon upgrade --finish` first");
        }
        if let Some(pair) = self.db.iter().find(|pair| pair.source >= DATABASE_NUMBERS.into()) {
            bail!("the cluster has no database {}: give --db one from 0 to {}", pair.source, DATABASE_NUMBERS - 1);
        }
        DatabaseMap::new(&self.db, None).map(Some).map_err(anyhow::Error::msg)
    }
}

/// What `--json` prints.
#[derive(Debug, Serialize)]
struct Exported {
    bytes: u64,
    loaded_by: String,
    #[serde(flatten)]
    counts: ExportCounts,
    #[serde(skip_serializing_if = "Option::is_none")]
    missing: Option<MissingData>,
}

pub async fn run(args: &ExportArgs) -> anyhow::Result<ExitCode> {
    let (to_stdout, name) = (args.file == Path::new("-"), args.file.display());
    if to_stdout && std::io::stdout().is_terminal() {
        bail!("cannot write an RDB file to a terminal: name a file, or a pipe");
    }
    if !to_stdout && has_other_content(&args.file).with_context(|| format!("cannot read {name}"))? {
        bail!("{name} exists and is not an RDB file, so it is not overwritten: name another file, or remove it");
    }
    let (operator, _, gathered) = args.files.gather("export").await?;
    let databases = args.databases(catalog_of(&gathered)?)?;
    let whole = (!to_stdout).then(|| WholeFile::create(&args.file)).transpose();
    let whole = whole.map_err(ExportError::from).with_context(|| format!("cannot write {name}"))?;
    let usual_modules = if args.loaders.is_some() { LoadedModules::NONE } else { LoadedModules::ALL };
    let (targets, clock, entropy) = (gathered.targets(), Clock::system(), Entropy::system());
    let exporter = Exporter {
        operator,
        targets,
        dialect: args.loaders.map(Loaders::dialect),
        modules: args.modules.loaded().unwrap_or(usual_modules),
        functions_only: false,
        databases,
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
    let loaded_by = frozen.loaded_by();
    let written = write(&mut frozen, whole).await;
    frozen.end().await;
    let (bytes, counts) = written.with_context(|| format!("{name} was not written"))?;
    let exported = Exported { bytes, loaded_by, counts, missing };
    match (to_stdout, args.output.json) {
        (false, true) => print_json(&exported)?,
        (false, false) => print(&exported.text())?,
        (true, true) => writeln!(std::io::stderr(), "{}", serde_json::to_string(&exported)?)?,
        (true, false) => writeln!(std::io::stderr(), "{}", exported.text())?,
    }
    let is_complete = exported.missing.is_none() && counts.omissions().next().is_none();
    Ok(if is_complete { ExitCode::SUCCESS } else { ExitCode::from(EXIT_LEFT_OUT) })
}

/// Whether the path is a regular file that is neither empty nor an RDB file.
#[expect(clippy::disallowed_methods, reason = "an operator's command on the operator's own disk")]
fn has_other_content(path: &Path) -> std::io::Result<bool> {
    let mut start = Vec::new();
    if path.is_file() {
        File::open(path)?.take(16).read_to_end(&mut start)?;
    }
    Ok(!start.is_empty() && !begins_as_rdb(&start))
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
        let ExportCounts { keys, libraries, .. } = self.counts;
        let mut lines = vec![format!("keys: {keys}, in {}; for {}", size(self.bytes), self.loaded_by)];
        lines.extend((libraries > 0).then(|| format!("libraries of functions: {libraries}")));
        for (omission, count) in self.counts.omissions() {
            let advice = match omission {
                Omission::Libraries => "those servers cannot load them, and a node's log says why",
                Omission::FieldExpiries => "--for redis-7.4 or valkey-9 keeps it",
                Omission::Indexes => "`pontoon indexes` prints their definitions",
                Omission::Flags => "RDB cannot store them",
                Omission::Queues => "RDB cannot store them, but a backup can",
                Omission::ModuleKeys => "--with-modules json,bloom keeps them",
            };
            lines.push(format!("{}: {count}; {advice}", omission.label()));
        }
        if let Some(MissingData { shards, slots }) = &self.missing {
            lines.extend(shards.iter().map(|name| format!("missing: shard {name}, which has no leader")));
            let ranges = joined(slots.iter().map(|(first, last)| format!("{first}-{last}")));
            lines.extend((!slots.is_empty()).then(|| format!("missing slots: {ranges}")));
        }
        lines.join("\n")
    }
}
