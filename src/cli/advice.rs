//! Adds the flag that helps to errors of library code, which does not know the command that runs it.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::anyhow;

use super::args::NodeArgs;
use super::commands::serve::dev::{CONFIG_FILE, DATA_DEFAULT};
use crate::node::NodeError;
use crate::node::shell::data_dir::NodeDataError;
use crate::storage::StorageError;
use crate::topology::ConfigError;

/// The message for a command's error. `has_default_config`: the command has a `--config`, and it was not given.
pub fn message(error: &anyhow::Error, has_default_config: bool) -> String {
    let missing = error.downcast_ref::<ConfigError>().filter(|it| !Path::new(&it.file).exists());
    let Some(ConfigError { file, .. }) = missing else { return format!("{error:#}") };
    let of_dev = Path::new(DATA_DEFAULT.trim_start_matches("./")).join(CONFIG_FILE);
    let is_beside_dev = file == CONFIG_FILE && of_dev.is_file();
    match (is_beside_dev, has_default_config) {
        (true, true) => format!("{error:#}; for the cluster of `pontoon dev`, pass --config {}", of_dev.display()),
        (true, false) => format!("{error:#}; the file of `pontoon dev` is {}", of_dev.display()),
        (false, true) => format!("{error:#}; run the command in the file's directory, or name the file with --config"),
        (false, false) => format!("{error:#}"),
    }
}

/// Explains why `pontoon node` did not start. `port` is the node's own.
pub fn for_node(error: NodeError, args: &NodeArgs, port: u16) -> anyhow::Error {
    let admin = args.admin_listen.and_then(|it| it.beside(port).ok()).map(|it| it.to_string());
    let advice = match &error {
        NodeError::UnknownName(_) => "check --name and --config",
        NodeError::Listen { addr, .. } if admin.as_ref() == Some(addr) => "choose another address with --admin-listen",
        NodeError::Listen { .. } if args.listen.is_some() => "choose another address with --listen",
        NodeError::Listen { error, .. } if error.kind() == ErrorKind::AddrInUse => {
            "if that node is already running, check --name"
        }
        NodeError::Listen { .. } => "check --name; behind NAT or in a container, pass --listen 0.0.0.0:PORT",
        NodeError::NodeData(NodeDataError::Storage(cause)) => match cause {
            StorageError::Foreign { .. } | StorageError::InUse { .. } => "check --name and --data",
            StorageError::Io { source, .. } if is_wrong_place(source.kind()) => {
                "--data must name a directory that this user can write"
            }
            _ => return error.into(),
        },
        _ => return error.into(),
    };
    anyhow!("{error}; {advice}")
}

const fn is_wrong_place(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::PermissionDenied | ErrorKind::NotADirectory)
}
