//! The parser under mangled requests that come in pieces, and the keyspace under mangled commands.

use pontoon::keyspace::{Entry, Keyspace};
use pontoon::protocol::command::{CommandId, resolve};
use pontoon::protocol::memcached::{Demand, MemcachedParser, Permissions, base64, lines, translate};
use pontoon::protocol::resp::request::{Args, parse_array, write_array};
use pontoon::random::Random;
use pontoon::topology::{Epoch, Level, LogTime, Selection, Slot};

use crate::memcached_requests::{Generator, OLD_TOKEN, TOKEN};

const OPEN: Permissions = Permissions { lacks_login: false, may_flush: true, data_bytes_max: 1 << 20 };

/// The demands in `input`, of which a piece after the other comes, each with its command.
fn demands(input: &[u8], permissions: Permissions, mut piece: impl FnMut() -> usize) -> Vec<(Demand, bool, Vec<u8>)> {
    let (mut parser, mut bytes, mut spans) = (MemcachedParser::default(), Vec::new(), Vec::new());
    let (mut found, mut start, mut end) = (Vec::new(), 0, 0);
    while end < input.len() {
        end = input.len().min(end + piece());
        while start < end {
            bytes.clear();
            let request = match parser.parse(&input[start..end], permissions, &mut bytes, &mut spans) {
                Ok(request) => request,
                Err(bytes_min) => {
                    assert!(bytes_min > end - start);
                    break;
                }
            };
            if matches!(request.demand, Demand::Command | Demand::TooLarge | Demand::Flush(_)) {
                let mut canonical = Vec::new();
                parse_array(&bytes, &mut canonical).unwrap();
                assert_eq!(canonical, spans);
                resolve(Args::new(&bytes, &spans)).unwrap();
            }
            found
                .extend((request.demand != Demand::Unwanted).then(|| (request.demand, request.noreply, bytes.clone())));
            if matches!(request.demand, Demand::Quit | Demand::Fatal(_) | Demand::Binary) {
                return found;
            }
            start += parser.advance(request, end - start);
        }
    }
    found
}

fn mangle(bytes: &mut Vec<u8>, random: &mut Random) {
    let at = random.below(bytes.len() + 1);
    match random.below(4) {
        0 => bytes.insert(at, b" \r\n\x000-9\x80\xff=b"[random.below(11)]),
        1 => bytes.insert(at, random.next() as u8),
        2 => drop(bytes.drain(at..bytes.len().min(at + 1 + random.below(4)))),
        _ => drop(bytes.splice(at..at, *b"2147483645")),
    }
}

fn mangled_input(seed: u64) -> Vec<u8> {
    let mut generator = Generator(Random::new(seed));
    let requests = std::iter::repeat_with(|| generator.request().0).filter(|request| request.len() < 400).take(20);
    let mut input = requests.collect::<String>().replace(TOKEN, "16384").replace(OLD_TOKEN, "1").into_bytes();
    (0..seed % 12).for_each(|_| mangle(&mut input, &mut generator.0));
    input
}

#[test]
fn any_bytes_are_the_same_requests_however_they_are_cut() {
    for seed in 0..std::env::var("PONTOON_SEEDS").map_or(600, |text| text.parse().expect("a number")) {
        let (input, mut random) = (mangled_input(seed), Random::new(seed));
        let permissions =
            Permissions { lacks_login: seed % 7 == 0, may_flush: seed % 2 == 0, data_bytes_max: 1 << (seed % 11) };
        let whole = demands(&input, permissions, || input.len());
        assert_eq!(demands(&input, permissions, || 1 + random.below(30)), whole, "seed {seed}");
        let is_harmless =
            |(_, _, command): &(_, _, Vec<u8>)| command.is_empty() || command.starts_with(b"*3\r\n$4\r\nAUTH");
        assert!(!permissions.lacks_login || whole.iter().all(is_harmless), "seed {seed}");
    }
}

/// Clients of Redis can send them as they like.
#[test]
fn no_command_makes_a_shard_panic() {
    let mut keyspace = Keyspace::new(1);
    Slot::all().for_each(|slot| keyspace.own(slot, Epoch(1)));
    keyspace.rise(Level::NEWEST);
    for seed in 0..std::env::var("PONTOON_SEEDS").map_or(600, |text| text.parse().expect("a number")) {
        let (mut random, mut spans) = (Random::new(seed), Vec::new());
        let mut commands: Vec<_> =
            demands(&mangled_input(seed), OPEN, || usize::MAX / 2).into_iter().map(|it| it.2).collect();
        while let Some(command) = commands.pop() {
            if parse_array(&command, &mut spans).is_err() || !Args::new(&command, &spans).name().starts_with(b"MC.") {
                continue;
            }
            let mut words: Vec<Vec<u8>> = Args::new(&command, &spans).from(0).map(Vec::from).collect();
            let at = 1 + random.below(words.len() - 1);
            match random.below(8) {
                0 => words.insert(at, b"1".to_vec()),
                1 => words[at].clear(),
                2 | 3 => mangle(&mut words[at], &mut random),
                _ => {}
            }
            let (mut request, mut reply) = (Vec::new(), Vec::new());
            write_array(&mut request, words.iter().map(Vec::as_slice));
            let (seen, time, selection) = (keyspace.ownership(), LogTime(1_000_000 + seed), Selection::DEFAULT);
            let entry = Entry::Write { seen, time, seed, selection, resp3: false, identity: None, request: &request };
            keyspace.apply(&entry, &mut reply).unwrap();
            translate(CommandId::McMg, &reply, &mut Vec::new());
            commands.extend(reply.starts_with(b"*5\r\n$6\r\nMC.WIN").then_some(reply));
        }
    }
}

#[test]
fn lines_have_a_limit_and_those_of_get_a_higher_one() {
    let first = |line: String, permissions| demands(line.as_bytes(), permissions, || 5000)[0].0;
    let keys = " key".repeat(5000);
    assert_eq!(first(format!("get{keys}\r\n"), OPEN), Demand::Command);
    assert_eq!(first(format!("gat 0{keys}"), OPEN), Demand::Fatal(lines::LONG_LINE));
    assert_eq!(first(format!("get{keys}"), Permissions { lacks_login: true, ..OPEN }), Demand::Fatal(lines::LONG_LINE));
    assert_eq!(first(format!("get{}", keys.repeat(1000)), OPEN), Demand::Fatal(lines::LONG_LINE));
}

#[test]
fn base64_is_that_of_the_standard() {
    for (bytes, text) in [("f", "Zg=="), ("fo", "Zm8="), ("foo", "Zm9v"), ("foobar", "Zm9vYmFy")] {
        let mut encoded = Vec::new();
        base64::encode(bytes.as_bytes(), &mut encoded);
        assert_eq!((encoded, base64::decode(text.as_bytes())), (text.into(), Some(bytes.into())));
    }
    assert_eq!(["", "Zg", "Z==="].map(|text| base64::decode(text.as_bytes())), [None, None, None]);
}
