//! Imports into a database with another number, while other applications use the cluster.

use redis::{Connection, Value};

use super::fixture::{Importer, ask, assert_equal, await_answer, command, contents, say, shifted};
use crate::support::access::{add_user, log_in};
use crate::support::{Cluster, RedisServer, until_true};

fn load_library(connection: &mut Connection, name: &str, answer: u32) {
    let code = format!("#!lua name={name}\nredis.register_function('{name}', function() return {answer} end)");
    command("FUNCTION LOAD").arg(code).exec(connection).unwrap();
}

#[test]
fn an_import_changes_nothing_outside_its_target() {
    let (cluster, source) = (Cluster::start(1, &[&[1], &[1]], &[]), RedisServer::configured(""));
    let (mut theirs, mut ours, mut neighbor) = (source.connect(), cluster.connect(), cluster.connect());
    say(&mut neighbor, "SELECT 1; SET a neighbor; SELECT 0; SET a neighbor");
    load_library(&mut neighbor, "shared", 1);
    let before = contents(&mut neighbor, 0..4);
    say(&mut theirs, "SET a 1; SET b 2");
    load_library(&mut theirs, "shared", 2);
    load_library(&mut theirs, "own", 3);
    let line = format!("{} --to {}/4", source.url(), cluster.proxies[0].address);

    let importer = Importer::start(&cluster, &line);
    say(&mut ours, "SELECT 4");
    await_answer(&mut ours, "GET b", "2", &importer);
    await_answer(&mut ours, "FCALL own 0", "3", &importer);
    say(&mut neighbor, "SET brief 1 PX 1");
    until_true("a neighbor's key expires", || ask(&mut neighbor, "GET brief") == Ok(Value::Nil));
    say(
        &mut theirs,
        "MOVE a 1; SELECT 1; FLUSHDB; SELECT 0; FLUSHALL; FUNCTION FLUSH; SET c 3; COPY c d DB 0; SET e 5",
    );
    await_answer(&mut ours, "GET e", "5", &importer);
    importer.terminate().ends(3, "the cluster's library shared has other code");

    Importer::start(&cluster, &format!("{line} --compare")).ends(0, "keys are equal");
    Importer::start(&cluster, &format!("{line} --switch --allow-left-out")).ends(3, "where their database 0 is 4");
    assert_equal(&shifted(contents(&mut theirs, 0..1), 4), &contents(&mut ours, 4..16));
    assert_equal(&before, &contents(&mut neighbor, 0..4));
    assert_eq!(ask(&mut neighbor, "FCALL shared 0"), Ok(Value::Int(1)));
    assert!(ask(&mut neighbor, "FCALL own 0").is_err());
    cluster.end();
}

#[test]
fn a_user_of_one_database_imports_into_it() {
    let (cluster, source) = (Cluster::start(1, &[&[1], &[1]], &[]), RedisServer::configured(""));
    say(&mut source.connect(), "SET a 1; SELECT 2; SET b 2");
    let password = add_user(&cluster, "team +@all --db 4");
    let mut team = log_in(&cluster, "team", &password);
    std::fs::write(cluster.dir.path().join("password"), &password).unwrap();
    let line = format!("{} --to-user team --to-password-file password --switch", source.url());
    Importer::start(&cluster, &format!("{line} --db 0=4 --db 2=5 --state refused")).ends(1, "database 5");
    Importer::start(&cluster, "--release --db 4").ends(0, "keys expire again");
    assert_eq!([team.ask("SELECT 4"), team.ask("FLUSHDB")], ["+OK"; 2]);
    say(&mut source.connect(), "FLUSHDB");
    Importer::start(&cluster, &format!("{line} --db 2=4")).ends(0, "where their database 2 is 4");
    assert_eq!(team.ask("KEYS *"), "*1 $1 b");
    cluster.end();
}

#[test]
fn a_release_ends_only_one_of_two_imports() {
    let (cluster, source) = (Cluster::start(1, &[&[1]], &[]), RedisServer::configured(""));
    let (mut ours, proxy) = (cluster.connect(), &cluster.proxies[0].address);
    say(&mut source.connect(), "SET a 1");
    for target in [4, 5] {
        let importer = Importer::start(&cluster, &format!("{} --to {proxy}/{target} --state s{target}", source.url()));
        say(&mut ours, &format!("SELECT {target}"));
        await_answer(&mut ours, "GET a", "1", &importer);
        importer.terminate().ends(0, "stopped");
    }
    Importer::start(&cluster, "--release").ends(1, "name the one to release");
    Importer::start(&cluster, &format!("--release --to {proxy}/4")).ends(0, "keys expire again");
    assert!(ask(&mut ours, "SET b 1").is_err());
    say(&mut ours, "SELECT 4; SET b 1");
    cluster.end();
}
