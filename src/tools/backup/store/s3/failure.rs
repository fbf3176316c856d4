//! Classifies a failed request by what to do next, and words it with the server's own code and message.

use quick_xml::Reader;
use quick_xml::escape::unescape;
use quick_xml::events::Event;
use reqwest::header::{HeaderMap, LOCATION};
use reqwest::{StatusCode, Url};

use super::settings::is_region;

/// How much of a server's message is shown.
const MESSAGE_CHARS_MAX: usize = 400;
/// Shorter secrets are placeholders. Hiding them would garble messages.
const SECRET_BYTES_MIN: usize = 7;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    Retry,
    /// Fetch the credentials again, then retry.
    Reauthenticate,
    /// The store wants the bucket's name in the host name.
    UseVirtualHost,
    /// The store rejects the form of the request. For an upload, the cause may be a checksum that it needs or does not know.
    ChangeRequest,
    /// The object does not exist.
    TreatAsAbsent,
    /// The condition of a write does not hold.
    Reread,
    GiveUp,
}

#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub struct Failure {
    pub remedy: Remedy,
    pub text: String,
    /// The bucket's region, if the store named it.
    pub region: Option<String>,
}

impl Failure {
    pub fn new(remedy: Remedy, text: impl Into<String>) -> Self {
        Self { remedy, text: text.into(), region: None }
    }

    pub fn fatal(text: impl Into<String>) -> Self {
        Self::new(Remedy::GiveUp, text)
    }

    /// `secrets` are those of the request, which a server may quote.
    pub fn of_response(server: &str, status: StatusCode, headers: &HeaderMap, body: &[u8], secrets: &[&str]) -> Self {
        let body = String::from_utf8_lossy(body);
        let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let code = element(&body, "Code").unwrap_or_default();
        let mut text = format!("{server} answers {status} {code:.64}").trim_end().to_owned();
        let plain = || Some(body.to_string()).filter(|body| !body.contains('<'));
        let mut message =
            element(&body, "Message").or_else(|| element(&body, "title")).or_else(plain).unwrap_or_default();
        for secret in secrets.iter().filter(|secret| secret.len() >= SECRET_BYTES_MIN) {
            message = message.replace(secret, "(hidden)");
        }
        let words = message.split(|it: char| it.is_whitespace() || it.is_control()).filter(|word| !word.is_empty());
        let message = words.collect::<Vec<_>>().join(" ");
        if !message.is_empty() {
            text = format!("{text}: {message:.MESSAGE_CHARS_MAX$}");
        }
        if status.is_redirection() {
            let target = header(LOCATION.as_str()).and_then(|url| Url::parse(url).ok());
            let target = target.map(|url| url.origin().ascii_serialization()).or_else(|| element(&body, "Endpoint"));
            let target =
                target.map_or_else(String::new, |target| format!(" to {:.200}", target.escape_debug().to_string()));
            text = format!("{text} (the redirect{target} is not followed: check AWS_ENDPOINT_URL and AWS_REGION)");
        }
        let region = header("x-amz-bucket-region").map(str::to_owned).or_else(|| element(&body, "Region"));
        let expected = || Some(message.split_once("expecting '")?.1.split_once('\'')?.0.to_owned());
        let region = region.or_else(|| expected().filter(|_| message.contains("region")));
        Self { remedy: remedy(status, &code), text, region: region.filter(|region| is_region(region)) }
    }

    /// Finds the transport's failure in an error of the library, whose own text has URLs but neither headers nor causes.
    pub fn of_library(error: &object_store::Error) -> Self {
        let own = causes(error).find_map(|cause| cause.downcast_ref::<Self>());
        own.cloned().unwrap_or_else(|| Self::fatal(format!("the store's response is not understood: {error}")))
    }
}

fn remedy(status: StatusCode, code: &str) -> Remedy {
    match (status.as_u16(), code) {
        // Any other 404 may come from a missing bucket or from a web proxy.
        (404, "NoSuchKey") => Remedy::TreatAsAbsent,
        (_, "ExpiredToken" | "ExpiredTokenException" | "TokenRefreshRequired" | "InvalidToken" | "RequestExpired")
        | (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch") => Remedy::Reauthenticate,
        (_, "SecondLevelDomainForbidden" | "PathStyleDomainForbidden" | "VirtualHostDomainRequired")
        | (_, "InvalidPathAccess") => Remedy::UseVirtualHost,
        (
            _,
            "RequestTimeout" | "RequestTimeoutException" | "IncompleteBody" | "BadDigest" | "XAmzContentSHA256Mismatch",
        )
        | (_, "SlowDown" | "RequestLimitExceeded" | "InternalError" | "ServiceUnavailable" | "IDPCommunicationError")
        | (_, "OperationAborted" | "ConditionalRequestConflict" | "PriorRequestNotComplete") => Remedy::Retry,
        _ if code.contains("Throttl") => Remedy::Retry,
        (412, _) => Remedy::Reread,
        (400 | 501, _) => Remedy::ChangeRequest,
        (408 | 429 | 500.., _) => Remedy::Retry,
        _ => Remedy::GiveUp,
    }
}

/// An error and its chain of sources.
pub fn causes<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error), |error| error.source())
}

/// The text of the first XML element with this name.
pub fn element(xml: &str, name: &str) -> Option<String> {
    let mut reader = Reader::from_str(xml);
    // A web proxy's error page is HTML.
    reader.config_mut().check_end_names = false;
    loop {
        match reader.read_event().ok()? {
            Event::Start(start) if start.name().0 == name => {
                let text = reader.read_text(start.name()).ok()?.into_inner();
                return unescape(text.trim()).ok().map(String::from);
            }
            Event::Eof => return None,
            _ => {}
        }
    }
}
