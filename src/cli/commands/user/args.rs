//! The command line of `pontoon user`. No argument takes a password: others could read it in the list of processes.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::status::secret::SecretFlag;
use crate::topology::flag_values::name;

/// `pontoon user`.
#[derive(Clone, Debug, Args)]
pub struct UserArgs {
    /// What to do
    #[command(subcommand)]
    pub action: UserAction,
    /// The shards.toml: it is edited in place
    #[arg(long, global = true, env = "PONTOON_CONFIG", default_value = "shards.toml")]
    pub config: PathBuf,
    #[command(flatten)]
    pub secret: SecretFlag,
    /// Only show what would change, and who would be shut out
    #[arg(long, global = true)]
    pub dry_run: bool,
    /// Change nothing, and print the edited file, for one that has its source elsewhere; a password goes to standard error then
    #[arg(long, global = true, conflicts_with = "dry_run")]
    pub print: bool,
    /// Do not ask the cluster, which follows when a process sees the file
    #[arg(long, global = true)]
    pub offline: bool,
    /// Print the result as JSON
    #[arg(long, global = true)]
    pub json: bool,
}

/// What to do.
#[derive(Clone, Debug, Subcommand)]
pub enum UserAction {
    /// Add a user for an application, and print its password once
    Add(UserSettings),
    /// Apply more rules to a user, or change its limits; with neither, give a password to one that has none
    Set(UserSettings),
    /// Add a new password and print it once; the old ones count until `drop-old`
    Rotate(Account),
    /// Remove all passwords but the newest, and close the connections that came by them
    DropOld {
        /// The user
        name: String,
    },
    /// Remove a user, and close its connections
    Remove {
        /// The user
        name: String,
    },
    /// Show the users and their connections
    List,
}

/// A user, and where its password comes from.
#[derive(Clone, Debug, Args)]
pub struct Account {
    /// The user
    #[arg(value_parser = |text: &str| name(text).map(str::to_owned))]
    pub name: String,
    /// Take the password from the first line of this file, instead of making one
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
}

/// What a user is to be.
#[derive(Clone, Debug, Args)]
pub struct UserSettings {
    /// Who
    #[command(flatten)]
    pub account: Account,
    /// Rules as for ACL SETUSER, like "~shop:* -@write"; an argument that begins with `-` goes behind `--`
    pub rules: Vec<String>,
    /// The most connections at each proxy; 0: no limit
    #[arg(long)]
    pub connections: Option<u64>,
    /// The most requests a second at each proxy; 0: no limit
    #[arg(long)]
    pub requests_per_second: Option<u64>,
    /// Whether the user may run scripts on Redis servers, where its rules do not hold for what they call
    #[arg(long)]
    pub unchecked_scripts: Option<bool>,
}
