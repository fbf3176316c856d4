//! Requests that may read more keys than they name.

use super::*;
use crate::protocol::script::Sha;

/// Two keys of the first group that are in one slot, and one of the second.
fn tagged() -> (String, String) {
    let (a, b) = keys();
    (format!("{{{a}}}"), format!("{{{b}}}"))
}

#[test]
fn what_would_need_keys_of_other_groups_is_refused() {
    let (a, b) = tagged();
    let mut world = World::new();
    let client = world.client();
    for (line, expected) in [
        (format!("SORT {a} BY w_*"), "-ERR BY option of SORT denied"),
        (format!("SORT {a} LIMIT 0 1 GET # GET {b}:*->name"), "-ERR GET option of SORT denied"),
        (format!("sort_ro {a} by {b}:*"), "-ERR BY option of SORT denied"),
        ("EVAL return(redis.call('get','x')) 0 x".to_owned(), "-ERR 'eval' names no keys"),
        ("FCALL_RO f 0".to_owned(), "-ERR 'fcall_ro' names no keys"),
    ] {
        let heard = world.asks(client, &line);
        assert!(heard.starts_with(expected), "{line}: {heard}");
        let heard = world.asks(client, &format!("MULTI\n{line}\nEXEC"));
        assert!(heard.contains(expected) && heard.contains("-EXECABORT"), "{line}: {heard}");
    }
    assert_eq!((world.done("h:1"), world.done("h:3")), (Vec::new(), Vec::new()));
}

#[test]
fn what_needs_no_other_group_goes_on() {
    let (a, _) = tagged();
    let lines = [
        format!("SORT {a} BY {a}:w_* GET # GET {a}:*->name STORE {a}:s"),
        format!("SORT {a} BY nosort GET constant"),
        format!("EVAL return(1) 1 {a}"),
    ];
    let mut world = World::new();
    let client = world.client();
    world.asks(client, &lines.join("\n"));
    assert_eq!(world.done("h:1"), lines);
    let mut alone =
        World::with("version = 1\n[[shard]]\nname = 'a'\nkind = 'redis'\nservers = ['h:1']\n", WorkerLimits::default());
    let client = alone.client();
    let lines = ["SORT k BY w_* GET o_*", "EVAL return(1) 0"];
    alone.asks(client, &lines.join("\n"));
    assert_eq!(alone.done("h:1"), lines, "one group has all keys");
}

#[test]
fn a_script_that_a_replica_does_not_know_is_asked_of_its_leader() {
    let (a, _) = tagged();
    let mut world = World::new();
    let client = world.client_at(ReadLevel::Any);
    world.server("h:1").values.insert("abc".to_owned(), String::new());
    assert_eq!(world.asks(client, &format!("EVALSHA_RO abc 1 {a}")), "$3 abc");
    assert!(world.done("h:2").len() == 1 && world.done("h:1").len() == 1);
    assert!(world.asks(client, &format!("EVALSHA_RO other 1 {a}")).starts_with("-NOSCRIPT"), "nobody knows it");
}

#[test]
fn a_server_that_is_too_old_for_client_ids_lets_clients_wait_and_watch() {
    let (a, _) = keys();
    let mut world = World::new();
    world.server("h:1").about.version = Some("4.0.14");
    let (client, other) = (world.client(), world.client());
    assert_eq!(world.asks(client, &format!("WATCH {a}\nMULTI\nGET {a}\nEXEC")), "+OK +OK +QUEUED *1 $-1");
    world.send(client, &format!("BLPOP q{a} 0"));
    assert_eq!(world.heard(client), "");
    assert_eq!(world.asks(other, "CLIENT UNBLOCK 1 ERROR"), ":1");

    assert!(world.heard(client).is_empty() && world.closed == [client]);
}

#[test]
fn a_script_that_may_build_key_names_needs_a_hash_tag() {
    let ((a, _), (tagged, _)) = (keys(), tagged());
    let (straying, proven) = ("return(redis.call('get','job:'..ARGV[1]))", "return(redis.call('get',KEYS[1]))");
    let by_sha = |source: &str| format!("EVALSHA {} 1 {a}", Sha::of(source.as_bytes()).hex().escape_ascii());
    let mut world = World::new();
    let client = world.client();
    assert!(world.asks(client, &by_sha(proven)).starts_with("-NOSCRIPT"), "its source is not known yet");
    for line in [format!("EVAL {straying} 1 {a}"), by_sha(straying)] {
        assert!(world.asks(client, &line).contains("--allow-undeclared-keys"), "{line}");
    }
    let lines = [format!("EVAL {straying} 1 {tagged}"), format!("EVAL {proven} 1 {a}"), by_sha(proven)];
    world.asks(client, &lines.join("\n"));
    assert_eq!(world.done("h:1"), lines);
}
