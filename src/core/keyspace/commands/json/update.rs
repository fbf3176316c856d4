//! The common course of the writes that change each match of one type.

use super::answer::{Answer, write_all};
use super::{NO_KEY, budget_for, no_match_of, shared_document, store};
use crate::keyspace::call::{CommandResult, ErrorReply, WriteCall};
use crate::keyspace::value::json::{Budget, Edits, Kind, Node, Path};
use crate::protocol::resp::reply::ReplyWriter;

/// Writes the answers of a command. A legacy path has exactly one.
pub type Replier = fn(&[Answer<'_>], bool, &mut ReplyWriter<'_>);

pub struct Update<'a> {
    pub path: &'a [u8],
    pub kind: Kind,
    pub event: &'static str,
    pub replier: Replier,
}

impl<'a> Update<'a> {
    pub const fn new(path: &'a [u8], kind: Kind, event: &'static str) -> Self {
        Self { path, kind, event, replier: reply_plainly }
    }

    /// Calls `change` for each match of the right type, in the document at the first key.
    pub fn run(
        self,
        call: &mut WriteCall<'_>,
        mut change: impl for<'d> FnMut(Node<'d>, &mut Edits, &mut Budget) -> Result<Answer<'d>, ErrorReply>,
    ) -> CommandResult {
        let key = call.args.get(1);
        let document = shared_document(call, key)?.ok_or(NO_KEY)?;
        let budget = &mut budget_for(call.args, document.text().len());
        let path = Path::parse(self.path, budget)?;
        let nodes = path.select(document.root(), budget)?;
        if path.is_legacy() && nodes.iter().all(|node| node.kind() != self.kind) {
            return Err(no_match_of(self.kind));
        }
        let mut edits = Edits::default();
        let mut answers = Vec::with_capacity(nodes.len());
        for node in nodes {
            if node.kind() == self.kind {
                answers.push(change(node, &mut edits, budget)?);
            } else if !path.is_legacy() {
                answers.push(Answer::Null);
            }
        }
        if !edits.is_empty() {
            store(call, key, edits.apply(&document, budget)?, self.event);
        }
        let skipped = if path.is_legacy() { answers.len() - 1 } else { 0 };
        (self.replier)(&answers[skipped..], path.is_legacy(), &mut call.reply);
        Ok(())
    }
}

fn reply_plainly(answers: &[Answer<'_>], is_legacy: bool, reply: &mut ReplyWriter<'_>) {
    if is_legacy { answers[0].write(reply) } else { write_all(answers, reply) }
}
