//! The command-line interface. Each subcommand has its own module; this one dispatches to it and maps the outcome to an exit code.
//!
//! | exit code | meaning |
//! | --- | --- |
//! | 0 | done |
//! | 1 | refused, invalid, or not possible now; the reason is on standard error |
//! | 2 | the command line itself is wrong |
//!
//! `verify`, `import`, `export` and `restore` have codes of their own.

mod advice;
pub mod args;
mod commands;
mod dashboard;
mod dev_fallback;
mod diagnosis;
mod flags;
mod process;
mod redact;
#[cfg(test)]
mod reference;
mod status;

use std::ffi::OsString;
use std::future::Future;
use std::io::{IsTerminal, Write};
use std::process::ExitCode;

use args::{Command, CommandLine};
use process::logging::Log;

pub use self::dashboard::web::runbooks::{Manual, ManualPage};

/// Runs the command line that the process was started with.
pub fn run(command_line: impl IntoIterator<Item = OsString>, manual: Manual) -> ExitCode {
    crate::net::Allocator::avoid_huge_pages();
    let command_line: Vec<OsString> = command_line.into_iter().collect();
    let mut parsed = match CommandLine::read(command_line.clone()) {
        Ok(parsed) => parsed,
        Err(error) => {
            // Help and version requests also arrive here, with code 0.
            redact::print_usage(&error, &command_line);
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
        }
    };
    process::signals::stop_first_process_by_default();
    if parsed.command.serves() {
        process::signals::ignore_harmless();
    }
    let log = match Log::start(&parsed.logging, parsed.command.log_level()) {
        Ok(log) => log,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "{}", redact::message(format!("{error:#}"), &command_line));
            return ExitCode::FAILURE;
        }
    };
    if matches!(parsed.command, Command::Dev(_) | Command::Node(_) | Command::Proxy(_)) {
        process::profile::warn_if_slow();
    }
    let fallback = parsed.has_default_config.then(|| dev_fallback::apply(&mut parsed.command)).flatten();
    if let Some(notice) = &fallback {
        let _ = writeln!(std::io::stderr(), "{notice}");
    }
    let may_mean_dev = parsed.has_default_config && fallback.is_none() && !parsed.command.serves();
    let failure = match parsed.command {
        Command::Verify(_) => ExitCode::from(commands::verify::INCOMPLETE),
        _ => ExitCode::FAILURE,
    };
    let code = dispatch(parsed.command, &log, manual).unwrap_or_else(|error| {
        log.say(&redact::message(advice::message(&error, parsed.has_default_config), &command_line));
        failure
    });
    if code != ExitCode::SUCCESS
        && may_mean_dev
        && let Some(notice) = dev_fallback::notice_after_failure()
    {
        log.say(&notice);
    }
    log.finish();
    code
}

fn dispatch(command: Command, log: &Log, manual: Manual) -> anyhow::Result<ExitCode> {
    let done = match command {
        Command::Dev(args) => block_on(commands::serve::dev::run(&args, log)),
        Command::Setup(args) => commands::setup::run(&args),
        Command::Node(args) => block_on(commands::serve::node::run(&args, log)),
        Command::Init(args) => block_on(commands::init::run(&args, log)),
        Command::Proxy(args) => block_on(commands::serve::proxy::run(args, log)),
        Command::Status(args) => block_on(commands::status::run(&args)),
        Command::Dashboard(args) => block_on(commands::serve::dashboard::run(&args, manual)),
        Command::Top(args) => block_on(commands::top::run(&args)),
        Command::Indexes(args) => commands::indexes::run(&args),
        Command::Check(args) => commands::check::run(&args),
        Command::Where(args) => block_on(commands::locate::run(&args)),
        Command::Plan(args) => block_on(commands::plan::run(&args)),
        Command::Apply(args) => block_on(commands::apply::run(&args, log)),
        Command::Reshard(args) => block_on(commands::reshard::run(&args, log)),
        Command::Secret(args) => block_on(commands::secret::run(&args)),
        Command::User(args) => block_on(commands::user::run(&args, log)),
        Command::Balance(args) => block_on(commands::balance::run(&args)),
        Command::ReleaseLocks(args) => block_on(commands::release_locks::release(&args)),
        Command::Autopilot(args) => block_on(commands::autopilot::run(&args)),
        Command::EvictLeaders(args) => block_on(commands::evict::run(&args)),
        Command::MayStop(args) => block_on(commands::upgrade::run_may_stop(&args)),
        Command::Upgrade(args) => block_on(commands::upgrade::run(&args, log)),
        Command::Completions(args) => commands::manual::completions(&args),
        Command::Man(args) => commands::manual::man(&args),
        Command::Import(args) => return block_on(commands::import::run(*args)),
        Command::Export(args) => return block_on(commands::export::run(&args)),
        Command::Backup(args) => block_on_and_leave(commands::backup::run(&args)),
        Command::Restore(args) => return block_on(commands::backup::restore::run(&args, log)),
        Command::Mirror(args) => commands::backup::follow::mirror(&args),
        Command::Feed(args) => commands::backup::follow::feed(&args),
        Command::Recover(args) => block_on(commands::backup::recover::run(&args, log)),
        Command::Verify(args) => return block_on(commands::verify::run(&args)),
    };
    done.map(|()| ExitCode::SUCCESS)
}

fn block_on<T>(command: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(command)
}

/// Like [`block_on`], but does not wait for blocking tasks that the command has abandoned, such as an upload that hangs.
fn block_on_and_leave(command: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let done = runtime.block_on(command);
    runtime.shutdown_background();
    done
}

/// Prints a server's startup message from a separate thread, so that a blocked standard output cannot stall the server.
fn announce(text: String) {
    let said = std::thread::Builder::new().name("pontoon-hello".to_owned()).spawn(move || print(&text));
    if let Err(error) = said {
        tracing::warn!("the process is serving, but cannot report it: {error}");
    }
}

/// Prints a command's result. A closed pipe, as with `head`, is not an error.
fn print(text: &str) -> anyhow::Result<()> {
    match writeln!(std::io::stdout(), "{}", text.trim_end()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

/// Fails unless the operator answers yes. `instead` says what to do without a terminal.
fn confirm(question: &str, instead: &str) -> anyhow::Result<()> {
    anyhow::ensure!(std::io::stdin().is_terminal(), "cannot ask for confirmation: {instead}");
    let (mut out, mut answer) = (std::io::stdout(), String::new());
    write!(out, "{question} [y/N] ")?;
    out.flush()?;
    std::io::stdin().read_line(&mut answer)?;
    anyhow::ensure!(matches!(answer.trim(), "y" | "Y" | "yes"), "nothing was changed");
    Ok(())
}

fn print_json(value: &impl serde::Serialize) -> anyhow::Result<()> {
    print(&serde_json::to_string(value)?)
}
