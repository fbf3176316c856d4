//! `pontoon user`: edits the users in `shards.toml`. Like `pontoon reshard`, it updates the cluster first and then the file.
//!
//! Standard output gets only the generated password, so that a script can capture it. The password is not stored anywhere.

pub mod args;
pub mod change;

use anyhow::Context;
use serde::Serialize;

use super::reshard::handout::Handout;
use super::{closing, reshard};
use crate::cli::process::logging::Log;
use crate::cli::status::gather::{Gathered, gather};
use crate::cli::status::users::{UsersOverview, UsersPlan, usage};
use crate::cli::{print, print_json};
use crate::cluster::reload::accepted::AcceptedFile;
use crate::cluster::reload::config_file;
use crate::protocol::access::check_names;
use crate::storage::replacement::Replacement;
use crate::topology::ShardsFile;
use crate::topology::config::Risk;
use crate::topology::config::edit_users::with_users;
use args::{UserAction, UserArgs};
use change::ChangedUsers;

const EDITED: &str = "the edited file";

/// The `--json` output for an edit.
#[derive(Serialize)]
struct Edited {
    version: u64,
    /// Whether the file was changed.
    written: bool,
    password: Option<String>,
    plan: UsersPlan,
    /// The edited file, if it is printed instead of written.
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
}

pub async fn run(args: &UserArgs, log: &Log) -> anyhow::Result<()> {
    let operator = args.files.operator("user")?;
    let file = config_file::load_edit(&args.files.config)?;
    anyhow::ensure!(file.tarantool().is_none(), "Tarantool shards have one login: edit it in [tarantool]");
    let gathered = match &file {
        ShardsFile::Cluster(config) if !args.offline => gather(&operator, config).await,
        _ => Gathered::default(),
    };
    if matches!(args.action, UserAction::List) {
        if let Some(problem) = gathered.first_problem() {
            let doubt = match gathered.catalog {
                Some(_) => "the counts may be too low",
                None => "these are the file's users, which may not be the cluster's",
            };
            log.say(&format!("warning: {doubt}, because a node did not answer: {problem}"));
        }
        let overview = UsersOverview::accepted(&gathered).unwrap_or_else(|| UsersOverview::of(file.users(), None));
        return args.output.show(&overview, &overview.lines().join("\n"));
    }
    let ChangedUsers { users, password } = ChangedUsers::of(file.users(), &args.action)?;
    let accepted = base(args, &file, &gathered)?;
    let mut wanted = ShardsFile::parse(&with_users(&file, &users, accepted + 1, accepted)?, EDITED)?;
    check_names(&wanted, EDITED).map_err(|error| anyhow::anyhow!(error.rule))?;
    let plan = UsersPlan::of(file.users(), wanted.users(), usage(&gathered));
    let changes = !args.dry_run && !plan.is_empty();
    let handout = if changes || args.print { Handout::of(args.print, &args.files.config, file.text()) } else { None };
    if file.users().opened_by(wanted.users()).is_some() {
        wanted = ShardsFile::parse(&Risk::Open.confirm(wanted.text(), accepted + 1, accepted)?, EDITED)?;
    }
    let written = changes && handout.is_none();
    if written {
        hide(args, log);
        let replacement =
            Replacement::prepare(&args.files.config, file.text(), wanted.text()).context("nothing was changed")?;
        match &wanted {
            ShardsFile::Cluster(wanted) => {
                drop(reshard::commit(&operator, &gathered, replacement, wanted, "user").await?)
            }
            ShardsFile::Groups(_) => replacement.finish().context("nothing was changed")?,
        }
    }
    let (version, password) = (accepted + u64::from(changes), password.filter(|_| changes));
    let text = if changes { wanted.text() } else { file.text() };
    // The password is printed first, because the operator may interrupt this wait.
    let closed = async {
        if let (ShardsFile::Cluster(wanted), Some(before), true) = (&wanted, &gathered.catalog, written) {
            closing::confirm(&operator, Some(before), wanted, log).await;
        }
    };
    if args.output.json {
        print_json(&Edited { version, written, password, plan, text: handout.map(|_| text.to_owned()) })?;
        closed.await;
        return handout.map_or(Ok(()), |handout| handout.end(&args.files.config));
    }
    plan.lines()
        .into_iter()
        .chain(UsersOverview::of(wanted.users(), None).within(&gathered).notice())
        .for_each(|line| log.say(&line));
    if let Some(handout) = handout {
        print(text)?;
        password.iter().for_each(|password| log.say(&format!("the password, shown only this once: {password}")));
        return handout.end(&args.files.config);
    }
    let once = if password.is_some() { "; the password is shown only this once" } else { "" };
    log.say(&if written {
        format!("{} has version {version}{once}", args.files.config.display())
    } else {
        "nothing was changed".to_owned()
    });
    if let Some(password) = password {
        print(&password)?;
    }
    closed.await;
    Ok(())
}

/// Returns the base version of the edit. It must be the version in use, or a user that appears removed would stay active.
fn base(args: &UserArgs, file: &ShardsFile, gathered: &Gathered) -> anyhow::Result<u64> {
    match file {
        ShardsFile::Cluster(config) => reshard::base(gathered, config, args.offline),
        ShardsFile::Groups(_) => match AcceptedFile::beside(&args.files.config).judge(Ok(file.clone()))? {
            (_, Some(reason)) => anyhow::bail!("proxies do not follow the file as it is: {reason}"),
            (_, None) => Ok(file.version()),
        },
    }
}

/// Makes the file not world-readable, before a password hash is written to it.
fn hide(args: &UserArgs, log: &Log) {
    let file = args.files.config.display();
    match config_file::hide(&args.files.config) {
        Ok(false) => {}
        Ok(true) => log.say(&format!("only the owner and the group of {file} can read it from now on")),
        Err(error) => log.say(&format!("warning: {file} is world-readable, and that cannot be changed: {error}")),
    }
}
