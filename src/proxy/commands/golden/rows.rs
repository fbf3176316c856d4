//! Every row of the command table that needs no shard has an answer here.

use super::*;
use crate::protocol::command::{Route, all};
use crate::proxy::clients::transaction;

#[test]
fn every_row_for_the_connection_is_answered() {
    let mut unanswered = Vec::new();
    for spec in all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands)) {
        let is_container = !spec.subcommands.is_empty() && !spec.accepts(1);
        if spec.route != Route::Connection || is_container {
            continue;
        }
        let words = spec.name.split('|').chain(std::iter::repeat("1")).take(spec.arity.unsigned_abs().into());
        let line = words.collect::<Vec<_>>().join(" ");
        let mut client = Client::new();
        if transaction::next_step(spec, &mut client.session) != transaction::TransactionStep::Ordinary {
            continue;
        }
        let (reply, _) = client.says(&line);
        // What the last arms of `Call::dispatch`, and of those that tell subcommands apart, say.
        if ["needs a shard", "unknown subcommand"].iter().any(|words| reply.contains(words)) {
            unanswered.push(format!("{line}: {reply}"));
        }
    }
    assert!(unanswered.is_empty(), "\n{}\n", unanswered.join("\n"));
}
