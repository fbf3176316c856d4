//! Stores a backup under a prefix in an S3 or S3-compatible bucket, using four operations: get, put, delete and list.
//!
//! Requests go only to the configured endpoint: redirects are not followed. Their URLs are presigned, so they are never logged or shown.

use std::time::Duration;

use rusty_s3::{S3Action, UrlStyle};
use ureq::Agent;
use ureq::http::{Method, Request, StatusCode};
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};

use super::Place;
use super::aws::AwsSettings;
use crate::backup::BackupError;
use crate::backup::objects::DATA_PREFIXES;
use crate::net::tls::provider;

/// How long a signature is valid. This allows for the store's clock being ahead.
const SIGNED_FOR: Duration = Duration::from_secs(15 * 60);
const CONNECT_MAX: Duration = Duration::from_secs(10);
const ANSWER_MAX: Duration = Duration::from_secs(30);
/// The timeout for transferring one object.
const BODY_MAX: Duration = Duration::from_secs(300);
/// The maximum object size, which fits a segment with the largest possible entry.
const OBJECT_BYTES_MAX: u64 = 2 << 30;
/// The backoff before each retry of a transient failure.
const PAUSES: [Duration; 3] = [Duration::from_millis(100), Duration::from_millis(500), Duration::from_secs(2)];

pub struct S3Bucket {
    bucket: rusty_s3::Bucket,
    /// Empty, or ends with a slash.
    prefix: String,
    settings: AwsSettings,
    agent: Agent,
}

impl S3Bucket {
    /// `place` is `BUCKET` or `BUCKET/PREFIX`.
    pub fn open(place: &str, settings: AwsSettings) -> Result<Self, String> {
        let (name, prefix) = place.trim_end_matches('/').split_once('/').unwrap_or((place.trim_end_matches('/'), ""));
        let is_plain = |part: &str| {
            !matches!(part, "" | "." | "..")
                && part.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.=".contains(&it))
        };
        if !is_plain(name) || !prefix.split_terminator('/').all(is_plain) {
            return Err("it is not s3://BUCKET/PREFIX, of letters, digits and -_.=".to_owned());
        }
        settings.credentials()?;
        let (region, own_endpoint) = (settings.region(), settings.endpoint());
        // Amazon's wildcard certificates do not match a bucket name that contains a dot.
        let style = if own_endpoint.is_some() || name.contains('.') { UrlStyle::Path } else { UrlStyle::VirtualHost };
        let endpoint = own_endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
        let bad = |error: &dyn std::fmt::Display| format!("the endpoint is not like https://HOST:PORT: {error}");
        let endpoint = endpoint.parse().map_err(|error| bad(&error))?;
        let bucket = rusty_s3::Bucket::new(endpoint, style, name.to_owned(), region).map_err(|error| bad(&error))?;
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        Ok(Self { bucket, prefix, agent: agent(&settings)?, settings })
    }

    /// Sends a request with retries. Returns the response body, or `None` if there is no such object. An empty `name` addresses the bucket.
    fn ask(
        &self,
        method: &Method,
        name: &str,
        query: &[(&str, &str)],
        body: &[u8],
    ) -> Result<Option<Vec<u8>>, BackupError> {
        let mut pauses = PAUSES.into_iter();
        loop {
            let (trouble, may_pass) = match self.ask_once(method, name, query, body) {
                Ok((status, body)) if status.is_success() => return Ok(Some(body)),
                Ok((status, body)) => {
                    let body = String::from_utf8_lossy(&body);
                    let code = elements(&body, "Code").next().unwrap_or_default();
                    if status == StatusCode::NOT_FOUND && code == "NoSuchKey" {
                        return Ok(None);
                    }
                    let may_pass = status.is_server_error() || matches!(status.as_u16(), 408 | 429);
                    (format!("the store answers {status} {code:.64}").trim_end().to_owned(), may_pass)
                }
                Err(trouble) => (trouble, true),
            };
            match pauses.next().filter(|_| may_pass) {
                Some(pause) => std::thread::sleep(pause),
                None => return Err(BackupError::Unavailable(format!("{method} /{name}: {trouble}"))),
            }
        }
    }

    fn ask_once(
        &self,
        method: &Method,
        name: &str,
        query: &[(&str, &str)],
        body: &[u8],
    ) -> Result<(StatusCode, Vec<u8>), String> {
        // Reload for each request, because temporary credentials are rotated during a continuous backup.
        let credentials = self.settings.credentials()?;
        let key = if name.is_empty() { String::new() } else { format!("{}{name}", self.prefix) };
        let url = match *method {
            Method::PUT => self.bucket.put_object(Some(&credentials), &key).sign(SIGNED_FOR),
            Method::DELETE => self.bucket.delete_object(Some(&credentials), &key).sign(SIGNED_FOR),
            _ => {
                let mut get = self.bucket.get_object(Some(&credentials), &key);
                query.iter().for_each(|(name, value)| get.query_mut().insert(*name, *value));
                get.sign(SIGNED_FOR)
            }
        };
        let request = Request::builder().method(method).uri(url.as_str());
        let sent = match *method {
            Method::PUT => request.body(body).map(|request| self.agent.run(request)),
            _ => request.body(()).map(|request| self.agent.run(request)),
        };
        let mut answer = sent.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        let body = answer.body_mut().with_config().limit(OBJECT_BYTES_MAX).read_to_vec();
        Ok((answer.status(), body.map_err(|error| error.to_string())?))
    }
}

impl Place for S3Bucket {
    fn get(&self, name: &str) -> Result<Option<Vec<u8>>, BackupError> {
        self.ask(&Method::GET, name, &[], &[])
    }

    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), BackupError> {
        let stored = self.ask(&Method::PUT, name, &[], bytes)?;
        stored
            .map(drop)
            .ok_or_else(|| BackupError::Unavailable(format!("PUT /{name}: the store does not find the place")))
    }

    fn remove(&self, name: &str) -> Result<(), BackupError> {
        self.ask(&Method::DELETE, name, &[], &[]).map(drop)
    }

    fn list(&self) -> Result<Vec<String>, BackupError> {
        let mut names = Vec::new();
        for prefix in DATA_PREFIXES.map(|start| format!("{}{start}", self.prefix)) {
            let mut after = prefix.clone();
            loop {
                let query = [("list-type", "2"), ("prefix", &prefix), ("start-after", &after)];
                let page = self.ask(&Method::GET, "", &query, &[])?.unwrap_or_default();
                let page = String::from_utf8_lossy(&page);
                names
                    .extend(elements(&page, "Key").filter_map(|key| key.strip_prefix(&self.prefix)).map(str::to_owned));
                match (elements(&page, "IsTruncated").next(), elements(&page, "Key").last()) {
                    (Some("false"), _) => break,
                    (Some("true"), Some(last)) if *last > *after => after = last.to_owned(),
                    _ => {
                        return Err(BackupError::Unavailable(
                            "the store's list of objects is not understood".to_owned(),
                        ));
                    }
                }
            }
        }
        Ok(names)
    }

    fn claim(&self) -> Result<(), BackupError> {
        Ok(())
    }
}

fn agent(settings: &AwsSettings) -> Result<Agent, String> {
    let mut tls = TlsConfig::builder().unversioned_rustls_crypto_provider(provider());
    if let Some(path) = settings.ca_bundle() {
        let pem = std::fs::read(&path).map_err(|error| format!("{path}: {error}"))?;
        let certificate = |item| if let Ok(PemItem::Certificate(it)) = item { Some(it) } else { None };
        let roots: Vec<_> = parse_pem(&pem).filter_map(certificate).collect();
        if roots.is_empty() {
            return Err(format!("{path}: it has no certificate"));
        }
        tls = tls.root_certs(RootCerts::new_with_certs(&roots));
    }
    let config = Agent::config_builder().tls_config(tls.build()).http_status_as_error(false).max_redirects(0);
    let config = config.timeout_resolve(Some(CONNECT_MAX)).timeout_connect(Some(CONNECT_MAX));
    let config = config.timeout_send_request(Some(BODY_MAX)).timeout_recv_response(Some(ANSWER_MAX));
    Ok(config.timeout_send_body(Some(BODY_MAX)).timeout_recv_body(Some(BODY_MAX)).build().into())
}

/// The text of each element with this name. No more XML parsing is needed, because no object name contains a character that is escaped.
fn elements<'a>(xml: &'a str, name: &str) -> impl Iterator<Item = &'a str> {
    xml.split('<').filter_map(move |piece| piece.strip_prefix(name)?.strip_prefix('>'))
}
