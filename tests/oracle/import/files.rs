//! Imports of Redis files: intact, compressed, truncated and corrupt.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::fixture::{Importer, assert_equal, await_answer, command, contents, say};
use crate::support::{Cluster, RedisServer, pontoon, until};

const KEYS: &str = "SET n 1; SET e v EX 1000; RPUSH l b a; SADD s 1 2; ZADD z 1.5 m; HSET h f0 v; XADD x 1-1 f v; \
    XGROUP CREATE x g 0; SELECT 2; SET gone 1; SELECT 3; SET other 1; SELECT 0";
const LIBRARY: &str = "#!lua name=answers\nredis.register_function('answer', function() return 42 end)";

fn rewrite(source: &RedisServer) {
    say(&mut source.connect(), "BGREWRITEAOF");
    until("the rewrite", || Some(source.info("aof_rewrite_in_progress")).filter(|it| it != "0").map_or(Ok(()), Err));
}

/// The file of the source's AOF whose name has this part.
fn part(source: &RedisServer, part: &str) -> PathBuf {
    let files = std::fs::read_dir(source.dir.path().join("appendonlydir")).unwrap();
    let mut files: Vec<PathBuf> = files.map(|file| file.unwrap().path()).collect();
    files.sort();
    files.into_iter().rfind(|path| path.file_name().unwrap().to_string_lossy().contains(part)).unwrap()
}

fn import(cluster: &Cluster, path: &Path, flags: &str) -> Importer {
    Importer::start(cluster, &format!("{} {flags}", path.display()))
}

#[test]
fn an_rdb_is_taken_whole_or_not_at_all() {
    let (cluster, source) = (Cluster::start(1, &[&[1], &[1]], &[]), RedisServer::configured(""));
    let (mut theirs, mut ours) = (source.connect(), cluster.connect());
    command("FUNCTION LOAD").arg(LIBRARY).exec(&mut theirs).unwrap();
    say(&mut theirs, &format!("{KEYS}; SAVE"));
    let (path, bad) = (source.dir.path().join("dump.rdb"), source.dir.path().join("bad"));
    let whole = std::fs::read(&path).unwrap();
    let gzipped = Command::new("gzip").arg("-c").arg(&path).output().unwrap().stdout;
    let mut damaged = whole.clone();
    damaged[whole.len() - 10] ^= 1;
    for (bytes, error) in [
        (&whole[..whole.len() - 9], "after the key \"other\""),
        (&damaged, "its checksum does not match"),
        (&[&whole[..], &whole].concat(), "what follows the RDB"),
        (&gzipped[..gzipped.len() - 1], "what gzip wrote is cut short or damaged"),
        (b"port 6379\n", "it is neither an RDB nor an AOF"),
        (b"", "is empty"),
    ] {
        std::fs::write(&bad, bytes).unwrap();
        import(&cluster, &bad, "").ends(1, error);
    }
    import(&cluster, source.dir.path(), "").ends(1, "dump.rdb meant?");
    assert!(contents(&mut ours, 0..4).is_empty());

    let mut piped = pontoon();
    piped.args(["import", "-", "--to", &cluster.proxies[0].address]).current_dir(&cluster.dir);
    let mut piped = piped.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    piped.stdin.take().unwrap().write_all(&gzipped).unwrap();
    assert!(piped.wait().unwrap().success());
    assert_equal(&contents(&mut theirs, 0..4), &contents(&mut ours, 0..4));
    assert_eq!(command("FCALL answer 0").query(&mut ours), Ok(42));
    import(&cluster, &path, "--compare").ends(0, "all 9 keys are equal");

    // Another file under the same name is not the import that is complete.
    say(&mut ours, "FLUSHALL");
    import(&cluster, &path, "--db 3").ends(0, "imported 1 keys");
    say(&mut theirs, "SELECT 3; SET newer 1; SAVE");
    import(&cluster, &path, "--db 3").ends(1, "the source has changed since");
    cluster.end();
}

#[test]
fn an_aof_comes_to_what_its_redis_has() {
    let cluster = Cluster::start(1, &[&[1], &[1]], &[]);
    let mut ours = cluster.connect();
    for preamble in ["yes", "no"] {
        let settings = "appendonly yes\nappendfsync always\naof-timestamp-enabled yes\naof-use-rdb-preamble";
        let source = RedisServer::configured(&format!("{settings} {preamble}"));
        let (mut theirs, directory) = (source.connect(), source.dir.path().join("appendonlydir"));
        say(&mut theirs, KEYS);
        rewrite(&source);
        say(&mut theirs, "MULTI; SET extended 7 PX 1; INCR extended; PEXPIRE extended 100000000; EXEC");
        say(&mut theirs, "INCR n; RENAME l list; MOVE s 3; XREADGROUP GROUP g c STREAMS x >");
        // Commands that name their keys, then some that do not.
        for commands in ["COPY h copy DB 1", "SWAPDB 3 1; SORT list ALPHA GET # STORE sorted; SELECT 2; FLUSHDB"] {
            say(&mut theirs, commands);
            say(&mut ours, "FLUSHALL");
            import(&cluster, &directory, "").ends(0, "imported");
            assert_equal(&contents(&mut theirs, 0..4), &contents(&mut ours, 0..4));
        }
        Importer::start(&cluster, &format!("{} --compare", source.url())).ends(0, "keys are equal");
        import(&cluster, &directory, "--compare").ends(0, "keys are equal");

        say(&mut ours, "FLUSHALL");
        import(&cluster, &part(&source, ".base."), "").ends(3, "the other parts of the AOF");

        // One file, as before Redis 7, of a server that died in a transaction.
        let [base, rest] = [".base.", ".incr."].map(|name| std::fs::read(part(&source, name)).unwrap());
        let torn = b"*1\r\n$5\r\nMULTI\r\n*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n*1\r\n$4\r\nEX";
        let single = source.dir.path().join("appendonly.aof");
        std::fs::write(&single, [&base[..], &rest, torn].concat()).unwrap();
        say(&mut ours, "FLUSHALL");
        let told = format!("its last 46 bytes, from byte {} on, are a transaction", base.len() + rest.len());
        import(&cluster, &single, "").ends(3, &told);
        assert_equal(&contents(&mut theirs, 0..4), &contents(&mut ours, 0..4));

        say(&mut ours, "FLUSHALL");
        std::fs::write(part(&source, ".base."), [&base[..], torn].concat()).unwrap();
        import(&cluster, &directory, "").ends(1, "and another file follows it");
        std::fs::remove_file(part(&source, ".base.")).unwrap();
        import(&cluster, &directory, "").ends(1, "cannot be read");
        assert!(contents(&mut ours, 0..4).is_empty());
    }
    cluster.end();
}

#[test]
fn no_command_of_an_aof_counts_twice_after_a_crash() {
    let (cluster, source) =
        (Cluster::start(1, &[&[1], &[1]], &[]), RedisServer::configured("appendonly yes\nappendfsync always"));
    let (mut theirs, mut ours, mut pipe) = (source.connect(), cluster.connect(), redis::pipe());
    for number in 0..3000 {
        pipe.incr(format!("n{}", number % 1000), 1).rpush(format!("l{}", number % 7), number);
    }
    pipe.exec(&mut theirs).unwrap();
    let directory = source.dir.path().join("appendonlydir");
    let mut importer = import(&cluster, &directory, "--bytes-per-second 16kb");
    until("a checkpoint", || {
        let checkpoint = std::fs::read_to_string(cluster.dir.path().join("state/copy.json")).unwrap_or_default();
        if checkpoint.is_empty() || checkpoint.contains("\"items\":0") { Err(importer.said()) } else { Ok(()) }
    });
    await_answer(&mut ours, "IMPORT.HELD", "16384", &importer);
    importer.kill();
    let said = import(&cluster, &directory, "--settle-ms 100").ends(0, "imported");
    assert!(!said.contains("imported 1007 keys"), "{said}");
    assert_equal(&contents(&mut theirs, 0..1), &contents(&mut ours, 0..1));
    cluster.end();
}
