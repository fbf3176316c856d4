//! `pontoon dev`, as a new user runs it.

use std::path::Path;

use crate::support::{Cluster, Process, await_text, config_text, free_ports, pontoon, printed, until, verify};

fn start(dir: &Path, port: u16) -> Result<Process, String> {
    let (data, listen) = (dir.join("data"), format!("127.0.0.1:{port}"));
    let log = dir.join(format!("log-{port}-{}", std::fs::read_dir(dir).unwrap().count()));
    Process::start(&["dev", "--data", data.to_str().unwrap(), "--listen", &listen], &log)
}

fn connect(process: &Process) -> redis::Connection {
    let client = redis::Client::open(format!("redis://{}/", process.address)).unwrap();
    until("a connection", || client.get_connection().map_err(|e| e.to_string()))
}

#[test]
fn it_keeps_its_data_over_a_polite_end_and_over_a_rude_one() {
    let dir = tempfile::tempdir().unwrap();
    let port = free_ports(1)[0];
    for round in 0..3 {
        let mut process = start(dir.path(), port).unwrap();
        let mut connection = connect(&process);
        for old in 0..round {
            let found: i64 = redis::cmd("GET").arg(format!("round{old}")).query(&mut connection).unwrap();
            assert_eq!(found, old);
        }
        redis::cmd("SET").arg(format!("round{round}")).arg(round).query::<String>(&mut connection).unwrap();
        verify(&dir.path().join("data/shards.toml"));
        if round == 0 {
            process.signal("INT");
            assert_eq!(process.wait(), Some(0));
        } else {
            process.kill();
        }
    }
}

#[test]
fn with_disk_it_holds_more_than_its_memory_limit_and_reports_both_sizes() {
    let dir = tempfile::tempdir().unwrap();
    let (data, listen) = (dir.path().join("data"), format!("127.0.0.1:{}", free_ports(1)[0]));
    let start = |disk: &str| {
        let args = ["dev", "--data", data.to_str().unwrap(), "--listen", &listen, "--max-memory=1mb", "--disk", disk];
        Process::start(&args, &dir.path().join(disk))
    };
    let error = start("1kb").err().expect("it is below the limit");
    assert!(error.contains("--disk needs a --max-memory") && !data.exists(), "{error}");
    let process = start("64mb").unwrap();
    let mut connection = connect(&process);
    for key in 0..200 {
        redis::cmd("SET").arg(key).arg(vec![b'v'; 64 << 10]).exec(&mut connection).unwrap();
    }
    until("most data has left memory", || {
        let info: redis::InfoDict = redis::cmd("INFO").arg("memory").query(&mut connection).unwrap();
        let [used, limit, size, disk] =
            ["used_memory", "maxmemory", "data_size", "data_limit"].map(|name| info.get::<u64>(name).unwrap());
        assert_eq!((limit, disk), (1 << 20, 64 << 20));
        if used <= limit && size > 10 * limit { Ok(()) } else { Err(format!("{used} of {size}")) }
    });
    let error = redis::cmd("CONFIG").arg(&["SET", "maxmemory", "0"]).exec(&mut connection).unwrap_err();
    assert!(error.to_string().contains("with `disk` in shards.toml"), "{error}");
    let mut status = pontoon();
    let status = status.args(["status", "--config"]).arg(data.join("shards.toml")).output().unwrap();
    let status = String::from_utf8(status.stdout).unwrap();
    assert!(status.contains("data of n1: ") && !status.contains("memory-fills"), "{status}");
}

#[test]
fn nothing_comes_before_or_after_its_summary() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("log");
    let (data, listen) = (dir.path().join("data"), format!("127.0.0.1:{}", free_ports(1)[0]));
    let mut process = Process::start(&["dev", "--data", data.to_str().unwrap(), "--listen", &listen], &log).unwrap();
    redis::cmd("SET").arg("hello").arg("world").exec(&mut connect(&process)).unwrap();
    process.signal("TERM");
    assert_eq!(process.wait(), Some(0));
    assert_eq!(std::fs::read_to_string(&log).unwrap(), "");
}

#[test]
fn what_stands_in_its_way_is_one_clear_error() {
    let dir = tempfile::tempdir().unwrap();
    let ports = free_ports(2);
    let running = start(dir.path(), ports[0]).unwrap();
    let error = start(dir.path(), ports[0]).err().expect("the port is taken");
    assert!(error.contains("exit status: 1") && error.contains(&format!("127.0.0.1:{}", ports[0])), "{error}");
    let error = start(dir.path(), ports[1]).err().expect("the directory is taken");
    assert!(error.contains("exit status: 1") && error.contains("data"), "{error}");
    drop(running);
    let foreign = tempfile::tempdir().unwrap();
    std::fs::create_dir(foreign.path().join("data")).unwrap();
    std::fs::write(foreign.path().join("data/thesis.txt"), "precious").unwrap();
    let error = start(foreign.path(), ports[1]).err().expect("the directory is somebody else's");
    assert!(error.contains("exit status: 1"), "{error}");
    let left: Vec<_> = std::fs::read_dir(foreign.path().join("data")).unwrap().collect();
    assert_eq!(left.len(), 1, "nothing was added");
    let mut unwritable = pontoon();
    unwritable.args(["dev", "--data", "/proc/nowhere", "--listen"]).arg(format!("127.0.0.1:{}", ports[1]));
    let output = unwritable.output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("/proc/nowhere"));
}

#[test]
fn commands_that_only_look_find_it_from_the_same_directory() {
    let dir = tempfile::tempdir().unwrap();
    let run = |args: &[&str]| {
        let output = pontoon().args(args).current_dir(&dir).output().unwrap();
        (output.status.success(), printed(&output))
    };
    let mut command = pontoon();
    command.args(["dev", "--replicas", "1", "--listen", "127.0.0.1:0"]).current_dir(&dir);
    let mut dev = Process::start_command(&mut command, &dir.path().join("log")).unwrap();
    let notice = "showing the cluster of `pontoon dev` (--config ./pontoon-data/shards.toml)";
    let (is_shown, text) = run(&["status"]);
    assert!(is_shown && text.contains(&format!("there is no shards.toml: {notice}")), "{text}");

    let own = dir.path().join("shards.toml");
    std::fs::write(&own, config_text(1, &free_ports(1), &[&[1]])).unwrap();
    for args in [&["status"][..], &["status", "--watch", "--until-settled"], &["where", "key"]] {
        let (is_shown, text) = run(args);
        assert!(is_shown && text.contains(&format!("no node of shards.toml answers: {notice}")), "{args:?}: {text}");
    }
    let json = pontoon().args(["status", "--json"]).current_dir(&dir).output().unwrap().stdout;
    assert_eq!(serde_json::from_slice::<serde_json::Value>(&json).unwrap()["shards"][1]["name"], "s2");
    // Not for a file that was named, and not for a command that checks or changes something.
    for args in
        [&["status", "--config", "shards.toml"][..], &["verify"], &["evict-leaders", "n1", "--timeout-ms", "100"]]
    {
        let (is_done, text) = run(args);
        assert!(!is_done && !text.contains(notice), "{args:?}: {text}");
    }

    let other = Cluster::start(1, &[&[1]], &[]);
    std::fs::copy(other.config(), &own).unwrap();
    let (is_shown, text) = run(&["status"]);
    assert!(is_shown && !text.contains(notice), "the directory's own cluster comes first: {text}");
    other.end();
    dev.kill();
    let (is_shown, text) = run(&["status"]);
    assert!(!is_shown && !text.contains(notice), "{text}");
}

#[test]
fn a_newcomers_mistakes_get_their_cure_once() {
    let dir = tempfile::tempdir().unwrap();
    let run = |line: &str| printed(&pontoon().args(line.split(' ')).current_dir(&dir).output().unwrap());
    let log = dir.path().join("log");
    let output = std::fs::File::create(&log).unwrap();
    let mut command = pontoon();
    command.args(["dev", "--listen", "127.0.0.1:0"]).current_dir(&dir);
    let mut dev = Process::spawn(command.stdout(output.try_clone().unwrap()).stderr(output));
    let await_text = |wanted: &str| {
        until(wanted, || {
            let text = std::fs::read_to_string(&log).unwrap();
            if text.contains(wanted) { Ok(text) } else { Err(text) }
        })
    };
    await_text("pontoon dashboard");
    for line in ["verify", "reshard show", "check", "plan"] {
        assert!(run(line).contains(" pontoon-data/shards.toml"), "{line}: {}", run(line));
    }

    let file = dir.path().join("pontoon-data/shards.toml");
    let edit = |change: &dyn Fn(String) -> String| {
        std::fs::write(dir.path().join("draft"), change(std::fs::read_to_string(&file).unwrap())).unwrap();
        std::fs::rename(dir.path().join("draft"), &file).unwrap();
    };
    edit(&|text| text.replace("shards = 2", "shards = 3"));
    let text = await_text("repeat your edit on it, and raise `version` there");
    let advised =
        text.split('`').find_map(|piece| piece.strip_prefix("pontoon ").filter(|it| it.starts_with("reshard")));
    run(advised.unwrap());
    edit(&|text| text.replace("shards = 2", "shards = 3").replace("version = 1", "version = 2"));
    let text = await_text("Accepted version 2");
    assert_eq!(text.matches("raise `version`").count(), 1, "{text}");
    let node = format!("\n[[node]]\nname = \"n4\"\naddr = \"127.0.0.1:{}\"\n", free_ports(1)[0]);
    edit(&|text| text.replace("version = 2", "version = 3") + &node);
    await_text("Node n4 is new. To start it");

    dev.kill();
    for line in ["status", "where key", "top --once", "autopilot --config pontoon-data/shards.toml"] {
        let text = run(line);
        assert!(text.contains("start `pontoon dev`") && !text.contains("start n1"), "{line}: {text}");
    }
    std::fs::write(dir.path().join("shards.toml"), config_text(1, &free_ports(1), &[&[1]])).unwrap();
    for line in ["status", "top --once", "verify", "may-stop n1"] {
        assert!(run(line).contains("pass --config pontoon-data/shards.toml"), "{line}: {}", run(line));
    }
}

#[test]
fn a_space_at_the_end_of_a_password_file_is_named() {
    let dir = tempfile::tempdir().unwrap();
    for (password, is_named) in [("hunter2 \n", true), ("hunter 2\n", false)] {
        std::fs::write(dir.path().join("password"), password).unwrap();
        let mut indexes = pontoon();
        indexes.args(["indexes", "--password-file", "./password"]).arg(format!("127.0.0.1:{}", free_ports(1)[0]));
        let text = printed(&indexes.current_dir(&dir).output().unwrap());
        assert_eq!(text.contains("./password: the password ends with a space"), is_named, "{text}");
        assert!(!text.contains("hunter"), "{text}");
    }
}

#[test]
fn the_help_lists_every_command_under_a_task_and_in_that_order() {
    let help = printed(&pontoon().arg("--help").output().unwrap());
    let section = |title: &str| {
        Vec::from_iter(help.lines().skip_while(|line| *line != title).skip(1).take_while(|line| !line.is_empty()))
    };
    let listed = Vec::from_iter(section("Commands:").into_iter().filter_map(|line| line.split_whitespace().next()));
    let by_task =
        section("Commands by task:").into_iter().flat_map(|line| line.rsplit("  ").next().unwrap().split(", "));
    assert_eq!(listed, Vec::from_iter(by_task.chain(["completions", "man", "help"])));
    assert!(help.contains("Start with `pontoon dev`"), "{help}");
}

#[test]
fn a_new_cluster_that_other_machines_can_reach_gets_a_password_once() {
    let dir = tempfile::tempdir().unwrap();
    let port = free_ports(1)[0];
    let start = |name: &str, flags: &[&str]| {
        let (data, log) = (dir.path().join(name), dir.path().join(format!("{name}.log")));
        let line = ["dev", "--data", data.to_str().unwrap(), "--listen", &format!("0.0.0.0:{port}")];
        let process = Process::start(&[&line, flags].concat(), &log).unwrap();
        (process, await_text(&["Try:"], || std::fs::read_to_string(log.with_extension("out")).unwrap()))
    };
    let write = |url: &str| redis::cmd("SET").arg("k").arg(1).exec(&mut redis::Client::open(url)?.get_connection()?);
    let anonymous = format!("redis://127.0.0.1:{port}");
    let (first, summary) = start("closed", &[]);
    let url = summary.split_whitespace().find(|word| word.starts_with("redis://default:")).unwrap();
    assert!(write(url).is_ok() && write(&anonymous).is_err());
    drop(first);
    let (second, later) = start("closed", &[]);
    assert!(write(url).is_ok() && !later.contains(url), "{later}");
    drop(second);
    let _open = start("open", &["--open"]);
    write(&anonymous).unwrap();
}
