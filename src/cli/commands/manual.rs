//! `pontoon completions` and `pontoon man`: what shells and `man` know of the command line, made from its definition.
//!
//! Both name variables, never their values: what they make is shipped.

use std::path::PathBuf;

use anyhow::Context;
use clap::{Args, CommandFactory};
use clap_complete::Shell;

use crate::cli::args::CommandLine;
use crate::cli::print;

/// `pontoon completions`.
#[derive(Clone, Debug, Args)]
pub struct CompletionsArgs {
    /// The shell
    shell: Shell,
}

/// `pontoon man`.
#[derive(Clone, Debug, Args)]
pub struct ManArgs {
    /// Where the pages go, like ~/.local/share/man/man1
    directory: PathBuf,
}

pub fn completions(args: &CompletionsArgs) -> anyhow::Result<()> {
    // Not to standard output: the library panics when the reader is gone.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut CommandLine::command(), "pontoon", &mut script);
    print(&String::from_utf8(script)?)
}

pub fn man(ManArgs { directory }: &ManArgs) -> anyhow::Result<()> {
    let mut command = CommandLine::command().disable_help_subcommand(true);
    command.build();
    std::fs::create_dir_all(directory)
        .and_then(|()| write_pages(&command, directory))
        .with_context(|| format!("{} cannot be written", directory.display()))
}

/// The page of a command, and those of all below it.
fn write_pages(command: &clap::Command, directory: &std::path::Path) -> std::io::Result<()> {
    let page = clap_mangen::Man::new(command.clone()).source(concat!("Pontoon ", env!("CARGO_PKG_VERSION")));
    // An empty date would shift the other fields of the title.
    page.date("\"\"").manual("Pontoon Manual").generate_to(directory)?;
    command.get_subcommands().try_for_each(|below| write_pages(below, directory))
}
