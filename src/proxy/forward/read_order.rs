//! A read never shows a later write of its own connection (docs/internals/consistency.md: reads precede writes, R17).
//!
//! A plain read is executed again when it is retried. So the rule is that no write is sent while an earlier plain read
//! of one of its keys is unanswered ([`SentReads`]). That alone would cost a commit for each pair of a read and a
//! write. Therefore a read that already has such a write queued behind it is *logged*: it is sent like a write, under a
//! write ID, and a retry returns the reply from its place in the log.
//!
//! In a pipeline that is promised its order (`is_ordered`), every write conflicts with every read. Another client may see the write, such
//! as the release of a lock, and then change the key of the read.
//!
//! A logged read counts as a write in its queue, and as a read in metrics and errors. It becomes plain again if it was
//! certainly not executed, and the disks are full or its slots have moved to different shards. Commands over all keys
//! and `WATCH` need none of this, because later requests wait for their replies.

use super::request::PendingKind;
use super::{Request, Requests};
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, resolve};
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::proxy::clients::{Answer, KeySet, RequestKey, ScriptAnswer};

/// Reads are not logged for a client whose window is smaller. Its replies are so large that a commit costs little in comparison, and every
/// replica would have to keep them.
const LOGGED_DEPTH_MIN: u32 = 4;

/// Whether a read goes through the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Logging {
    /// This is decided when it is about to be sent behind an unanswered write.
    #[default]
    Undecided,
    /// It is a plain read.
    No,
    /// It counts as a write until it is answered.
    Yes,
}

/// Whether more requests of a client are being parsed, so that it is too early to decide about its reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intake {
    /// None are.
    Idle,
    /// They are.
    Parsing,
    /// They are, and a read waits for the last of them.
    ReadWaits,
}

/// The keys of a queue's plain reads that were sent behind writes. It is dropped when all of those reads are back.
#[derive(Debug, Default)]
pub struct SentReads {
    keys: KeySet,
    /// Whether a write waits for them.
    is_blocking: bool,
}

impl SentReads {
    /// Whether this write, the next of its queue, has to wait.
    pub fn block(&mut self, requests: &Requests, write: RequestKey, is_ordered: bool) -> bool {
        if self.is_blocking {
            return true;
        }
        // The reads before the previous write were added when that was sent.
        let mut previous = requests[write].backend.previous_in_queue;
        while let Some(read) = previous.some().map(|key| &requests[key]).filter(|request| !request.write) {
            previous = read.backend.previous_in_queue;
            if planted::is(Bug::ReadBeforeWriteUnlogged) && read.backend.read.logging == Logging::Yes {
                continue;
            }
            self.keys.add(read.parsed_body());
        }
        // The end of a wait has no command, and its blocking command has passed here.
        let write = &requests[write];
        // A plain read that is retried would show a newer state than a logged one behind it, whatever their keys are.
        self.is_blocking = !write.body().is_empty()
            && (is_ordered || write.backend.read.logging == Logging::Yes || self.keys.overlaps(write.parsed_body()));
        if planted::is(Bug::WritePassesSentRead) {
            self.is_blocking = false;
        }
        self.is_blocking
    }
}

/// Decides for all waiting reads of a queue, from `last` back to `first`, whether they are logged. `depth`: that of the client's window.
/// Returns how many are.
pub fn decide_logging(
    requests: &mut Requests,
    (first, last): (RequestKey, RequestKey),
    depth: u32,
    is_ordered: bool,
) -> u64 {
    let (mut written, mut spans, mut logged) = (KeySet::default(), Vec::new(), 0);
    let mut key = last;
    loop {
        let request = &mut requests[key];
        if !request.write && request.backend.read.logging == Logging::Undecided {
            let is_logged = depth >= LOGGED_DEPTH_MIN
                && (logged > 0 || written.overlaps(request.parsed_body()))
                && can_be_logged(request, &mut spans);
            request.backend.read.logging = if is_logged { Logging::Yes } else { Logging::No };
            request.write = is_logged;
            if planted::is(Bug::ReadBeforeWriteUnlogged) {
                request.write = false;
            }
            logged += u64::from(is_logged);
        }
        if key == first {
            return logged;
        }
        // All reads before a logged one are logged too, or it would have to wait for them.
        if request.write && is_ordered {
            written.add_all();
        } else if request.write && logged == 0 {
            written.add(request.parsed_body());
        }
        key = request.backend.previous_in_queue;
    }
}

/// Whether a read gets the same reply in the log, and that reply is kept with its slot.
fn can_be_logged(request: &Request, spans: &mut Vec<Span>) -> bool {
    let is_of_client =
        matches!(request.answer, Answer::Plain | Answer::Part(_) | Answer::Script(ScriptAnswer::Call(_)));
    if !is_of_client || request.backend.kind != PendingKind::Command || parse_array(request.body(), spans).is_err() {
        return false;
    }
    let args = Args::new(request.body(), spans);
    let Ok(spec) = resolve(args) else { return false };
    // Replicas differ in when a key was last read, so the log does not report it.
    let reports_idle_time = match spec.id {
        CommandId::Object => true,
        CommandId::McMg => args.from(2).any(|flags| flags.contains(&b'l')),
        _ => spec.name == "mc.me",
    };
    !reports_idle_time && request.slot.is_some() && spec.slots(args, request.selection).next() == request.slot
}
