//! Extracts the commands and slots from a request's body. The proxy and the node share this code so that they always agree.

use super::key_locks::KeyLock;
use super::{coverage, split, transaction};
use crate::protocol::command::resolve;
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::topology::{Selection, Slot};

/// A request's body, by encoding. In all methods, `spans` is scratch space.
#[derive(Clone, Copy, Debug)]
pub enum RequestBody<'a> {
    /// One command. A cancellation has no command, so its body is not an array.
    Command(&'a [u8]),
    /// A command prefixed with the [slots](coverage) that it should cover.
    Cover(&'a [u8]),
    /// A [split command](split).
    Split(&'a [u8]),
    /// A [transaction].
    Transaction(&'a [u8]),
}

impl RequestBody<'_> {
    /// Whether the entire body is well-formed.
    pub fn is_whole(self, spans: &mut Vec<Span>) -> bool {
        match self {
            Self::Command(request) => parse_array(request, spans).is_ok(),
            Self::Cover(body) => coverage::split(body).is_ok_and(|(_, request)| parse_array(request, spans).is_ok()),
            Self::Split(body) => split::check(body, spans).is_ok(),
            Self::Transaction(body) => transaction::split(body, spans).is_ok(),
        }
    }

    /// Whether any command satisfies `is_it`. Visits commands in order and stops at the first match.
    pub fn any_command(self, spans: &mut Vec<Span>, mut is_it: impl FnMut(Args<'_>) -> bool) -> bool {
        self.any_selected(Selection::DEFAULT, spans, |args, _| is_it(args))
    }

    /// Like `any_command`, but also passes each command's selected database, starting from `selection`.
    pub fn any_selected(
        self,
        selection: Selection,
        spans: &mut Vec<Span>,
        mut is_it: impl FnMut(Args<'_>, Selection) -> bool,
    ) -> bool {
        match self {
            Self::Command(request) => {
                parse_array(request, spans).is_ok() && is_it(Args::new(request, spans), selection)
            }
            Self::Cover(body) => {
                let Ok((_, request)) = coverage::split(body) else { return false };
                parse_array(request, spans).is_ok() && is_it(Args::new(request, spans), selection)
            }
            Self::Split(mut rest) => {
                while let Some(part) = split::next_part(&mut rest, spans) {
                    if is_it(Args::new(part.request, spans), selection) {
                        return true;
                    }
                }
                false
            }
            Self::Transaction(body) => {
                let Ok(sent) = transaction::split(body, spans) else { return false };
                sent.find_map(selection, spans, |args, selection| is_it(args, selection).then_some(())).is_some()
            }
        }
    }

    /// Appends the slots of the request's keys, possibly with duplicates. The first is the slot that stores the write's reply.
    pub fn put_slots(self, selection: Selection, spans: &mut Vec<Span>, slots: &mut Vec<Slot>) {
        self.find_slot(selection, spans, |slot| {
            slots.push(*slot);
            false
        });
    }

    /// Appends the request's accesses, which cover at least its slots.
    pub fn put_accesses(self, selection: Selection, writes: bool, spans: &mut Vec<Span>, accesses: &mut Vec<KeyLock>) {
        if let Self::Transaction(body) = self
            && let Ok(sent) = transaction::split(body, spans)
        {
            accesses.extend(sent.watched().map(|(database, key, _)| KeyLock::of_key(database, key, false)));
        }
        let is_about_all = self.any_selected(selection, spans, |args, selection| {
            let Ok(spec) = resolve(args) else { return false };
            KeyLock::find((spec, args), selection, writes, |access| {
                accesses.push(*access);
                false
            });
            matches!(self, Self::Transaction(_)) && spec.is_about_all_slots(selection.database)
        });
        if is_about_all {
            accesses.extend(Slot::all().map(|slot| KeyLock::of_slot(slot, writes)));
        }
    }

    /// The first slot of the request that satisfies `is_it`.
    pub fn find_slot(
        self,
        selection: Selection,
        spans: &mut Vec<Span>,
        mut is_it: impl FnMut(&Slot) -> bool,
    ) -> Option<Slot> {
        let mut found = None;
        if let Self::Transaction(body) = self
            && let Ok(sent) = transaction::split(body, spans)
        {
            found = sent.watched().map(|(database, key, _)| database.slot(key)).find(&mut is_it);
        }
        let mut is_about_all = false;
        if found.is_none() {
            self.any_selected(selection, spans, |args, selection| {
                let Ok(spec) = resolve(args) else { return false };
                // Outside a transaction, such a command is sent with an explicit set of slots.
                is_about_all |= matches!(self, Self::Transaction(_)) && spec.is_about_all_slots(selection.database);
                found = spec.slots(args, selection).find(&mut is_it);
                found.is_some()
            });
        }
        found.or_else(|| is_about_all.then(|| Slot::all().find(is_it)).flatten())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::internal::coverage::SlotRuns;
    use crate::protocol::resp::request::write_array;

    fn request(line: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        write_array(&mut bytes, line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
        bytes
    }

    fn slots(body: RequestBody<'_>) -> Vec<Slot> {
        let mut slots = Vec::new();
        assert!(body.is_whole(&mut Vec::new()));
        body.put_slots(Selection::DEFAULT, &mut Vec::new(), &mut slots);
        slots
    }

    #[test]
    fn slots_are_found_in_every_kind_of_body() {
        let [a, b, c] = ["a", "b", "c"].map(|key| Slot::of_key(key.as_bytes()));
        assert_eq!(slots(RequestBody::Command(&request("RENAME b a"))), [b, a]);
        let mut parts = Vec::new();
        for (ordinal, line) in [(0, "DEL c"), (3, "DEL a")] {
            split::put_ordinal(&mut parts, ordinal);
            parts.extend(request(line));
        }
        assert_eq!(slots(RequestBody::Split(&parts)), [c, a]);
        let mut flush = Vec::new();
        coverage::put(&mut flush, &SlotRuns::all());
        flush.extend(request("FLUSHALL"));
        assert_eq!(slots(RequestBody::Cover(&flush)), []);
        let exec = |lines: &[&str]| {
            let mut body = Vec::new();
            let requests: Vec<u8> = lines.iter().flat_map(|line| request(line)).collect();
            transaction::put(&mut body, [(Selection::DEFAULT.database, &b"c"[..], 1)].into_iter(), &requests);
            slots(RequestBody::Transaction(&body))
        };
        assert_eq!(exec(&["GET b", "PING", "SET a 1"]), [c, b, a], "what is watched comes first");
        assert_eq!(exec(&["GET b", "DBSIZE"]).len(), 2 + Slot::all().count());
        assert_eq!(exec(&["DBSIZE", "GET b"])[..2], [c, b], "named keys precede the other slots");
        let [one, two] = ["db1", "db2"].map(|name| Slot::of_key(name.as_bytes()));
        assert_eq!(exec(&["SELECT 1", "GET b", "DBSIZE", "MOVE a 0"]), [c, one, one, one, a]);
        assert_eq!(slots(RequestBody::Command(&request("COPY a b DB 1 REPLACE DB 2"))), [a, two]);
    }

    #[test]
    fn no_command_is_shown_behind_the_one_that_was_looked_for() {
        let (mut body, mut seen) = (Vec::new(), 0);
        transaction::put(
            &mut body,
            std::iter::empty(),
            &[request("GET a"), request("SET a 1"), request("PING")].concat(),
        );
        let is_set = |args: Args<'_>| {
            seen += 1;
            args.is(0, "set")
        };
        assert!(RequestBody::Transaction(&body).any_command(&mut Vec::new(), is_set));
        assert_eq!(seen, 2);
        assert!(!RequestBody::Command(b"").any_command(&mut Vec::new(), |_| true), "there is none");
    }
}
