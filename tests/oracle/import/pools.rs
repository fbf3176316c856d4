//! Several servers that go into one database, like those behind a twemproxy.

use super::fixture::{Importer, ask, assert_equal, await_answer, contents, say};
use crate::support::{Cluster, RedisServer};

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
