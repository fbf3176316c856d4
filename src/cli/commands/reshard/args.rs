//! The flags of `pontoon reshard`.

use std::path::PathBuf;

use clap::Args;

use crate::status::cluster_files::SecretFlag;
use crate::status::plan::edit::ReshardAction;

/// `pontoon reshard`.
#[derive(Clone, Debug, Args)]
pub struct ReshardArgs {
    /// What to change
    #[command(subcommand)]
    pub action: ReshardAction,
    /// The flags that all edits share
    #[command(flatten)]
    pub options: ReshardOptions,
}

/// The flags that all edits share.
#[derive(Clone, Debug, Args)]
pub struct ReshardOptions {
    /// Path to the cluster's shards.toml, which is edited in place
    #[arg(long, global = true, env = "PONTOON_CONFIG", default_value = "shards.toml")]
    pub config: PathBuf,
    #[command(flatten)]
    pub secret: SecretFlag,
    /// Do not ask for confirmation
    #[arg(long, short, global = true)]
    pub yes: bool,
    /// Only show what would change
    #[arg(long, global = true)]
    pub dry_run: bool,
    /// Print the edited file and change nothing, for a shards.toml that is managed elsewhere
    #[arg(long, global = true, conflicts_with_all = ["dry_run", "watch"])]
    pub print: bool,
    /// Edit the file without contacting the cluster, which applies the edit once a process sees the file
    #[arg(long, global = true)]
    pub offline: bool,
    /// After the edit, show progress until all moves are complete
    #[arg(long, global = true)]
    pub watch: bool,
    /// Print the result as JSON
    #[arg(long, global = true)]
    pub json: bool,
}
