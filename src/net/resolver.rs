//! DNS resolution. Every connection triggers a new lookup, because a restarted machine may have a new address.
//!
//! A lookup blocks its thread, for many seconds if a name server does not respond. So each name has at most one thread, and all connections
//! to that name share its result. If the lookup is slow or fails, the cached result is used, as [`Fallback`] allows.

use std::collections::HashMap;
use std::ffi::CStr;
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

/// When the last address of a name may stand in for a failed lookup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fallback {
    /// For Pontoon's nodes, whose handshake proves that the right process is at the address.
    #[default]
    Always,
    /// For other servers. Once a name is deleted, its address may be given to another server.
    WhileNameExists,
}

impl Fallback {
    /// Whether the last address must be forgotten after this result of [`resolve`].
    pub fn forgets(self, found: &io::Result<Vec<SocketAddr>>) -> bool {
        self == Self::WhileNameExists
            && found.as_ref().map_or_else(|error| error.kind() == io::ErrorKind::NotFound, Vec::is_empty)
    }
}

/// Looks up a `host:port` with the C library, which blocks.
///
/// # Errors
/// `NotFound` if the name does not exist or has no address. Other errors may be temporary.
pub fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    name.to_socket_addrs().map(Iterator::collect).map_err(|error| {
        // The standard library keeps only the text of the error code.
        let text = error.to_string();
        let is_meant = |code| {
            // SAFETY: the function returns a static string that ends with a NUL.
            let meaning = unsafe { CStr::from_ptr(libc::gai_strerror(code)) };
            text.ends_with(&*meaning.to_string_lossy())
        };
        let is_unknown = [libc::EAI_NONAME, libc::EAI_NODATA].into_iter().any(is_meant);
        if is_unknown { io::Error::new(io::ErrorKind::NotFound, text) } else { error }
    })
}

/// A resolver with a cache that its clones share.
#[derive(Clone, Debug, Default)]
pub struct Resolver {
    names: Arc<Mutex<HashMap<String, Known>>>,
    fallback: Fallback,
}

type Found = Result<Vec<SocketAddr>, String>;
/// The channel on which a lookup's result arrives.
type Awaited = watch::Receiver<Option<Found>>;

#[derive(Debug, Default)]
struct Known {
    /// The cached result.
    last: Option<Vec<SocketAddr>>,
    /// The lookup in progress.
    awaited: Option<Awaited>,
}

impl Resolver {
    pub fn new(fallback: Fallback) -> Self {
        Self { names: Arc::default(), fallback }
    }

    /// The addresses of a `host:port`, at least one.
    ///
    /// # Errors
    /// The name does not exist, or the lookup timed out.
    pub async fn look_up(&self, addr: &str) -> io::Result<Vec<SocketAddr>> {
        match addr.parse() {
            Ok(number) => Ok(vec![number]),
            Err(_) => self.look_up_by(addr, resolve).await,
        }
    }

    async fn look_up_by(
        &self,
        name: &str,
        ask: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let mut awaited = self.begin(name, ask)?;
        let limit = if self.last(name).is_some() { LATE } else { LOOKUP_TIMEOUT };
        let found = match timeout(limit, awaited.wait_for(Option::is_some)).await {
            Ok(Ok(found)) => found.clone().unwrap_or_else(|| Ok(Vec::new())),
            Ok(Err(_)) => Err("the name was not looked up".to_owned()),
            Err(_) => Err(format!("the name was not resolved within {} s", LOOKUP_TIMEOUT.as_secs())),
        };
        match (found, self.last(name)) {
            (Ok(found), _) if !found.is_empty() => Ok(found),
            (_, Some(last)) => Ok(last),
            (Ok(_), None) => Err(io::Error::new(io::ErrorKind::NotFound, "the name leads nowhere")),
            (Err(reason), None) => Err(io::Error::other(reason)),
        }
    }

    fn last(&self, name: &str) -> Option<Vec<SocketAddr>> {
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
        match found {
            Ok(found) if !found.is_empty() => known.last = Some(found.clone()),
            _ if self.fallback.forgets(found) => known.last = None,
            _ => {}
        }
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
        assert_eq!(found.unwrap(), [addr(1)]);
        let (answer, answered) = mpsc::channel::<()>();
        let slow = move |_: &str| {
            answered.recv().unwrap();
            Ok(vec![addr(2)])
        };
        assert_eq!(names.look_up_by("n1:1", slow).await.unwrap(), [addr(1)]);
        // It is asked once at a time: this one waits for the same answer.
        let same = names.look_up_by("n1:1", |_| panic!("one thread is enough"));
        let (found, ()) = without_timeout(async { tokio::join!(same, async { answer.send(()).unwrap() }) });
        assert_eq!(found.unwrap(), [addr(2)]);
        let failing = names.look_up_by("n1:1", |_| Err(io::ErrorKind::NotFound.into()));
        assert_eq!(without_timeout(failing).unwrap(), [addr(2)]);
        assert_eq!(without_timeout(names.look_up_by("n1:1", |_| Ok(Vec::new()))).unwrap(), [addr(2)]);
    }

    #[tokio::test]
    async fn a_name_that_leads_nowhere_is_an_error_and_a_number_is_no_name() {
        let names = Resolver::default();
        assert!(without_timeout(names.look_up_by("n1:1", |_| Ok(Vec::new()))).is_err());
        assert!(without_timeout(names.look_up_by("n1:1", |_| Err(io::ErrorKind::NotFound.into()))).is_err());
        assert_eq!(names.look_up("10.0.0.1:7").await.unwrap(), [addr(7)]);
        assert!(names.names.lock().unwrap().values().all(|known| known.awaited.is_none() && known.last.is_none()));
    }

    #[tokio::test]
    async fn the_address_of_a_deleted_name_is_not_used_for_other_servers() {
        let names = Resolver::new(Fallback::WhileNameExists);
        let fails = |kind: io::ErrorKind| without_timeout(names.look_up_by("s:1", move |_| Err(kind.into())));
        without_timeout(names.look_up_by("s:1", |_| Ok(vec![addr(1)]))).unwrap();
        assert_eq!(fails(io::ErrorKind::TimedOut).unwrap(), [addr(1)]);
        assert!(fails(io::ErrorKind::NotFound).is_err());
        assert!(fails(io::ErrorKind::TimedOut).is_err(), "the address stays forgotten");
    }

    #[test]
    fn a_name_that_cannot_exist_is_not_found() {
        // The C library refuses an empty name without asking a name server.
        assert_eq!(resolve(":1").unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
