//! A value that one task computes whenever any thread asks for it. Concurrent requests share one computation.

use std::sync::Arc;

use tokio::sync::{Notify, watch};

#[derive(Debug, Default)]
pub struct OnDemand<T> {
    wanted: Notify,
    latest: watch::Sender<Arc<T>>,
}

impl<T> OnDemand<T> {
    pub fn latest(&self) -> Arc<T> {
        Arc::clone(&self.latest.borrow())
    }

    /// Waits until the value has been computed again.
    pub async fn refresh(&self) {
        let mut latest = self.latest.subscribe();
        self.wanted.notify_one();
        latest.changed().await.expect("the sender is borrowed");
    }

    /// Waits for a request, which [`Self::provide`] answers.
    pub async fn wanted(&self) {
        self.wanted.notified().await;
    }

    pub fn provide(&self, value: T) {
        self.latest.send_replace(Arc::new(value));
    }
}
