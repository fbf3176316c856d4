//! `SCAN` continues into the next shard until `COUNT` is used up.

use std::collections::BTreeSet;

use super::*;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, parse_array};
use crate::topology::{Epoch, SLOT_COUNT, SlotLocation};

/// What the nodes hold. Node 0 leads shard 1, and node 1 shard 2.
struct Data {
    /// The slots that hold a key, which is named after its slot.
    keys: BTreeSet<u64>,
    node_of: fn(u64) -> usize,
    /// A slot at which a page ends that started earlier, as it does at a locked one.
    locked: Option<u64>,
}

fn data(keys: impl IntoIterator<Item = u64>) -> Data {
    Data { keys: keys.into_iter().collect(), node_of: |slot| usize::from(slot >= 8192), locked: None }
}

impl Data {
    fn page(&self, node: usize, got: &Got) -> String {
        let mut spans = Vec::new();
        parse_array(&got.body, &mut spans).unwrap();
        let args = Args::new(&got.body, &spans);
        let number = |at: usize| String::from_utf8_lossy(args.get(at)).parse::<u64>().unwrap();
        let count = (2..args.len()).rfind(|at| args.is(*at, "count")).map_or(10, |at| number(at + 1));
        let first = number(1) >> 32;
        assert_eq!((self.node_of)(first), node);
        let is_closed = |slot: &u64| (self.node_of)(*slot) != node || self.locked == Some(*slot);
        let end = (first + 1..SLOT_COUNT as u64).find(is_closed).unwrap_or(SLOT_COUNT as u64);
        let mut rest = self.keys.range(first..end);
        let keys: Vec<_> = rest.by_ref().take(count as usize).collect();
        let cursor = rest.next().map_or((end % SLOT_COUNT as u64) << 32, |slot| slot << 32 | 77);
        let mut out = Vec::new();
        let mut reply = ReplyWriter::new(&mut out, false);
        reply.array(2);
        reply.bulk(cursor.to_string().as_bytes());
        reply.array(keys.len());
        keys.iter().for_each(|key| reply.bulk(key.to_string().as_bytes()));
        String::from_utf8(out).unwrap()
    }

    /// Answers the requests that one node has. Returns whether there were any.
    fn answer(&self, w: &mut World, node: usize) -> bool {
        let got = std::mem::take(&mut w.nodes[node].got);
        got.iter().for_each(|got| w.reply(node, got, 11, &self.page(node, got)));
        !got.is_empty()
    }

    /// Answers until nothing more is asked. Returns the number of round trips.
    fn serve(&self, w: &mut World) -> usize {
        (0..).find(|_| !(self.answer(w, 0) | self.answer(w, 1))).unwrap()
    }
}

fn world() -> (World, ClientId) {
    let mut w = World::patient();
    let client = w.client();
    w.read_at_leaders(client);
    (w, client)
}

/// The cursor and the keys of a reply.
fn page(w: &mut World, client: ClientId) -> (u64, Vec<u64>) {
    let reply = w.read(client);
    let mut numbers = reply.lines().filter_map(|line| line.parse().ok());
    (numbers.next().unwrap_or_else(|| panic!("{reply:?}")), numbers.collect())
}

#[test]
fn a_small_database_is_returned_by_one_call() {
    for keys in [vec![], vec![5], vec![9000], vec![5, 9000], (0..10).collect(), (8187..8197).collect()] {
        let (mut w, c) = world();
        w.send(c, &["SCAN", "0"]);
        data(keys.clone()).serve(&mut w);
        assert_eq!(page(&mut w, c), (0, keys));
        w.nothing_left();
    }
}

#[test]
fn calls_return_count_keys_and_each_key_once_however_the_slots_are_divided() {
    let layouts: [fn(u64) -> usize; 2] = [|slot| usize::from(slot >= 8192), |slot| (slot / 100 % 2) as usize];
    for (node_of, locked) in layouts.into_iter().flat_map(|layout| [(layout, None), (layout, Some(1050))]) {
        let (mut w, c) = world();
        let data = Data { node_of, locked, ..data((0..16384).step_by(67)) };
        assign(&mut w, &data);
        let (mut cursor, mut found) = (0, Vec::new());
        loop {
            w.send(c, &["SCAN", &cursor.to_string(), "COUNT", "1", "count", "25"]);
            data.serve(&mut w);
            let (next, keys) = page(&mut w, c);
            assert!(keys.len() == 25 || next == 0 && keys.len() < 25, "{next}: {keys:?}");
            found.extend(keys);
            cursor = next;
            if cursor == 0 {
                break;
            }
        }
        assert!(found.iter().eq(&data.keys), "{found:?}");
        w.nothing_left();
    }
}

fn assign(w: &mut World, data: &Data) {
    for slot in Slot::all() {
        let owner = ShardId((data.node_of)(slot.number().into()) as u64 + 1);
        w.frontend.with_nodes(|nodes, _| nodes.routing.merge_locations(SlotLocation { slot, owner, epoch: Epoch(9) }));
    }
}

#[test]
fn thousands_of_ranges_take_few_round_trips() {
    let (mut w, c) = world();
    let data = Data { node_of: |slot| (slot / 8 % 2) as usize, ..data([3, 4000, 16383]) };
    assign(&mut w, &data);
    w.send(c, &["SCAN", "0"]);
    let round_trips = data.serve(&mut w);
    assert_eq!(page(&mut w, c), (0, vec![3, 4000, 16383]));
    assert!(round_trips < 40, "{round_trips} round trips for 2,048 ranges");
}

#[test]
fn only_the_first_shard_can_fail_a_call() {
    let (mut w, c) = world();
    w.send(c, &["SCAN", "0", "FOO"]);
    let got = w.take(0);
    w.reply(0, &got, 11, "-ERR syntax error\r\n");
    assert_eq!(w.read(c), "-ERR syntax error\r\n");
    w.cut(1);
    w.send(c, &["SCAN", "0"]);
    data([5, 9000]).answer(&mut w, 0);
    super::deadlines::pass(&mut w, 1500);
    assert_eq!(page(&mut w, c), (8192 << 32, vec![5]));
    w.nothing_left();
}

#[test]
fn a_pipelined_write_waits_for_the_last_page() {
    let (mut w, c) = world();
    w.send_raw(c, format!("SCAN 0\r\nDEL {}\r\n", key_of(1, 1)).as_bytes());
    assert_eq!(w.only(), 0);
    data([5, 9000]).answer(&mut w, 0);
    assert_eq!(w.nodes[1].got.iter().map(Got::is_write).collect::<Vec<_>>(), [false]);
    data([5, 9000]).answer(&mut w, 1);
    assert_eq!(page(&mut w, c), (0, vec![5, 9000]));
    assert!(w.take(1).is_write());
}
