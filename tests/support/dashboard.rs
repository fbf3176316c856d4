//! A running dashboard (`pontoon dashboard`), and helpers that provoke problems for it to report.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{Cluster, Process, Stop, connect, until};

/// A running `pontoon dashboard`.
pub struct Page {
    pub process: Process,
    pub key: String,
}

impl Page {
    pub fn of(cluster: &Cluster) -> Self {
        Self::of_file(&cluster.dir.path().join("operators.toml"))
    }

    pub fn of_file(config: &Path) -> Self {
        let key = config.with_file_name("page.key");
        let args = [
            "dashboard",
            "--config",
            config.to_str().unwrap(),
            "--listen",
            "127.0.0.1:0",
            "--key",
            key.to_str().unwrap(),
        ];
        let process = Process::start(&args, &config.with_file_name("page.log")).unwrap();
        Self { process, key: std::fs::read_to_string(key).unwrap().trim().to_owned() }
    }

    pub fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.process.address)
    }

    /// Sends an authenticated request, and returns the status and the body.
    pub fn ask(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let answer = exchange(method, &self.url(path), &[("Authorization", &format!("Bearer {}", self.key))], body);
        (answer.status().as_u16(), answer.into_body())
    }

    pub fn json(&self, path: &str) -> Value {
        let (status, body) = self.ask("GET", path, "");
        assert_eq!(status, 200, "{body}");
        serde_json::from_str(&body).unwrap()
    }

    /// Waits until `/api/cluster` reports no problems.
    pub fn await_calm(&self) {
        until("no troubles", || match &self.json("/api/cluster")["troubles"] {
            Value::Array(troubles) if troubles.is_empty() => Ok(()),
            troubles => Err(troubles.to_string()),
        });
    }
}

pub fn exchange(method: &str, url: &str, headers: &[(&str, &str)], body: &str) -> ureq::http::Response<String> {
    let config = ureq::Agent::config_builder().proxy(None).http_status_as_error(false);
    let agent: ureq::Agent = config.timeout_global(Some(Duration::from_secs(120))).build().into();
    let request = ureq::http::Request::builder().method(method).uri(url);
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let answer = agent.run(request.body(body).unwrap()).unwrap_or_else(|error| panic!("{method} {url}: {error}"));
    answer.map(|mut body| body.read_to_string().unwrap())
}

/// Runs a scenario while a client sends these commands in a loop and ignores the results.
pub fn beside_client<T>(address: &str, commands: &redis::Pipeline, story: impl FnOnce() -> T) -> T {
    let (stop, mut client) = (AtomicBool::new(false), connect(address));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                let _ = commands.exec(&mut client);
                // Leave CPU time for the other tests.
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        let _stop = Stop(&stop);
        story()
    })
}

/// Only the second tier checks this, because `cargo test` must not depend on the machine's speed.
pub const APPEARS_WITHIN: Duration = Duration::from_secs(3);

/// A machine that runs all tests at once can stall for seconds, so only one of this many attempts has to meet the
/// deadline.
pub const TRIES: usize = 4;

/// A problem's kind, a substring of its message, and a substring of its advice.
pub type Expected<'a> = (&'a str, &'a str, &'a str);

pub struct Scene {
    pub cluster: Cluster,
    pub page: Page,
}

impl Scene {
    pub fn of(cluster: Cluster) -> Self {
        let page = Page::of(&cluster);
        page.await_calm();
        Self { cluster, page }
    }

    /// `cure` gets what `cause` returns. Returns `/api/cluster` as it was when the last of them had appeared.
    pub fn provoke<T>(
        &mut self,
        expected: &[Expected],
        cause: impl Fn(&mut Cluster) -> T,
        cure: impl Fn(&mut Cluster, T),
    ) -> Value {
        let is_timed = env!("CARGO_CRATE_NAME") == "system";
        let mut times = Vec::new();
        while times.len() < TRIES {
            let fault = cause(&mut self.cluster);
            let began = Instant::now();
            let seen = self.await_troubles(expected, true);
            times.push(began.elapsed());
            cure(&mut self.cluster, fault);
            self.await_troubles(expected, false);
            println!("{:?} appeared after {times:?}", expected.iter().map(|it| it.0).collect::<Vec<_>>());
            if !is_timed || times.last() <= Some(&APPEARS_WITHIN) {
                return seen;
            }
        }
        panic!("{expected:?} appeared after {times:?}");
    }

    pub fn await_troubles(&self, expected: &[Expected], are_there: bool) -> Value {
        until(&format!("{expected:?} are there: {are_there}"), || {
            let seen = self.page.json("/api/cluster");
            let is_there = |(kind, says, advice): &Expected| {
                let has = |trouble: &Value, field: &str, part: &str| trouble[field].as_str().unwrap().contains(part);
                let mut of_kind = seen["troubles"].as_array().unwrap().iter().filter(|it| it["kind"] == *kind);
                of_kind.any(|it| !are_there || has(it, "says", says) && has(it, "do", advice) && has(it, "page", kind))
            };
            if expected.iter().all(|it| is_there(it) == are_there) {
                Ok(seen)
            } else {
                Err(seen["troubles"].to_string())
            }
        })
    }
}

pub fn kill(cluster: &mut Cluster, node: &str) {
    cluster.nodes.get_mut(node).unwrap().kill();
}

pub fn succeed(cluster: &Cluster, args: &[&str]) {
    until(&format!("{args:?}"), || {
        let output = cluster.run(args);
        if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
    });
}

pub fn sets(count: usize) -> redis::Pipeline {
    let mut pipeline = redis::pipe();
    (0..count).for_each(|number| _ = pipeline.set(format!("k{number}"), "v"));
    pipeline
}
