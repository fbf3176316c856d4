//! Several servers that go into one database, like those behind a twemproxy.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::fixture::{Importer, ask, assert_equal, await_answer, contents, say};
use crate::support::{Cluster, RedisServer, Stop, until_true};

#[test]
fn several_servers_share_a_database_and_switch_together() {
    let (cluster, sources) = (Cluster::start(1, &[&[1], &[1]], &[]), [(); 3].map(|()| RedisServer::configured("")));
    let (mut theirs, mut ours) = (sources.each_ref().map(RedisServer::connect), cluster.connect());
    let line = sources.each_ref().map(RedisServer::url).join(" ");
    say(&mut theirs[0], "SET a 1; SET moved old");
    say(&mut theirs[1], "SET b 1");
    say(&mut theirs[2], "SET c 1; SET moved new");
    Importer::start(&cluster, &format!("{0} {0}", sources[0].url())).ends(1, "name only one");
    Importer::start(&cluster, &format!("{line} dump.rdb")).ends(1, "only Redis servers");
    Importer::start(&cluster, &line).ends(1, "have the key \"moved\"");
    assert!(contents(&mut ours, 0..1).is_empty());

    say(&mut theirs[0], "DEL moved");
    let importer = Importer::start(&cluster, &line);
    ["GET a", "GET b", "GET c"].into_iter().for_each(|read| await_answer(&mut ours, read, "1", &importer));
    say(&mut theirs[1], "FLUSHDB; SET after 1");
    ["GET after", "GET a", "GET c"].into_iter().for_each(|read| await_answer(&mut ours, read, "1", &importer));
    importer.terminate().ends(0, "all are copied again");

    say(&mut theirs[2], "INCR c");
    Importer::start(&cluster, &format!("{line} --switch")).ends(0, "the source refuses writes");
    assert!(theirs.iter_mut().all(|it| ask(it, "SET x 1").is_err_and(|error| error.code() == Some("NOREPLICAS"))));
    assert_equal(&theirs.iter_mut().flat_map(|it| contents(it, 0..1)).collect(), &contents(&mut ours, 0..1));
    cluster.end();
}

#[test]
fn a_busy_key_that_another_server_has_deleted_stops_the_switch_until_it_is_copied_again() {
    let (cluster, sources) = (Cluster::start(1, &[&[1]], &[]), [(); 2].map(|()| RedisServer::configured("")));
    let (mut theirs, mut ours) = (sources.each_ref().map(RedisServer::connect), cluster.connect());
    let line = sources.each_ref().map(RedisServer::url).join(" ");
    say(&mut theirs[0], "SET a 1");
    say(&mut theirs[1], "SET busy 1000000");
    let importer = Importer::start(&cluster, &line);
    await_answer(&mut ours, "DBSIZE", "2", &importer);
    say(&mut theirs[0], "SET busy 1; DEL busy; SET a 2");
    await_answer(&mut ours, "GET a", "2", &importer);
    importer.terminate().ends(0, "stopped");

    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        scope.spawn(|| {
            while !stop.load(Relaxed) {
                // The fence makes it fail for a while.
                _ = ask(&mut theirs[1], "INCR busy");
                std::thread::sleep(std::time::Duration::from_millis(2));
            }
        });
        Importer::start(&cluster, &format!("{line} --switch --compare 1")).ends(1, "\"busy\"");
        Importer::start(&cluster, &format!("{line} --switch")).ends(0, "the source refuses writes");
    });
    assert_equal(&theirs.iter_mut().flat_map(|it| contents(it, 0..1)).collect(), &contents(&mut ours, 0..1));
    cluster.end();
}

#[test]
fn a_server_that_has_restarted_empty_is_noticed_whichever_one_asks_for_a_new_copy() {
    let (cluster, mut sources) = (Cluster::start(1, &[&[1]], &[]), [(); 2].map(|()| RedisServer::configured("")));
    let (mut ours, line) = (cluster.connect(), sources.each_ref().map(RedisServer::url).join(" "));
    say(&mut sources[0].connect(), "SET a 1");
    say(&mut sources[1].connect(), "SET b 1; SET c 1; SET d 1; SET e 1");
    let importer = Importer::start(&cluster, &line);
    await_answer(&mut ours, "DBSIZE", "5", &importer);
    importer.terminate().ends(0, "stopped");
    say(&mut sources[0].connect(), "FLUSHDB");
    sources[1].restart();
    Importer::start(&cluster, &line).ends(1, "--allow-shrink");
    assert_eq!(contents(&mut ours, 0..1).len(), 5);
    cluster.end();
}

#[test]
fn a_server_that_dies_behind_the_fence_does_not_keep_the_others_fenced() {
    let (cluster, mut sources) = (Cluster::start(1, &[&[1]], &[]), [(); 2].map(|()| RedisServer::configured("")));
    let mut theirs = sources.each_ref().map(RedisServer::connect);
    let fill = "for i = 1, 30000 do redis.call('SET', i, i) end";
    redis::cmd("EVAL").arg(fill).arg(0).exec(&mut theirs[0]).unwrap();
    say(&mut theirs[1], "SET other 1");
    let line = sources.each_ref().map(RedisServer::url).join(" ");
    let importer = Importer::start(&cluster, &format!("{line} --switch --compare"));
    until_true("the fence", || ask(&mut theirs[1], "DEL none").is_err());
    say(&mut theirs[0], "CONFIG RESETSTAT");
    until_true("the comparison", || {
        redis::cmd("INFO").arg("commandstats").query::<String>(&mut theirs[0]).unwrap().contains("cmdstat_dump")
    });
    sources[0].kill();
    importer.ends(1, "may refuse writes until");
    say(&mut theirs[1], "SET other 2");
    cluster.end();
}
