//! The reply to `HELP`, and the texts that scripts can ask for. A script's replies are replicated state, so changing these texts requires
//! a new feature level.

use super::resp::reply::ReplyWriter;

/// Pairs of a subcommand with its arguments and what it does.
pub type Help = &'static [(&'static str, &'static str)];

pub const XGROUP: Help = &[
    (
        "CREATE <key> <group> (<id>|$) [MKSTREAM] [ENTRIESREAD <count>]",
        "Create a group that reads what follows the id.",
    ),
    ("CREATECONSUMER <key> <group> <consumer>", "Create a consumer."),
    ("DELCONSUMER <key> <group> <consumer>", "Delete a consumer and its pending entries."),
    ("DESTROY <key> <group>", "Delete a group."),
    ("SETID <key> <group> (<id>|$) [ENTRIESREAD <count>]", "Set the last delivered id of a group."),
];

pub const XINFO: Help = &[
    ("CONSUMERS <key> <group>", "Describe the consumers of a group."),
    ("GROUPS <key>", "Describe the groups of a stream."),
    ("STREAM <key> [FULL [COUNT <count>]]", "Describe a stream."),
];

/// Answers `HELP` in Redis's form.
pub fn write_help(command: &[u8], help: Help, reply: &mut ReplyWriter<'_>) {
    let command = String::from_utf8_lossy(command).to_ascii_uppercase();
    reply.array(1 + 2 * help.len() + 2);
    reply.simple(&format!("{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    for (usage, text) in help {
        reply.simple(usage);
        reply.simple(&format!("    {text}"));
    }
    reply.simple("HELP");
    reply.simple("    Print this help.");
}
