//! Freezes the costs in the command table that apply reads. Releases that differed in one would apply the same log
//! entry differently.

use pontoon::protocol::command::{self, CommandSpec, Flag};

const LIST: &str = "tests/compat/interfaces/command-costs.txt";

fn recorded_lines() -> Vec<String> {
    std::fs::read_to_string(LIST).unwrap().lines().map(str::to_owned).collect()
}

fn line_of(spec: &CommandSpec) -> String {
    let cost = spec.cost();
    let returns_values = if spec.returns_values { " returns_values" } else { "" };
    let deny_oom = if spec.flags.has(Flag::DenyOom) { " DenyOom" } else { "" };
    format!("{} work={:?} cost={cost:?}{returns_values}{deny_oom}", spec.name, spec.work())
}

fn name_in(line: &str) -> &str {
    line.split_once(' ').map_or(line, |(name, _)| name)
}

fn current_lines() -> Vec<String> {
    command::all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands)).map(line_of).collect()
}

#[test]
fn the_costs_of_released_commands_are_unchanged() {
    let current = current_lines();
    let mut changes = String::new();
    for recorded in recorded_lines().iter().filter(|line| !current.contains(line)) {
        let now = current.iter().find(|line| name_in(line) == name_in(recorded));
        changes += &format!("\nrecorded: {recorded}\n     now: {}", now.map_or("no such command", String::as_str));
    }
    assert!(
        changes.is_empty(),
        "these costs decide the result of a log entry, so changing a released one needs a feature level. Keep the \
         command's row, and apply the new cost behind a gate (src/core/topology/gates.rs):{changes}"
    );
}

#[test]
fn the_costs_of_every_command_are_recorded() {
    let recorded = recorded_lines();
    let mut missing = current_lines();
    missing.retain(|line| recorded.iter().all(|other| name_in(other) != name_in(line)));
    assert!(missing.is_empty(), "add these lines to {LIST}:\n{}", missing.join("\n"));
}
