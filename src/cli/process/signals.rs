//! Signal handling for servers, which stop only on Ctrl-C or SIGTERM.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use tokio::signal::unix::{SignalKind, signal};

/// Signals to ignore: by default they would kill or suspend a server for reasons that do not concern its clients.
const HARMLESS: [libc::c_int; 3] = [
    // The terminal was closed, or a reload was requested. `shards.toml` is watched anyway.
    libc::SIGHUP,
    // The process wrote to its terminal from the background.
    libc::SIGTTOU,
    // A file reached the size limit. The write then fails, and the caller handles the error.
    libc::SIGXFSZ,
];

pub fn ignore_harmless() {
    for number in HARMLESS {
        // SAFETY: no handler is installed, the signal is ignored.
        unsafe { libc::signal(number, libc::SIG_IGN) };
    }
}

/// Whether [`stop`] has taken over. Tokio still calls the handler that it replaces.
static IS_AWAITED: AtomicBool = AtomicBool::new(false);

/// The kernel discards the signals for which a container's first process has no handler. This lets Ctrl-C and SIGTERM end
/// that process like any other.
pub fn stop_first_process_by_default() {
    extern "C" fn exit_unless_awaited(number: libc::c_int) {
        if !IS_AWAITED.load(Relaxed) {
            // SAFETY: `_exit` may be called in a signal handler.
            unsafe { libc::_exit(128 + number) }
        }
    }
    if std::process::id() == 1 {
        for number in [libc::SIGINT, libc::SIGTERM] {
            // SAFETY: the handler only reads an atomic and exits.
            unsafe { libc::signal(number, exit_unless_awaited as *const () as libc::sighandler_t) };
        }
    }
}

/// Waits for Ctrl-C or SIGTERM.
pub async fn stop() {
    let terminate = signal(SignalKind::terminate());
    IS_AWAITED.store(true, Relaxed);
    match terminate {
        Ok(mut terminate) => {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = tokio::signal::ctrl_c() => {}
            }
        }
        Err(_) => drop(tokio::signal::ctrl_c().await),
    }
}

/// Starts to listen for SIGHUP, and returns a future that waits for it. It never ends if the signal is ignored, as under `nohup`.
pub fn hangup() -> impl Future<Output = ()> {
    // SAFETY: a zeroed `sigaction` is valid, and without a new action the call only reads the current one.
    let is_ignored = unsafe {
        let mut current: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGHUP, std::ptr::null(), &raw mut current) == 0 && current.sa_sigaction == libc::SIG_IGN
    };
    let listener = if is_ignored { None } else { signal(SignalKind::hangup()).ok() };
    async move {
        match listener {
            Some(mut listener) => drop(listener.recv().await),
            None => std::future::pending().await,
        }
    }
}
