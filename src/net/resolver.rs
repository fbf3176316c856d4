//! DNS resolution. Every connection triggers a new lookup, because a restarted machine may have a new address.
//!
//! A lookup blocks its thread, for many seconds if a name server does not respond. So each name has at most one thread, and all connections
//! to that name share its result. If the lookup is slow or fails, the cached result is used.
//!
//! The error code does not tell a deleted name from an outage: glibc reports that of the last source in `nsswitch.conf`. A deleted name's
//! address may be given to another server, so after any failure the caller must check who answers there.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::lock;

/// How long to wait for a lookup if there is no cached result.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a lookup if there is a cached result.
pub const LATE: Duration = Duration::from_millis(200);

/// The addresses of a name, at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolved {
    pub addrs: Vec<SocketAddr>,
    /// Whether they are from an earlier lookup, because the latest has failed.
    pub is_stale: bool,
}

impl Resolved {
    pub const fn fresh(addrs: Vec<SocketAddr>) -> Self {
        Self { addrs, is_stale: false }
    }

    /// Updates a name's cached result with the result of a lookup.
    pub fn update(cached: &mut Option<Self>, found: &io::Result<Vec<SocketAddr>>) {
        match (found, &mut *cached) {
            (Ok(addrs), _) if !addrs.is_empty() => *cached = Some(Self::fresh(addrs.clone())),
            (_, Some(last)) => last.is_stale = true,
            (_, None) => {}
        }
    }
}

/// Why a server at a [stale](Resolved::is_stale) address is refused.
pub const UNKNOWN_AT_STALE_ADDRESS: &str =
    "its name does not resolve, and the server at its last address is not the one that was last checked";

/// Looks up a `host:port` with the C library, which blocks.
pub fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    name.to_socket_addrs().map(Iterator::collect)
}

/// A resolver with a cache that its clones share.
#[derive(Clone, Debug, Default)]
pub struct Resolver {
    names: Arc<Mutex<HashMap<String, Known>>>,
}

type Found = Result<Vec<SocketAddr>, String>;
/// The channel on which a lookup's result arrives.
type Awaited = watch::Receiver<Option<Found>>;

#[derive(Debug, Default)]
struct Known {
    /// The cached result.
    last: Option<Resolved>,
    /// The lookup in progress.
    awaited: Option<Awaited>,
}

impl Resolver {
    /// The addresses of a `host:port`.
    ///
    /// # Errors
    /// The name does not exist, or the lookup timed out.
    pub async fn look_up(&self, addr: &str) -> io::Result<Resolved> {
        match addr.parse() {
            Ok(number) => Ok(Resolved::fresh(vec![number])),
            Err(_) => self.look_up_by(addr, resolve).await,
        }
    }

    async fn look_up_by(
        &self,
        name: &str,
        ask: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
    ) -> io::Result<Resolved> {
        let mut awaited = self.begin(name, ask)?;
        let limit = if self.last(name).is_some() { LATE } else { LOOKUP_TIMEOUT };
        let found = match timeout(limit, awaited.wait_for(Option::is_some)).await {
            Ok(Ok(found)) => found.clone().unwrap_or_else(|| Ok(Vec::new())),
            Ok(Err(_)) => Err("the name was not looked up".to_owned()),
            Err(_) => Err(format!("the name was not resolved within {} s", LOOKUP_TIMEOUT.as_secs())),
        };
        match (found, self.last(name)) {
            (_, Some(last)) => Ok(last),
            (Ok(_), None) => Err(io::Error::new(io::ErrorKind::NotFound, "the name leads nowhere")),
            (Err(reason), None) => Err(io::Error::other(reason)),
        }
    }

    fn last(&self, name: &str) -> Option<Resolved> {
        lock(&self.names).get(name)?.last.clone()
    }

    /// Starts a lookup thread, unless one is running. Returns the channel for its result.
    fn begin(
        &self,
        name: &str,
        ask: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
    ) -> io::Result<Awaited> {
        let mut all = lock(&self.names);
        let known = all.entry(name.to_owned()).or_default();
        if let Some(awaited) = &known.awaited {
            return Ok(awaited.clone());
        }
        let (tell, awaited) = watch::channel(None);
        let (this, asked) = (self.clone(), name.to_owned());
        let look_up = move || {
            let found = ask(&asked);
            this.ended(&asked, &found);
            tell.send_replace(Some(found.map_err(|error| error.to_string())));
        };
        std::thread::Builder::new().name("pontoon-names".to_owned()).spawn(look_up)?;
        known.awaited = Some(awaited.clone());
        Ok(awaited)
    }

    fn ended(&self, name: &str, found: &io::Result<Vec<SocketAddr>>) {
        let mut all = lock(&self.names);
        let known = all.entry(name.to_owned()).or_default();
        known.awaited = None;
        Resolved::update(&mut known.last, found);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::mpsc;
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn addr(port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], port))
    }

    /// Polls a lookup without yielding to the test's single-threaded runtime, so that its timeout cannot fire.
    fn without_timeout<T>(lookup: impl Future<Output = T>) -> T {
        let mut lookup = pin!(lookup);
        loop {
            match lookup.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(found) => return found,
                Poll::Pending => std::thread::yield_now(),
            }
        }
    }

    #[tokio::test]
    async fn the_last_answer_counts_while_the_next_one_is_late_or_fails() {
        let names = Resolver::default();
        let found = without_timeout(names.look_up_by("n1:1", |_| Ok(vec![addr(1)])));
        assert_eq!(found.unwrap(), Resolved::fresh(vec![addr(1)]));
        let (answer, answered) = mpsc::channel::<()>();
        let slow = move |_: &str| {
            answered.recv().unwrap();
            Ok(vec![addr(2)])
        };
        assert_eq!(names.look_up_by("n1:1", slow).await.unwrap(), Resolved::fresh(vec![addr(1)]));
        // It is asked once at a time: this one waits for the same answer.
        let same = names.look_up_by("n1:1", |_| panic!("one thread is enough"));
        let (found, ()) = without_timeout(async { tokio::join!(same, async { answer.send(()).unwrap() }) });
        assert_eq!(found.unwrap(), Resolved::fresh(vec![addr(2)]));
        let stale = Resolved { addrs: vec![addr(2)], is_stale: true };
        let failing = names.look_up_by("n1:1", |_| Err(io::ErrorKind::NotFound.into()));
        assert_eq!(without_timeout(failing).unwrap(), stale);
        assert_eq!(without_timeout(names.look_up_by("n1:1", |_| Ok(Vec::new()))).unwrap(), stale);
        assert!(!without_timeout(names.look_up_by("n1:1", |_| Ok(vec![addr(2)]))).unwrap().is_stale);
    }

    #[tokio::test]
    async fn a_name_that_leads_nowhere_is_an_error_and_a_number_is_no_name() {
        let names = Resolver::default();
        assert!(without_timeout(names.look_up_by("n1:1", |_| Ok(Vec::new()))).is_err());
        assert!(without_timeout(names.look_up_by("n1:1", |_| Err(io::ErrorKind::NotFound.into()))).is_err());
        assert_eq!(names.look_up("10.0.0.1:7").await.unwrap().addrs, [addr(7)]);
        assert!(names.names.lock().unwrap().values().all(|known| known.awaited.is_none() && known.last.is_none()));
    }
}
