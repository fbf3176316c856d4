//! Random scripts, by the rules in `scripts.grammar`.

use std::collections::BTreeMap;

use rand::prelude::*;

/// Below so many rules each takes one of its first alternatives.
const DEPTH_MAX: usize = 5;

enum Piece {
    Text(String),
    Rule(usize),
}

#[derive(Default)]
struct Rule {
    alternatives: Vec<Vec<Piece>>,
    /// How many are on its first line. They lead to an end.
    first: usize,
}

pub struct Grammar {
    numbers: BTreeMap<&'static str, usize>,
    rules: Vec<Rule>,
}

impl Grammar {
    pub fn new() -> Self {
        let lines = include_str!("scripts.grammar").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let numbers: BTreeMap<_, _> = lines.clone().filter(|line| !line.starts_with(' ')).zip(0..).collect();
        let piece = |(at, text): (usize, &str)| match at % 2 {
            0 => Piece::Text(text.replace('¶', "\n")),
            _ => Piece::Rule(*numbers.get(text).unwrap_or_else(|| panic!("there is no rule `{text}`"))),
        };
        let mut rules: Vec<Rule> = Vec::new();
        for line in lines {
            let Some(rule) = rules.last_mut().filter(|_| line.starts_with(' ')) else {
                rules.push(Rule::default());
                continue;
            };
            rule.alternatives
                .extend(line.split('|').map(|text| text.trim().split('`').enumerate().map(piece).collect()));
            if rule.first == 0 {
                rule.first = rule.alternatives.len();
            }
        }
        Self { numbers, rules }
    }

    pub fn generate(&self, rule: &str, random: &mut StdRng) -> String {
        let mut text = String::new();
        self.expand(self.numbers[rule], 0, random, &mut text);
        text
    }

    fn expand(&self, rule: usize, depth: usize, random: &mut StdRng, out: &mut String) {
        let Rule { alternatives, first } = &self.rules[rule];
        let choices = if depth < DEPTH_MAX { alternatives.len() } else { *first };
        for piece in &alternatives[random.next_u32() as usize % choices] {
            match piece {
                Piece::Text(text) => out.push_str(text),
                Piece::Rule(rule) => self.expand(*rule, depth + 1, random, out),
            }
        }
    }
}
