//! A proxy in front of real Tarantool servers, with `net.box` as the client. `PONTOON_TARANTOOL` names the program.

mod example;
mod groups;

use std::io::{Read, Write};
use std::net::TcpStream;

use pontoon::protocol::tarantool::frame::Frame;
use pontoon::protocol::tarantool::msgpack::Packer;
use pontoon::protocol::tarantool::{key, kind};

use crate::support::cli::run;
use crate::support::{await_text, await_unready, printed, until_true};
use groups::{Groups, read_reply, run_script};

fn call(procedure: &str, number: u32) -> Vec<u8> {
    let start = Packer::body(2).number(key::PROCEDURE).text(procedure).number(key::ARGUMENTS).array(2).text("k");
    Frame::new(kind::CALL, 0, &[&start.0[..], b"\xce", &number.to_be_bytes()].concat()).to_request()
}

#[test]
fn the_rows_of_the_example_move_to_their_new_owners() {
    let groups = Groups::of_example();
    let proxy = groups.proxy(&[], &[]);
    let each_key = |code| {
        format!("for i = -30, 30 do for _, key in ipairs({{i, 'k' .. i, 'a{{' .. i .. '}}'}}) do {code} end end")
    };
    groups.script(&proxy.address, &each_key("proxy:call('put', {key, i})"));
    drop(proxy);
    groups.save(&(groups.text.replace("version = 1", "version = 2\nremap = true") + "weight = 4\n"));
    for _ in 0..2 {
        run_script(
            "move-rows.lua",
            &["tokens".to_owned(), format!("1={}", groups.servers[0]), format!("4={}", groups.servers[2])],
        );
    }
    let proxy = groups.proxy(&[], &[]);
    groups.script(&proxy.address, &each_key("assert(proxy:call('get', {key}) == i, key)"));
    groups.script(
        &proxy.address,
        "local a, b = connect(servers[1]).space.tokens:select(), connect(servers[3]).space.tokens:select()
         assert(#a + #b == 183 and #b > 2 * #a)",
    );
}

#[test]
fn a_session_holds_its_job_until_its_client_leaves_or_its_proxy_is_killed() {
    let groups = Groups::of_size(1);
    let proxy = groups.proxy(&[], &[]);
    let script = "local failing = start('push_and_fail', 'k')
        expect_error(4242, 'revoked', failing)
        for _, pushed in failing:pairs() do assert(pushed == 'first') break end
        expect_error(32, '64 MiB', start('bytes', 'k', 64 * 2^20))
        proxy:call('put', {'job', 'old', 0})
        local worker = connect(arg[1])
        assert(worker:call('take', {0}) == 'job' and proxy:call('ack', {'job', 'new'}) == false)
        local waiting = start('take', 60)
        assert(#proxy:call('bytes', {'k', 3e6}) == 3e6 and not waiting:is_ready())
        worker:close()
        assert(waiting:wait_result()[1] == 'job')
        os.execute('kill -9 PROXY')
        assert(connect(servers[1]):call('take', {60}) == 'job')";
    groups.script(&proxy.address, &script.replace("PROXY", &proxy.id().to_string()));
}

#[test]
fn calls_follow_the_leader_and_run_at_most_once() {
    let groups = Groups::of_size(3);
    let proxy = groups.proxy(&[], &["--deadline-ms", "3000", "--silence-ms", "3000"]);
    groups.script(&proxy.address, include_str!("leaders.lua"));
    assert_eq!(groups.metric("error_replies_total{code=\"TIMEOUT\"}"), 2);
    assert_eq!(groups.metric("leader_changes_total"), 3);
    await_text(&["\"term\":2", "itdoesnotanswer", &format!("\"leader\":\"{}\"", groups.servers[1])], || {
        groups.run(&["status", "--json"]).replace(' ', "")
    });
}

#[test]
fn a_client_that_reads_nothing_is_paused_and_loses_nothing() {
    let groups = Groups::of_size(1);
    let proxy = groups.proxy(&[], &["--workers", "1", "--silence-ms", "60000"]);
    let mut socket = groups.socket(&proxy);
    socket.write_all(&call("bytes", 50_000).repeat(2000)).unwrap();
    until_true("the calls are sent", || groups.metric("client_requests_total") > 1024);
    groups.script(&proxy.address, "assert(proxy:call('whoami', {'k'}) == servers[1])");
    assert!(groups.metric("client_requests_total") < 1900);
    (0..2000).for_each(|_| assert!(read_reply(&socket).unwrap() > 50_000));
    assert_eq!(groups.metric("request_duration_seconds_count{class=\"write\",shard=\"a\",outcome=\"ok\"}"), 2001);
    let before = groups.metric("client_requests_total");
    socket.write_all(&call("hang", 0).repeat(1100)).unwrap();
    groups.await_metric("client_requests_total", before + 1024);
    drop(socket);
    groups.await_metric("connections", 0);
    groups.await_metric(&format!("node_connections{{node=\"{}\"}}", groups.servers[0]), 1);
}

#[test]
fn at_the_limit_a_new_client_is_closed_and_all_others_are_served() {
    let groups = Groups::of_size(1);
    let proxy = groups.proxy(&["sh", "-c", "ulimit -n 129 && exec \"$@\"", "sh"], &["--workers", "1"]);
    // Half of the 96 sockets are left for the clients' links.
    let mut sockets = Vec::from_iter((0..48).map(|_| groups.socket(&proxy)));
    assert_eq!(TcpStream::connect(&proxy.address).unwrap().read(&mut [0]).unwrap(), 0);
    for socket in &mut sockets {
        socket.write_all(&call("whoami", 0)).unwrap();
        read_reply(socket).unwrap();
    }
}

#[test]
fn operators_edit_the_file_and_stop_the_proxy_without_losing_a_call() {
    let groups = Groups::of_size(1);
    let mut proxy = groups.proxy(&[], &["--drain-delay-ms", "60000"]);
    let mut socket = groups.socket(&proxy);
    socket.write_all(&call("hang", 0)).unwrap();
    let edited = groups.text.replace("'whoami', ", "");
    groups.save(&edited);
    groups.await_metric("config_refused", 1);
    let edited = edited.replace("version = 1", "version = 2");
    let path = groups.dir.path("edited.toml");
    std::fs::write(&path, &edited).unwrap();
    assert!(printed(&run(&["check", &path])).contains("1 Tarantool servers"));
    for (command, words) in [
        (&["plan", &path][..], "no longer routed: whoami"),
        (&["where", "k"], &format!("led by {}", groups.servers[0])),
        (&["status"], "different content"),
        (&["status", "--watch"], "Tarantool"),
        (&["top"], "use `pontoon status`"),
        (&["dashboard"], "use `pontoon status`"),
        (&["user", "list"], "[tarantool]"),
        (&["proxy", "--tls", "."], "remove --tls"),
        (&["proxy", "--replica-listen", "127.0.0.1:0"], "remove --replica-listen"),
    ] {
        let text = await_text(&[words], || groups.run(command));
        assert!(!text.contains("Redis") && !text.contains("change-me"), "{text}");
    }
    groups.save(&edited);
    until_true("the edit applies", || socket.write_all(&call("whoami", 0)).is_ok() && read_reply(&socket).is_err());
    proxy.signal("TERM");
    await_unready(&groups.admin, "/readyz", "shutting down");
    let idle = groups.socket(&proxy);
    proxy.signal("TERM");
    assert_eq!(read_reply(&idle).unwrap_err(), "closed");
    groups.script(&groups.servers[0], "proxy:eval('is_released = true')");
    read_reply(&socket).unwrap();
    assert_eq!(proxy.wait(), Some(0));
}
