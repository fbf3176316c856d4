//! Catches the panics of commands, which would otherwise end the process.
//!
//! The caller must discard whatever the work could change. Apart from that, commands share only the thread-local state that
//! [`contained`] resets. New state of that kind must be reset there too, or one shard's panic could change another shard's results.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::cell::Cell;
use std::fmt;
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind};
use std::sync::{Mutex, PoisonError};

use crate::keyspace::call::meter;
use crate::keyspace::{Keyspace, is_panic_caught, scripts};
use crate::memory_hook;
use crate::planted::{self, Bug};
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::reports::poison::RequestPanics;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::protocol::{errors, glob};

/// Up to this count, a request's panic is always logged if its command differs from that of the previous one.
const EARLY_PANICS: u64 = 100;

thread_local! {
    /// Not the flag of the interpreter's own panics, which is cleared while a script calls a command.
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
    static NOTED: Cell<Option<Panic>> = const { Cell::new(None) };
}

static REQUEST_PANICS: Mutex<Option<RequestPanics>> = Mutex::new(None);

/// A panic that was caught.
#[derive(Debug)]
pub struct Panic(Box<Origin>);

#[derive(Debug)]
struct Origin {
    location: String,
    /// Only a literal message is kept. A formatted one may quote a client's data.
    message: Option<&'static str>,
    backtrace: Backtrace,
}

/// Runs `work`, and catches any panic in it.
#[inline(always)]
pub fn contained<R>(work: impl FnOnce() -> R) -> Result<R, Panic> {
    let before = IS_CONTAINED.replace(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    IS_CONTAINED.set(before);
    result.map_err(|_| reset_thread())
}

#[cold]
fn reset_thread() -> Panic {
    if !planted::is(Bug::PanicKeepsMeter) {
        glob::stop_metering();
        meter::stop_metering();
    }
    scripts::reset_interpreters();
    NOTED.take().unwrap_or_else(|| Panic::at(None, None))
}

/// For the panic hook. Returns whether [`contained`] will catch this panic, in which case its caller reports it.
pub fn note_contained_panic(panic: &PanicHookInfo<'_>) -> bool {
    if crate::protocol::search::text::is_stemming() {
        return true;
    }
    let is_contained = IS_CONTAINED.get() && !is_panic_caught();
    if is_contained {
        let message = panic.payload().downcast_ref::<&'static str>().copied();
        NOTED.set(Some(Panic::at(panic.location().map(ToString::to_string), message)));
    }
    is_contained
}

/// The requests that a panic has failed in this process, if any.
pub fn request_panics() -> Option<RequestPanics> {
    REQUEST_PANICS.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

impl Panic {
    fn at(location: Option<String>, message: Option<&'static str>) -> Self {
        let location = location.unwrap_or_else(|| "an unknown place".to_owned());
        Self(Box::new(Origin { location, message, backtrace: Backtrace::capture() }))
    }

    /// Counts a request that has failed without changing anything. A client can repeat it at any rate, so ever fewer are logged.
    pub fn fail_request(&self, step: &str, commands: &[String]) {
        let command = commands.join(", ");
        let mut panics = REQUEST_PANICS.lock().unwrap_or_else(PoisonError::into_inner);
        let count = panics.as_ref().map_or(0, |panics| panics.count) + 1;
        let is_new = panics.as_ref().is_none_or(|panics| panics.command != command);
        if count.is_power_of_two() || is_new && count <= EARLY_PANICS {
            let is_bug = self.0.message != Some(memory_hook::SHORTAGE);
            let cause = if is_bug { " because of a bug; please report it" } else { "" };
            tracing::error!(
                target: "pontoon::keyspace::poison::containment",
                command,
                count,
                "{step} has failed{cause}: {self:#}"
            );
        }
        *panics = Some(RequestPanics { count, command });
    }
}

/// The alternate form, for logs, adds the backtrace if one was captured.
impl fmt::Display for Panic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Origin { location, message, backtrace } = &*self.0;
        write!(f, "panic at {location}")?;
        if let Some(message) = message {
            write!(f, ": {message}")?;
        }
        if f.alternate() && backtrace.status() == BacktraceStatus::Captured {
            write!(f, "\n{backtrace}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Panic {}

impl Keyspace {
    /// Turns a read that has panicked into an error reply, which replaces all of `out` from `start` on. A read cannot have changed the
    /// replicated state.
    #[cold]
    pub fn fail_read(&self, panic: &Panic, args: Args<'_>, out: &mut Vec<u8>, start: usize) {
        self.scripts.work.take();
        self.take_read_nothing();
        panic.fail_request("a read", &super::command_names(RequestBody::Command(args.bytes())));
        out.truncate(start);
        let is_shortage = panic.0.message == Some(memory_hook::SHORTAGE);
        ReplyWriter::new(out, false).error(if is_shortage { errors::WORKING_MEMORY } else { errors::INTERNAL });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn x2_a_panic_in_a_script_leaves_no_work_limit_on_its_thread() {
        let command = || glob::metered(0, || meter::metered(0, || panic!("in a command")));
        assert!(contained(command).is_err());
        assert!(glob::matches(b"*a*", b"banana") && meter::spend(1000));
        assert!(!IS_CONTAINED.get());
    }
}
