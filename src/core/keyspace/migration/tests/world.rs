//! A random world: shards with replicas that are restored from snapshots, moves between them in all stages, messages that
//! come twice, late or never; a reference keyspace never moves anything. The shards' log times may differ.

use std::collections::BTreeMap;

use super::super::super::snapshot::Loader;
use super::*;
use crate::keyspace::{Served, WaiterLink};
use crate::protocol::internal::coverage::{self, SlotRuns};
use crate::protocol::internal::identity::CancelHow;
use crate::random::Random;
use crate::topology::history::DETACHING_FROM;
use crate::topology::{Level, LogIndex, Selection, Spread};

/// Few slots, so that moves meet.
pub const TAGS: u64 = 6;
const SESSIONS: u64 = 3;

pub struct World {
    random: Random,
    /// Each shard by its id: two replicas that apply the same.
    shards: BTreeMap<ShardId, [Keyspace; 2]>,
    /// A keyspace that never migrates a slot.
    reference: Keyspace,
    time: u64,
    /// Of the request that is being sent.
    selection: Selection,
    /// How far the log time of each shard is ahead of that.
    ahead_ms: BTreeMap<ShardId, u64>,
    /// Messages on their way: the target, and the step for its log.
    messages: Vec<(ShardId, Vec<u8>)>,
    /// Readers of leaders, as long as they lead, each with the cursor of the last piece that it sent.
    readers: BTreeMap<(ShardId, u64), (ExportReader, Vec<u8>)>,
    sequences: [u64; SESSIONS as usize],
    /// The highest `low` that each session sent.
    lows: [u64; SESSIONS as usize],
    /// Blocking commands that were sent.
    blocks: u64,
    /// The executed writes that have an ID, each with its reply and its entry.
    answered: Vec<(WriteId, Vec<String>, String, Selection)>,
    /// The owner of each slot under each epoch.
    owners: BTreeMap<(Slot, Epoch), ShardId>,
    /// What blocked clients got, and what they would have got had nothing moved.
    served: Vec<Served>,
    expected: Vec<Served>,
    pub finished: u64,
    pub undone: u64,
}

/// It is also the slot of the whole database of this number.
pub fn tag_slot(tag: u64) -> Slot {
    Slot::of_key(format!("db{tag}").as_bytes())
}

impl World {
    pub fn new(seed: u64, shard_count: u64) -> Self {
        let mut world = Self::without_clocks(seed, shard_count);
        world.audit();
        world
    }

    /// One in which log times count elapsed time, and lie apart.
    pub fn with_clocks_apart(seed: u64, shard_count: u64) -> Self {
        let mut world = Self::without_clocks(seed, shard_count);
        world.reference.rise(Level::NEWEST);
        for shard in 1..=shard_count {
            let ahead_ms = [0, 700, 23_000, 41_000][world.draw(4) as usize];
            world.ahead_ms.insert(ShardId(shard), ahead_ms);
            let (time, distance_ms) = (world.time_at(ShardId(shard)), -(ahead_ms as i64));
            for replica in world.shards.get_mut(&ShardId(shard)).unwrap() {
                replica.rise(Level::NEWEST);
                replica.apply(&Entry::Clock { time, distance_ms }, &mut Vec::new()).unwrap();
            }
        }
        world
    }

    fn without_clocks(seed: u64, shard_count: u64) -> Self {
        let mut world = Self {
            random: Random::new(seed),
            shards: BTreeMap::new(),
            reference: Keyspace::new(SEED),
            time: 1_000_000,
            selection: Selection::DEFAULT,
            ahead_ms: BTreeMap::new(),
            messages: Vec::new(),
            readers: BTreeMap::new(),
            sequences: [1; SESSIONS as usize],
            lows: [0; SESSIONS as usize],
            blocks: 0,
            answered: Vec::new(),
            owners: BTreeMap::new(),
            served: Vec::new(),
            expected: Vec::new(),
            finished: 0,
            undone: 0,
        };
        for shard in 1..=shard_count {
            let mut keyspace = [Keyspace::new(SEED), Keyspace::new(SEED)];
            for tag in (0..TAGS).filter(|tag| tag % shard_count + 1 == shard) {
                keyspace.iter_mut().for_each(|replica| replica.own(tag_slot(tag), Epoch(1)));
            }
            world.shards.insert(ShardId(shard), keyspace);
        }
        (0..TAGS).for_each(|tag| world.reference.own(tag_slot(tag), Epoch(1)));
        world
    }

    /// The clock of a shard's leader.
    fn time_at(&self, shard: ShardId) -> LogTime {
        LogTime(self.time + self.ahead_ms.get(&shard).copied().unwrap_or_default())
    }

    /// Both ends of a move report their time when a message arrives.
    fn stamped(&self, to: ShardId, mut entry: Vec<u8>) -> Vec<u8> {
        if let Ok(Entry::Move { step: Step::ImportFinish { id, .. }, .. }) = Entry::decode(&entry) {
            entry[34..42].copy_from_slice(&self.time_at(id.source).0.to_le_bytes());
        }
        entry[2..10].copy_from_slice(&self.time_at(to).0.to_le_bytes());
        entry
    }

    fn draw(&mut self, below: u64) -> u64 {
        self.random.next() % below
    }

    /// Selects one of the databases that have keys in the slot of a tag: 0 and 15 are spread.
    fn select(&mut self, tag: u64) -> Selection {
        let number = [0, 0, 15, tag as u8][self.draw(4) as usize];
        self.selection = Spread(0x8001).selection(number);
        self.selection
    }

    fn any_shard(&mut self) -> ShardId {
        let count = self.shards.len() as u64;
        ShardId(self.draw(count) + 1)
    }

    fn leader(&self, shard: ShardId) -> &Keyspace {
        &self.shards[&shard][0]
    }

    /// Applies an entry at both replicas, which do the same.
    fn apply(&mut self, shard: ShardId, entry: &[u8]) -> (Applied, String) {
        let finishes = self.is_finish(shard, entry);
        let replicas = self.shards.get_mut(&shard).unwrap();
        let results = replicas.each_mut().map(|replica| {
            let mut out = Vec::new();
            let applied = replica.apply(&Entry::decode(entry).unwrap(), &mut out).unwrap();
            (applied, String::from_utf8_lossy(&out).into_owned())
        });
        assert_eq!(results[0], results[1]);
        let [one, other] = replicas.each_mut().map(Keyspace::take_served);
        assert_eq!(one, other);
        self.served.extend(one);
        if let Some((id, slots)) = finishes {
            assert_eq!(self.leader(shard).import_state(id, &slots), ImportState::Taken, "all of it came");
            self.follow_waiters(shard, &slots);
        }
        let raised_ms = self.leader(shard).log_time().0.saturating_sub(self.time_at(shard).0);
        if raised_ms > 0 {
            *self.ahead_ms.entry(shard).or_default() += raised_ms;
            // The final pieces that it sent describe the earlier state, so they are read again.
            self.messages.retain(|(_, entry)| {
                let Ok(Entry::Move { step: Step::ImportFinish { id, .. }, .. }) = Entry::decode(entry) else {
                    return true;
                };
                id.source != shard
            });
        }
        let [result, _] = results;
        result
    }

    /// The proxies of the waiters that have arrived with these slots send their requests again.
    fn follow_waiters(&mut self, shard: ShardId, slots: &[SlotEpoch]) {
        for replica in self.shards.get_mut(&shard).unwrap().iter_mut().filter(|it| it.level() >= DETACHING_FROM) {
            let arrived = replica.blocking.waiters_after(None).filter(|it| slots.iter().any(|of| of.slot == it.slot()));
            let arrived: Vec<_> = arrived.cloned().collect();
            assert_eq!(replica.detached_count(), arrived.len() as u64, "waiters arrive detached");
            for waiter in arrived {
                let (time, identity) = (LogTime(0), Identity { id: waiter.id, low: 0, born: LogTime(0) });
                let (selection, request) = (Spread(0x8001).selection(waiter.database.number()), &waiter.request);
                let (link, seen) = (WaiterLink::UNKNOWN, replica.ownership());
                let entry = Entry::Block { link, time, seed: 0, resp3: false, identity, seen, selection, request };
                assert_eq!(replica.apply(&entry, &mut Vec::new()), Ok(Applied::Waits(waiter.id)));
            }
        }
    }

    /// Whether this is the last entry of an import that has all the others.
    fn is_finish(&self, shard: ShardId, entry: &[u8]) -> Option<(MoveId, Vec<SlotEpoch>)> {
        let Ok(Entry::Move { step: Step::ImportFinish { id, sequence, .. }, .. }) = Entry::decode(entry) else {
            return None;
        };
        let import = self.leader(shard).imports().find(|import| import.id == id && import.next == sequence)?;
        Some((id, import.slots().collect()))
    }

    fn log(&mut self, shard: ShardId, step: Step<'_>) {
        let (mut bytes, time) = (Vec::new(), self.time_at(shard));
        Entry::Move { time, step }.encode(Level::FIRST, &mut bytes);
        self.apply(shard, &bytes);
    }

    pub fn step(&mut self) {
        self.time += self.random.next() % 20;
        match self.draw(100) {
            0..38 => self.command(),
            38..42 => self.block(),
            42..44 => self.cancel(),
            44..46 => self.flush(),
            46..48 => self.sweep(),
            48..52 => self.ask_again(),
            52..58 => self.start_export(),
            58..76 => self.drive(),
            76..90 => self.deliver(),
            90..93 => self.restore(),
            93..95 => self.change_leader(),
            95..97 => self.undo(),
            _ => self.refuse(),
        }
        self.audit();
    }

    fn owner(&self, slot: Slot) -> Option<ShardId> {
        self.shards.iter().find(|(_, replicas)| replicas[0].owns(slot).is_some()).map(|(shard, _)| *shard)
    }

    /// A random command over keys of one slot, which the reference gets as well if somebody serves the slot.
    fn command(&mut self) {
        let tag = self.draw(TAGS);
        self.select(tag);
        let words = self.words(tag);
        let Some(shard) = self.owner(tag_slot(tag)) else {
            // Frozen, so no shard answers.
            let shard = self.any_shard();
            let result = self.write(shard, None, &words);
            assert_eq!(result.0, Applied::NotOwner(tag_slot(tag)));
            return;
        };
        let session = self.draw(SESSIONS);
        let sequence = self.sequences[session as usize];
        self.sequences[session as usize] += 1;
        let low = sequence.saturating_sub(self.draw(40));
        self.lows[session as usize] = self.lows[session as usize].max(low);
        let id = WriteId { session: SessionId(u128::from(session)), sequence };
        let identity = Identity { id, low, born: LogTime(self.time) };
        let expected = self.write_reference(&words);
        let (applied, reply) = self.write(shard, Some(identity), &words);
        assert_eq!((applied, &reply), (Applied::Reply, &expected), "{words:?}");
        self.answered.push((id, words, reply, self.selection));
    }

    fn entry(&self, shard: Option<ShardId>, identity: Option<Identity>, words: &[String]) -> Vec<u8> {
        let (mut request, mut entry) = (Vec::new(), Vec::new());
        let time = shard.map_or(LogTime(self.time), |shard| self.time_at(shard));
        write_array(&mut request, words.iter().map(String::as_bytes));
        let seen = shard.map_or(0, |shard| self.leader(shard).ownership());
        // Random choices are those of the entry.
        let (seed, selection) = (self.time, self.selection);
        Entry::Write { time, seed, resp3: false, identity, seen, selection, request: &request }
            .encode(Level::FIRST, &mut entry);
        entry
    }

    fn write(&mut self, shard: ShardId, identity: Option<Identity>, words: &[String]) -> (Applied, String) {
        let entry = self.entry(Some(shard), identity, words);
        self.apply(shard, &entry)
    }

    fn write_reference(&mut self, words: &[String]) -> String {
        let (entry, mut out) = (self.entry(None, None, words), Vec::new());
        let applied = self.apply_reference(&entry, &mut out);
        assert_eq!(applied, Applied::Reply);
        String::from_utf8_lossy(&out).into_owned()
    }

    fn apply_reference(&mut self, entry: &[u8], out: &mut Vec<u8>) -> Applied {
        let applied = self.reference.apply(&Entry::decode(entry).unwrap(), out).unwrap();
        self.expected.extend(self.reference.take_served());
        applied
    }

    /// Applies the entry at the slot's owner and at the reference. It is refused if no shard serves the slot.
    fn apply_both(&mut self, slot: Slot, entry: impl Fn(&Keyspace, LogTime) -> Vec<u8>) {
        let Some(shard) = self.owner(slot) else {
            let shard = self.any_shard();
            let entry = entry(self.leader(shard), self.time_at(shard));
            assert_eq!(self.apply(shard, &entry).0, Applied::NotOwner(slot));
            return;
        };
        let at_owner = entry(self.leader(shard), self.time_at(shard));
        let (at_reference, mut out) = (entry(&self.reference, LogTime(self.time)), Vec::new());
        let (applied, reply) = self.apply(shard, &at_owner);
        assert_eq!(applied, self.apply_reference(&at_reference, &mut out));
        assert_eq!(reply.as_bytes(), out);
    }

    fn block(&mut self) {
        let (tag, key) = (self.draw(TAGS), self.draw(7));
        let line = match self.draw(3) {
            0 => format!("BLPOP {{db{tag}}}{key} {{db{tag}}}{} 0", self.draw(7)),
            1 => format!("BLMOVE {{db{tag}}}{key} {{db{tag}}}{} LEFT RIGHT 0", self.draw(7)),
            _ => format!("BZPOPMIN {{db{tag}}}{key} 0"),
        };
        let selection = self.select(tag);
        self.blocks += 1;
        let (sequence, born, mut request) = (self.blocks, LogTime(self.time), Vec::new());
        write_array(&mut request, line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
        let identity = Identity { id: WriteId { session: SessionId(77), sequence }, low: 0, born };
        self.apply_both(tag_slot(tag), |keyspace, time| {
            let (mut entry, seen) = (Vec::new(), keyspace.ownership());
            Entry::Block {
                link: WaiterLink::UNKNOWN,
                time,
                seed: 0,
                resp3: false,
                identity,
                seen,
                selection,
                request: &request,
            }
            .encode(Level::FIRST, &mut entry);
            entry
        });
    }

    /// Cancels a wait. A request that was not waiting is cached as gone.
    fn cancel(&mut self) {
        let (tag, born) = (self.draw(TAGS), LogTime(self.time));
        let waiting: Vec<WriteId> =
            self.reference.waiters().filter(|(_, slot)| *slot == tag_slot(tag)).map(|w| w.0).collect();
        if waiting.is_empty() {
            return;
        }
        let id = waiting[self.draw(waiting.len() as u64) as usize];
        let (identity, how) = (Identity { id, low: 0, born }, CancelHow::Timeout);
        self.apply_both(tag_slot(tag), |_, time| {
            let mut entry = Vec::new();
            Entry::Cancel { time, how, resp3: false, slot: tag_slot(tag), identity }.encode(Level::FIRST, &mut entry);
            entry
        });
    }

    /// Swaps two whole databases, if one shard serves both.
    pub fn swap(&mut self) {
        let tags = [1 + self.draw(TAGS - 1), 1 + self.draw(TAGS - 1)];
        if let [Some(shard), other] = tags.map(|tag| self.owner(tag_slot(tag)))
            && other == Some(shard)
        {
            self.select(tags[0]);
            let words = ["SWAPDB".to_owned(), tags[0].to_string(), tags[1].to_string()];
            assert_eq!([self.write_reference(&words), self.write(shard, None, &words).1], ["+OK\r\n"; 2]);
        }
    }

    /// A flush of what a shard owns.
    fn flush(&mut self) {
        let (shard, tag) = (self.any_shard(), self.draw(TAGS));
        let (selection, command) = (self.select(tag), if self.draw(4) == 0 { "FLUSHALL" } else { "FLUSHDB" });
        let owned = SlotRuns::of(self.leader(shard).owned().iter());
        for wanted in [SlotRuns::all(), owned.clone()] {
            let time = if wanted == owned { LogTime(self.time) } else { self.time_at(shard) };
            let (mut body, mut entry, seen) = (Vec::new(), Vec::new(), u64::MAX);
            coverage::put(&mut body, &wanted);
            write_array(&mut body, [command.as_bytes()].into_iter());
            Entry::Cover { time, seed: 0, resp3: false, identity: None, seen, selection, body: &body }
                .encode(Level::FIRST, &mut entry);
            if wanted == owned {
                self.apply_reference(&entry, &mut Vec::new());
            } else {
                self.apply(shard, &entry);
            }
        }
    }

    fn words(&mut self, tag: u64) -> Vec<String> {
        let key = format!("{{db{tag}}}{}", self.draw(7));
        let other = format!("{{db{tag}}}{}", self.draw(7));
        let item = format!("i{}", self.draw(30));
        let number = self.draw(50).to_string();
        let length = self.draw(600) as usize;
        let text = match self.draw(6) {
            0 => "x".repeat(length * 10),
            _ => format!("v{number}"),
        };
        let line = match self.draw(43) {
            0..4 => format!("SET {key} {text}"),
            4 => format!("SET {key} {text} PX {}", self.draw(2000) + 1),
            5 => format!("INCR {key}"),
            6 => format!("APPEND {key} {text}"),
            7 => format!("SETRANGE {key} {} yy", self.draw(3000)),
            8..10 => format!("DEL {key} {other}"),
            10 => format!("RENAME {key} {other}"),
            11 => format!("COPY {key} {other} REPLACE"),
            12 => format!("PEXPIRE {key} {}", self.draw(2000)),
            13 => format!("PERSIST {key}"),
            14..16 => format!("RPUSH {key} {text} {item} {number}"),
            16 => format!("LPOP {key} 2"),
            17 => format!("LTRIM {key} 0 20"),
            18..20 => format!("SADD {key} {item} {number} {text}"),
            20 => format!("SREM {key} {item}"),
            21 => format!("SPOP {key}"),
            22 => format!("SUNIONSTORE {key} {key} {other}"),
            23..25 => format!("HSET {key} {item} {text} f{number} {number}"),
            25 => format!("HDEL {key} {item}"),
            26 => format!("HPEXPIRE {key} {} FIELDS 1 {item}", self.draw(2000)),
            27..29 => format!("ZADD {key} {number} {item} 1.5 {text}"),
            29 => format!("ZPOPMIN {key}"),
            30 => format!("ZINCRBY {key} 1 {item}"),
            31 => format!("GETDEL {key}"),
            32 => format!("SETBIT {key} {number} 1"),
            // Large ones, of which only what changes is sent.
            33 => self.many(&format!("SADD {key}"), |item| format!(" {item}")),
            34 => self.many(&format!("RPUSH {key}"), |item| format!(" {item}")),
            35 => self.many(&format!("HSET {key}"), |item| format!(" {item} {item}v")),
            36 => self.many(&format!("ZADD {key}"), |item| format!(" {} {item}", item.len())),
            37 => format!("PEXPIREAT {key} {}", self.time + self.draw(2000)),
            38 => format!("HPEXPIREAT {key} {} FIELDS 1 {item}", self.time + self.draw(2000)),
            39 => format!("PEXPIRETIME {key}"),
            40 => format!("HPEXPIRETIME {key} FIELDS 1 {item}"),
            41 => format!("PTTL {key}"),
            _ => format!("GET {key}"),
        };
        line.split(' ').map(str::to_owned).collect()
    }

    fn many(&mut self, command: &str, argument: impl Fn(&str) -> String) -> String {
        let (first, count) = (self.draw(200), 30 + self.draw(60));
        (first..first + count).fold(command.to_owned(), |line, number| line + &argument(&format!("member:{number}")))
    }

    fn sweep(&mut self) {
        let tag = self.draw(TAGS);
        let slot = tag_slot(tag);
        let sweep = |time| {
            let mut entry = Vec::new();
            Entry::Sweep { time, slot, keys_max: 3 }.encode(Level::FIRST, &mut entry);
            entry
        };
        // A frozen slot is not swept. Neither is the reference then, so that versions stay equal.
        if let Some(shard) = self.owner(slot) {
            self.apply(shard, &sweep(self.time_at(shard)));
            self.apply_reference(&sweep(LogTime(self.time)), &mut Vec::new());
        }
    }

    /// Retries an answered write at some shard.
    fn ask_again(&mut self) {
        if self.answered.is_empty() {
            return;
        }
        let recent = self.answered.len().min(60) as u64;
        let at = self.answered.len() - 1 - self.draw(recent) as usize;
        let shard = self.any_shard();
        self.ask_for(at, shard);
    }

    fn ask_for(&mut self, at: usize, shard: ShardId) {
        let (id, words, reply, selection) = self.answered[at].clone();
        self.selection = selection;
        let identity = Identity { id, low: 0, born: LogTime(self.time) };
        let (applied, again) = self.write(shard, Some(identity), &words);
        match applied {
            Applied::NotOwner(slot) => assert_eq!(self.leader(shard).owns(slot), None),
            Applied::Repeated => assert_eq!(again, reply, "{words:?}"),
            other => {
                assert_eq!(other, Applied::Forgotten, "{words:?}");
                assert!(id.sequence < self.lows[id.session.0 as usize], "nobody said that {id:?} is answered");
            }
        }
    }

    fn start_export(&mut self) {
        let (from, to) = (self.any_shard(), self.any_shard());
        let count = self.draw(3) + 1;
        let slots: Vec<Slot> = (0..count).map(|_| tag_slot(self.draw(TAGS))).collect();
        if from == to || self.leader(from).exports().count() > 2 {
            return;
        }
        self.log(from, Step::ExportStart { to, revision: Revision(1), slots });
    }

    /// A leader takes the next step of one of its exports.
    fn drive(&mut self) {
        let from = self.any_shard();
        let exports: Vec<(u64, ShardId, ExportPhase, u32)> =
            self.leader(from).exports().map(|export| (export.number, export.to, export.phase, export.round)).collect();
        if exports.is_empty() {
            return;
        }
        let (number, to, phase, round) = exports[self.draw(exports.len() as u64) as usize];
        let (id, slots) = (MoveId { source: from, number }, slots_of(self.leader(from), number));
        match self.leader(to).import_state(id, &slots) {
            ImportState::Taken => {
                self.log(from, Step::ExportEnd { number, how: ExportEndHow::Gone });
                self.finished += 1;
                // Nothing that was answered there is executed again here.
                let is_moved = |words: &[String]| slots.iter().any(|at| at.slot == Slot::of_key(words[1].as_bytes()));
                let recent = self.answered.len().saturating_sub(200)..self.answered.len();
                let moved: Vec<usize> = recent.filter(|at| is_moved(&self.answered[*at].1)).collect();
                moved.into_iter().for_each(|at| self.ask_for(at, to));
            }
            ImportState::Refused => {
                self.log(from, Step::ExportEnd { number, how: ExportEndHow::UndoRefused });
                self.undone += 1;
            }
            ImportState::Unknown => {
                self.send(to, Step::ImportStart { id, slots });
            }
            ImportState::Importing { next, cursor } => self.send_piece((from, to), (id, phase, round), (next, &cursor)),
        }
    }

    fn send_piece(
        &mut self,
        (from, to): (ShardId, ShardId),
        (id, phase, round): (MoveId, ExportPhase, u32),
        (sequence, cursor): (u64, &[u8]),
    ) {
        let number = id.number;
        // The next piece is always read from the target's cursor, because pieces in flight may be lost.
        let reader = ExportReader::resume(cursor).unwrap();
        let known = self.readers.remove(&(from, number)).filter(|(_, sent)| sent == cursor);
        let mut reader = known.map_or(reader, |(known, _)| known);
        let room = 50 + self.random.next() as usize % 3000;
        let piece = self.leader(from).read_export(number, &mut reader, room).unwrap();
        let sent = if piece.body.is_empty() { cursor } else { &piece.cursor };
        self.readers.insert((from, number), (reader, sent.to_vec()));
        match piece.next {
            Next::Finish(seals) => {
                let log_time = self.leader(from).log_time();
                self.send(to, Step::ImportFinish { id, sequence, log_time, seals, body: (&piece.body).into() });
            }
            Next::RoundDone if piece.body.is_empty() && phase == ExportPhase::Copying => {
                let round = round + 1;
                let is_last = self.draw(3) == 0;
                self.log(
                    from,
                    if is_last { Step::Freeze { number, round } } else { Step::ExportRound { number, round } },
                );
            }
            _ => self.send(
                to,
                Step::ImportPiece { id, sequence, cursor: (&piece.cursor).into(), body: (&piece.body).into() },
            ),
        }
    }

    fn send(&mut self, to: ShardId, step: Step<'_>) {
        let mut entry = Vec::new();
        Entry::Move { time: self.time_at(to), step }.encode(Level::FIRST, &mut entry);
        let entry = self.stamped(to, entry);
        match self.draw(10) {
            0 => {}
            1 => self.messages.extend([(to, entry.clone()), (to, entry)]),
            2..6 => self.messages.push((to, entry)),
            _ => drop(self.apply(to, &entry)),
        }
    }

    /// Some message arrives, or is lost.
    fn deliver(&mut self) {
        if self.messages.is_empty() {
            return;
        }
        let at = self.draw(self.messages.len() as u64) as usize;
        let (to, entry) = if self.draw(4) == 0 { self.messages[at].clone() } else { self.messages.swap_remove(at) };
        if self.draw(6) > 0 {
            let entry = self.stamped(to, entry);
            self.apply(to, &entry);
        }
        if self.messages.len() > 30 {
            self.messages.remove(0);
        }
    }

    /// A replica restarts from a snapshot, and must equal the original.
    fn restore(&mut self) {
        let (shard, piece_bytes) = (self.any_shard(), 1000 + self.random.next() as usize % 5000);
        let replicas = self.shards.get_mut(&shard).unwrap();
        let mut loader = Loader::new();
        replicas[0].freeze().pieces(piece_bytes).for_each(|piece| loader.push(&piece).unwrap());
        replicas[1] = loader.finish().unwrap();
        self.compare(shard);
    }

    fn change_leader(&mut self) {
        let shard = self.any_shard();
        self.shards.get_mut(&shard).unwrap().swap(0, 1);
        self.readers.retain(|(source, _), _| *source != shard);
    }

    fn undo(&mut self) {
        let from = self.any_shard();
        let Some(number) = self.leader(from).exports().next().map(|export| export.number) else { return };
        // Of no effect on one that is frozen.
        self.log(from, Step::ExportEnd { number, how: ExportEndHow::Undo });
    }

    /// Refuses some attempts, either running or past.
    fn refuse(&mut self) {
        let shard = self.any_shard();
        let sources: Vec<ShardId> = self.shards.keys().copied().collect();
        let from = sources[self.draw(sources.len() as u64) as usize];
        let Some(export) = self.leader(from).exports().find(|export| export.to == shard) else { return };
        let slots = export.slots.clone();
        self.log(shard, Step::ImportRefuse { slots });
    }

    /// Checks that no two shards ever own a slot under the same epoch.
    fn audit(&mut self) {
        for (shard, replicas) in &self.shards {
            for slot in replicas[0].owned().iter() {
                let epoch = replicas[0].owns(slot).unwrap();
                assert_eq!(*self.owners.entry((slot, epoch)).or_insert(*shard), *shard, "slot {slot} under {epoch}");
            }
        }
        for tag in 0..TAGS {
            let slot = tag_slot(tag);
            let holders = self.shards.values().filter(|replicas| replicas[0].owns(slot).is_some()).count();
            assert!(holders <= 1, "slot {slot} has {holders} owners");
        }
    }

    fn compare(&self, shard: ShardId) {
        let [one, other] = &self.shards[&shard];
        assert_eq!(one.freeze().digest(LogIndex(1)), other.freeze().digest(LogIndex(1)));
        assert_eq!((one.next_expiry(), one.usage()), (other.next_expiry(), other.usage()));
    }

    /// Finishes all moves, and compares the result with the reference.
    pub fn settle(&mut self) {
        self.messages.clear();
        assert_eq!(self.served, self.expected, "who waited got the same");
        let steps_max = 20_000;
        for step in 0.. {
            if self.shards.values().all(|replicas| replicas[0].exports().count() == 0) {
                break;
            }
            assert!(step < steps_max, "moves come to an end");
            self.drive();
            self.deliver();
            self.audit();
        }
        for shard in self.shards.keys() {
            self.compare(*shard);
        }
        for tag in 0..TAGS {
            let slot = tag_slot(tag);
            let owner = self.owner(slot).expect("every slot has an owner in the end");
            let (moved, stayed) = (self.leader(owner), &self.reference);
            if self.ahead_ms.is_empty() {
                assert_eq!(moved.slot_digest(slot), stayed.slot_digest(slot), "slot {slot} is what it was");
            }
            let left = (left_of(moved, slot, self.time_at(owner)), left_of(stayed, slot, LogTime(self.time)));
            assert_eq!(left.0, left.1, "slot {slot} has the keys that it had, for as long");
        }
        let usage = self.shards.values().map(|replicas| replicas[0].usage());
        let sum = usage.fold((0, 0, 0), |sum, part| (sum.0 + part.keys, sum.1 + part.bytes, sum.2 + part.expires));
        let stayed = self.reference.usage();
        assert_eq!(sum, (stayed.keys, stayed.bytes, stayed.expires));
    }
}

/// The keys of a slot, each with its version and how long it has left.
fn left_of(keyspace: &Keyspace, slot: Slot, clock: LogTime) -> Vec<(String, u64, Option<i64>)> {
    let data = keyspace.slot(slot).unwrap();
    let left = |at: crate::keyspace::value::ExpireAt| at.get() as i64 - data.now_ms(clock) as i64;
    let records = data.records().map(|(_, record)| record);
    records.map(|record| (record.key().escape_ascii().to_string(), record.version, record.due().map(left))).collect()
}
