//! A source that accepts no replicas, and cannot be made to refuse writes.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::fixture::{Importer, ask, assert_equal, await_answer, contents, hosted, say};
use crate::support::{Cluster, Stop};

#[test]
fn a_hosted_source_is_followed_and_switched_once_it_is_quiet() {
    let (cluster, source) = (Cluster::start(1, &[&[1], &[1]], &[]), hosted("notify-keyspace-events EA"));
    let (mut theirs, mut ours, url) = (source.connect(), cluster.connect(), source.url());
    say(&mut theirs, "SET a 1; SET gone 1; RPUSH list x; XADD stream 1-1 f v; XGROUP CREATE stream g 0");
    let importer = Importer::start(&cluster, &url);
    await_answer(&mut ours, "GET a", "1", &importer);
    say(&mut theirs, "DEL gone; RENAME list other; INCR a");
    await_answer(&mut ours, "GET a", "2", &importer);
    importer.terminate().ends(0, "only --switch proves the copy right");

    Importer::start(&cluster, &format!("{url} --switch")).ends(1, "add --writers-stopped");
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        scope.spawn(|| {
            while !stop.load(Relaxed) {
                say(&mut theirs, "INCR busy");
            }
        });
        Importer::start(&cluster, &format!("{url} --switch --writers-stopped")).ends(1, "the source still changes");
    });

    let (input, mut keyboard) = std::io::pipe().unwrap();
    let importer = Importer::reading(&cluster, &format!("{url} --switch"), input.into());
    importer.await_words("the writers must pause");
    // No notification tells of this.
    say(&mut theirs, "XREADGROUP GROUP g c STREAMS stream >; XACK stream g 1-1");
    writeln!(keyboard, "yes").unwrap();
    importer.ends(0, "the source still accepts writes");
    assert_equal(&contents(&mut theirs, 0..1), &contents(&mut ours, 0..1));
    for line in ["XPENDING stream g", "XREADGROUP GROUP g c STREAMS stream >"] {
        assert_eq!(ask(&mut ours, line).unwrap(), ask(&mut theirs, line).unwrap());
    }
    cluster.end();
}

#[test]
fn a_hosted_source_that_restarts_empty_does_not_empty_the_copy() {
    let (cluster, mut source) = (Cluster::start(1, &[&[1]], &[]), hosted("save \"\""));
    let (mut theirs, mut ours, url) = (source.connect(), cluster.connect(), source.url());
    (0..200).for_each(|number| say(&mut theirs, &format!("SET k{number} 1")));
    let importer = Importer::start(&cluster, &url);
    await_answer(&mut ours, "DBSIZE", "200", &importer);
    source.restart();
    importer.ends(1, "--allow-shrink");
    assert_eq!(contents(&mut ours, 0..1).len(), 200);

    say(&mut source.connect(), "SET new 1");
    Importer::start(&cluster, &format!("{url} --allow-shrink --switch --writers-stopped")).ends(0, "point clients");
    assert_equal(&contents(&mut source.connect(), 0..1), &contents(&mut ours, 0..1));
    cluster.end();
}
