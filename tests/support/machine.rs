//! Lets a test have the machine's CPUs to itself, if its outcome depends on them.

use std::sync::{Condvar, Mutex};
use std::thread::{self, ThreadId};

struct Users {
    /// Child processes of all tests.
    processes: usize,
    /// The test that runs alone.
    owner: Option<ThreadId>,
}

static USERS: Mutex<Users> = Mutex::new(Users { processes: 0, owner: None });
static CHANGED: Condvar = Condvar::new();

fn change_when(is_possible: impl Fn(&Users) -> bool, change: impl FnOnce(&mut Users)) {
    change(&mut CHANGED.wait_while(USERS.lock().unwrap(), |users| !is_possible(users)).unwrap());
    CHANGED.notify_all();
}

/// While it exists, only its thread starts processes.
pub struct Alone(());

impl Alone {
    /// Waits until no test has a process.
    pub fn wait() -> Self {
        let is_idle = |users: &Users| users.processes == 0 && users.owner.is_none();
        change_when(is_idle, |users| users.owner = Some(thread::current().id()));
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
    /// Waits while another test runs alone.
    pub fn wait() -> Self {
        let is_allowed = |users: &Users| users.owner.is_none_or(|owner| owner == thread::current().id());
        change_when(is_allowed, |users| users.processes += 1);
        Self(())
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        change_when(|_| true, |users| users.processes -= 1);
    }
}
