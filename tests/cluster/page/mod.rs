//! `pontoon page` and `pontoon top` beside real clusters.

mod browser;
mod serving;
mod troubles;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;

use crate::harness::{Cluster, Process, Stop, connect, until};

const ALL: &[usize] = &[1, 2, 3];

/// A running `pontoon page`.
struct Page {
    process: Process,
    key: String,
}

impl Page {
    fn of(cluster: &Cluster) -> Self {
        Self::of_file(&cluster.dir.path().join("operators.toml"))
    }

    fn of_file(config: &Path) -> Self {
        let key = config.with_file_name("page.key");
        let args =
            ["page", "--config", config.to_str().unwrap(), "--listen", "127.0.0.1:0", "--key", key.to_str().unwrap()];
        let process = Process::start(&args, &config.with_file_name("page.log")).unwrap();
        Self { process, key: std::fs::read_to_string(key).unwrap().trim().to_owned() }
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.process.address)
    }

    /// The status and the body, for who has the key.
    fn ask(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let answer = exchange(method, &self.url(path), &[("Authorization", &format!("Bearer {}", self.key))], body);
        (answer.status().as_u16(), answer.into_body())
    }

    fn json(&self, path: &str) -> Value {
        let (status, body) = self.ask("GET", path, "");
        assert_eq!(status, 200, "{body}");
        serde_json::from_str(&body).unwrap()
    }

    /// Waits until `/api/cluster` has no troubles.
    fn await_calm(&self) {
        until("no troubles", || match &self.json("/api/cluster")["troubles"] {
            Value::Array(troubles) if troubles.is_empty() => Ok(()),
            troubles => Err(troubles.to_string()),
        });
    }
}

fn exchange(method: &str, url: &str, headers: &[(&str, &str)], body: &str) -> ureq::http::Response<String> {
    let config = ureq::Agent::config_builder().proxy(None).http_status_as_error(false);
    let agent: ureq::Agent = config.timeout_global(Some(Duration::from_secs(120))).build().into();
    let request = ureq::http::Request::builder().method(method).uri(url);
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let answer = agent.run(request.body(body).unwrap()).unwrap_or_else(|error| panic!("{method} {url}: {error}"));
    answer.map(|mut body| body.read_to_string().unwrap())
}

/// Tells a story while a client sends these commands again and again, whatever comes of them.
fn beside_client<T>(address: &str, commands: &redis::Pipeline, story: impl FnOnce() -> T) -> T {
    let (stop, mut client) = (AtomicBool::new(false), connect(address));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                let _ = commands.exec(&mut client);
                // The other stories need the processors, too.
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        let _stop = Stop(&stop);
        story()
    })
}

/// Waits until a text has all these in it.
fn await_text(wanted: &[&str], mut text: impl FnMut() -> String) -> String {
    until(&format!("{wanted:?}"), || {
        let text = text();
        if wanted.iter().all(|part| text.contains(part)) { Ok(text) } else { Err(text) }
    })
}
