//! `pontoon secret`: creates the cluster secret, and rotates it in three steps. It prints fingerprints, never a secret.
//!
//! It edits one copy of the file, which the operator distributes to all machines. Before a step that could break connections, it checks
//! that the previous step has reached every process.

use std::path::Path;

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};

use crate::cli::flags::output::OutputFlag;
use crate::cli::status::cluster_files::ClusterFiles;
use crate::cli::{print, print_json};
use crate::cluster::reload::config_file::{self, create};
use crate::cluster::security::{KeyFiles, TlsSurvey};
use crate::net::Entropy;
use crate::net::tls::{new_secret, secret_lines};
use crate::storage::replacement::Replacement;
use crate::storage::small_file::{FileRead, read_small};
use crate::storage::text_file::decode_text;
use crate::topology::config::LinkPolicy;

/// `pontoon secret`.
#[derive(Clone, Debug, Args)]
pub struct SecretArgs {
    /// Without a step: create the secret file if it is missing, and show its fingerprints
    #[command(subcommand)]
    step: Option<Step>,
    #[command(flatten)]
    files: ClusterFiles,
    /// Skip the check that every process has completed the previous step
    #[arg(long, global = true)]
    force: bool,
    #[command(flatten)]
    output: OutputFlag,
}

#[derive(Clone, Copy, Debug, Subcommand)]
enum Step {
    /// Rotation step 1: add a new secret, which is accepted but not used yet
    Add,
    /// Rotation step 2: start using the new secret, while still accepting the old one
    Promote,
    /// Rotation step 3: accept only the secret in use
    DropOld,
}

pub async fn run(args: &SecretArgs) -> Result<()> {
    let path = args.files.secret_path()?;
    let next = match args.step {
        None if read_small(&path) == FileRead::Missing => {
            create(&path, &new_secret(&Entropy::system()))
                .with_context(|| format!("{} cannot be written", path.display()))?;
            let is_demanded =
                config_file::load(&args.files.config).is_ok_and(|it| it.access.links == LinkPolicy::Secret);
            Some(if is_demanded {
                ""
            } else {
                ". To require it on loopback too, then set `links = \"secret\"` under [access]"
            })
        }
        None => None,
        Some(step) => Some(take(step, args, &path).await?),
    };
    let (file, secrets) = (path.display().to_string(), fingerprints(&path, &read_small(&path))?);
    if args.output.json {
        return print_json(&serde_json::json!({ "file": file, "changed": next.is_some(), "secrets": secrets }));
    }
    let others: String = secrets[1..].iter().map(|other| format!(", {other} is accepted too")).collect();
    let next = next.map_or_else(
        || "nothing changed; `pontoon secret add` starts a secret rotation".to_owned(),
        |then| format!("copy it to every node, proxy and operator{then}"),
    );
    print(&format!("{file}: secret {} is used{others}\n{next}", secrets[0]))
}

/// Edits the file, preserving its comments. Returns the instruction to follow once it is distributed.
async fn take(step: Step, args: &SecretArgs, path: &Path) -> Result<&'static str> {
    let found = read_small(path);
    if found == FileRead::Missing {
        bail!("{}: there is no such file; name the cluster's secret with --secret", path.display());
    }
    let secrets = fingerprints(path, &found)?;
    let bytes = found.bytes().expect("secrets were read from it");
    let known = decode_text(bytes).expect("secrets were read from it");
    let places: Vec<usize> = secret_lines(&known).map(|(number, _)| number - 1).collect();
    let mut lines: Vec<String> = known.lines().map(str::to_owned).collect();
    let next = match (step, secrets.as_slice()) {
        (Step::Add, [_]) => {
            lines.push(new_secret(&Entropy::system()));
            ", then run `pontoon secret promote`"
        }
        (Step::Add, _) => bail!("{} already has a second secret: run `promote` or `drop-old` first", path.display()),
        (Step::Promote, [_, second, ..]) => {
            check(args, |survey| survey.not_accepted(second)).await?;
            lines.swap(places[0], places[1]);
            ", then run `pontoon secret drop-old`"
        }
        (Step::DropOld, [first, _, ..]) => {
            check(args, |survey| survey.not_used(first)).await?;
            places[1..].iter().rev().for_each(|place| drop(lines.remove(*place)));
            ""
        }
        _ => bail!("{} has only one secret: run `pontoon secret add` first", path.display()),
    };
    Replacement::prepare(path, bytes, &(lines.join("\n") + "\n"))?.finish()?;
    Ok(next)
}

async fn check(args: &SecretArgs, hindrance: impl FnOnce(&TlsSurvey) -> Option<String>) -> Result<()> {
    if args.force {
        return Ok(());
    }
    let (_, _, gathered) = args.files.gather("secret").await?;
    match hindrance(&gathered.tls_survey()) {
        Some(reason) => bail!("not yet: {reason}. Copy the file and try again; --force continues without them"),
        None => Ok(()),
    }
}

fn fingerprints(path: &Path, found: &FileRead) -> Result<Vec<String>> {
    let keys = KeyFiles::secrets(path, found).map_err(anyhow::Error::msg)?;
    Ok(keys.iter().map(|key| key.fingerprint.to_string()).collect())
}
