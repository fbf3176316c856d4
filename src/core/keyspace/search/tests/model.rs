//! Draws schemas, values and queries, and decides what matches. It shares no code with the product's evaluator.

use std::collections::BTreeMap;

use crate::random::Random;

/// Each word with its stem.
const WORDS: [(&str, &str); 7] = [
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

/// A value for the field `g` (tags), `n` (a number) or `t` (text).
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
}

impl Schema {
    pub fn draw(random: &mut Random, is_json: bool) -> Self {
        Self {
            is_json,
            prefix: pick(random, &["a", "b", ""]),
            keeps_case: random.below(2) == 0,
            has_stems: random.below(3) > 0,
        }
    }

    pub fn arguments(self) -> String {
        let (kind, root) = if self.is_json { ("JSON", "$.") } else { ("HASH", "") };
        let case = if self.keeps_case { "CASESENSITIVE" } else { "" };
        let stems = if self.has_stems { "" } else { "NOSTEM" };
        let fields =
            format!("{root}g AS g TAG SEPARATOR , INDEXMISSING {case} {root}n AS n NUMERIC {root}t AS t TEXT {stems}");
        format!(
            "ON {kind} PREFIX 1 '{}' SCHEMA {fields} {root}v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2",
            self.prefix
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

    fn words(&self) -> Vec<String> {
        self.split("t").map(str::to_lowercase).collect()
    }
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
        match random.below(4) {
            0 => Self::new(format!("({}) ({})", one.text, other.text), move |it| {
                (one.matches)(it) && (other.matches)(it)
            }),
            1 => Self::new(format!("({}) | ({})", one.text, other.text), move |it| {
                (one.matches)(it) || (other.matches)(it)
            }),
            2 => Self::new(format!("({}) ~({})", one.text, other.text), one.matches),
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
        match random.below(10) {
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
            4 => Self::new(word.to_owned(), move |it| {
                it.words().iter().any(|own| own == word || schema.has_stems && WORDS.contains(&(own, stem)))
            }),
            5 => Self::new(format!("\"{word} {next}\""), move |it| {
                it.words().windows(2).any(|pair| pair == [word, next])
            }),
            6 => Self::new(format!("@t:{word}*"), move |it| it.words().iter().any(|own| own.starts_with(word))),
            7 => Self::new(format!("*{word}"), move |it| it.words().iter().any(|own| own.ends_with(word))),
            8 => Self::new("ismissing(@g)".to_owned(), |it| !it.0.contains_key("g")),
            _ => Self::new("*".to_owned(), |_| true),
        }
    }
}
