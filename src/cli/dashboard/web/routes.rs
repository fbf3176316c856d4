//! The dashboard's HTTP routes.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::{Body, Incoming};
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{HeaderMap, Method, Request, StatusCode};
use maud::Html;
use serde::Serialize;
use serde_json::json;
use tokio::sync::Mutex;

use super::gate::DashboardAuth;
use super::html;
use super::preview::{self, ProposedEdit};
use super::runbooks::Manual;
use crate::cli::dashboard::overview::poller::{ClusterPoller, ClusterSnapshot};
use crate::cli::dashboard::overview::tables;
use crate::cli::dashboard::overview::text::WIDTH_DEFAULT;
use crate::cli::dashboard::overview::timeline::Timeline;
use crate::cli::diagnosis::sheet::TextSheet;
use crate::net::Clock;
use crate::net::http::{HttpAnswer, TEXT, answer};
use crate::topology::config::{FILE_BYTES_MAX, text_of};

/// Form encoding can turn one byte into six: a newline is sent as CR LF, and both are percent-encoded.
const FORM_BYTES_MAX: usize = 6 * FILE_BYTES_MAX;

/// The number of submitted files that are kept for the browser's history.
const DRAFTS_MAX: usize = 16;

const KEY_NEEDED: &str = "403: this dashboard needs its access key. Open the link that `pontoon dashboard` printed when it started, which ends \
    in ?key=KEY. The key is new at each start, unless --key names a file with it.\n";

/// The security headers of every response. Even if client data were ever parsed as markup, it could not run or load anything.
const HEADERS: [(HeaderName, &str); 5] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; \
         base-uri 'none'; frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    // The first URL contains the key.
    (header::REFERRER_POLICY, "no-referrer"),
    (header::CACHE_CONTROL, "no-store"),
];

/// The static assets: path, content type and content.
const ASSETS: [(&str, &str, &str); 3] = [
    ("/page.css", "text/css; charset=utf-8", include_str!("page.css")),
    ("/page.js", "text/javascript; charset=utf-8", include_str!("page.js")),
    ("/icon.svg", "image/svg+xml", include_str!("icon.svg")),
];

/// The state that all requests share.
pub struct Site {
    gate: DashboardAuth,
    /// A request that arrives during a poll waits for that poll's result.
    poller: Mutex<ClusterPoller>,
    manual: Manual,
    /// The last submitted files, by their hashes. A browser cannot go back to the answer to a `POST`, so that redirects to a `GET`.
    drafts: Mutex<VecDeque<(String, String)>>,
}

impl Site {
    pub fn new(gate: DashboardAuth, poller: ClusterPoller, manual: Manual) -> Self {
        Self { gate, poller: Mutex::new(poller), manual, drafts: Mutex::default() }
    }

    /// Authenticates a request and routes it.
    pub async fn answer(self: Arc<Self>, request: Request<Incoming>) -> HttpAnswer {
        let (head, body) = request.into_parts();
        let query = head.uri.query().unwrap_or_default().as_bytes();
        let has_key = field(query, "key").is_some_and(|key| self.gate.is_key(&key));
        let mut answer = match head.method {
            _ if !has_key && !self.gate.admits(&head.headers) => answer(StatusCode::FORBIDDEN, TEXT, KEY_NEEDED),
            Method::GET | Method::HEAD => self.get(head.uri.path(), query, is_browser(&head.headers)).await,
            Method::POST if matches!(head.uri.path(), "/edit" | "/api/plan") => self.post(head.uri.path(), body).await,
            _ => {
                let mut refusal = answer(StatusCode::METHOD_NOT_ALLOWED, TEXT, "nothing can be changed here\n");
                refusal.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
                refusal
            }
        };
        answer.headers_mut().extend(HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
        answer.headers_mut().extend(has_key.then(|| (header::SET_COOKIE, self.gate.cookie_for(&head.headers))));
        answer
    }

    async fn look(&self) -> Arc<ClusterSnapshot> {
        self.poller.lock().await.look().await
    }

    /// The present, and the last hour.
    async fn look_back(&self) -> (Arc<ClusterSnapshot>, Arc<Timeline>) {
        let mut poller = self.poller.lock().await;
        (poller.look().await, poller.timeline().await)
    }

    async fn get(&self, path: &str, query: &[u8], is_browser: bool) -> HttpAnswer {
        let find = field(query, "find").unwrap_or_default();
        let sheet = TextSheet::new(WIDTH_DEFAULT);
        match path {
            "/" if is_browser => {
                let (snapshot, timeline) = self.look_back().await;
                page(html::now(&snapshot.overview, &timeline, find.trim(), field(query, "still").is_some()))
            }
            "/" => answer(StatusCode::OK, TEXT, sheet.overview(&self.look().await.overview, find.trim()).text()),
            "/history" => {
                let events = self.poller.lock().await.history().await;
                let table = tables::history(&events, Clock::system().wall().get());
                if is_browser {
                    page(html::history(&table))
                } else {
                    answer(StatusCode::OK, TEXT, sheet.table(&table).text())
                }
            }
            "/edit" => {
                let wanted = field(query, "draft");
                let draft = self.drafts.lock().await.iter().find(|(name, _)| Some(name) == wanted.as_ref()).cloned();
                let command = field(query, "command").filter(|it| !it.trim().is_empty());
                self.edit(draft.map(|(_, text)| ProposedEdit::Text(text)).or(command.map(ProposedEdit::Command))).await
            }
            "/api/cluster" => data(StatusCode::OK, &self.look().await.overview),
            "/api/graphs" => data(StatusCode::OK, &*self.look_back().await.1),
            "/api/keys" => {
                let snapshot = self.look().await;
                let load = snapshot.overview.load.as_ref();
                let (hot, big) = load.map_or((&[][..], &[][..]), |load| (&load.hot_keys, &load.big_keys));
                data(StatusCode::OK, &json!({ "hot": hot, "big": big }))
            }
            "/api/slow" => {
                let snapshot = self.look().await;
                data(
                    StatusCode::OK,
                    &json!({ "slow": snapshot.overview.load.as_ref().map_or(&[][..], |load| &load.slow) }),
                )
            }
            "/api/file" => match preview::shown_file(&self.look().await.cluster) {
                Ok(text) => answer(StatusCode::OK, TEXT, text),
                Err(error) => answer(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{error:#}\n")),
            },
            _ => match (ASSETS.iter().find(|(known, ..)| *known == path), self.manual.find(path)) {
                (Some((_, kind, content)), _) => answer(StatusCode::OK, kind, *content),
                (_, Some(found)) if is_browser => page(html::manual(found, self.manual)),
                (_, Some(found)) => answer(StatusCode::OK, TEXT, found.text),
                (None, None) => answer(StatusCode::NOT_FOUND, TEXT, "try / or /api/cluster\n"),
            },
        }
    }

    async fn post(&self, path: &str, body: Incoming) -> HttpAnswer {
        let is_form = path == "/edit";
        let body = match read(body, if is_form { FORM_BYTES_MAX } else { FILE_BYTES_MAX }).await {
            Ok(body) => body,
            Err((status, reason)) => return data(status, &json!({ "error": reason })),
        };
        if is_form {
            // Browsers send all line endings as CR LF.
            return self.keep_draft(field(&body, "file").unwrap_or_default().replace("\r\n", "\n")).await;
        }
        let tried = match text_of(&body, preview::TRIED_FILE) {
            Ok(text) => preview::preview_edit(&self.look().await.cluster, &ProposedEdit::Text(text.to_owned())).await,
            Err(error) => Err(error.into()),
        };
        match tried {
            Ok(trial) => data(StatusCode::OK, &trial),
            Err(error) => data(StatusCode::BAD_REQUEST, &json!({ "error": format!("{error:#}") })),
        }
    }

    async fn keep_draft(&self, text: String) -> HttpAnswer {
        let name = format!("{:032x}", xxhash_rust::xxh3::xxh3_128(text.as_bytes()));
        let location = HeaderValue::try_from(format!("edit?draft={name}")).expect("it is ASCII");
        let mut drafts = self.drafts.lock().await;
        drafts.push_front((name, text));
        drafts.truncate(DRAFTS_MAX);
        let mut redirect = answer(StatusCode::SEE_OTHER, TEXT, "");
        redirect.headers_mut().insert(header::LOCATION, location);
        redirect
    }

    async fn edit(&self, edit: Option<ProposedEdit>) -> HttpAnswer {
        let snapshot = self.look().await;
        let tried = match &edit {
            Some(edit) => Some(preview::preview_edit(&snapshot.cluster, edit).await),
            None => None,
        };
        page(html::edit(&snapshot.cluster, edit.as_ref(), tried.as_ref()))
    }
}

/// Reads a whole request body. One whose declared length is too large is rejected without being read.
async fn read(body: Incoming, bytes_max: usize) -> Result<Bytes, (StatusCode, &'static str)> {
    const TOO_LARGE: (StatusCode, &str) = (StatusCode::PAYLOAD_TOO_LARGE, "a shards.toml must not exceed 1 MiB");
    if body.size_hint().lower() > bytes_max as u64 {
        return Err(TOO_LARGE);
    }
    match Limited::new(body, bytes_max).collect().await {
        Ok(whole) => Ok(whole.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => Err(TOO_LARGE),
        Err(_) => Err((StatusCode::BAD_REQUEST, "the request body is incomplete")),
    }
}

/// A field of a query string or a form.
fn field(encoded: &[u8], name: &str) -> Option<String> {
    form_urlencoded::parse(encoded).find(|(found, _)| found == name).map(|(_, value)| value.into_owned())
}

fn is_browser(headers: &HeaderMap) -> bool {
    headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).is_some_and(|types| types.contains("text/html"))
}

fn page(markup: Html) -> HttpAnswer {
    answer(StatusCode::OK, "text/html; charset=utf-8", markup.into_string())
}

fn data(status: StatusCode, value: &impl Serialize) -> HttpAnswer {
    answer(status, "application/json", serde_json::to_string(value).expect("all that is shown is plain data") + "\n")
}
