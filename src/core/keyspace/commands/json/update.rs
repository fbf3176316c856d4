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
        mut change: impl FnMut(Node<'_>, &mut Edits, &mut Budget) -> Result<Answer<'static>, ErrorReply>,
    ) -> CommandResult {
        let key = call.args.get(1);
        let document = shared_document(call, key)?.ok_or(NO_KEY)?;
        let budget = &mut budget_for(call.keyspace.level(), call.args, document.text_len());
        let path = Path::parse(self.path, budget)?;
        let mut nodes = path.select(document.root(), budget)?;
        nodes.retain(|node| !path.is_legacy() || node.kind() == self.kind);
        if path.is_legacy() && nodes.is_empty() {
            return Err(no_match_of(self.kind));
        }
        let mut edits = Edits::default();
        let mut answers = Vec::from_iter(nodes.iter().map(|_| Answer::Null));
        let suitable = nodes.iter().copied().zip(&mut answers).filter(|(node, _)| node.kind() == self.kind);
        if budget.follows_redis() && !nodes.is_sorted_by(|one, next| one.range().start < next.range().start) {
            let mut matches = Vec::from_iter(suitable);
            matches.sort_by_key(|(node, _)| node.range().start);
            change_repeatedly(&mut matches, &mut change, &mut edits, budget)?;
        } else {
            for (node, answer) in suitable {
                *answer = change(node, &mut edits, budget)?;
            }
        }
        if !edits.is_empty() {
            store(call, key, edits.apply(document.root(), budget)?, self.event);
        }
        let skipped = if path.is_legacy() { answers.len() - 1 } else { 0 };
        (self.replier)(&answers[skipped..], path.is_legacy(), &mut call.reply);
        Ok(())
    }
}

fn reply_plainly(answers: &[Answer<'_>], is_legacy: bool, reply: &mut ReplyWriter<'_>) {
    if is_legacy { answers[0].write(reply) } else { write_all(answers, reply) }
}

type Change<'a> = dyn FnMut(Node<'_>, &mut Edits, &mut Budget) -> Result<Answer<'static>, ErrorReply> + 'a;

/// Changes matches in the order of the text. A repeated one changes each time, after those inside it.
fn change_repeatedly(
    mut matches: &mut [(Node<'_>, &mut Answer<'static>)],
    change: &mut Change<'_>,
    edits: &mut Edits,
    budget: &mut Budget,
) -> CommandResult {
    while let Some(&(node, _)) = matches.first() {
        let (repeats, rest) =
            matches.split_at_mut(matches.iter().take_while(|it| it.0.range() == node.range()).count());
        if let [(_, answer)] = repeats {
            **answer = change(node, edits, budget)?;
            matches = rest;
            continue;
        }
        let (inside, rest) = rest.split_at_mut(rest.partition_point(|it| it.0.range().start < node.range().end));
        let mut own = Edits::default();
        budget.drafting(|budget| change_repeatedly(inside, change, &mut own, budget))?;
        let mut is_changed = !own.is_empty();
        let mut value = own.apply(node, budget)?;
        for (_, answer) in repeats {
            let mut own = Edits::default();
            **answer = change(value.root().in_place_of(node), &mut own, budget)?;
            is_changed |= !own.is_empty();
            value = own.apply(value.root(), budget)?;
        }
        if is_changed {
            edits.replace(node, &value.text(), budget)?;
        }
        matches = rest;
    }
    Ok(())
}
