//! Lets commands that only look at a cluster find the one that `pontoon dev` keeps in the current directory.
//!
//! Commands that change a cluster never fall back, nor does `verify`: they must not succeed on a cluster that the operator did not name.

use std::path::{Path, PathBuf};

use super::args::Command;
use super::commands::serve::dev::{CONFIG_FILE, DATA_DEFAULT};
use crate::cluster_view::config_file;
use crate::status::cluster_files::SecretFlag;
use crate::status::gather::gather;
use crate::storage::small_file::{Sight, look};

/// Points a command without `--config` at the dev cluster if its default file is missing, or if only the dev cluster answers. Returns the
/// notice for the user then.
pub fn apply(command: &mut Command) -> Option<String> {
    let (config, secret) = inspected_cluster(command)?;
    let dev = Path::new(DATA_DEFAULT).join(CONFIG_FILE);
    if !dev.is_file() {
        return None;
    }
    let reason = match look(config) {
        Sight::Missing => format!("there is no {}", config.display()),
        _ if answers(config, secret) == Some(false) && answers(&dev, secret) == Some(true) => {
            format!("no node of {} answers", config.display())
        }
        _ => return None,
    };
    let notice = format!("{reason}: showing the cluster of `pontoon dev` (--config {})", dev.display());
    *config = dev;
    Some(notice)
}

fn inspected_cluster(command: &mut Command) -> Option<(&mut PathBuf, &SecretFlag)> {
    match command {
        Command::Status(args) => Some((&mut args.config, &args.secret)),
        Command::Top(args) => Some((&mut args.config, &args.secret)),
        Command::Dashboard(args) | Command::Page(args) => Some((&mut args.config, &args.secret)),
        Command::Where(args) => Some((&mut args.config, &args.secret)),
        _ => None,
    }
}

/// Whether any node of this file answers. None if the file is invalid or lists Redis servers, which the command itself reports.
fn answers(path: &Path, secret: &SecretFlag) -> Option<bool> {
    let (config, operator) = (config_file::load_cluster(path).ok()?, secret.operator("status", path).ok()?);
    super::block_on(async { Ok(!gather(&operator, &config).await.is_silent()) }).ok()
}
