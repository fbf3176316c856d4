//! Where verdicts are not Redis's. Those that are, `tests/oracle/redis_shards/acl_oracle.rs` compares with a server's.

use super::*;
use crate::protocol::command::{KeyPlace, Route, resolve_with_foreign};
use crate::protocol::resp::request::{parse_array, write_array};

/// The verdict of a proxy, which must be that inside a script too.
fn verdict_on(spec: Option<&CommandSpec>, rules: &str, line: &str) -> Result<(), Denial> {
    let (mut bytes, mut spans) = (Vec::new(), Vec::new());
    write_array(&mut bytes, line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
    parse_array(&bytes, &mut spans).unwrap();
    let (args, rules) = (Args::new(&bytes, &spans), UserRules::parse(rules).unwrap());
    let spec = spec.unwrap_or_else(|| resolve_with_foreign(args).unwrap());
    let verdict = Rights::new("u", &rules).unwrap().indexed().check(spec, args);
    assert_eq!(Rights::decode(&Rights::encode("u", &rules)).check(spec, args), verdict);
    verdict
}

#[test]
fn keys_that_a_request_does_not_name_need_rights_too() {
    let (listing, all) = (Err(Denial::Listing), Err(Denial::AllKeys));
    for (keys, line, expected) in [
        ("~shop:*", "SCAN 0 COUNT 5 MATCH shop:a?*", Ok(())),
        ("~shop:*", "SCAN 0", listing),
        ("~shop:*", "SCAN 0 MATCH shop:* MATCH *", listing),
        ("~shop:*", "SCAN 0 TYPE match shop:* x", listing),
        ("~shop:*", "KEYS shop*", listing),
        ("%W~shop:*", "KEYS shop:*", listing),
        ("~*:a", "KEYS *:a", Ok(())),
        ("~?:*", "KEYS b:c", Ok(())),
        ("~?:*", "KEYS *:*", listing),
        ("%R~*", "SCAN 0", Ok(())),
        ("~shop:*", "CLIENT TRACKING ON", Ok(())),
        ("~shop:*", "CLIENT TRACKING ON BCAST", listing),
        ("~shop:*", "CLIENT TRACKING ON BCAST PREFIX shop:a PREFIX shop:b", Ok(())),
        ("~shop:*", "CLIENT TRACKING ON PREFIX shop:a prefix other BCAST", listing),
        ("%R~*", "CLIENT TRACKING ON BCAST", Ok(())),
        ("%R~*", "RANDOMKEY", Ok(())),
        ("~shop:*", "RANDOMKEY", all),
        ("%R~* ~shop:*", "FLUSHALL", all),
        ("~shop:*", "FLUSHDB", all),
        ("~shop:*", "SWAPDB 0 1", all),
        ("%W~*", "FLUSHDB", Ok(())),
        ("~shop:*", "DBSIZE", Ok(())),
        ("~shop:*", "SORT shop:a BY nosort STORE shop:b", Ok(())),
        ("~shop:*", "SORT shop:a BY w*", Err(Denial::SortOption("BY"))),
        ("~shop:*", "SORT_RO shop:a LIMIT 0 1 GET *", Err(Denial::SortOption("GET"))),
        ("%R~*", "SORT a BY w* GET *", Ok(())),
        ("~shop:*", "SCAN 0 MATCH shop:* MATCH\0 *", all),
        ("~shop:*", "SORT shop:a STORE\0x other", all),
        ("%W~shop:*", "SET shop:a v GET\0", all),
        ("%W~shop:*", "SET shop:a get\0", Ok(())),
    ] {
        assert_eq!(verdict_on(None, &format!("+@all {keys}"), line), expected, "{keys}: {line}");
    }
}

/// Fails for a new command over all keys until its ACL check has been reviewed.
#[test]
fn no_command_reaches_keys_for_a_user_without_any() {
    let reaches = |spec: &&CommandSpec| spec.route != Route::Connection && spec.id != CommandId::DbSize;
    let is_of_data = |spec: &&CommandSpec| !spec.keys.is_empty() || spec.categories.has(Category::Keyspace);
    for spec in
        command::all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands)).filter(reaches).filter(is_of_data)
    {
        let line = format!("{} 1 1 1 1 streams 1 1", spec.name.replace('|', " "));
        assert!(verdict_on(Some(spec), "+@all", &line).is_err(), "{line}");
    }
}

#[test]
fn commands_that_servers_describe_are_judged_by_that() {
    let first = KeyPlace::Run { first: 1, last: 0, step: 1 };
    let known = CommandSpec::learned("json.set".to_owned(), &[Flag::Write], &[], &[first]);
    assert_eq!(verdict_on(Some(&known), "+json.set ~a", "JSON.SET a"), Ok(()));
    assert_eq!(verdict_on(Some(&known), "+@all %R~a", "JSON.SET a"), Err(Denial::Key(1)));
    assert_eq!(verdict_on(Some(&known), "+@all ~a", "JSON.SET"), Ok(()));
    let unknown =
        CommandSpec::learned("migrate".to_owned(), &[Flag::Write], &[Category::Dangerous], &[KeyPlace::Unknown]);
    assert_eq!(verdict_on(Some(&unknown), "+@all ~a", "MIGRATE a"), Err(Denial::AllKeys));
    assert_eq!(verdict_on(Some(&unknown), "+@all -@dangerous ~*", "MIGRATE a"), Err(Denial::Command));
}

#[test]
fn rights_that_cannot_be_read_allow_nothing() {
    for bytes in [&b"u ~* &* +@all -@later"[..], b"u ~* &* +@all later", b"\xff", b""] {
        let rights = Rights::decode(bytes);
        assert!(!rights.is_unrestricted() && !rights.allows_channel(b"c", false));
    }
}

/// `redis.acl_check_cmd` asks about such requests, on every replica.
#[test]
fn requests_with_too_few_arguments_get_a_verdict() {
    for spec in command::all_with_foreign() {
        for line in ["x", "x 1", "x 1 1"] {
            assert_ne!(verdict_on(Some(spec), "+@all %R~1", line), Err(Denial::Command));
        }
    }
}
