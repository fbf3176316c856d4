//! A stand-in for S3 on loopback. It has the bucket `bucket`, lists two objects per page, and omits all that a backup does not need.
//!
//! A test can answer any request first, so the same server also stands in for a web proxy and for the services that issue credentials.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};

#[derive(Clone, Debug)]
pub struct Request {
    pub method: String,
    pub path: String,
    pub query: BTreeMap<String, String>,
    headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

impl Request {
    /// Empty if it is absent.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    pub fn is_signed(&self, key_id: &str, region: &str) -> bool {
        let signature = self.header("authorization");
        signature.contains(&format!("Credential={key_id}/")) && signature.contains(&format!("/{region}/"))
    }
}

#[derive(Clone)]
pub struct Response {
    status: u16,
    headers: String,
    body: Vec<u8>,
}

impl Response {
    pub fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self { status, headers: String::new(), body: body.into() }
    }

    /// No response at all. The connection stays open.
    pub fn silence() -> Self {
        Self::new(0, "")
    }

    pub fn error(status: u16, code: &str, message: &str) -> Self {
        Self::new(status, format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>"))
    }

    pub fn with(self, name: &str, value: &str) -> Self {
        Self { headers: format!("{}{name}: {value}\r\n", self.headers), ..self }
    }
}

type Rule = Box<dyn FnMut(&Request) -> Option<Response> + Send>;

pub struct State {
    pub objects: BTreeMap<String, Vec<u8>>,
    pub requests: Vec<Request>,
    /// Answers a request instead of the bucket.
    pub rule: Rule,
}

pub struct FakeS3 {
    pub endpoint: String,
    state: Arc<Mutex<State>>,
}

impl FakeS3 {
    pub fn start(rule: impl FnMut(&Request) -> Option<Response> + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let state =
            Arc::new(Mutex::new(State { objects: BTreeMap::new(), requests: Vec::new(), rule: Box::new(rule) }));
        let (endpoint, served) = (format!("http://{}", listener.local_addr().unwrap()), Arc::clone(&state));
        std::thread::spawn(move || {
            for (socket, state) in listener.incoming().flatten().zip(std::iter::repeat(served)) {
                std::thread::spawn(move || serve(BufReader::new(socket), &state));
            }
        });
        Self { endpoint, state }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl State {
    /// A rule that answers the requests that `is_remote` selects from the objects as they are now.
    pub fn lagging_copy(&self, is_remote: fn(&Request) -> bool) -> Rule {
        let mut copy = Self { objects: self.objects.clone(), requests: Vec::new(), rule: Box::new(|_| None) };
        Box::new(move |request| is_remote(request).then(|| copy.as_bucket(request)))
    }

    fn answer(&mut self, request: Request) -> Response {
        let response = (self.rule)(&request).unwrap_or_else(|| self.as_bucket(&request));
        self.requests.push(request);
        response
    }

    fn as_bucket(&mut self, request: &Request) -> Response {
        let root = if request.header("host").starts_with("bucket.") { "" } else { "/bucket" };
        let Some(key) = request.path.strip_prefix(root).map(|key| key.trim_start_matches('/')) else {
            return Response::error(404, "NoSuchBucket", "The specified bucket does not exist");
        };
        let tag = self
            .objects
            .get(key)
            .map(|bytes| format!("\"{:x}\"", xxhash_rust::xxh3::xxh3_64(bytes)))
            .unwrap_or_default();
        if !["", &tag].contains(&request.header("if-match"))
            || request.header("if-none-match") == "*" && !tag.is_empty()
        {
            return Response::error(412, "PreconditionFailed", "");
        }
        match request.method.as_str() {
            "PUT" => drop(self.objects.insert(key.to_owned(), request.body.clone())),
            "DELETE" => drop(self.objects.remove(key)),
            _ if key.is_empty() => return self.list(&request.query),
            _ => {
                let found = self.objects.get(key).map(|bytes| Response::new(200, bytes.clone()).with("etag", &tag));
                return found.unwrap_or_else(|| Response::error(404, "NoSuchKey", ""));
            }
        }
        Response::new(200, "")
    }

    fn list(&self, query: &BTreeMap<String, String>) -> Response {
        let after = query.get("continuation-token").or_else(|| query.get("start-after"));
        let is_asked = |key: &&String| key.starts_with(&query["prefix"]) && Some(*key) > after;
        let keys = Vec::from_iter(self.objects.keys().filter(is_asked));
        let rows: String = keys.iter().take(2).map(|key| format!("<Contents><Key>{key}</Key></Contents>")).collect();
        let more = keys.len() > 2;
        let token =
            if more { format!("<NextContinuationToken>{}</NextContinuationToken>", keys[1]) } else { String::new() };
        Response::new(
            200,
            format!("<ListBucketResult><IsTruncated>{more}</IsTruncated>{token}{rows}</ListBucketResult>"),
        )
    }
}

fn serve(mut socket: BufReader<TcpStream>, state: &Mutex<State>) -> Option<()> {
    loop {
        let head: Vec<String> = socket.by_ref().lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
        let mut words = head.first()?.split(' ');
        let (method, target) = (words.next()?.to_owned(), words.next()?.parse::<hyper::Uri>().ok()?);
        let headers = head.iter().filter_map(|line| line.split_once(": "));
        let headers = BTreeMap::from_iter(headers.map(|(name, value)| (name.to_lowercase(), value.to_owned())));
        let mut body = vec![0; headers.get("content-length").map_or(0, |length| length.parse().unwrap())];
        socket.read_exact(&mut body).ok()?;
        let query = form_urlencoded::parse(target.query().unwrap_or_default().as_bytes()).into_owned().collect();
        let request = Request { method, path: target.path().to_owned(), query, headers, body };
        let Response { status, headers, body } = state.lock().unwrap().answer(request);
        if status == 0 {
            continue;
        }
        // Chunked, so that the response has no Content-Length.
        let head = format!("HTTP/1.1 {status} So\r\n{headers}transfer-encoding: chunked\r\n\r\n{:x}\r\n", body.len());
        let end: &[u8] = if body.is_empty() { b"\r\n" } else { b"\r\n0\r\n\r\n" };
        socket.get_mut().write_all(&[head.as_bytes(), &body, end].concat()).ok()?;
    }
}
