//! Stream commands. No ID comes from a clock, no client blocks, and idle times are either zero or years.

use rand::prelude::*;

use super::{Command, Generator, Mix};

/// Streams, with some keys of other types beside them.
pub const STREAMS: Mix = Mix {
    families: &[(97, Generator::stream_command), (2, Generator::key_command), (1, Generator::string_command)],
    keys: &[b"x1", b"x2"],
    for_sort: false,
};

/// One stream that nothing else touches.
pub const ONE_STREAM: Mix = Mix { families: &[(1, Generator::stream_command)], keys: &[b"k"], for_sort: false };

/// Makes the value of an option.
type Draw = fn(&mut Generator) -> Vec<u8>;

const LONG_IDLE: &str = "100000000000";
#[rustfmt::skip]
const ODD_IDS: [&str; 24] = [
    "0", "0-0", "0-1", "-", "+", "$", ">", "(", "(-", "(+", "1-", "-1", "1-2-3", "abc", "", " 7", "+7-007", "5--0", "5--1", "5-*",
    "18446744073709551616", "3-18446744073709551615", "(0-0", "(18446744073709551615-18446744073709551615",
];

impl Generator {
    pub fn stream_command(&mut self) -> Command {
        let (key, group, consumer) = (self.own_key(), self.group(), self.consumer());
        let of_group = [key.clone(), group.clone()];
        match self.random.random_range(0..50) {
            0..=13 => self.stream_add(key),
            14 => [self.words("XTRIM", [key]), self.threshold()].concat(),
            15..=16 => [self.words("XDEL", [key]), self.ids()].concat(),
            17 => self.words("XLEN", [key]),
            18..=21 => {
                let (name, mut range) = (self.pick(&["XRANGE", "XREVRANGE"]), self.id_range());
                if name == "XREVRANGE" {
                    range.reverse();
                }
                [self.words(name, [key]), range, self.options(&[("COUNT", Some(Self::small_count))])].concat()
            }
            22..=23 => self.stream_read(vec!["XREAD".into()], "$"),
            24..=30 => self.stream_read(vec!["XREADGROUP".into(), "GROUP".into(), group, consumer], ">"),
            31..=35 => self.group_command(of_group, consumer),
            36..=37 => [self.words("XACK", of_group), self.ids()].concat(),
            38 => self.words("XPENDING", of_group),
            39..=40 => {
                let idle = if self.one_in(3) { vec!["IDLE".into(), self.idle_time()] } else { Vec::new() };
                let whose = Vec::from_iter(self.flip().then_some(consumer));
                [self.words("XPENDING", of_group), idle, self.id_range(), vec![self.small_count()], whose].concat()
            }
            41..=43 => {
                let claim = [self.words("XCLAIM", of_group), vec![consumer, self.idle_time()], self.ids()].concat();
                let options = self.options(&[
                    ("FORCE", None),
                    ("JUSTID", None),
                    ("IDLE", Some(|it| it.pick(&["0", "200000000000", "9000000000000", "x"]).into())),
                    ("TIME", Some(|it| it.pick(&["1000", "-1", "9000000000000", "x"]).into())),
                    ("RETRYCOUNT", Some(Self::small_count)),
                    ("LASTID", Some(Self::id)),
                ]);
                [claim, options].concat()
            }
            44..=45 => {
                let claim = vec![consumer, self.idle_time(), self.id_range().remove(0)];
                let options = self.options(&[("COUNT", Some(Self::small_count)), ("JUSTID", None)]);
                [self.words("XAUTOCLAIM", of_group), claim, options].concat()
            }
            46 if self.one_in(3) => {
                let id = self.id();
                let options =
                    self.options(&[("ENTRIESADDED", Some(Self::small_count)), ("MAXDELETEDID", Some(Self::id))]);
                [self.words("XSETID", [key, id]), options].concat()
            }
            46 => self.words("XINFO", ["CONSUMERS".into(), key, group]),
            47 => self.words("XINFO", ["GROUPS".into(), key]),
            48 => self.words("XINFO", ["STREAM".into(), key]),
            _ => {
                let options = self.options(&[("COUNT", Some(Self::small_count))]);
                [self.words("XINFO", ["STREAM".into(), key, "FULL".into()]), options].concat()
            }
        }
    }

    fn stream_add(&mut self, key: Vec<u8>) -> Command {
        let mut command = self.words("XADD", [key]);
        command.extend(self.one_in(10).then(|| "NOMKSTREAM".into()));
        if self.one_in(25) {
            command.extend(self.threshold());
        }
        self.stream_ms += u64::from(self.flip());
        command.push(if self.one_in(8) { self.id() } else { format!("{}-*", self.stream_ms).into() });
        for number in 0..self.pick(&[1, 1, 1, 2, 5]) {
            let name = if self.one_in(6) { self.value() } else { format!("f{number}").into() };
            command.extend([name, self.value()]);
        }
        command
    }

    /// What `~` takes depends on how entries lie in memory, unless it is all or nothing.
    fn threshold(&mut self) -> Command {
        let line = match self.random.random_range(0..12) {
            0 => self.pick(&["MAXLEN ~ 0", "MAXLEN ~ 0 LIMIT 0", "MAXLEN ~ 99999 LIMIT 5", "MINID ~ 0-1"]).to_owned(),
            1 => {
                self.pick(&["LIMIT 3", "LIMIT 0", "MAXLEN 3 LIMIT 3", "MAXLEN ~ 1 LIMIT -1", "MAXLEN 1 MINID 1"]).into()
            }
            2..=6 => format!("{} {}", self.pick(&["MAXLEN", "maxlen ="]), self.random.random_range(-1..60)),
            _ => return vec!["MINID".into(), self.id()],
        };
        line.split(' ').map(Vec::from).collect()
    }

    fn stream_read(&mut self, mut command: Command, newest: &str) -> Command {
        command.extend(self.options(&[
            ("COUNT", Some(Self::small_count)),
            ("COUNT", Some(Self::small_count)),
            ("NOACK", None),
        ]));
        command.push("STREAMS".into());
        let count = self.pick(&[1, 1, 2, 3]);
        command.extend((0..count).map(|_| self.own_key()));
        // XREAD's `+` is newer than this server. `redis_8.rs` compares it.
        let is_known = |id: &Vec<u8>| newest != "$" || id != b"+";
        command.extend(
            (0..count).map(|_| self.flip().then(|| self.id()).filter(is_known).unwrap_or_else(|| newest.into())),
        );
        command
    }

    fn group_command(&mut self, [key, group]: [Vec<u8>; 2], consumer: Vec<u8>) -> Command {
        let name =
            self.pick(&["CREATE", "create", "CREATE", "CREATE", "SETID", "SETID", "CREATECONSUMER", "DELCONSUMER"]);
        if self.one_in(20) {
            return self.words("XGROUP", ["DESTROY".into(), key, group]);
        }
        let command = self.words("XGROUP", [name.into(), key, group]);
        if name.ends_with("CONSUMER") {
            return [command, vec![consumer]].concat();
        }
        let id = if self.flip() { self.pick(&["$", "0"]).into() } else { self.id() };
        [command, vec![id], self.options(&[("MKSTREAM", None), ("ENTRIESREAD", Some(Self::small_count))])].concat()
    }

    fn options(&mut self, known: &[(&str, Option<Draw>)]) -> Command {
        let mut options = Vec::new();
        while self.one_in(3) {
            let (word, value) = self.pick(known);
            options.push(word.into());
            options.extend(value.map(|value| value(self)));
        }
        options
    }

    /// Mostly one that was given of late.
    fn id(&mut self) -> Vec<u8> {
        let ms = self.stream_ms.saturating_sub(self.random.random_range(0..20)) + 1;
        match self.random.random_range(0..14) {
            0 => self.pick(&ODD_IDS).into(),
            1..=3 => ms.to_string().into(),
            _ => format!("{ms}-{}", self.pick(&[0, 0, 0, 0, 1, 1, 2, 255, 256, 1_u64 << 40])).into(),
        }
    }

    fn ids(&mut self) -> Command {
        (0..self.random.random_range(1..6)).map(|_| self.id()).collect()
    }

    fn id_range(&mut self) -> Command {
        let bound = |widest: &str| match self.random.random_range(0..4) {
            0 | 1 => widest.into(),
            2 => self.id(),
            _ => [b"(".to_vec(), self.id()].concat(),
        };
        ["-", "+"].map(bound).to_vec()
    }

    fn small_count(&mut self) -> Vec<u8> {
        if self.one_in(15) {
            self.pick(&["x", "-2", "1000"]).into()
        } else {
            self.random.random_range(-1..9).to_string().into()
        }
    }

    fn idle_time(&mut self) -> Vec<u8> {
        self.pick(&["0", "0", "0", "0", "-1", LONG_IDLE, LONG_IDLE, "x"]).into()
    }

    fn group(&mut self) -> Vec<u8> {
        self.pick(&["g", "g", "g", "g", "streams", "", "a\r\n\0b"]).into()
    }

    fn consumer(&mut self) -> Vec<u8> {
        if self.one_in(20) { vec![b'c'; 300] } else { self.pick(&["alice", "bob", "block", ""]).into() }
    }
}
