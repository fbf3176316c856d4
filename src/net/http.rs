//! The HTTP/1.1 server for the admin port and the dashboard: hyper, with limits. Each connection serves one request.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

/// The maximum size of a request head. Browsers send all of a host's cookies to every port.
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// How long to pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub const TEXT: &str = "text/plain; charset=utf-8";

/// A response with a complete body.
pub type HttpAnswer = Response<Full<Bytes>>;

#[derive(Clone, Copy, Debug)]
pub struct HttpLimits {
    /// The maximum number of open connections. A new one evicts the oldest, which is probably idle, since requests are answered at once.
    pub connections_max: usize,
    /// The maximum lifetime of a connection.
    pub exchange_max: Duration,
}

pub fn answer(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> HttpAnswer {
    let mut answer = Response::new(Full::new(body.into()));
    *answer.status_mut() = status;
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    answer
}

/// Serves until it is dropped.
pub async fn serve<F, A>(listener: TcpListener, limits: HttpLimits, answer: F)
where
    F: Fn(Request<Incoming>) -> A + Clone + Send + 'static,
    A: Future<Output = HttpAnswer> + Send + 'static,
{
    let mut http = http1::Builder::new();
    // `nc` and health checks half-close the connection before the response, and read until it closes.
    http.keep_alive(false).half_close(true).title_case_headers(true).max_buf_size(HEAD_BYTES_MAX);
    let mut open: VecDeque<AbortOnDropHandle<_>> = VecDeque::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        open.retain(|exchange| !exchange.is_finished());
        if open.len() >= limits.connections_max {
            open.pop_front();
        }
        let answer = answer.clone();
        let service = service_fn(move |request| {
            let answered = answer(request);
            async { Ok::<_, Infallible>(answered.await) }
        });
        // It does not matter whether the peer waited for the response.
        let exchange = timeout(limits.exchange_max, http.serve_connection(TokioIo::new(stream), service));
        open.push_back(AbortOnDropHandle::new(tokio::spawn(exchange)));
    }
}
