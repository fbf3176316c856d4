//! Concatenates all tables and numbers the rows, so that other code can keep per-command data in arrays.

use super::{CommandId, CommandRow, CommandSpec, TABLES, command};

/// All commands, by their numbers.
pub(in super::super) static COMMANDS: [CommandSpec; COUNT] = {
    let (mut rows, mut rest, mut row) = (numbered(), &SUBCOMMANDS as &[CommandSpec], 0);
    while row < COUNT {
        (rows[row].subcommands, rest) = rest.split_at(rows[row].subcommands.len());
        row += 1;
    }
    rows
};

/// The subcommands of all commands in the same order. Each has the number and the kinds of work of its command.
static SUBCOMMANDS: [CommandSpec; SUBCOMMAND_COUNT] = {
    let (rows, mut all) = (numbered(), [command("", 0); SUBCOMMAND_COUNT]);
    let (mut row, mut own, mut at) = (0, 0, 0);
    while row < COUNT {
        if own == rows[row].subcommands.len() {
            (row, own) = (row + 1, 0);
        } else {
            all[at] = rows[row].subcommands[own];
            all[at].id = rows[row].id;
            (all[at].work, all[at].cost) = (rows[row].work, rows[row].cost);
            all[at].subcommand_row = Some(CommandRow::of_subcommand(rows[row].id, at));
            (own, at) = (own + 1, at + 1);
        }
    }
    all
};

const COUNT: usize = {
    let (mut count, mut table) = (0, 0);
    while table < TABLES.len() {
        count += TABLES[table].len();
        table += 1;
    }
    count
};

pub(in super::super) const SUBCOMMAND_COUNT: usize = {
    let (rows, mut count, mut row) = (numbered(), 0, 0);
    while row < COUNT {
        count += rows[row].subcommands.len();
        row += 1;
    }
    count
};

const fn numbered() -> [CommandSpec; COUNT] {
    let mut rows = [command("", 0); COUNT];
    let (mut table, mut row, mut at) = (0, 0, 0);
    while table < TABLES.len() {
        if row == TABLES[table].len() {
            (table, row) = (table + 1, 0);
        } else {
            rows[at] = TABLES[table][row];
            rows[at].id = CommandId::of_row(at);
            (row, at) = (row + 1, at + 1);
        }
    }
    rows
}
