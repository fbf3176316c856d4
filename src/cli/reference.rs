//! Generates the reference pages of the subcommands and their flags from the command-line definition.

use clap::builder::StyledStr;
use clap::{Arg, Command, CommandFactory};

use super::args::CommandLine;
use crate::generated;

const FLAGS_INTRO: &str = "\
# Flags

These are the texts of `pontoon COMMAND --help`. A command's flags also apply to its subcommands. [The command line](command-line.md) has
the rules for variables and values, further notes on each command, and the less obvious errors.
";

const SUBCOMMANDS_INTRO: &str = "\
# Subcommands

Each command links to its flags. [Running](../operations/running.md#commands-for-operators) covers exit codes and JSON output.

| command | purpose |
| --- | --- |
";

fn one_line(text: Option<&StyledStr>) -> String {
    let text = text.map(ToString::to_string).unwrap_or_default();
    Vec::from_iter(text.split_whitespace()).join(" ")
}

/// A command and all visible commands below it, with their full names.
fn commands(name: String, command: &Command) -> Vec<(String, &Command)> {
    let mut found = vec![(name.clone(), command)];
    for below in command.get_subcommands().filter(|below| !below.is_hide_set()) {
        found.extend(commands(format!("{name} {}", below.get_name()), below));
    }
    found
}

/// Like `--config FILE`.
fn usage(arg: &Arg) -> String {
    let mut words = Vec::new();
    if let Some(short) = arg.get_short() {
        words.push(format!("-{short},"));
    }
    if let Some(long) = arg.get_long() {
        words.push(format!("--{long}"));
    }
    if arg.get_action().takes_values() {
        words.extend(arg.get_value_names().unwrap_or_default().iter().map(ToString::to_string));
    }
    words.join(" ")
}

fn meaning(arg: &Arg) -> String {
    let mut sentences = vec![one_line(arg.get_long_help().or_else(|| arg.get_help()))];
    if arg.get_action().takes_values() {
        for value in arg.get_possible_values().iter().filter(|value| !value.is_hide_set()) {
            sentences.push(match value.get_help() {
                Some(help) => format!("`{}`: {help}", value.get_name()),
                None => format!("`{}`", value.get_name()),
            });
        }
    }
    sentences.join("<br>")
}

fn flag_row(arg: &Arg) -> String {
    let variable = arg.get_env().map(|name| format!("`{}`", name.display())).unwrap_or_default();
    let default = match arg.get_default_values().first() {
        Some(value) => format!("`{}`", value.to_string_lossy()),
        None if arg.is_required_set() => "required".to_owned(),
        None => String::new(),
    };
    generated::row(&[&format!("`{}`", usage(arg)), &variable, &default, &meaning(arg)])
}

fn section(name: &str, command: &Command) -> String {
    let mut parts = vec![format!("\n## `{name}`\n\n{}.\n", one_line(command.get_about()))];
    let rows: String = command.get_arguments().filter(|arg| !arg.is_hide_set()).map(flag_row).collect();
    if !rows.is_empty() {
        parts.push(format!("| flag | variable | default | meaning |\n| --- | --- | --- | --- |\n{rows}"));
    }
    if let Some(text) = command.get_after_help() {
        parts.push(format!("```text\n{text}\n```\n"));
    }
    parts.join("\n")
}

#[test]
fn the_generated_page_of_flags_is_current() {
    let root = CommandLine::command();
    let mut page = FLAGS_INTRO.to_owned();
    for (name, command) in commands("pontoon".to_owned(), &root) {
        page.push_str(&section(&name, command));
    }
    generated::check("flags", &page);
}

#[test]
fn the_generated_page_of_subcommands_is_current() {
    let root = CommandLine::command();
    let mut page = SUBCOMMANDS_INTRO.to_owned();
    for (name, command) in commands("pontoon".to_owned(), &root).into_iter().skip(1) {
        let link = format!("[`{name}`](flags.md#{})", name.replace(' ', "-"));
        page.push_str(&generated::row(&[&link, &one_line(command.get_about())]));
    }
    generated::check("subcommands", &page);
}
