//! Random requests, of which about one in five is wrong in some way.

use pontoon::random::Random;

/// Of both shards of a cluster of two.
pub const KEYS: [&str; 6] = ["a", "b", "c", "d", "{a}e", "noreply"];
/// What stands for a token of the request's key: its present one, and the one before.
pub const TOKEN: &str = "<token>";
pub const OLD_TOKEN: &str = "<old>";
/// `x y`, which only base64 can name.
const ENCODED_KEY: &str = "eCB5";

pub struct Generator(pub Random);

impl Generator {
    fn pick<'a>(&mut self, words: &[&'a str]) -> &'a str {
        words[self.0.below(words.len())]
    }

    fn once_in(&mut self, count: usize) -> bool {
        self.0.below(count) == 0
    }

    /// Mostly one of the good words.
    fn word(&mut self, good: &[&str]) -> String {
        let words = if self.once_in(25) { &["x", "1x", "-", "1.5", "99999999999999999999999"] } else { good };
        self.pick(words).to_owned()
    }

    /// Far apart, so that no comparison depends on the moment.
    fn expiry(&mut self) -> String {
        self.word(&["0", "0", "10000", "10000", "50000", "+50000", "2592000", "2140000000", "2592001", "-1"])
    }

    fn token(&mut self) -> String {
        self.word(&[TOKEN, TOKEN, TOKEN, OLD_TOKEN, OLD_TOKEN, "0", "18446744073709551615"])
    }

    fn delta(&mut self) -> String {
        self.word(&["1", "1", "0", "7", "1000", "18446744073709551615", "-1"])
    }

    /// The length that is claimed, and the line behind.
    fn data(&mut self) -> (usize, String) {
        let data = match self.once_in(12) {
            true => "y".repeat(1000 + self.0.below(50)),
            false => {
                self.pick(&["", "1", "5", "10", "007", " 12 z", "-3", "18446744073709551615", "x", "x\r\ny"]).to_owned()
            }
        };
        let is_cut = data.len() == 2 && self.once_in(8);
        (data.len() - usize::from(is_cut), format!("\r\n{data}"))
    }

    /// A request with the ends of its lines, and the key that it is about.
    pub fn request(&mut self) -> (String, &'static str) {
        let about = self.pick(&KEYS);
        let key = if self.once_in(60) { "k".repeat(251) } else { about.to_owned() };
        let (mut words, mut data) = (Vec::new(), String::new());
        let kind = self.0.below(20);
        match kind {
            0..=4 => {
                let name = self.pick(&["set", "set", "add", "replace", "append", "prepend", "cas", "cas"]);
                let length;
                (length, data) = self.data();
                let flags = self.word(&["0", "0", "1", "4294967295"]);
                words.extend([name.to_owned(), key, flags, self.expiry(), length.to_string()]);
                words.extend((name == "cas").then(|| self.token()));
            }
            5 | 6 => {
                let name = self.pick(&["get", "gets", "gat", "gats"]);
                words.push(name.to_owned());
                words.extend(name.starts_with("gat").then(|| self.expiry()));
                words.push(key);
                words.extend((0..self.0.below(5)).map(|_| self.pick(&KEYS).to_owned()).collect::<Vec<_>>());
            }
            7 => words.extend(["delete", &key, self.pick(&["", "", "0", "1"])].map(str::to_owned)),
            8 => words.extend(["touch".to_owned(), key, self.expiry()]),
            9 => words.extend([self.pick(&["incr", "decr"]).to_owned(), key, self.delta()]),
            10 => {
                let lines =
                    ["", "x", "get", "gat 1", "gat x", "mx", "mg", "ms a", "ms a -1", "me", "version", "verbosity 0"];
                let more = [
                    "verbosity",
                    "verbosity x",
                    "set a",
                    "stats x",
                    "shutdown",
                    "flush_all x",
                    "cache_memlimit x",
                    "stats cachedump 1",
                    "SET a 0 0 1",
                    "delete",
                ];
                words.push(self.pick(&[&lines[..], &more].concat()).to_owned());
            }
            _ => words = self.meta(key, &mut data),
        }
        if kind < 10 && self.once_in(6) {
            words.push("noreply".to_owned());
        }
        if kind < 10 && self.once_in(40) {
            words.push("more".to_owned());
        }
        let space = self.pick(&[" ", " ", " ", "  "]);
        let end = if data.is_empty() && self.once_in(10) { "\n" } else { "\r\n" };
        (words.join(space) + &data + end, about)
    }

    fn meta(&mut self, key: String, data: &mut String) -> Vec<String> {
        let name = self.pick(&["mg", "mg", "mg", "ms", "ms", "md", "ma"]);
        let is_encoded = name != "ma" && self.once_in(12);
        let mut words = vec![name.to_owned(), if is_encoded { self.word(&[ENCODED_KEY]) } else { key }];
        if name == "ms" {
            let length;
            (length, *data) = self.data();
            words.push(length.to_string());
        }
        words.extend(is_encoded.then(|| "b".to_owned()));
        let letters = match name {
            "mg" => "cfhklOqstuvvNRT",
            "ms" => "cCFIkOqTM",
            "md" => "CIIIkOqT",
            _ => "cCDJkNOqtTvM",
        };
        let mut given = String::new();
        for _ in 0..self.0.below(7) {
            let letters = if self.once_in(30) { "xPLDJFCIv" } else { letters };
            let letter = char::from(letters.as_bytes()[self.0.below(letters.len())]);
            // memcached encodes the key of a hit by how it was stored, and the tokens are those of another key.
            let is_unfit = is_encoded && (letter == 'C' || letter == 'k' && name == "mg");
            if !is_unfit && (!given.contains(letter) || self.once_in(20)) {
                given.push(letter);
                words.push(format!("{letter}{}", self.token_of(name, letter)));
            }
        }
        words
    }

    fn token_of(&mut self, name: &str, letter: char) -> String {
        match letter {
            'N' | 'T' => self.expiry(),
            'R' => self.word(&["0", "30", "30000", "90000"]),
            'C' => self.token(),
            'D' | 'J' => self.delta(),
            'F' => self.word(&["0", "9"]),
            'M' if name == "ms" => self.word(&["S", "E", "A", "P", "R"]),
            'M' => self.word(&["I", "+", "D", "-"]),
            // `mg` and `ma` find it too long only when they have done some of their work.
            'O' if matches!(name, "ms" | "md") && self.once_in(10) => "9".repeat(32),
            'O' => "9".repeat(self.0.below(32)),
            _ => String::new(),
        }
    }
}
