//! Every command family inside `MULTI` and inside scripts, sent to a real server and to a running cluster of three shards.

use pontoon::protocol::command::resolve;
use pontoon::protocol::resp::request::{Args, parse_array, write_array};

use crate::compare::{Comparison, elements, leaves_other_data};
use crate::generate::{self, Command, Generator, Mix};
use crate::replay::wall_ms;
use crate::support::resp::Client;
use crate::support::{Cluster, RedisServer};
use crate::{SERVER_FLAGS, setting, show};

const BATCH_COMMANDS: usize = 25;
/// Calls the commands in `ARGV`, each of which follows its length, and returns their replies.
const SCRIPT: &str = "local replies, at = {}, 1
while at <= #ARGV do
    local length = tonumber(ARGV[at])
    replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, at + length))
    at = at + length + 1
end
return replies";
/// The commands that use keys which they do not name.
const OVER_ALL_KEYS: [&str; 6] = ["KEYS", "SCAN", "DBSIZE", "RANDOMKEY", "FLUSHDB", "FLUSHALL"];

#[test]
fn every_family_in_transactions_and_scripts_over_three_shards() {
    use generate::{DATABASES, GEO, HASHES, HYPERLOGLOGS, LISTS, MIXED, SETS, SORTED_SETS, STREAMS, STRINGS};
    let names_its_keys =
        |command: &Command| !is_among(command, &OVER_ALL_KEYS) && !is_among(command, &["SORT", "SORT_RO"]);
    let cluster = three_shards();
    let mixes = [&STRINGS, &LISTS, &HASHES, &SETS, &SORTED_SETS, &STREAMS, &GEO, &HYPERLOGLOGS, &DATABASES, &MIXED];
    Sides::new(&cluster, RedisServer::start(SERVER_FLAGS)).compare(&mixes, 1_000, names_its_keys);
    Sides::new(&cluster, RedisServer::valkey(SERVER_FLAGS)).compare(
        &[&generate::FIELD_EXPIRIES],
        1_000,
        names_its_keys,
    );
    cluster.end();
}

#[test]
fn commands_over_all_keys_in_transactions_and_scripts_over_three_shards() {
    let cluster = three_shards();
    let mixes = [&generate::ALL_KEYS, &generate::SORT];
    Sides::new(&cluster, RedisServer::start(SERVER_FLAGS)).compare(&mixes, 1_000, |_| true);
    cluster.end();
}

fn three_shards() -> Cluster {
    Cluster::start(1, &[&[1], &[1], &[1]], &[])
}

fn is_among(command: &Command, names: &[&str]) -> bool {
    names.iter().any(|name| command[0].eq_ignore_ascii_case(name.as_bytes()))
}

/// Whether both sides accept it in a batch. Redis holds on to queued values, which OBJECT and MEMORY show.
fn can_be_batched(command: &Command, is_7_0: bool) -> bool {
    // Redis 7.0 has no WITHSCORE, so it rejects a third argument when the command is queued.
    if is_7_0 && is_among(command, &["ZRANK", "ZREVRANK"]) && command.len() > 3 {
        return false;
    }
    let (mut request, mut spans) = (Vec::new(), Vec::new());
    write_array(&mut request, command.iter().map(Vec::as_slice));
    parse_array(&request, &mut spans).expect("a request of our own making");
    !is_among(command, &["OBJECT", "MEMORY"]) && resolve(Args::new(&request, &spans)).is_ok()
}

fn command(line: &str) -> Command {
    line.split(' ').map(Vec::from).collect()
}

/// Pontoon and the server, each with a connection for RESP2 and one for RESP3.
struct Sides {
    connections: [[Client; 2]; 2],
    comparison: Comparison,
    _server: RedisServer,
}

impl Sides {
    fn new(cluster: &Cluster, server: RedisServer) -> Self {
        let ours = [2, 3].map(|version| {
            let mut client = Client::open(&cluster.proxies[0].address, crate::support::PATIENCE).unwrap();
            client.ask(&format!("HELLO {version}"));
            client
        });
        let mut theirs = [2, 3].map(|version| server.client_of(version));
        Self { comparison: Comparison::with(&mut theirs[0]), connections: [ours, theirs], _server: server }
    }

    /// Sends the same requests to both sides, and returns the last reply of each.
    fn ask(&mut self, resp3: bool, requests: &[Command]) -> [Vec<u8>; 2] {
        self.connections.each_mut().map(|side| side[usize::from(resp3)].exchange(requests).pop().expect("a reply"))
    }

    fn reset(&mut self) {
        for resp3 in [false, true] {
            assert_eq!(self.ask(resp3, &[command("SELECT 0"), command("FLUSHALL")]), [b"+OK\r\n"; 2]);
        }
    }

    /// Compares about this many commands of each mix, half of them in transactions and half in scripts.
    fn compare(&mut self, mixes: &[&'static Mix], commands: usize, is_wanted: impl Fn(&Command) -> bool) {
        let seed = setting("PONTOON_SEED").unwrap_or_else(rand::random);
        println!("PONTOON_SEED={seed}");
        let mut differences = Vec::new();
        for mix in mixes {
            self.reset();
            let mut generator = Generator::new(mix, seed, wall_ms());
            for number in 0..setting("PONTOON_COMMANDS").unwrap_or(commands).div_ceil(BATCH_COMMANDS) {
                let mut batch = generator.batch(BATCH_COMMANDS);
                batch.retain(|command| can_be_batched(command, self.comparison.is_7_0) && is_wanted(command));
                // Whatever keys the mix uses, most batches then span all shards.
                if !generator.one_in(4) {
                    batch.insert(0, command("EXISTS 0 1 2 3 4 5 6 7 8 9 10 11"));
                }
                differences.extend(self.compare_batch(&batch, number % 2 == 1, &mut generator));
            }
        }
        let shown = differences[..differences.len().min(crate::SHOWN_MAX)].join("\n");
        assert!(differences.is_empty(), "{} differences, seed {seed}:\n{shown}", differences.len());
    }

    /// Returns the first difference. Both sides are emptied if their data may differ.
    fn compare_batch(&mut self, batch: &[Command], in_script: bool, generator: &mut Generator) -> Option<String> {
        // Without their hash tag, the keys of SORT and of its patterns are in different shards.
        let untagged = |word: &Vec<u8>| word.strip_prefix(b"{x}").unwrap_or(word).to_vec();
        let sent = batch.iter().map(|command| command.iter().map(untagged).collect::<Command>());
        let requests: Vec<Command> = if in_script {
            let keys: Command = (0..generator.pick(&[0, 1, 3])).map(|_| generator.key()).collect();
            let calls = sent.flat_map(|command| std::iter::once(command.len().to_string().into()).chain(command));
            let head = ["EVAL".into(), SCRIPT.into(), keys.len().to_string().into()];
            vec![head.into_iter().chain(keys).chain(calls).collect()]
        } else {
            std::iter::once(command("MULTI")).chain(sent).chain([command("EXEC")]).collect()
        };
        let (resp3, way) = (generator.flip() && !in_script, if in_script { "a script" } else { "MULTI" });
        let replies = self.ask(resp3, &requests);
        let describe = |upto: usize, ours: &[u8], theirs: &[u8]| {
            let lines: Vec<String> = batch[..upto].iter().map(|command| show(command)).collect();
            let (ours, theirs) = (ours.escape_ascii(), theirs.escape_ascii());
            format!("in {way}:\n    {}\n  ours:   {ours}\n  theirs: {theirs}", lines.join("\n    "))
        };
        let [ours, theirs] = replies.each_ref().map(|reply| elements(reply));
        if [ours.len(), theirs.len()] != [batch.len(); 2] {
            self.reset();
            return Some(describe(batch.len(), &replies[0], &replies[1]));
        }
        for (at, (command, (ours, theirs))) in batch.iter().zip(ours.iter().zip(&theirs)).enumerate() {
            let is_same = self.comparison.same(command, ours, theirs);
            if !is_same || leaves_other_data(command, ours, theirs) {
                self.reset();
                return (!is_same).then(|| describe(at + 1, ours, theirs));
            }
        }
        None
    }
}
