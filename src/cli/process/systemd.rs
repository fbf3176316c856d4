//! Status notifications to systemd (`Type=notify`). They do nothing if systemd did not start the process.

use crate::net::datagram;

/// Reports readiness, which lets `systemctl start` return.
pub fn ready() {
    tell("READY=1\nSTATUS=\n");
}

/// Reports what startup is waiting for, as shown by `systemctl status`.
pub fn starting(reason: &str) {
    tell(&format!("STATUS={}\n", reason.replace('\n', " ")));
}

/// Reports that shutdown has begun.
pub fn stopping() {
    tell("STOPPING=1\n");
}

fn tell(news: &str) {
    if let Some(name) = std::env::var_os("NOTIFY_SOCKET")
        && let Err(error) = datagram::send(&name, news.as_bytes())
    {
        tracing::warn!("cannot notify systemd: {error}");
    }
}
