//! Lets any thread ask the process's main task to exit with an error.

use tokio::sync::SetOnce;

#[derive(Debug, Default)]
pub struct ExitRequest(SetOnce<String>);

impl ExitRequest {
    /// Only the first reason is kept.
    pub fn make(&self, reason: String) {
        _ = self.0.set(reason);
    }

    pub fn is_made(&self) -> bool {
        self.0.initialized()
    }

    /// Waits for the request, and returns its reason.
    pub async fn wait(&self) -> &str {
        self.0.wait().await
    }
}
