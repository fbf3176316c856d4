//! The dashboard in front of Redis servers.

use std::fs;

use crate::support::dashboard::Page;
use crate::support::{RedisServer, await_text, free_ports};

#[test]
fn redis_servers_are_shown_without_their_passwords() {
    let (dir, port) = (tempfile::tempdir().unwrap(), free_ports(1)[0]);
    let config = dir.path().join("shards.toml");
    let shard = format!("[[shard]]\nname = \"r1\"\nkind = \"redis\"\nservers = [\"127.0.0.1:{port}\"]\n");
    fs::write(&config, format!("version = 1\n{shard}password = \"sesame\" # was open-sesame\n")).unwrap();
    let page = Page::of_file(&config);
    await_text(&["CLIENTS  UNKNOWN", "alerts/shard-without-leader", "alerts/process-gone"], || {
        page.ask("GET", "/", "").1
    });
    let server = RedisServer::start_at("127.0.0.1", port, &["--requirepass", "sesame"]);
    page.await_calm();
    drop(server);
    assert!(
        ["/", "/edit", "/api/file", "/api/cluster"].iter().all(|path| !page.ask("GET", path, "").1.contains("sesame"))
    );
    let second = shard.replace("r1", "r2").replace(&port.to_string(), "1");
    let edit = page.ask("GET", "/api/file", "").1.replace("version = 1", "version = 2") + &second;
    let (_, plan) = page.ask("POST", "/api/plan", &edit);
    assert!(plan.contains("it would re-map 8192 slots from r1 to r2"), "{plan}");
}
