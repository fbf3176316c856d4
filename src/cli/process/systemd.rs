//! What a process tells the systemd that started it (`Type=notify`). Started otherwise, it tells nobody.

use sd_notify::NotifyState;

/// Its start is over: `systemctl start` returns.
pub fn ready() {
    tell(&[NotifyState::Ready, NotifyState::Status("")]);
}

/// What its start waits for, for `systemctl status`.
pub fn starting(reason: &str) {
    tell(&[NotifyState::Status(reason)]);
}

/// It has begun to end.
pub fn stopping() {
    tell(&[NotifyState::Stopping]);
}

fn tell(news: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(news) {
        tracing::warn!("systemd cannot be told how this process is: {error}");
    }
}
