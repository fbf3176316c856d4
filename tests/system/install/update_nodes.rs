//! `packaging/kubernetes/update-nodes`, with a `kubectl` that replays a list of cluster states.

use std::fs;

use super::{PACKAGING, sh};

/// Each `get pods` advances to the next state. The file `refuses` names the verb that fails in it.
const KUBECTL: &str = r#"#!/bin/sh
[ "$1 $2" = "-n shop" ] || exit 2
shift 2
state=$(cat state)
case "$1 $2" in
"get statefulset") echo shop,3,7,7,new ;;
"get pods") echo $((state + 1)) >state; cat pods.$((state + 1)) ;;
*)
  [ "$1" != "$(cat refuses.$state)" ] || { echo "$1 is refused" >&2; exit 1; }
  [ "$1" != create ] || { cat >/dev/null; echo "$state $3" >>evictions; } ;;
esac
"#;

#[test]
fn a_ready_node_is_evicted_only_while_all_others_are_ready() {
    // The three pods, the verb that fails, and the pod that must be evicted.
    let states = [
        ("old-down old old", "", Some(0)),
        ("old-ending old old", "", None),
        ("gone old old", "", None),
        ("new-down old old", "", None),
        ("new old old", "exec", None),
        ("new old old", "create", None),
        ("new old old", "", Some(2)),
        ("new old old-ending", "", None),
        ("new-down old new", "", None),
        ("new old new", "", Some(1)),
        ("new new-down new", "", None),
        ("new new new", "", None),
    ];
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
    let mut expected = String::new();
    for (state, (pods, refuses, evicted)) in (1..).zip(states) {
        let lines = pods.split(' ').enumerate().filter(|(_, pod)| *pod != "gone").map(|(number, pod)| {
            let ready = if pod.ends_with("-down") { "False" } else { "True" };
            let deleted = if pod.ends_with("-ending") { "2026-03-01T14:30:00Z" } else { "" };
            format!("pontoon-{number},uid{number},{},{ready},{deleted}", &pod[..3])
        });
        write(&format!("pods.{state}"), &lines.collect::<Vec<_>>().join("\n"));
        write(&format!("refuses.{state}"), refuses);
        expected
            .extend(evicted.map(|number| format!("{state} /api/v1/namespaces/shop/pods/pontoon-{number}/eviction\n")));
    }
    write("kubectl", KUBECTL);
    write("state", "0");
    let printed = sh(&format!(
        "cd '{}'; mkdir bin; install kubectl bin; ln -s /bin/true bin/sleep
         PATH=$PWD/bin:$PATH '{PACKAGING}/kubernetes/update-nodes' -n shop",
        dir.path().display()
    ));
    assert_eq!(fs::read_to_string(dir.path().join("evictions")).unwrap(), expected, "{printed}");
    assert!(printed.contains("waiting: exec is refused") && printed.ends_with("up to date and ready"), "{printed}");
    assert_eq!(fs::read_to_string(dir.path().join("state")).unwrap(), format!("{}\n", states.len()));
}

/// One outdated pod, whose shards have no other replica.
const KUBECTL_OF_ONE_NODE: &str = r#"#!/bin/sh
case "$1 $2" in
"get statefulset") echo shop,1,7,7,new ;;
"get pods") echo "pontoon-0,uid0,$(cat revision),True," ;;
"exec pontoon-0") echo "shard s1 has too few replicas" >&2; exit 1 ;;
"create --raw") cat >/dev/null; echo new >revision ;;
esac
"#;

#[test]
fn a_single_node_is_evicted_only_if_downtime_is_accepted() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("kubectl"), KUBECTL_OF_ONE_NODE).unwrap();
    let run = |flags: &str| {
        sh(&format!(
            "cd '{}'; install -D kubectl bin/kubectl; echo old >revision
             PATH=$PWD/bin:$PATH '{PACKAGING}/kubernetes/update-nodes' {flags} 2>&1 || echo failed; cat revision",
            dir.path().display()
        ))
    };
    let refused = run("");
    assert!(refused.ends_with("add --accept-downtime.\nfailed\nold"), "{refused}");
    let accepted = run("--accept-downtime");
    assert!(accepted.ends_with("up to date and ready\nnew"), "{accepted}");
}
