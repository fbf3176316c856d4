//! The edits of `pontoon reshard` as types.

use std::path::PathBuf;

use clap::Args;

use crate::status::plan::edit::ReshardAction;
use crate::status::secret::SecretFlag;

/// `pontoon reshard`.
#[derive(Clone, Debug, Args)]
pub struct ReshardArgs {
    /// What to change
    #[command(subcommand)]
    pub action: ReshardAction,
    /// How
    #[command(flatten)]
    pub options: ReshardOptions,
}

/// How a file is edited.
#[derive(Clone, Debug, Args)]
pub struct ReshardOptions {
    /// The cluster's file: it is edited in place
    #[arg(long, global = true, env = "PONTOON_CONFIG", default_value = "shards.toml")]
    pub config: PathBuf,
    #[command(flatten)]
    pub secret: SecretFlag,
    /// Do not ask
    #[arg(long, short, global = true)]
    pub yes: bool,
    /// Only show what would change
    #[arg(long, global = true)]
    pub dry_run: bool,
    /// Change nothing, and print the edited file: for one that has its source elsewhere
    #[arg(long, global = true, conflicts_with_all = ["dry_run", "watch"])]
    pub print: bool,
    /// Edit the file without asking the cluster, which follows when a process sees the file
    #[arg(long, global = true)]
    pub offline: bool,
    /// Then show the progress until all has moved
    #[arg(long, global = true)]
    pub watch: bool,
    /// Print the result as JSON
    #[arg(long, global = true)]
    pub json: bool,
}
