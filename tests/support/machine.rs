//! Lets a test have the machine's CPUs to itself, if its outcome depends on them.

use std::cell::Cell;
use std::sync::{Condvar, Mutex};
use std::thread::{self, ThreadId};

struct Users {
    /// Child processes of all tests.
    processes: usize,
    /// The test that runs alone.
    owner: Option<ThreadId>,
    /// The tests that wait to run alone.
    waiting: usize,
}

static USERS: Mutex<Users> = Mutex::new(Users { processes: 0, owner: None, waiting: 0 });
static CHANGED: Condvar = Condvar::new();

thread_local! {
    static HAS_STARTED_PROCESS: Cell<bool> = const { Cell::new(false) };
}

fn change_when(is_possible: impl Fn(&Users) -> bool, change: impl FnOnce(&mut Users)) {
    change(&mut CHANGED.wait_while(USERS.lock().unwrap(), |users| !is_possible(users)).unwrap());
    CHANGED.notify_all();
}

/// While it exists, only its thread starts processes.
pub struct Alone(());

impl Alone {
    /// Waits until no test has a process. Meanwhile, no further test begins.
    pub fn wait() -> Self {
        change_when(|_| true, |users| users.waiting += 1);
        let is_idle = |users: &Users| users.processes == 0 && users.owner.is_none();
        change_when(is_idle, |users| {
            users.waiting -= 1;
            users.owner = Some(thread::current().id());
        });
        Self(())
    }
}

impl Drop for Alone {
    fn drop(&mut self) {
        change_when(|_| true, |users| users.owner = None);
    }
}

/// Counts one child process.
pub(super) struct Share(());

impl Share {
    /// Waits while another test runs alone. A test's first process also waits for the tests that are about to.
    pub fn wait() -> Self {
        // Only the main thread of a test has a name. A test that has begun must be able to end.
        let begins_test = thread::current().name().is_some() && !HAS_STARTED_PROCESS.replace(true);
        let is_allowed = |users: &Users| match users.owner {
            Some(owner) => owner == thread::current().id(),
            None => users.waiting == 0 || !begins_test,
        };
        change_when(is_allowed, |users| users.processes += 1);
        Self(())
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        change_when(|_| true, |users| users.processes -= 1);
    }
}
