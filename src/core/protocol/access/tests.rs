//! Where verdicts are not Redis's. Those that are, `tests/oracle/redis_shards/acl_oracle.rs` compares with a server's.

use super::*;
use crate::protocol::command::{KeyPlace, Route, resolve_with_foreign};
use crate::protocol::resp::request::{parse_array, write_array};

/// The verdict of a proxy, which must be that inside a script too.
fn verdict_on(spec: Option<&CommandSpec>, rules: &str, line: &str) -> Result<(), Denial> {
    verdict_in(0, spec, rules, line)
}

fn verdict_in(database: u8, spec: Option<&CommandSpec>, rules: &str, line: &str) -> Result<(), Denial> {
    let (mut bytes, mut spans) = (Vec::new(), Vec::new());
    write_array(&mut bytes, line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
    parse_array(&bytes, &mut spans).unwrap();
    let (args, rules) = (Args::new(&bytes, &spans), UserRules::parse(rules).unwrap());
    let spec = spec.unwrap_or_else(|| command::resolve(args).or_else(|_| resolve_with_foreign(args)).unwrap());
    let verdict = Rights::new("u", &rules).unwrap().indexed().check(spec, args, database);
    assert_eq!(Rights::decode(&Rights::encode("u", &rules)).check(spec, args, database), verdict);
    // The proxy checks a search again once it knows the index's prefixes.
    if spec.name.starts_with("ft.") {
        return verdict.and_then(|()| Rights::new("u", &rules).unwrap().check_index(spec, args, &[b"1"]));
    }
    verdict
}

#[test]
fn one_selector_must_allow_every_database_that_a_request_reaches() {
    for (database, line, denied) in [
        (1, "GET k", None),
        (0, "GET k", Some(0)),
        (0, "SELECT 1", None),
        (1, "SELECT 2", Some(2)),
        (1, "SELECT 99", None),
        (0, "SWAPDB 1 3", None),
        (1, "SWAPDB 1 2", Some(2)),
        (1, "MOVE k 3", None),
        (1, "MOVE k 2", Some(2)),
        (0, "MOVE k 1", Some(0)),
        (0, "COPY a b DB 1", Some(0)),
        (1, "COPY a b DB 2 DB 3", Some(2)),
        (1, "COPY db 2", None),
        (1, "FLUSHDB", None),
        (1, "FLUSHALL", Some(0)),
        (1, "MONITOR", Some(0)),
        (1, "SLOWLOG GET", Some(0)),
        (1, "ACL LOG", Some(0)),
        (1, "FT.SEARCH index *", Some(0)),
        (1, "CLIENT TRACKING ON", None),
        (1, "CLIENT TRACKING ON PREFIX a BCAST", Some(0)),
        (0, "CLIENT SETNAME a", None),
        (0, "INFO", None),
        (0, "CONFIG GET maxmemory", None),
        (1, "CONFIG SET hz 10 MAXMEMORY 1", Some(0)),
        (0, "SPUBLISH c m", None),
        (1, "PUBLISH __keyevent@1__:expired k", None),
        (1, "PUBLISH __keyevent@2__:expired k", Some(2)),
        (1, "PUBLISH __keyspace@0__:k del", Some(0)),
        (0, "SCRIPT LOAD x", None),
        (0, "EVAL x 0", Some(0)),
    ] {
        let expected = denied.map_or(Ok(()), |number| Err(Denial::Database(number)));
        assert_eq!(verdict_in(database, None, "~* &* +@all db=1,3", line), expected, "{database}: {line}");
    }
    let two_selectors = "~* +@all db=1 (~* +@all db=2)";
    assert_eq!(verdict_in(2, None, two_selectors, "GET k"), Ok(()));
    assert_eq!(verdict_in(1, None, two_selectors, "MOVE k 2"), Err(Denial::Database(2)));
}

#[test]
fn no_command_that_reaches_keys_runs_in_a_denied_database() {
    for spec in command::all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands)) {
        let has_keys = !spec.keys.is_empty() && !spec.categories.has(Category::PubSub);
        let is_of_shards =
            spec.route != Route::Connection && spec.id != CommandId::Script && !spec.categories.has(Category::PubSub);
        if (has_keys || is_of_shards || spec.is_write()) && spec.id != CommandId::SwapDb {
            let verdict = verdict_in(0, Some(spec), "~* &* +@all db=1", "name 1 1 1 1 1");
            assert_eq!(verdict, Err(Denial::Database(0)), "{}", spec.name);
        }
    }
}

#[test]
fn a_user_hears_only_of_the_keys_that_it_may_read() {
    let rights = Rights::decode(b"u ~a:* %W~w:* &* db=1 (~* db=2)");
    for (database, key, expected) in [(1, "a:1", true), (1, "w:1", false), (0, "a:1", false), (2, "x", true)] {
        assert_eq!(rights.allows_reading(database, key.as_bytes()), expected, "{database} {key}");
    }
    assert!(!rights.allows_prefix(b"a:") && !Rights::decode(b"u ~* &* +@all db=1").is_unrestricted());
    let error = rights.script_error(Denial::Database(12), command::lookup(b"get").unwrap());
    assert!(error.ends_with("No permissions to access database 12: user u may select 1,2"), "{error}");
    assert_eq!(denial_in_script(format!("-{error}").as_bytes()), Some(("database", &b"12"[..])));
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

/// The rows that a user with these rules may run.
fn allowed_rows(rules: &str) -> impl Iterator<Item = &'static CommandSpec> {
    let rows = command::all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    rows.filter(move |spec| {
        let line = format!("{} 1 1 1 1 streams 1 1", spec.name.replace('|', " "));
        spec.subcommands.is_empty() && verdict_on(Some(spec), rules, &line).is_ok()
    })
}

/// The key flags of Redis's own commands are compared with a server's. Any other must be reviewed before it is listed here.
#[test]
fn a_user_without_read_access_runs_no_command_that_reveals_contents() {
    const BLIND_WRITES: &str = "bs.delete bs.put group.beat group.join group.leave group.set mc.add mc.delete mc.md mc.ms \
        mc.store mc.touch mc.win task.ack task.del task.fail task.put task.release task.retry task.set task.touch";
    let is_own = |spec: &&CommandSpec| spec.name.contains('.') || spec.id == CommandId::Once;
    let rows = allowed_rows("%W~* +@all -@admin").filter(is_own).filter(|spec| !spec.keys.is_empty());
    let mut names = Vec::from_iter(rows.map(|spec| spec.name));
    names.sort_unstable();
    assert_eq!(names.join(" "), BLIND_WRITES);
}

#[test]
fn a_reader_runs_no_command_that_changes_keys() {
    const READER: &str = "~* &* +@read +@connection +@transaction";
    let writes = |rules| Vec::from_iter(allowed_rows(rules).filter(|spec| spec.is_write()).map(|spec| spec.name));
    assert_eq!(writes(READER), [""; 0]);
    // As in Redis, these need write access only for the target of `STORE`.
    assert_eq!(writes("%R~* +@all -@admin -@scripting"), ["georadius", "georadiusbymember", "xreadgroup", "sort"]);
    for more in ["+incr", "+xgroup|create", "(~other +set)"] {
        assert_eq!(verdict_on(command::lookup(b"once"), &format!("{READER} {more}"), "ONCE k 1"), Ok(()), "{more}");
    }
}

#[test]
fn scripts_keep_their_rights_until_all_replicas_are_stricter() {
    let rights = Rights::decode(b"u %W~w ~k +@read +@transaction");
    for (line, was_allowed) in [("JSON.DEBUG MEMORY w", true), ("JSON.DEBUG MEMORY x", false), ("ONCE k 1", true)] {
        let request = crate::protocol::resp::request::request_of(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
        let mut spans = Vec::new();
        parse_array(&request, &mut spans).unwrap();
        let args = Args::new(&request, &spans);
        let allows = |level| rights.check_at(Level(level), command::resolve(args).unwrap(), args, 0).is_ok();
        assert_eq!([4, 5].map(allows), [was_allowed, false], "{line}");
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
