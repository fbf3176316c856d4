//! `pontoon completions` and `pontoon man`: generate shell completions and man pages from the command-line definition.
//!
//! Both name environment variables but never show their values, because the output is shipped in packages.

use std::path::PathBuf;

use anyhow::Context;
use clap::{Args, CommandFactory};
use clap_complete::Shell;

use crate::cli::args::CommandLine;
use crate::cli::print;

/// `pontoon completions`.
#[derive(Clone, Debug, Args)]
pub struct CompletionsArgs {
    /// The shell to generate completions for
    shell: Shell,
}

/// `pontoon man`.
#[derive(Clone, Debug, Args)]
pub struct ManArgs {
    /// Output directory, like ~/.local/share/man/man1
    directory: PathBuf,
}

pub fn completions(args: &CompletionsArgs) -> anyhow::Result<()> {
    // Use a buffer: `clap_complete` panics if standard output is closed.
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

/// Writes the man pages of a command and all its subcommands.
fn write_pages(command: &clap::Command, directory: &std::path::Path) -> std::io::Result<()> {
    let page = clap_mangen::Man::new(command.clone()).source(concat!("Pontoon ", env!("CARGO_PKG_VERSION")));
    // An empty date would shift the other fields of the title.
    page.date("\"\"").manual("Pontoon Manual").generate_to(directory)?;
    command.get_subcommands().try_for_each(|below| write_pages(below, directory))
}
