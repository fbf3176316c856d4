//! The flags of `pontoon reshard`.

use clap::Args;

use crate::cli::flags::output::OutputFlag;
use crate::cli::status::cluster_files::ClusterFiles;
use crate::cli::status::plan::edit::ReshardAction;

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
#[command(mut_arg("config", |arg| arg.help("Path to the cluster's shards.toml, which is edited in place")))]
pub struct ReshardOptions {
    #[command(flatten)]
    pub files: ClusterFiles,
    /// Do not ask for confirmation
    #[arg(long, short, global = true)]
    pub yes: bool,
    /// Make the edit even if it takes a node past its memory limit
    #[arg(long, global = true)]
    pub force: bool,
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
    #[command(flatten)]
    pub output: OutputFlag,
}
