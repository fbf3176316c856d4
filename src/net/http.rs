//! Serving HTTP/1.1, for the admin port and the page: hyper speaks it, and here are the limits. One request a connection.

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

/// The longest head of a request. Browsers send all cookies of a host, whatever its port.
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// How long no connection is accepted after accepting one failed.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The type of plain text.
pub const TEXT: &str = "text/plain; charset=utf-8";

/// An answer with all its body.
pub type HttpAnswer = Response<Full<Bytes>>;

/// What a server spends on those who come.
#[derive(Clone, Copy, Debug)]
pub struct HttpLimits {
    /// Connections that are open at a time. One more ends the oldest, most likely one that asks nothing: who asks is answered at once.
    pub connections_max: usize,
    /// How long one connection may take.
    pub exchange_max: Duration,
}

/// An answer of this type.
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
    // As `nc` and health checks need it: they shut their half before the answer, and read to the end.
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
        // Whether the other end waited for the answer is its own affair.
        let exchange = timeout(limits.exchange_max, http.serve_connection(TokioIo::new(stream), service));
        open.push_back(AbortOnDropHandle::new(tokio::spawn(exchange)));
    }
}
