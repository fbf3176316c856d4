//! The monitoring endpoints: `/metrics`, `/healthz` and `/readyz`.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hyper::header::{ALLOW, HeaderValue};
use hyper::{Method, StatusCode};
use tokio::net::TcpListener;

use crate::net::http::{self, HttpAnswer, HttpLimits};

/// The number of log lines that a process has dropped. The log writer increments it, and the metrics endpoint reports it.
#[derive(Clone, Debug, Default)]
pub struct LostLines(Arc<AtomicU64>);

impl LostLines {
    pub fn add(&self, lines: u64) {
        self.0.fetch_add(lines, Ordering::Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The name and help text of the metric for dropped log lines.
pub const LOST_LINES: (&str, &str) = ("log_lines_lost", "Log lines that could not be written");

pub type Refreshing<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

/// The data behind a process's monitoring endpoints.
pub trait MetricsSource: Send + Sync + 'static {
    /// All metrics, as Prometheus text.
    fn metrics(&self) -> String;
    /// Why the process cannot serve now, or `None` if it is ready.
    fn not_ready(&self) -> Option<String>;
    /// Runs before [`Self::metrics`], for a process that collects them on demand.
    fn refresh_metrics(&self) -> Refreshing<'_> {
        Box::pin(async {})
    }
    /// Likewise before [`Self::not_ready`].
    fn refresh_readiness(&self) -> Refreshing<'_> {
        Box::pin(async {})
    }
}

const LIMITS: HttpLimits = HttpLimits { connections_max: 32, exchange_max: Duration::from_secs(5) };
pub const METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Serves the endpoints until the future is dropped.
pub async fn serve(listener: TcpListener, process: Arc<dyn MetricsSource>) {
    serve_with_limits(listener, LIMITS, process).await;
}

async fn serve_with_limits(listener: TcpListener, limits: HttpLimits, process: Arc<dyn MetricsSource>) {
    let answer = move |request: hyper::Request<_>| {
        let (head, process) = (request.into_parts().0, Arc::clone(&process));
        async move { answer(&head.method, head.uri.path(), &*process).await }
    };
    http::serve(listener, limits, answer).await;
}

async fn answer(method: &Method, path: &str, process: &dyn MetricsSource) -> HttpAnswer {
    let plain = |status, text: &str| http::answer(status, "text/plain", format!("{text}\n"));
    // HAProxy checks with OPTIONS by default, so that method gets the same status as GET.
    match path.trim_end_matches('/') {
        _ if !matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS) => {
            let mut refusal = plain(StatusCode::METHOD_NOT_ALLOWED, "only GET, HEAD and OPTIONS");
            refusal.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD, OPTIONS"));
            refusal
        }
        "/metrics" => {
            process.refresh_metrics().await;
            http::answer(StatusCode::OK, METRICS, process.metrics())
        }
        "/healthz" => plain(StatusCode::OK, "alive"),
        "/readyz" => {
            process.refresh_readiness().await;
            match process.not_ready() {
                None => plain(StatusCode::OK, "ready"),
                Some(reason) => plain(StatusCode::SERVICE_UNAVAILABLE, &reason),
            }
        }
        _ => plain(StatusCode::NOT_FOUND, "try /metrics, /healthz or /readyz"),
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio::time::timeout;

    use super::*;

    struct Process(Option<&'static str>);

    impl MetricsSource for Process {
        fn metrics(&self) -> String {
            "answer 42\n".to_owned()
        }

        fn not_ready(&self) -> Option<String> {
            self.0.map(str::to_owned)
        }
    }

    async fn serving(process: Process) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        // No connection expires during a test, so expiry cannot be what closes one or frees its place.
        let limits = HttpLimits { exchange_max: Duration::from_secs(3600), ..LIMITS };
        tokio::spawn(serve_with_limits(listener, limits, Arc::new(process)));
        address
    }

    /// Sends a request the way `nc` does.
    async fn ask(address: SocketAddr, line: &str) -> String {
        let mut asking = TcpStream::connect(address).await.unwrap();
        asking.write_all(format!("{line}\r\n\r\n").as_bytes()).await.unwrap();
        asking.shutdown().await.unwrap();
        let mut answer = String::new();
        timeout(Duration::from_secs(30), asking.read_to_string(&mut answer)).await.expect("it is closed").unwrap();
        answer
    }

    #[tokio::test]
    async fn who_asks_does_not_wait_behind_those_who_ask_nothing() {
        let (address, mut idle) = (serving(Process(None)).await, Vec::new());
        for _ in 0..LIMITS.connections_max * 2 {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
        assert!(ask(address, "GET /healthz HTTP/1.1").await.ends_with("alive\n"));
    }

    #[tokio::test]
    async fn each_path_and_method_has_its_answer() {
        let (ready, waiting) = (serving(Process(None)).await, serving(Process(Some("a shard has no leader"))).await);
        for (line, status) in [
            ("GET /healthz HTTP/1.1", "HTTP/1.1 200 OK"),
            ("GET /readyz?x=1 HTTP/1.0", "HTTP/1.0 200 OK"),
            ("OPTIONS /readyz HTTP/1.0", "HTTP/1.0 200 OK"),
            ("HEAD /healthz/ HTTP/1.0", "HTTP/1.0 200 OK"),
            ("GET http://proxy/readyz/?x HTTP/1.1", "HTTP/1.1 200 OK"),
            ("OPTIONS / HTTP/1.0", "HTTP/1.0 404 Not Found"),
            ("GET /nope HTTP/1.1", "HTTP/1.1 404 Not Found"),
            ("POST /metrics HTTP/1.1", "HTTP/1.1 405 Method Not Allowed"),
            ("PING", "HTTP/1.1 400 Bad Request"),
        ] {
            assert_eq!(ask(ready, line).await.lines().next(), Some(status), "{line}");
        }
        assert!(ask(ready, "GET /metrics HTTP/1.1").await.ends_with("\r\n\r\nanswer 42\n"));
        let head = ask(ready, "HEAD /metrics HTTP/1.1").await;
        assert!(head.contains("Content-Length: 10\r\n") && head.ends_with("\r\n\r\n"), "{head}");
        for method in ["OPTIONS", "HEAD"] {
            assert!(ask(waiting, &format!("{method} /readyz/ HTTP/1.0")).await.starts_with("HTTP/1.0 503"));
        }
        let refused = ask(waiting, "GET /readyz HTTP/1.1").await;
        assert!(refused.starts_with("HTTP/1.1 503") && refused.ends_with("a shard has no leader\n"));
    }
}
