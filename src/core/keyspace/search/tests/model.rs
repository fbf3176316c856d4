//! Draws schemas, values and queries, and decides what matches. It shares no code with the product's evaluator.

use std::collections::BTreeMap;

use crate::random::Random;

/// They are alike in the postings, which cut them within a letter.
const LONG_WORDS: [&str; 2] = ["rüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüü1", "rüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüü2"];
/// Each word with its stem.
const WORDS: [(&str, &str); 9] = [
    (LONG_WORDS[0], LONG_WORDS[0]),
    (LONG_WORDS[1], LONG_WORDS[1]),
    ("run", "run"),
    ("running", "run"),
    ("runs", "run"),
    ("cat", "cat"),
    ("cats", "cat"),
    ("rust", "rust"),
    ("über", "über"),
];
const NUMBERS: [&str; 6] = ["-2.5", "-0.0", "0", "1", "1.5", "1e300"];

pub fn pick<T: Clone>(random: &mut Random, choices: &[T]) -> T {
    choices[random.below(choices.len())].clone()
}

fn tag(random: &mut Random) -> String {
    // The long ones are alike in the postings.
    let long = "x".repeat(70);
    pick(random, &["red", "Red", "re", "reddish", "b", &format!("{long}1"), &format!("{long}2")]).to_owned()
}

/// A value for the field `g` (tags), `n` (a number), or `t` or `u` (text).
pub fn value(random: &mut Random, field: &str) -> String {
    match field {
        "g" => Vec::from_iter((0..random.below(3)).map(|_| tag(random))).join(" , "),
        "n" if random.below(10) == 0 => "many".to_owned(),
        "n" => pick(random, &NUMBERS).to_owned(),
        _ => Vec::from_iter((0..random.below(5)).map(|_| pick(random, &WORDS).0.to_uppercase()))
            .join(pick(random, &[" ", ", the "])),
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Schema {
    pub is_json: bool,
    pub prefix: &'static str,
    keeps_case: bool,
    has_stems: bool,
    weights: [f64; 2],
    algorithm: &'static str,
    metric: &'static str,
}

impl Schema {
    pub fn draw(random: &mut Random, is_json: bool) -> Self {
        Self {
            is_json,
            prefix: pick(random, &["a", "b", ""]),
            keeps_case: random.below(2) == 0,
            has_stems: random.below(3) > 0,
            weights: [(); 2].map(|()| pick(random, &[0.0, 0.3, 1.0, 1.0, 5.0])),
            // With so many links, a small graph is complete, and even a narrow walk misses nothing.
            algorithm: if random.below(4) == 0 { "FLAT 6" } else { "HNSW 10 M 64 EF_RUNTIME 1" },
            metric: pick(random, &["L2", "IP", "COSINE"]),
        }
    }

    pub fn arguments(self) -> String {
        let (kind, root) = if self.is_json { ("JSON", "$.") } else { ("HASH", "") };
        let case = if self.keeps_case { "CASESENSITIVE" } else { "" };
        let stems = if self.has_stems { "" } else { "NOSTEM" };
        let [first, second] = self.weights;
        let texts = format!("{root}t AS t TEXT WEIGHT {first} {stems} {root}u AS u TEXT WEIGHT {second}");
        let fields = format!("{root}g AS g TAG SEPARATOR , INDEXMISSING {case} {root}n AS n NUMERIC {texts}");
        format!(
            "ON {kind} PREFIX 1 '{}' SCHEMA {fields} {root}v AS v VECTOR {} TYPE FLOAT32 DIM 2 DISTANCE_METRIC {}",
            self.prefix, self.algorithm, self.metric
        )
    }
}

pub struct Document(pub BTreeMap<String, String>);

impl Document {
    pub fn number(&self) -> Option<f64> {
        self.0.get("n")?.parse().ok()
    }

    pub fn is_rejected(&self) -> bool {
        self.0.contains_key("n") && self.number().is_none()
    }

    fn split(&self, field: &str) -> impl Iterator<Item = &str> {
        self.0.get(field).into_iter().flat_map(|text| text.split([' ', ','])).filter(|word| !["", "the"].contains(word))
    }

    fn words(&self, field: &str) -> Vec<String> {
        self.split(field).map(str::to_lowercase).collect()
    }
}

/// Whether so many insertions, deletions, substitutions and transpositions make two words equal.
fn is_within(one: &[char], other: &[char], edits: usize) -> bool {
    let common = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    let [one, other] = [one, other].map(|word| &word[common..]);
    if one.is_empty() || other.is_empty() {
        return one.len().max(other.len()) <= edits;
    }
    let is_swapped = one.get(1) == other.first() && one.first() == other.get(1);
    let mut steps = [(0, 1), (1, 0), (1, 1)].into_iter().chain(is_swapped.then_some((2, 2)));
    edits > 0 && steps.any(|(a, b)| is_within(&one[a..], &other[b..], edits - 1))
}

/// A query's text, and what it means.
pub struct Query {
    pub text: String,
    pub matches: Box<dyn Fn(&Document) -> bool>,
}

impl Query {
    fn new(text: String, matches: impl Fn(&Document) -> bool + 'static) -> Self {
        Self { text, matches: Box::new(matches) }
    }

    pub fn draw(random: &mut Random, schema: Schema, depth: usize) -> Self {
        if depth == 0 || random.below(2) == 0 {
            return Self::leaf(random, schema);
        }
        let [one, other] = [(); 2].map(|()| Self::draw(random, schema, depth - 1));
        match random.below(5) {
            0 => Self::new(format!("({}) ({})", one.text, other.text), move |it| {
                (one.matches)(it) && (other.matches)(it)
            }),
            1 => Self::new(format!("({}) | ({})", one.text, other.text), move |it| {
                (one.matches)(it) || (other.matches)(it)
            }),
            2 => Self::new(format!("({}) ~({})", one.text, other.text), one.matches),
            3 => Self::new(format!("({})=>{{$weight: {}}}", one.text, pick(random, &[0.0, 0.1, 3.0])), one.matches),
            _ => Self::new(format!("-({})", one.text), move |it| !(one.matches)(it)),
        }
    }

    fn leaf(random: &mut Random, schema: Schema) -> Self {
        let fold = move |tag: &str| if schema.keeps_case { tag.to_owned() } else { tag.to_lowercase() };
        let tag = tag(random);
        let [(word, stem), (next, _)] = [(); 2].map(|()| pick(random, &WORDS));
        let mut bounds = [(); 2].map(|()| pick(random, &NUMBERS).parse::<f64>().unwrap());
        bounds.sort_by(f64::total_cmp);
        let [low, high] = bounds;
        let (scope, fields) = pick(random, &[("", &["t", "u"][..]), ("@t:", &["t"]), ("@u:", &["u"])]);
        let any_word = |pattern: String, matches: Box<dyn Fn(&str) -> bool>| {
            Self::new(format!("{scope}{pattern}"), move |it| {
                fields.iter().flat_map(|field| it.words(field)).any(|own| matches(&own))
            })
        };
        match random.below(16) {
            0 => Self::new(format!("@g:{{{tag}}}"), move |it| it.split("g").any(|own| fold(own) == fold(&tag))),
            1 => Self::new(format!("@g:{{{tag}* | b}}"), move |it| {
                it.split("g").any(|own| own == "b" || fold(own).starts_with(&fold(&tag)))
            }),
            2 => Self::new(format!("@n:[{low:e} {high:e}]"), move |it| {
                it.number().is_some_and(|n| low <= n && n <= high)
            }),
            3 => Self::new(format!("@n:[({low:e} ({high:e}]"), move |it| {
                it.number().is_some_and(|n| low < n && n < high)
            }),
            4 | 9 | 10 => Self::new(format!("{scope}{word}"), move |it| {
                fields.iter().any(|field| {
                    let has_stems = schema.has_stems || *field == "u";
                    it.words(field).iter().any(|own| own == word || has_stems && WORDS.contains(&(own, stem)))
                })
            }),
            5 => Self::new(format!("{scope}\"{word} {next}\""), move |it| {
                fields.iter().any(|field| it.words(field).windows(2).any(|pair| pair == [word, next]))
            }),
            6 => any_word(format!("{word}*"), Box::new(move |own| own.starts_with(word))),
            7 => any_word(format!("*{word}"), Box::new(move |own| own.ends_with(word))),
            8 => Self::new("ismissing(@g)".to_owned(), |it| !it.0.contains_key("g")),
            11 | 12 => {
                let mut letters = Vec::from_iter(word.chars());
                let at = random.below(letters.len() - 1);
                match random.below(3) {
                    0 => letters.swap(at, at + 1),
                    1 => letters.insert(at, 'ü'),
                    _ => _ = letters.remove(at),
                }
                let edits = 1 + random.below(3);
                let pattern = format!("{0}{1}{0}", "%".repeat(edits), String::from_iter(&letters));
                any_word(pattern, Box::new(move |own| is_within(&letters, &Vec::from_iter(own.chars()), edits)))
            }
            13 => {
                let first = pick(random, &['r', 'c', '?']);
                let last = next.chars().last().unwrap();
                let matches = move |own: &str| {
                    own.chars().count() > 3 && own.ends_with(last) && (first == '?' || own.starts_with(first))
                };
                any_word(format!(r"w\'{first}??*{last}\'"), Box::new(matches))
            }
            14 => Self::new("@g:{*x1 | *ed*}".to_owned(), |it| {
                it.split("g").any(|own| own.ends_with("x1") || own.contains("ed"))
            }),
            _ => Self::new("*".to_owned(), |_| true),
        }
    }
}
