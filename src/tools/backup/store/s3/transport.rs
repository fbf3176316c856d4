//! Sends HTTP requests, for `object_store` and for the services that issue credentials. It never follows a redirect.
//!
//! The library gets only complete, successful responses. Anything else becomes a [`Failure`] here, while the headers are still at hand.

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt;
use hyper_util::client::proxy::matcher::Matcher;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use reqwest::header::{AUTHORIZATION, CONTENT_LENGTH, ETAG, HeaderValue};
use reqwest::{Client, Method, Url, redirect};
use tokio::time::timeout;

use super::failure::{Failure, Remedy, causes, element};
use super::settings::AwsSettings;
use crate::net::tls::client_config;

const CONNECT_MAX: Duration = Duration::from_secs(10);
/// A metadata service is on the same machine or absent.
const LOCAL_CONNECT_MAX: Duration = Duration::from_secs(1);
/// The timeout for a response to start, and for each further piece of it.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// An upload gets additional time, as if it ran at this speed.
const UPLOAD_BYTES_PER_SECOND_MIN: u64 = 16 << 10;
const UPLOAD_MAX: Duration = Duration::from_secs(600);
/// S3 closes a connection that has been idle for about 20 seconds.
const IDLE_MAX: Duration = Duration::from_secs(15);
/// The maximum object size, which fits a segment with the largest possible entry.
const OBJECT_BYTES_MAX: usize = 2 << 30;
/// This much of an unfinished response counts as progress. A slower trickle is no better than silence.
const PROGRESS_BYTES: usize = 64 << 10;

/// Marks a page of a listing that is not the last. The library goes by the continuation token alone, which some stores omit.
#[derive(Clone, Copy)]
pub struct Truncated;

#[derive(Clone)]
pub struct Transport {
    client: Client,
    /// The rules by which the client chooses a web proxy, so that errors can name it. `None` if all connections are direct.
    proxies: Option<Arc<Matcher>>,
    response_bytes_max: usize,
    progress: Arc<AtomicU64>,
}

impl Transport {
    /// A transport for the store and the token service, through the web proxy if there is one.
    pub fn new(settings: &AwsSettings, bucket: &str, url: &Url) -> Result<Self, String> {
        // The client would ignore such a variable, and connect directly.
        for name in ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"] {
            if settings.environment.get(name).is_some_and(|url| Matcher::builder().all(url).build_strict().is_err()) {
                return Err(format!(
                    "{name} is not like http://HOST:PORT or http://USER:PASSWORD@HOST:PORT, percent-encoded"
                ));
            }
        }
        let mut builder = Client::builder().connect_timeout(CONNECT_MAX);
        // Names under `localhost` are loopback (RFC 6761), which not every resolver knows.
        let loopback = [SocketAddr::from((Ipv4Addr::LOCALHOST, 0)), SocketAddr::from((Ipv6Addr::LOCALHOST, 0))];
        if let Some(host) = url.domain().filter(|host| *host == "localhost" || host.ends_with(".localhost")) {
            builder =
                builder.resolve_to_addrs(host, &loopback).resolve_to_addrs(&format!("{bucket}.{host}"), &loopback);
        }
        Self::build(builder, settings, Some(Arc::new(Matcher::from_env())))
    }

    /// A transport for metadata services. A web proxy would answer with the credentials of its own machine.
    pub fn local(settings: &AwsSettings) -> Result<Self, String> {
        Self::build(Client::builder().no_proxy().connect_timeout(LOCAL_CONNECT_MAX), settings, None)
    }

    fn build(
        builder: reqwest::ClientBuilder,
        settings: &AwsSettings,
        proxies: Option<Arc<Matcher>>,
    ) -> Result<Self, String> {
        let builder = builder.tls_backend_preconfigured(tls_config(settings)?).redirect(redirect::Policy::none());
        let builder = builder.user_agent(concat!("pontoon/", env!("CARGO_PKG_VERSION"))).pool_idle_timeout(IDLE_MAX);
        let client = builder.build().map_err(|error| error.to_string())?;
        Ok(Self { client, proxies, response_bytes_max: OBJECT_BYTES_MAX, progress: Arc::default() })
    }

    /// A transport over the same connections that refuses longer responses.
    pub fn limited_to(&self, response_bytes_max: usize) -> Self {
        Self { response_bytes_max, ..self.clone() }
    }

    /// The number of successful responses, and of large parts of responses.
    pub fn progress(&self) -> u64 {
        self.progress.load(Relaxed)
    }

    /// Returns the body of a successful response. `server` names the other side in errors, which never quote `secret`.
    pub async fn send(&self, server: &str, request: HttpRequest, secret: &str) -> Result<Vec<u8>, Failure> {
        self.exchange(server, request, secret).await.map(|(body, _)| body)
    }

    /// The same, with the response's `ETag`. A weak one, from a gateway that compresses, would match no condition.
    async fn exchange(
        &self,
        server: &str,
        request: HttpRequest,
        secret: &str,
    ) -> Result<(Vec<u8>, Option<HeaderValue>), Failure> {
        let url = Url::parse(&request.uri().to_string()).map_err(|error| Failure::fatal(error.to_string()))?;
        let proxy = self.proxies.as_ref().and_then(|proxies| proxies.intercept(request.uri()));
        let via = proxy.map_or_else(String::new, |proxy| format!(" through the web proxy {}", proxy.uri()));
        let origin = url.origin().ascii_serialization();
        let lost = |reason: &str| Failure::new(Remedy::Retry, format!("{server} at {origin}{via}: {reason}"));
        let broken = |error: HttpError| match causes(&error).last().map(ToString::to_string).unwrap_or_default() {
            reason if reason.contains("certificate") => {
                Failure::fatal(lost(&format!("{reason}; to trust a private CA, name its file in AWS_CA_BUNDLE")).text)
            }
            reason => lost(&reason),
        };
        let sent = ["x-amz-security-token", "x-aws-ec2-metadata-token", AUTHORIZATION.as_str()]
            .map(|name| request.headers().get(name).cloned());
        let upload = Duration::from_secs(request.body().content_length() as u64 / UPLOAD_BYTES_PER_SECOND_MIN);
        let response = timeout(SILENCE_MAX + upload.min(UPLOAD_MAX), self.client.call(request)).await;
        let (head, body) = response.map_err(|_| lost("no response in time"))?.map_err(broken)?.into_parts();
        let (mut pieces, mut body) = (body.bytes_stream(), Vec::new());
        while let Some(piece) = timeout(SILENCE_MAX, pieces.next()).await.map_err(|_| lost("the response stalled"))? {
            let parts_before = body.len() / PROGRESS_BYTES;
            body.extend_from_slice(&piece.map_err(broken)?);
            self.progress.fetch_add((body.len() / PROGRESS_BYTES - parts_before) as u64, Relaxed);
            if body.len() > self.response_bytes_max {
                return Err(Failure::fatal(lost("the response is too large").text));
            }
        }
        // A store that has already sent its status reports an error in the body. No object of a backup starts like XML.
        let is_error = body.starts_with(b"<") && memchr::memmem::find(&body, b"<Error>").is_some();
        if head.status.is_success() && !is_error {
            self.progress.fetch_add(1, Relaxed);
            let is_strong = |tag: &&HeaderValue| tag.to_str().is_ok_and(|tag| !tag.starts_with("W/"));
            return Ok((body, head.headers.get(ETAG).filter(is_strong).cloned()));
        }
        let secrets: Vec<&str> = sent.iter().flatten().filter_map(|it| it.to_str().ok()).chain([secret]).collect();
        Err(Failure::of_response(&format!("{server}{via}"), head.status, &head.headers, &body, &secrets))
    }

    async fn send_to_store(&self, request: HttpRequest) -> Result<HttpResponse, Failure> {
        let is_listing = request.method() == Method::GET && request.uri().query().is_some();
        let (body, tag) = self.exchange("the store", request, "").await?;
        if is_listing {
            return listing(&body);
        }
        // The library requires these two headers, which a gateway may drop.
        let length = HeaderValue::from(body.len());
        let mut response = HttpResponse::new(body.into());
        response.headers_mut().extend([(CONTENT_LENGTH, length), (ETAG, tag.unwrap_or(HeaderValue::from_static("")))]);
        Ok(response)
    }
}

/// Prepares a page of a listing for the library, which takes any XML for an empty page, and requires elements that a backup does not use.
fn listing(body: &[u8]) -> Result<HttpResponse, Failure> {
    let mut page = String::from_utf8_lossy(body).into_owned();
    if !page.contains("<ListBucketResult") {
        return Err(Failure::fatal("the response is no list of objects: check that AWS_ENDPOINT_URL is the S3 port"));
    }
    for (name, value) in [("Size", "0"), ("LastModified", "1970-01-01T00:00:00Z")] {
        if element(&page, name).is_none() {
            page = page.replace("</Key>", &format!("</Key><{name}>{value}</{name}>"));
        }
    }
    let is_truncated = element(&page, "IsTruncated").is_some_and(|it| it.eq_ignore_ascii_case("true"));
    let mut response = HttpResponse::new(page.into());
    if is_truncated {
        response.extensions_mut().insert(Truncated);
    }
    Ok(response)
}

fn tls_config(settings: &AwsSettings) -> Result<rustls::ClientConfig, String> {
    let Some(path) = settings.find("AWS_CA_BUNDLE", "ca_bundle") else {
        return client_config(None).map_err(|error| error.to_string());
    };
    let path = settings.environment.path(path);
    let wrong = |error: &dyn fmt::Display| format!("the CA bundle {path}: {error}");
    let pem = std::fs::read(&path).map_err(|error| wrong(&error))?;
    let pem = crate::storage::text_file::decode(&pem).map_err(|reason| wrong(&reason))?;
    client_config(Some(&pem)).map_err(|_| wrong(&"it has no certificate in PEM form"))
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.send_to_store(request).await.map_err(|failure| HttpError::new(HttpErrorKind::Unknown, failure))
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

/// Shows no field: they hold the environment.
impl fmt::Debug for Transport {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.debug_struct("Transport").finish_non_exhaustive()
    }
}
