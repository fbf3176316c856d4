//! The channel between the tasks of a node. Senders add to the receiver's own buffers, so passing a batch needs no allocation.

use std::sync::Mutex;
use std::task::{Context, Poll, Waker};

use crate::net::lock;

/// Holds what any number of senders have left for one receiver. The lock is held only to move buffers.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Mailbox<T>(Mutex<State<T>>);

#[derive(Debug, Default)]
struct State<T> {
    contents: T,
    has_mail: bool,
    receiver: Option<Waker>,
}

impl<T> Mailbox<T> {
    /// Changes the contents, and wakes the receiver.
    pub fn put<R>(&self, add: impl FnOnce(&mut T) -> R) -> R {
        let mut state = lock(&self.0);
        let result = add(&mut state.contents);
        state.has_mail = true;
        let receiver = state.receiver.take();
        drop(state);
        receiver.into_iter().for_each(Waker::wake);
        result
    }

    pub fn wake(&self) {
        self.put(|_| ());
    }

    /// Accesses the contents without waking the receiver.
    pub fn visit<R>(&self, visit: impl FnOnce(&mut T) -> R) -> R {
        visit(&mut lock(&self.0).contents)
    }

    /// Lets the receiver take the contents.
    pub fn take<R>(&self, take: impl FnOnce(&mut T) -> R) -> R {
        let mut state = lock(&self.0);
        state.has_mail = false;
        take(&mut state.contents)
    }

    /// Whether the receiver was woken since it last took the contents.
    pub fn has_mail(&self) -> bool {
        lock(&self.0).has_mail
    }

    /// Ready if there is mail. Otherwise the next sender wakes the current task.
    pub fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = lock(&self.0);
        if state.has_mail {
            return Poll::Ready(());
        }
        if !state.receiver.as_ref().is_some_and(|known| known.will_wake(cx.waker())) {
            state.receiver = Some(cx.waker().clone());
        }
        Poll::Pending
    }
}
