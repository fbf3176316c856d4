//! Lets an engine end a search that runs on a fork.
//!
//! A fork keeps replaced data alive. So the engine stops the search once its proxy cannot be waiting any more, or
//! sooner if the container is nearly full.

use std::cell::RefCell;
use std::sync::{Arc, OnceLock};

use crate::protocol::search::SearchResult;

thread_local! {
    static WATCHED: RefCell<Option<SearchStop>> = const { RefCell::new(None) };
}

/// Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct SearchStop(Arc<OnceLock<&'static str>>);

impl SearchStop {
    /// Makes the search fail with this error at its next document.
    pub fn stop(&self, error: &'static str) {
        self.0.get_or_init(|| error);
    }

    /// Sets or removes what may stop the search on this thread.
    pub fn watch(stop: Option<Self>) {
        WATCHED.set(stop);
    }

    #[inline]
    pub(super) fn check() -> SearchResult {
        WATCHED.with_borrow(|stop| stop.as_ref()?.0.get().copied()).map_or(Ok(()), |error| Err(error.into()))
    }
}
