//! The dashboard in Chromium, driven by WebDriver. Needs the packages chromium and chromium-driver.
//!
//! With `PAGE_PICTURES=DIR` a picture of each scene is left there.

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use crate::support::dashboard::{Page, beside_client, exchange};
use crate::support::{Cluster, await_text, free_ports, until};

const ALL: &[usize] = &[1, 2, 3];
const SCRIPT_KEY: &str = "<script>document.title='ran'</script><img src=x onerror=\"document.title='ran'\">";

struct Browser {
    driver: Child,
    /// The address of its session.
    session: String,
    _home: tempfile::TempDir,
}

impl Browser {
    fn start() -> Self {
        let (port, home) = (free_ports(1)[0], tempfile::tempdir().unwrap());
        let mut driver = Command::new("chromedriver");
        driver.arg(format!("--port={port}")).env("HOME", home.path()).env("TMPDIR", home.path()).process_group(0);
        let mut driver = driver.stdout(Stdio::piped()).spawn().expect("chromium and chromium-driver are needed");
        let mut lines = BufReader::new(driver.stdout.take().unwrap()).lines().map_while(Result::ok);
        let is_started = lines.any(|line| line.contains("started successfully"));
        std::thread::spawn(move || lines.for_each(drop));
        let mut browser = Self { driver, session: format!("http://127.0.0.1:{port}/session"), _home: home };
        assert!(is_started);
        // It is to speak to the page, and to nobody else.
        let mut args =
            vec!["--headless", "--disable-gpu", "--disable-quic", "--disable-component-update", "--no-proxy-server"];
        args.extend(["--disable-background-networking", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]);
        args.push("--disable-dev-shm-usage");
        // SAFETY: the call has no arguments, and cannot fail.
        args.extend((unsafe { libc::geteuid() } == 0).then_some("--no-sandbox"));
        let wanted = json!({"goog:chromeOptions": {"args": args}, "goog:loggingPrefs": {"browser": "ALL"}});
        let session = browser.post("", json!({"capabilities": {"alwaysMatch": wanted}}));
        browser.session += &format!("/{}", session["sessionId"].as_str().unwrap());
        browser.screen(1280, false);
        browser
    }

    fn try_post(&self, path: &str, body: Value) -> Result<Value, String> {
        let answer = exchange("POST", &format!("{}{path}", self.session), &[], &body.to_string());
        let value = serde_json::from_str::<Value>(answer.body()).unwrap()["value"].take();
        if answer.status() == 200 { Ok(value) } else { Err(format!("{path}: {}", value["message"])) }
    }

    fn post(&self, path: &str, body: Value) -> Value {
        self.try_post(path, body).unwrap()
    }

    fn devtools(&self, command: &str, params: Value) -> Value {
        self.post("/goog/cdp/execute", json!({"cmd": command, "params": params}))
    }

    fn screen(&self, width: u32, is_phone: bool) {
        self.devtools(
            "Emulation.setDeviceMetricsOverride",
            json!({"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": is_phone}),
        );
    }

    fn open(&self, url: &str) {
        self.post("/url", json!({"url": url}));
    }

    /// The value of an expression, once the page is there.
    fn value(&self, expression: &str) -> Value {
        until(expression, || {
            self.try_post("/execute/sync", json!({"script": format!("return {expression}"), "args": []}))
        })
    }

    /// Waits until what can be read of an element has these parts.
    fn await_in(&self, selector: &str, parts: &[&str]) {
        await_text(parts, || {
            self.value(&format!("document.querySelector({selector:?}).innerText")).as_str().unwrap().to_owned()
        });
    }

    /// Does something to an element as a person does.
    fn act(&self, selector: &str, action: &str, body: Value) {
        let found = self.post("/element", json!({"using": "css selector", "value": selector}));
        let id = found.as_object().unwrap().values().next().unwrap().as_str().unwrap();
        self.post(&format!("/element/{id}/{action}"), body);
    }

    fn picture(&self, name: &str) {
        let Some(dir) = std::env::var_os("PAGE_PICTURES") else { return };
        let clip =
            self.value("({x: 0, y: 0, scale: 1, width: innerWidth, height: document.documentElement.scrollHeight})");
        let picture = self.devtools("Page.captureScreenshot", json!({"captureBeyondViewport": true, "clip": clip}));
        let file = std::fs::File::create(std::path::Path::new(&dir).join(format!("{name}.png"))).unwrap();
        let mut decoder = Command::new("base64").arg("-d").stdin(Stdio::piped()).stdout(file).spawn().unwrap();
        std::io::Write::write_all(&mut decoder.stdin.take().unwrap(), picture["data"].as_str().unwrap().as_bytes())
            .unwrap();
        assert!(decoder.wait().unwrap().success());
    }

    /// Nothing is wider than the screen, and nothing has to be scrolled sideways.
    fn assert_fits(&self, width: u32) {
        let outside = format!(
            "[...document.querySelectorAll('body :not(svg *)')].filter(it => it.getBoundingClientRect().right > {width} + 0.5).map(it => it.outerHTML)"
        );
        assert_eq!(self.value(&outside), json!([]));
        assert_eq!(self.value("[innerWidth, document.documentElement.scrollWidth]"), json!([width, width]));
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // With the browser that it has started.
        // SAFETY: the call takes no pointers, and the driver leads a process group of its own.
        unsafe { libc::killpg(self.driver.id() as libc::pid_t, libc::SIGKILL) };
        let _ = self.driver.wait();
    }
}

/// One story, since a browser takes long to start.
#[test]
fn the_page_lives_in_a_browser() {
    let mut cluster = Cluster::start(3, &[ALL, &[2, 3, 1]], &["--move-bytes-per-second", "20000"]);
    let (mut page, browser) = (Page::of(&cluster), Browser::start());
    browser.open(&page.url("/"));
    browser.await_in("body", &["403", "needs its access key"]);
    browser.post("/se/log", json!({"type": "browser"}));

    at_rest(&browser, &page);
    when_paused_hidden_or_searching(&browser, &page);
    with_a_key_named_script(&browser, &cluster);
    an_edit_is_tried(&browser, &page);
    while_slots_move(&browser, &page, &cluster);
    with_a_dead_node(&browser, &mut cluster);
    on_a_narrow_screen(&browser, &page);
    // No script has failed, nothing was forbidden by the policy, and nothing was missing.
    assert_eq!(browser.post("/se/log", json!({"type": "browser"})), json!([]));
    without_scripts(&browser, &page, &mut cluster);

    page.process.kill();
    browser.await_in("#stale", &["Last updated at", "does not answer"]);
    browser.picture("stale");
    cluster.abandon();
}

fn at_rest(browser: &Browser, page: &Page) {
    browser.open(&page.url(&format!("/?key={}", page.key)));
    browser.await_in("dl", &["OK", "SAFE each shard has at least 3 replicas", "nothing", "a 8,192", "b 8,192"]);
    browser.await_in("#shards", &["n1 (0), n2 (0), n3 (0)"]);
    assert_eq!(browser.value("[location.href, document.cookie]"), json!([page.url("/"), ""]));
    let widths =
        browser.value("[...document.querySelectorAll('#map g rect')].map(it => it.getBoundingClientRect().width)");
    assert!(widths[0].as_f64() > Some(400.0) && widths[0] == widths[1], "{widths}");
    let origins =
        browser.value("[...new Set(performance.getEntriesByType('resource').map(it => new URL(it.name).origin))]");
    assert_eq!(origins, json!([page.url("")]));
    browser.picture("rest");
}

fn when_paused_hidden_or_searching(browser: &Browser, page: &Page) {
    let claims = "[document.title, document.querySelectorAll('dl.fine, dl .fine').length]";
    browser.act("a[href$=still]", "click", json!({}));
    browser.await_in("#clients", &["PAUSED"]);
    assert_eq!(browser.value(claims), json!(["Paused \u{b7} Pontoon", 0]));

    browser.open(&page.url("/"));
    let set_hidden = |is_hidden: bool| {
        let property = format!("Object.defineProperty(document, 'hidden', {{value: {is_hidden}, configurable: true}})");
        browser.value(&format!("{property}.dispatchEvent(new Event('visibilitychange'))"));
    };
    set_hidden(true);
    assert_eq!(browser.value(claims), json!(["Paused \u{b7} Pontoon", 0]));
    set_hidden(false);
    browser.await_in("#clients", &["OK"]);

    browser.act("input[name=find]", "value", json!({"text": "B\u{e007}"}));
    browser.await_in("#processes", &["none has \"B\" in its name"]);
    let found = "[document.querySelectorAll('#shards tbody tr').length, \
        document.querySelector('#shards').getBoundingClientRect().bottom < innerHeight]";
    await_text(&["[1,true]"], || browser.value(found).to_string());
    browser.open(&page.url("/"));
}

fn with_a_key_named_script(browser: &Browser, cluster: &Cluster) {
    redis::cmd("SETRANGE").arg(SCRIPT_KEY).arg(1 << 20).arg("x").exec(&mut cluster.connect()).unwrap();
    browser.act("input[name=find]", "value", json!({"text": "half typed"}));
    let mut commands = redis::pipe();
    (0..100).for_each(|_| _ = commands.strlen(SCRIPT_KEY));
    beside_client(&cluster.proxies[0].address, &commands, || {
        ["#load", "#hot", "#big"].iter().for_each(|part| browser.await_in(part, &["<script>document.title="]));
        browser.picture("script");
        // As the server sends it, too: a script would not run if it were only put into the page later.
        assert_eq!(browser.value("document.querySelector('input').value"), "half typed");
        browser.post("/refresh", json!({}));
    });
    browser.await_in("#big", &["<script>document.title="]);
    assert_eq!(
        browser.value("[document.scripts.length, document.images.length, document.title == 'ran']"),
        json!([1, 0, false])
    );
}

fn an_edit_is_tried(browser: &Browser, page: &Page) {
    browser.act("nav a[href$=edit]", "click", json!({}));
    browser.await_in("#file", &["version = 1", "name = \"b\""]);
    browser.act("#command", "value", json!({"text": "add-shard c --nodes n1,n2,n3\u{e007}"}));
    browser.await_in(
        "#trial",
        &["shard c: new, on n1, n2, n3", "pontoon reshard add-shard c --nodes n1,n2,n3", "c 5,461"],
    );
    assert!(browser.value("document.querySelectorAll('#map-before .moves').length").as_u64() > Some(0));
    browser.picture("edit");
    browser.act("summary", "click", json!({}));
    browser.act("textarea", "value", json!({"text": "weight = 3\n"}));
    browser.act("form.file button", "click", json!({}));
    browser.await_in("#trial", &["shard b: weight 1 -> 3", "Make the same edit in shards.toml, and set version = 2"]);
    browser.act("nav a[href$=history]", "click", json!({}));
    browser.await_in("#events", &["started"]);
    browser.post("/back", json!({}));
    browser.await_in("#trial", &["shard b: weight 1 -> 3"]);
    assert_eq!(page.json("/api/cluster")["status"]["version"], 1);
}

fn while_slots_move(browser: &Browser, page: &Page, cluster: &Cluster) {
    browser.open(&page.url("/"));
    // So much that it takes minutes at the nodes' limit.
    let mut data = redis::pipe();
    (0..400).for_each(|number| _ = data.set(number, vec![b'v'; 50_000]));
    data.exec(&mut cluster.connect()).unwrap();
    assert!(cluster.run(&["reshard", "add-shard", "c", "--nodes", "n1,n2,n3", "--yes"]).status.success());
    std::fs::copy(cluster.dir.path().join("operators.toml"), cluster.config()).unwrap();
    browser.await_in("#slots", &["slots to move"]);
    browser.await_in("#shards", &[" to c", " from a"]);
    browser.await_in("#events", &["version 2 is accepted: shard c added"]);
    assert!(browser.value("document.querySelectorAll('#map .moves').length").as_u64() > Some(0));
    browser.await_in("#placement", &["n1", "n3", "a", "c"]);
    until("lines and the mark of the edit", || {
        let drawn =
            "['.line', '.edit path'].map(it => document.querySelector('#graph-memory ' + it)?.getTotalLength() > 0)";
        Some(browser.value(drawn)).filter(|drawn| *drawn == json!([true, true])).ok_or_else(String::new)
    });
    browser.await_in("#graphs", &["Requests a second", "Errors a second", "p99", "Free disk space", "CPU", "n2"]);
    browser.picture("moves");
}

fn with_a_dead_node(browser: &Browser, cluster: &mut Cluster) {
    cluster.nodes.get_mut("n3").unwrap().kill();
    browser.await_in("#troubles", &["node n3 at", "start n3", "one more failure stops"]);
    browser.await_in("#shards", &["n3 away"]);
    let above = "document.querySelector('[data-kind=process-gone]').getBoundingClientRect().top < document.querySelector('#map').getBoundingClientRect().top";
    assert_eq!(browser.value(above), true, "troubles come first");
    browser.picture("dead");
    cluster.nodes.get_mut("n2").unwrap().kill();
    browser.await_in("dl", &["WAIT", "start n2 or n3", "16,384 slots wait for a leader"]);
    browser.picture("leaderless");
    browser.act("[data-kind=shard-without-leader] a", "click", json!({}));
    browser.await_in("main.manual", &["What to do"]);
    browser.picture("advice");
}

fn on_a_narrow_screen(browser: &Browser, page: &Page) {
    browser.screen(320, true);
    for (name, path) in [
        ("advice", "/operations/recovery"),
        ("edit", "/edit?command=remove-shard+c"),
        ("history", "/history"),
        ("now", "/"),
    ] {
        browser.open(&page.url(path));
        browser.picture(&format!("phone-{name}"));
        browser.assert_fits(320);
    }
    browser.await_in("main", &["start n2 or n3", "n3 away", "<script>"]);
    browser.screen(1280, false);
}

fn without_scripts(browser: &Browser, page: &Page, cluster: &mut Cluster) {
    browser.devtools("Emulation.setScriptExecutionDisabled", json!({"value": true}));
    browser.open(&page.url("/"));
    let source = || exchange("GET", &format!("{}/source", browser.session), &[], "").into_body();
    await_text(&["WAIT", "start n2 or n3"], source);
    cluster.start_node("n2");
    // It reloads automatically.
    await_text(&["start n3, and stop no other node"], source);
    browser.devtools("Emulation.setScriptExecutionDisabled", json!({"value": false}));
    browser.open(&page.url("/"));
}
