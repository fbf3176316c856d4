//! The dashboard's authentication and endpoints.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::support::dashboard::{Page, beside_client, exchange};
use crate::support::{Cluster, Process, await_text, config_text, free_ports, pontoon, until};

#[test]
fn nothing_is_answered_without_the_key_and_it_becomes_a_cookie() {
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("shards.toml");
    fs::write(&config, config_text(1, &free_ports(1), &[&[1]])).unwrap();
    let page = Page::of_file(&config);
    assert_eq!(fs::metadata(dir.path().join("page.key")).unwrap().permissions().mode() & 0o777, 0o600);

    let first = exchange("GET", &page.url(&format!("/?key={}", page.key)), &[("Accept", "text/html")], "");
    let header = |name: &str| first.headers()[name].to_str().unwrap();
    let (cookie, attributes) = header("set-cookie").split_once("; ").unwrap();
    assert_eq!(attributes, "Path=/; HttpOnly; SameSite=Strict");
    assert!(header("content-security-policy").starts_with("default-src 'none'; script-src 'self';"));
    assert!(first.body().contains("no node answers here") && !format!("{first:?}").contains(&page.key));
    assert_eq!(
        exchange("GET", &page.url("/api/cluster"), &[("Cookie", &format!("other=1; {cookie}"))], "").status(),
        200
    );

    let (short_cookie, short_key) = (&cookie[..cookie.len() - 1], format!("Bearer {}", &page.key[1..]));
    let strangers = [
        ("Host", "localhost"),
        ("X-Forwarded-For", "127.0.0.1"),
        ("Cookie", short_cookie),
        ("Authorization", &short_key),
    ];
    for path in
        ["/", "/?key=", "/api/cluster?key=0", "/api/file", "/api/plan", "/page.js", "/alerts/shard-lost", "/nowhere"]
    {
        for (method, header) in ["GET", "POST"].into_iter().flat_map(|method| strangers.map(|header| (method, header)))
        {
            let answer = exchange(method, &page.url(path), &[header], "");
            assert_eq!(answer.status().as_u16(), 403, "{method} {path} {header:?}");
            assert!(answer.body().starts_with("403: this dashboard needs its access key"), "{}", answer.body());
            assert!(!answer.headers().contains_key("set-cookie"));
        }
    }
    assert_eq!(
        [("GET", "/nowhere"), ("PUT", "/api/file"), ("GET", "/alerts/shard-lost")].map(|it| page.ask(it.0, it.1, "").0),
        [404, 405, 200]
    );

    let weak = dir.path().join("weak.key");
    fs::write(&weak, "hunter2\n").unwrap();
    let args = ["dashboard", "--config", config.to_str().unwrap(), "--listen", "127.0.0.1:0"];
    let refusal =
        Process::start(&[&args[..], &["--key", weak.to_str().unwrap()]].concat(), &dir.path().join("weak.log"))
            .err()
            .unwrap();
    assert!(refusal.contains("weak.key: a key is one line of 20") && !refusal.contains("hunter2"), "{refusal}");

    // Without a file the address that it prints has the key.
    let mut child = pontoon().args(args).stdout(Stdio::piped()).spawn().unwrap();
    let line = BufReader::new(child.stdout.take().unwrap()).lines().nth(1).unwrap().unwrap();
    let answer = exchange("GET", line.strip_prefix("open ").unwrap(), &[], "");
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(answer.body().contains("CLIENTS  UNKNOWN") && !line.contains(&page.key), "{line} {answer:?}");
}

#[test]
fn the_load_has_names_and_an_edit_is_tried_without_a_hash_shown_or_a_change_made() {
    const HASH: &str = "5e884898da28047151d0e56f8dc6292773603d0d6aabbdd62a11ef721d1542d8";
    let users = format!(
        "[[user]]\nname = \"default\"\nrules = \"off\"\n[[user]]\nname = \"shop\"\nrules = \"on #{HASH} ~* &* +@all\"\n"
    );
    let text = config_text(1, &free_ports(1), &[&[1]]);
    let cluster = Cluster::start_with(1, &text, &[]);
    let page = Page::of(&cluster);
    // The page follows the operator's file, too.
    for file in [cluster.config(), cluster.dir.path().join("operators.toml")] {
        fs::write(file, text.replace("version = 1", "version = 2") + &users).unwrap();
    }
    let file = await_text(&["version = 2", "#5e88\u{2026}"], || page.ask("GET", "/api/file", "").1);

    let address = format!("shop:password@{}", cluster.proxies[0].address);
    redis::cmd("SETRANGE").arg("feed").arg(2 << 20).arg("x").exec(&mut crate::support::connect(&address)).unwrap();
    let mut gets = redis::pipe();
    (0..100).for_each(|_| _ = gets.get("price"));
    beside_client(&address, &gets, || {
        await_text(&["key price", "user shop 100%", "GET 100%", "big: feed, a string of 2."], || {
            page.ask("GET", "/", "").1
        });
        await_text(&[r#""key":"price""#, r#""key":"feed""#, r#""shard":"a""#], || page.json("/api/keys").to_string());
        await_text(&["true"], || {
            (page.json("/api/cluster")["load"]["shards"]["a"]["p99_us"].as_u64() > Some(0)).to_string()
        });
    });

    let edit = file.replace("version = 2", "version = 3") + "[[shard]]\nname = \"b\"\nnodes = [\"n1\"]\n";
    for tried in [edit.clone(), edit.replace("5e88\u{2026}", HASH)] {
        let (status, body) = page.ask("POST", "/api/plan", &tried);
        let plan: Value = serde_json::from_str(&body).unwrap();
        assert_eq!((status, &plan["moves"][0]["to"], &plan["users"]), (200, &json!("b"), &Value::Null), "{body}");
        assert!(plan["before"].as_array().unwrap().iter().all(|span| span["shard"] == "a"), "{body}");
        assert!(plan["after"].as_array().unwrap().iter().any(|span| span["shard"] == "b"), "{body}");
    }
    let (status, body) = page.ask("POST", "/api/plan", &edit.replace("[\"n1\"]", "[\"n9\"]"));
    assert!(status == 400 && body.contains("the edit:"), "{status} {body}");
    for path in ["/", "/edit", "/edit?command=add-shard+b+--nodes+n1", "/api/file", "/api/cluster"] {
        assert!(!page.ask("GET", path, "").1.contains(&HASH[..8]), "{path}");
    }
    assert_eq!((&cluster.status()["version"], page.ask("GET", "/api/file", "").1), (&json!(2), file));
    cluster.end();
}

#[test]
fn a_dashboard_that_starts_after_an_election_has_its_graphs() {
    let mut cluster = Cluster::start(3, &[&[1, 2, 3]], &[]);
    let mut sets = redis::pipe();
    (0..100).for_each(|number| _ = sets.set(number, "v"));
    sets.exec(&mut cluster.connect()).unwrap();
    let killed = cluster.leader("a");
    cluster.nodes.remove(&killed).unwrap().kill();
    sets.exec(&mut cluster.connect()).unwrap();
    let leader = cluster.leader("a");

    let page = Page::of(&cluster);
    let graphs = until("the samples of that time", || {
        let graphs = page.json("/api/graphs");
        let has_requests =
            |rates: &serde_json::Value| rates["requests_per_second"].as_u64() > Some(0) && rates["p99_us"].is_u64();
        if graphs["load"].as_object().unwrap().values().any(has_requests) {
            Ok(graphs)
        } else {
            Err(graphs.to_string())
        }
    });
    let last = graphs["nodes"][&leader].as_object().unwrap().values().next_back().unwrap();
    assert!(last["memory_bytes"].as_u64() > Some(0) && last["disk_free_bytes"].as_u64() > Some(0), "{last}");
    let is_election = |event: &serde_json::Value| event["mark"] == "election" && event["node"] == *leader;
    assert!(graphs["marks"].as_array().unwrap().iter().any(is_election), "{graphs}");
    let text = page.ask("GET", "/?find=a", "").1;
    assert!(text.contains("leads") && text.contains("follows"), "{text}");
    cluster.start_node(&killed);
    cluster.end();
}

#[test]
fn it_starts_beside_a_broken_file_and_its_tables_leave_out_nothing_but_internal_keys() {
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let client = &mut cluster.connect();
    redis::cmd("EVAL").arg("return redis.call('SET', KEYS[1], 1)").arg(1).arg("k").exec(client).unwrap();
    redis::cmd("SCRIPT").arg("LOAD").arg("return 1").exec(client).unwrap();
    redis::cmd("CONFIG").arg("SET").arg("slowlog-log-slower-than").arg(0).exec(client).unwrap();
    // Alike requests share a row, so these alternate.
    for command in ["GET", "STRLEN"].repeat(13) {
        redis::cmd(command).arg("用户  1").exec(client).unwrap();
    }
    await_text(&["version = 1"], || {
        fs::read_to_string(cluster.config().with_file_name(".shards.toml.base")).unwrap_or_default()
    });
    fs::write(cluster.config(), "[[node").unwrap();
    let page = Page::of_file(&cluster.config());
    let text = until("twenty slow requests", || {
        let text = page.ask("GET", "/", "").1;
        let rows = text.split("SLOW REQUESTS").nth(1).map_or(0, |table| table.matches("用户  1").count());
        if rows == 20 { Ok(text) } else { Err(text) }
    });
    assert!(text.contains("version 1, 1 key ") && text.contains("file-refused"), "{text}");
    let html = exchange("GET", &page.url(&format!("/?key={}", page.key)), &[("Accept", "text/html")], "").into_body();
    assert!(html.contains("data-title=\"keys\">1</td>"), "{html}");
    cluster.end();
}
