//! Gives a cluster on loopback the secret that its first password needs, so that the operator has nothing to create or copy.
//!
//! Invariants: no secret file is ever replaced, and none is created while a node is known to have one. A secret is sent only to nodes on
//! loopback that have none, and so still trust every process of their machine.

use std::io::ErrorKind;
use std::time::Duration;

use super::KeyFiles;
use super::files::text_of;
use crate::cluster::client::operator::{Operator, OperatorError, Target};
use crate::cluster::reload::config_file::create;
use crate::net::tls::{Keyring, SecretFile, new_secret, read_secrets};
use crate::net::{Entropy, Origin};
use crate::protocol::internal::control::{ControlReply, ControlRequest};
use crate::protocol::prose::os_reason;
use crate::storage::small_file::{FileRead, read_small};
use crate::topology::ShardsConfig;
use crate::topology::config::Secret;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// If all nodes are on loopback and none has a secret, gives them this process's, which is created if necessary. Returns the file if it
/// was created.
///
/// # Errors
/// The file cannot be written or read.
pub async fn provide_secret(operator: &Operator, config: &ShardsConfig) -> Result<Option<SecretFile>, String> {
    let credentials = operator.keyring.load();
    let Some(file) = &credentials.secret_file else { return Ok(None) };
    let is_missing = read_small(&file.path) == FileRead::Missing;
    if !config.is_on_loopback() || credentials.is_open || is_missing && (file.is_named || !credentials.keys.is_empty())
    {
        return Ok(None);
    }
    // A node without a secret would log a secured link as a failure.
    let plain = Operator { keyring: Keyring::default(), ..operator.clone() };
    let targets = Target::of_config(config);
    let answers = plain.ask_all_within(&targets, &ControlRequest::Status, RESPONSE_TIMEOUT).await;
    let is_unwanted = answers.iter().any(|answer| match answer {
        Ok(ControlReply::Status(report)) => report.tls.is_open || !report.tls.secrets.is_empty(),
        Ok(_) | Err(OperatorError::Refused { .. }) => true,
        Err(_) => false,
    });
    let is_new = !is_unwanted && is_missing && create_if_missing(file, &new_secret(&Entropy::system()))?;
    // Another process may have created it since this one last looked.
    let found = read_small(&file.path);
    if found == FileRead::Missing {
        return Ok(None);
    }
    load(&operator.keyring, file, &found)?;
    if !is_unwanted {
        let text = Secret::new(String::from_utf8_lossy(&text_of(&file.path, &found)?).into_owned());
        // A node that cannot write the file may still read this one. If not, `pontoon status` names it.
        plain.ask_all_within(&targets, &ControlRequest::OfferSecret { text }, RESPONSE_TIMEOUT).await;
    }
    Ok(is_new.then(|| file.clone()))
}

/// A node's side of [`provide_secret`].
///
/// # Errors
/// The node does not take the secret, for this reason.
pub fn take_offered_secret(keyring: &Keyring, config: &ShardsConfig, text: &Secret) -> Result<(), String> {
    let credentials = keyring.load();
    // The offer is then known to come from this machine.
    let is_local = config.is_on_loopback() && !credentials.admits_plain(Origin::Remote);
    match &credentials.secret_file {
        Some(file) if is_local && credentials.keys.is_empty() && !file.is_named => {
            read_secrets(text.reveal()).map_err(|error| error.to_string())?;
            create_if_missing(file, text.reveal().trim_end())?;
            load(keyring, file, &read_small(&file.path))
        }
        _ => Err("it takes its secret only from its operator".to_owned()),
    }
}

/// Returns whether the file is new.
fn create_if_missing(file: &SecretFile, text: &str) -> Result<bool, String> {
    if read_small(&file.path) != FileRead::Missing {
        return Ok(false);
    }
    match create(&file.path, text) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
        Err(error) => Err(format!(
            "a user has a password, so links need a secret, but {} cannot be written: {}. Create it with `pontoon secret`",
            file.path.display(),
            os_reason(&error)
        )),
    }
}

fn load(keyring: &Keyring, file: &SecretFile, found: &FileRead) -> Result<(), String> {
    let keys = KeyFiles::secrets(&file.path, found)?;
    keyring.update(|credentials| credentials.keys = keys);
    Ok(())
}
