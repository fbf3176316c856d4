//! Lets commands that only look at a cluster find the one that `pontoon dev` keeps in the current directory.
//!
//! Commands that change a cluster never fall back, nor does `verify`: they must not succeed on a cluster that the operator did not name.

use std::path::Path;

use super::args::Command;
use super::commands::serve::dev::{CONFIG_FILE, DATA_DEFAULT};
use crate::cli::status::cluster_files::{ClusterFiles, SecretFlag};
use crate::storage::small_file::{FileRead, read_small};

/// Points a command without `--config` at the dev cluster if its default file is missing, or if only the dev cluster answers. Returns the
/// notice for the user then, or advice if neither cluster answers.
pub fn apply(command: &mut Command) -> Option<String> {
    let files = inspected_cluster(command)?;
    let dev = ClusterFiles { config: Path::new(DATA_DEFAULT).join(CONFIG_FILE), ..files.clone() };
    if !dev.config.is_file() {
        return None;
    }
    let reason = match read_small(&files.config) {
        FileRead::Missing => format!("there is no {}", files.config.display()),
        _ if answers(files) != Some(false) => return None,
        _ if answers(&dev) != Some(true) => return Some(advice()),
        _ => format!("no node of {} answers", files.config.display()),
    };
    *files = dev;
    Some(format!("{reason}: showing the cluster of `pontoon dev` (--config {})", files.config.display()))
}

/// The notice for a command that has failed on the default file, if no node of that file answers and a dev cluster is beside it.
pub fn notice_after_failure() -> Option<String> {
    let files = ClusterFiles { config: CONFIG_FILE.into(), secret: SecretFlag::default() };
    (Path::new(DATA_DEFAULT).join(CONFIG_FILE).is_file() && answers(&files) == Some(false)).then(advice)
}

fn advice() -> String {
    let dev = Path::new(DATA_DEFAULT.trim_start_matches("./")).join(CONFIG_FILE);
    format!(
        "no node of {CONFIG_FILE} answers. For the cluster of `pontoon dev`, start that unless it runs, and pass --config {}",
        dev.display()
    )
}

fn inspected_cluster(command: &mut Command) -> Option<&mut ClusterFiles> {
    match command {
        Command::Status(args) => Some(&mut args.files),
        Command::Top(args) => Some(&mut args.files),
        Command::Dashboard(args) => Some(&mut args.files),
        Command::Where(args) => Some(&mut args.files),
        _ => None,
    }
}

/// Whether any node of this file answers. None if the file is invalid or lists Redis servers, which the command itself reports.
fn answers(files: &ClusterFiles) -> Option<bool> {
    super::block_on(files.gather("status")).ok().map(|(_, _, gathered)| !gathered.is_silent())
}
