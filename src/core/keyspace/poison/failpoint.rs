//! Gives commands a bug on purpose, so that tests can see it contained. Release builds do not have it.
//!
//! `PONTOON_FAILPOINT=ACTION:WORD` arms a process, and [`arm`] a thread. A command that has WORD as an argument then fails after it has
//! run, when its write is half done: the key has changed, but the reply is not cached.
//!
//! | action | effect |
//! | --- | --- |
//! | `panic` | reads and writes panic, but not in the prepare phase of a cross-shard transaction |
//! | `loop` | they never return |
//! | `panic-in-prepare` | they panic only in that phase |
//! | `panic-in-run` | the coordinator of a cross-shard transaction panics |

use std::cell::{Cell, RefCell};
use std::sync::LazyLock;

use crate::protocol::resp::request::Args;

/// Where a command is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::keyspace) enum Site {
    Execute,
    Prepare,
    Run,
}

#[derive(Clone, Debug)]
struct Failpoint {
    site: Site,
    loops: bool,
    word: Vec<u8>,
}

static OF_PROCESS: LazyLock<Option<Failpoint>> =
    LazyLock::new(|| std::env::var("PONTOON_FAILPOINT").ok().map(|text| Failpoint::parse(&text)));

thread_local! {
    static OF_THREAD: RefCell<Option<Failpoint>> = const { RefCell::new(None) };
    static FAILS_NEXT_ENTRY: Cell<bool> = const { Cell::new(false) };
}

impl Failpoint {
    fn parse(text: &str) -> Self {
        let (action, word) = text.split_once(':').expect("a failpoint is ACTION:WORD");
        let (site, loops) = match action {
            "panic" => (Site::Execute, false),
            "loop" => (Site::Execute, true),
            "panic-in-prepare" => (Site::Prepare, false),
            "panic-in-run" => (Site::Run, false),
            _ => panic!("no failpoint is called `{action}`"),
        };
        Self { site, loops, word: word.into() }
    }

    fn pass(&self, site: Site, args: Args<'_>) {
        if site != self.site || !args.from(1).any(|argument| argument == self.word) {
            return;
        }
        if self.loops {
            loop {
                std::thread::park();
            }
        }
        // Like many real panics, it quotes data.
        panic!("failpoint at {}", self.word.escape_ascii());
    }
}

/// Arms this thread with `ACTION:WORD`, or disarms it.
pub fn arm(failpoint: Option<&str>) {
    OF_THREAD.set(failpoint.map(Failpoint::parse));
}

/// Sets whether the next log entry that a replica applies on this thread panics, whatever its kind.
pub fn fail_next_entry(fails: bool) {
    FAILS_NEXT_ENTRY.set(fails);
}

/// Called when a replica has applied an entry.
#[inline(always)]
pub fn pass_entry() {
    assert!(!cfg!(debug_assertions) || !FAILS_NEXT_ENTRY.take(), "failpoint after an entry");
}

#[inline(always)]
pub(in crate::keyspace) fn pass_command(site: Site, args: Args<'_>) {
    if cfg!(debug_assertions) {
        OF_THREAD.with_borrow(|own| own.iter().chain(&*OF_PROCESS).for_each(|failpoint| failpoint.pass(site, args)));
    }
}
