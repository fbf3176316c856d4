//! Operator commands as real processes: output, exit codes and errors.

use std::path::Path;
use std::process::Command;

use serde_json::json;

use crate::support::cli::{ConfigDir, err, file, founded, json_of, out, run};
use crate::support::fake_cluster::FakeCluster;
use crate::support::{pontoon, program};

#[test]
fn the_example_at_the_top_of_the_repository_is_valid() {
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("shards.toml");
    let checked = run(&["check", example.to_str().unwrap()]);
    assert_eq!(checked.status.code(), Some(0), "{checked:?}");
    assert!(out(&checked).contains("valid, version 1: 3 nodes, 2 shards, catalog on n1, n2, n3"), "{checked:?}");
}

#[test]
fn check_prints_the_place_and_the_rule_and_fails() {
    let home = ConfigDir::with("version = 1\nnods = 1\n[[shard]]\nname = \"a\"\nnodes = [\"n1\"]\n");
    let config = home.config();
    let rule = "unknown key `nods` in the file; the nearest known key is `node`";
    let checked = run(&["check", &config]);
    assert_eq!((checked.status.code(), out(&checked)), (Some(1), ""));
    assert_eq!(err(&checked), format!("{config}:2:1: {rule}"));
    let checked = run(&["check", &config, "--json"]);
    assert_eq!(checked.status.code(), Some(1));
    assert_eq!(json_of(&checked), json!({"valid": false, "file": config, "line": 2, "column": 1, "rule": rule}));
    let checked = run(&["check", &home.path("none")]);
    assert_eq!(err(&checked), format!("{}: cannot be read: there is no such file", home.path("none")));
}

#[test]
fn check_and_plan_read_pipes() {
    let (_cluster, home) = founded();
    let script = "cat \"$2\" | \"$1\" check /dev/stdin && sed 's/version = 5/version = 6/' \"$2\" | \"$1\" plan --config \"$2\" /dev/fd/3 3<&0";
    let read = Command::new("sh").args(["-c", script, "sh", program(), &home.config()]).output().unwrap();
    assert_eq!(read.status.code(), Some(0), "{read:?}");
    assert!(
        out(&read).starts_with("/dev/stdin: valid, version 5") && out(&read).contains("version 5 -> 6"),
        "{read:?}"
    );
}

#[test]
fn an_empty_variable_is_as_none() {
    let home = ConfigDir::with(&file(1, &["127.0.0.1:9".parse().unwrap()]));
    let run_with = |variable: &str, value: &str| {
        let mut command = pontoon();
        command.args(["reshard", "set-weight", "a", "3", "--yes", "--offline"]).current_dir(home.path("")).env_clear();
        command.env(variable, value).output().unwrap()
    };
    for variable in ["PONTOON_CONFIG", "PONTOON_LOG_FORMAT", "PONTOON_LOG_LEVEL"] {
        let done = run_with(variable, "");
        assert_eq!(done.status.code(), Some(0), "{variable}: {done:?}");
        assert_ne!(run_with(variable, "pontoon=loud").status.code(), Some(0), "{variable} counts otherwise");
    }
}

#[test]
fn a_version_after_which_there_is_none_is_refused() {
    let highest = i64::MAX as u64;
    let home = ConfigDir::with(&file(highest, &["127.0.0.1:9".parse().unwrap()]));
    let checked = run(&["check", &home.config()]);
    assert_eq!(checked.status.code(), Some(1));
    assert!(err(&checked).contains(&format!(":1:11: version {highest} leaves no room")), "{checked:?}");
}

#[test]
fn a_wrong_command_line_is_another_exit_code() {
    for arguments in [&[][..], &["dance"], &["check", "--no-such-flag"], &["where"], &["check", "--log-format", "xml"]]
    {
        assert_eq!(run(arguments).status.code(), Some(2), "{arguments:?}");
    }
    assert_eq!(run(&["--help"]).status.code(), Some(0));
    assert_eq!(run(&["check", "--log-level", "pontoon=loud"]).status.code(), Some(1));
}

#[test]
fn a_cluster_is_created_once_and_shown() {
    let (cluster, nodes) = FakeCluster::start(3);
    let home = ConfigDir::with(&file(5, &nodes));
    let config = home.config();
    let nothing = run(&["where", "k", "--config", &config]);
    assert_eq!(
        err(&nothing),
        "there is no cluster yet: `pontoon init` creates an empty one, and `pontoon restore` creates it from a backup"
    );
    let created = run(&["init", "--config", &config, "--json"]);
    assert_eq!(created.status.code(), Some(0), "{created:?}");
    assert_eq!((json_of(&created)["version"].clone(), json_of(&created)["shards"].clone()), (json!(5), json!(2)));
    let catalog = cluster.0.lock().unwrap().catalog.clone().unwrap();
    assert_eq!(catalog.cluster.to_string(), json_of(&created)["cluster"]);
    assert!(catalog.nodes.values().all(|node| node.incarnation.is_some()));

    let again = run(&["init", "--config", &config]);
    assert_eq!(again.status.code(), Some(1));
    let expected = format!("node `n1` already belongs to cluster {}: a cluster is created only once", catalog.cluster);
    assert_eq!(err(&again), expected);

    let status = run(&["status", "--config", &config, "--json"]);
    assert_eq!(status.status.code(), Some(0));
    let status = json_of(&status);
    assert_eq!((&status["version"], &status["revision"]), (&json!(5), &json!(1)));
    assert_eq!(status["shards"][0]["leader"], "n1");
    assert_eq!(status["shards"][1]["replicas"][0]["node"], "n3");
    assert_eq!(status["shards"][1]["slots"], 8192);
    let place = json_of(&run(&["where", "{123456789}x", "--config", &config, "--json"]));
    assert_eq!((&place["slot"], &place["shard"], &place["leader"]), (&json!(14630), &json!("b"), &json!("n3")));
}

#[test]
fn a_node_that_only_the_catalog_knows_is_shown_and_a_dead_one_is_dead() {
    let (_cluster, mut nodes) = FakeCluster::start(3);
    let dead = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let home = ConfigDir::with(&file(1, &nodes));
    assert_eq!(run(&["init", "--config", &home.config()]).status.code(), Some(0));
    // The operator's copy of the file is an old one: one node is missing, one is somewhere else.
    nodes.truncate(2);
    nodes[1] = dead;
    let old = ConfigDir::with(&file(1, &nodes));
    let status = json_of(&run(&["status", "--config", &old.config(), "--json"]));
    let alive: Vec<_> =
        status["nodes"].as_array().unwrap().iter().map(|n| (n["name"].clone(), n["alive"].clone())).collect();
    assert_eq!(alive, ["n1", "n2", "n3"].map(|name| (json!(name), json!(true))));
}

#[test]
fn init_names_the_node_that_is_dead_or_another_one() {
    let (cluster, mut nodes) = FakeCluster::start(2);
    nodes.push(cluster.node("n9"));
    let home = ConfigDir::with(&file(1, &nodes));
    let refused = run(&["init", "--config", &home.config()]);
    assert_eq!(refused.status.code(), Some(1));
    let expected = format!("no cluster was created: node `n3` at {} refused: this is node `n9`", nodes[2]);
    assert_eq!(err(&refused), expected);
    nodes[2] = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let home = ConfigDir::with(&file(1, &nodes));
    let refused = run(&["init", "--config", &home.config()]);
    let expected = format!(
        "all nodes must be running before the cluster is created: node `n3` at {}: connection refused",
        nodes[2]
    );
    assert_eq!(err(&refused), expected);
    assert_eq!(cluster.version(), 0, "nothing was created");
}

#[test]
fn status_of_a_hanging_node_is_bounded() {
    // The operating system accepts the connection; nobody ever answers.
    let hanging = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let home = ConfigDir::with(&file(1, &[hanging.local_addr().unwrap()]));
    let status = run(&["status", "--config", &home.config(), "--json"]);
    assert_eq!(status.status.code(), Some(1));
    assert_eq!(json_of(&status)["nodes"][0]["problem"], "no answer within 1 s");
    assert_eq!(err(&status), "no node answered");
}

#[test]
fn a_plan_tells_what_a_file_would_change_and_refusals() {
    let (cluster, home) = founded();
    let config = home.config();
    let text = std::fs::read_to_string(&config).unwrap();
    let next = home.path("next.toml");
    std::fs::write(&next, text.replace("version = 5", "version = 6") + "[[shard]]\nname = \"c\"\nnodes = [\"n1\"]\n")
        .unwrap();
    let planned = run(&["plan", &next]);
    assert_eq!(planned.status.code(), Some(0), "{planned:?}");
    assert!(out(&planned).starts_with("version 5 -> 6\nshard a: slots 8192 -> "), "{planned:?}");
    let planned = json_of(&run(&["plan", &next, "--json", "--config", &config]));
    assert_eq!((&planned["version"], &planned["outcome"]["outcome"]), (&json!(6), &json!("accepted")));
    assert_eq!(planned["moves"].as_array().unwrap().len(), 2);
    std::fs::write(&next, text.replace("version = 5", "version = 4")).unwrap();
    let refused = run(&["plan", &next]);
    assert_eq!((refused.status.code(), out(&refused)), (Some(1), ""));
    let cure = pontoon::topology::config::REDO_AND_RAISE;
    assert_eq!(err(&refused), format!("version 4 would be refused: version 4 is older than the accepted 5; {cure}"));
    assert_eq!(cluster.0.lock().unwrap().proposals, 0);
}

#[test]
fn reshard_edits_the_file_when_the_cluster_accepts_it() {
    let (cluster, home) = founded();
    let config = home.config();
    let before = std::fs::read_to_string(&config).unwrap();
    let add = ["reshard", "add-shard", "c", "--nodes", "n1,n2", "--config", &config];
    let asked = run(&add);
    assert_eq!(asked.status.code(), Some(1));
    assert!(err(&asked).contains("`--yes` makes the edit"), "{asked:?}");
    let dry = run(&[&add[..], &["--dry-run"]].concat());
    assert_eq!(dry.status.code(), Some(0), "{dry:?}");
    assert!(out(&dry).starts_with("- version = 5\n+ version = 6\n"), "{dry:?}");
    assert_eq!((std::fs::read_to_string(&config).unwrap(), cluster.0.lock().unwrap().proposals), (before.clone(), 0));
    let made = run(&[&add[..], &["--yes"]].concat());
    assert_eq!(made.status.code(), Some(0), "{made:?}");
    let added = "\n[[shard]]\nname = \"c\"\nnodes = [\"n1\", \"n2\"]\n";
    let after = before.replace("version = 5", "version = 6") + added;
    assert_eq!(std::fs::read_to_string(&config).unwrap(), after);
    assert_eq!(out(&run(&["reshard", "show", "--config", &config])), after.trim_end());

    let again = run(&[&add[..], &["--yes"]].concat());
    assert_eq!((again.status.code(), err(&again)), (Some(1), "there is a shard `c` in the file already"));
    std::fs::write(&config, &before).unwrap();
    let stale = run(&["reshard", "set-weight", "a", "3", "--yes", "--config", &config]);
    assert!(err(&stale).starts_with("the file has version 5, and the cluster has accepted 6"), "{stale:?}");
    assert_eq!(std::fs::read_to_string(&config).unwrap(), before);
}

#[test]
fn reshard_without_a_cluster_edits_only_when_told_to() {
    let home = ConfigDir::with(&file(5, &["127.0.0.1:9".parse().unwrap()]));
    let config = home.config();
    let edit = ["reshard", "set-weight", "a", "3", "--yes", "--config", &config];
    let silent = run(&edit);
    assert_eq!(silent.status.code(), Some(1));
    assert!(err(&silent).ends_with("`--offline` edits the file anyway"), "{silent:?}");
    let made = run(&[&edit[..], &["--offline", "--json"]].concat());
    assert_eq!(json_of(&made)["version"], 6, "{made:?}");
    assert!(std::fs::read_to_string(&config).unwrap().contains("weight = 3"));

    let unwatched = run(&["reshard", "set-weight", "a", "4", "--yes", "--offline", "--watch", "--config", &config]);
    assert!(
        unwatched.status.code() == Some(1) && err(&unwatched).contains("no cluster has accepted it"),
        "{unwatched:?}"
    );
}

#[test]
fn an_empty_node_does_not_prove_that_a_silent_one_has_no_cluster() {
    let (_cluster, nodes) = FakeCluster::start(1);
    let text = file(5, &[nodes[0], "127.0.0.1:9".parse().unwrap()]);
    let home = ConfigDir::with(&text);
    let run = |line: &str| run(&Vec::from_iter(line.split(' ').chain(["--config", &home.config()])));
    for line in ["reshard set-weight a 3 --yes", "user add shop"] {
        let refused = run(line);
        assert!(refused.status.code() == Some(1) && err(&refused).contains("may belong to a cluster"), "{refused:?}");
    }
    assert_eq!(std::fs::read_to_string(home.config()).unwrap(), text);
    assert!(err(&run("user list")).contains("may not be the cluster's"));
}

#[test]
fn a_watched_removal_fails_if_a_later_edit_keeps_the_node() {
    let (cluster, home) = founded();
    let mut undone = cluster.0.lock().unwrap().catalog.clone().unwrap();
    undone.version = 7;
    undone.config_text = undone.config_text.replace("version = 5", "version = 7");
    std::thread::scope(|scope| {
        let removal = scope.spawn(|| {
            run(&["reshard", "remove-node", "n2", "--shrink", "--yes", "--watch", "--config", &home.config()])
        });
        crate::support::until_true("the edit is accepted", || cluster.version() == 6 || removal.is_finished());
        cluster.0.lock().unwrap().catalog = Some(undone);
        let failed = removal.join().unwrap();
        assert!(failed.status.code() == Some(1) && err(&failed).contains("do not switch it off"), "{failed:?}");
    });
}

#[test]
fn leaders_that_no_node_reports_are_not_balanced() {
    let (_cluster, home) = founded();
    let failed = run(&["balance", "--config", &home.config()]);
    assert!(failed.status.code() == Some(1) && err(&failed).contains("has no leader that answers"), "{failed:?}");
}

#[test]
fn leaders_that_do_not_leave_are_named_with_what_hinders() {
    let (cluster, home) = founded();
    let config = home.config();
    let evict = |node: &str, more: &[&str]| {
        run(&[&["evict-leaders", node, "--timeout-ms", "100", "--config", &config], more].concat())
    };
    let stuck = evict("n3", &[]);
    assert_eq!((stuck.status.code(), err(&stuck)), (Some(1), "node n3 leads shard b still: it has no other replica"));
    assert!(cluster.0.lock().unwrap().catalog.as_ref().unwrap().nodes.values().any(|node| node.evicted));
    let done = evict("n2", &[]);
    assert_eq!((done.status.code(), out(&done)), (Some(0), "node n2 leads no shard, and will not until `--undo`"));
    for node in ["n2", "n3"] {
        assert_eq!(out(&evict(node, &["--undo"])), format!("node {node} may lead again"));
    }
    let unknown = evict("n9", &[]);
    assert_eq!(err(&unknown), "refused: the accepted shards.toml has no node `n9`");
    let status = run(&["status", "--watch", "--until-settled", "--config", &config]);
    assert_eq!(out(&status), "version 5: no change is in progress");
}
