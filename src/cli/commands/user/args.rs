//! The flags of `pontoon user`. No argument takes a password, because it would be visible in the process list.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::cli::flags::output::OutputFlag;
use crate::cli::status::cluster_files::ClusterFiles;
use crate::topology::DATABASE_NUMBERS;
use crate::topology::flag_values::name;

/// `pontoon user`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("config", |arg| arg.help("Path to the shards.toml, which is edited in place")))]
pub struct UserArgs {
    /// What to do
    #[command(subcommand)]
    pub action: UserAction,
    #[command(flatten)]
    pub files: ClusterFiles,
    /// Only show what would change, and who would be locked out
    #[arg(long, global = true)]
    pub dry_run: bool,
    /// Print the edited file and change nothing, for a shards.toml that is managed elsewhere; a new password goes to standard error
    #[arg(long, global = true, conflicts_with = "dry_run")]
    pub print: bool,
    /// Edit the file without contacting the cluster, which applies the edit once a process sees the file
    #[arg(long, global = true)]
    pub offline: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// The subcommands of `pontoon user`.
#[derive(Clone, Debug, Subcommand)]
pub enum UserAction {
    /// Add a user for an application, and print its password once
    Add(UserSettings),
    /// Add rules to a user or change its limits; with neither, generate a password for a user that has none
    Set(UserSettings),
    /// Add a new password and print it once; the old ones stay valid until `drop-old`
    Rotate(Account),
    /// Remove all but the newest password, and close the connections that used the old ones
    DropOld {
        /// User name
        name: String,
    },
    /// Remove a user, and close its connections
    Remove {
        /// User name
        name: String,
    },
    /// Show the users and their connections
    List,
}

/// A user name and the source of its password.
#[derive(Clone, Debug, Args)]
pub struct Account {
    /// User name
    #[arg(value_parser = |text: &str| name(text).map(str::to_owned))]
    pub name: String,
    /// Read the password from the first line of this file instead of generating one
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
}

/// A user's rules and limits.
#[derive(Clone, Debug, Args)]
pub struct UserSettings {
    /// The user and its password
    #[command(flatten)]
    pub account: Account,
    /// Rules as for ACL SETUSER, like "~shop:* -@write"; put `--` before an argument that starts with `-`
    pub rules: Vec<String>,
    /// Confine the user to this database, in which a new user may also use KEYS and FLUSHDB; can be repeated
    #[arg(long = "db", value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(..i64::from(DATABASE_NUMBERS)))]
    pub databases: Vec<u8>,
    /// Maximum connections per proxy (0: no limit)
    #[arg(long)]
    pub connections: Option<u64>,
    /// Maximum requests per second per proxy (0: no limit)
    #[arg(long)]
    pub requests_per_second: Option<u64>,
    /// Whether the user may run scripts on Redis servers, where its rules do not apply to the commands that they call
    #[arg(long)]
    pub unchecked_scripts: Option<bool>,
}
