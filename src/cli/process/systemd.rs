//! Status notifications to systemd (`Type=notify`). They do nothing if systemd did not start the process.

use sd_notify::NotifyState;

/// Reports readiness, which lets `systemctl start` return.
pub fn ready() {
    tell(&[NotifyState::Ready, NotifyState::Status("")]);
}

/// Reports what startup is waiting for, as shown by `systemctl status`.
pub fn starting(reason: &str) {
    tell(&[NotifyState::Status(reason)]);
}

/// Reports that shutdown has begun.
pub fn stopping() {
    tell(&[NotifyState::Stopping]);
}

fn tell(news: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(news) {
        tracing::warn!("cannot notify systemd: {error}");
    }
}
