//! Random documents and paths, compared with `serde_json` and `serde_json_path`.

use serde_json::Value;

use super::*;
use crate::keyspace::value::Collection;
use crate::random::Random;
use crate::topology::Level;

const SEEDS: u64 = 3000;

fn budget() -> Budget {
    Budget::unmetered(1 << 24)
}

fn parsed(text: &str) -> Result<String, JsonError> {
    Json::parse(text.as_bytes(), &mut budget())
        .map(|(document, _)| String::from_utf8(document.text().into_owned()).unwrap())
}

fn document(text: &str) -> Json {
    Json::parse(text.as_bytes(), &mut budget()).unwrap().0
}

fn value_of(text: &[u8]) -> Value {
    serde_json::from_slice(text).unwrap()
}

struct Generator(Random);

impl Generator {
    fn pick(&mut self, words: &str) -> String {
        let words = Vec::from_iter(words.split(' '));
        words[self.0.below(words.len())].to_owned()
    }

    fn several(&mut self, most: usize, separator: &str, mut one: impl FnMut(&mut Self) -> String) -> String {
        Vec::from_iter((0..self.0.below(most + 1)).map(|_| one(self))).join(separator)
    }

    fn scalar(&mut self) -> String {
        self.pick(
            r#"null true false 0 1 2 -1 1.0 2.50 1e2 -1.5E-3 "" "a" "b" "\u0061" "é\n" "\"\\\/" "\uD83D\uDE00" "],{""#,
        )
    }

    fn value(&mut self, depth: usize) -> String {
        let space = ["", "", " ", "\n\t\r"][self.0.below(4)];
        let separator = format!("{space},{space}");
        match self.0.below(if depth == 0 { 1 } else { 4 }) {
            0 => self.scalar(),
            1 => format!("[{}{space}]", self.several(5, &separator, |it| it.value(depth - 1))),
            _ => {
                let member = |it: &mut Self| {
                    format!("{}{space}:{}", it.pick(r#""a" "b" "c" "\u0062" "é\n" """#), it.value(depth - 1))
                };
                format!("{{{space}{}}}", self.several(5, &separator, member))
            }
        }
    }

    /// Without negative indexes, which the oracle never matches in a comparison.
    fn singular(&mut self) -> String {
        self.pick("@ @ @ $") + &self.several(2, "", |it| it.pick(".a .b [0] [1] ['c']"))
    }

    fn test(&mut self, depth: usize) -> String {
        match self.0.below(if depth == 0 { 3 } else { 7 }) {
            // The oracle departs from RFC 9535 where it orders values other than numbers and strings.
            0 => {
                format!("{} {} {}", self.singular(), self.pick("== != < <= > >="), self.pick(r#"0 1 1.0 2.5 "a" "é""#))
            }
            1 if self.0.below(2) == 0 => format!("{}{}{}", self.scalar(), self.pick("== !="), self.singular()),
            1 => format!("{}{}{}", self.singular(), self.pick("== != <"), self.singular()),
            2 => self.singular(),
            3 => format!("{}@{}", ["", "!"][self.0.below(2)], self.segments(depth - 1)),
            4 => format!("!({})", self.test(depth - 1)),
            _ => format!("{} {} {}", self.test(depth - 1), self.pick("&& ||"), self.test(depth - 1)),
        }
    }

    fn selector(&mut self, depth: usize) -> String {
        let bound = |it: &mut Self| it.pick("  0 1 2 -1 -2 7 -7");
        match self.0.below(5) {
            0 => self.pick(r#"'a' "b" '\u0063' "é\n" ''"#),
            1 => self.pick("0 1 -1 3 -3 *"),
            2 => format!("{}:{}:{}", bound(self), bound(self), self.pick(" 1 2 -1 -2 0")),
            _ => format!("?{}", self.test(depth)),
        }
    }

    fn segments(&mut self, depth: usize) -> String {
        self.several(2, "", |it| match it.0.below(4) {
            0 => it.pick(".a .b .* ..a ..*"),
            1 => format!("[{}, {}]", it.selector(depth), it.selector(depth)),
            _ => format!("{}[{}]", it.pick("  .."), it.selector(depth)),
        })
    }
}

#[test]
fn documents_mean_what_they_mean_to_serde() {
    for seed in 0..SEEDS {
        let mut generator = Generator(Random::new(seed));
        let mut text = generator.value(4).into_bytes();
        if seed % 2 == 1 {
            let at = generator.0.below(text.len());
            text[at] = *b"\"\\,:]} 0e.-\x01\xff".get(generator.0.below(13)).unwrap();
        }
        let ours = Json::parse(&text, &mut budget()).ok().map(|(document, _)| document);
        let shown = text.escape_ascii();
        assert_eq!(
            ours.as_ref().map(|it| value_of(&it.text())),
            serde_json::from_slice(&text).ok(),
            "seed {seed}: {shown}"
        );
        let Some(ours) = ours else { continue };
        assert_eq!(parsed(str::from_utf8(&ours.text()).unwrap()).unwrap().as_bytes(), &*ours.text(), "seed {seed}");
        assert_eq!(parse::copy_if_compact(&ours.text()).as_deref(), Some(&*ours.text()), "seed {seed}");
        let pretty = Layout { indent: b"  ", newline: b"\n", space: b" " }.apply(&ours.text(), &mut budget()).unwrap();
        assert_eq!(document(str::from_utf8(&pretty).unwrap()), ours, "seed {seed}");
        let sorted = document(&value_of(&ours.text()).to_string());
        assert_eq!(unordered_digest(sorted.root()), unordered_digest(ours.root()), "seed {seed}");
        assert!(
            are_equal(sorted.root(), ours.root(), NumberEquality::BySpelling, &mut budget()).unwrap(),
            "seed {seed}"
        );
    }
}

#[test]
fn paths_match_what_they_match_in_serde_json_path() {
    let mut matches = 0;
    for seed in 0..SEEDS {
        let mut generator = Generator(Random::new(seed));
        let document = document(&generator.value(4));
        let path = format!("${}", generator.segments(2));
        let ours = Path::parse(path.as_bytes(), &mut budget()).unwrap().select(document.root(), &mut budget()).unwrap();
        let mut ours = Vec::from_iter(ours.iter().map(|node| value_of(&node.text()).to_string()));
        let value = value_of(&document.text());
        let theirs = serde_json_path::JsonPath::parse(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
        let mut theirs = Vec::from_iter(theirs.query(&value).iter().map(ToString::to_string));
        ours.sort();
        theirs.sort();
        assert_eq!(ours, theirs, "seed {seed}: {path} in {value}");
        matches += ours.len();
    }
    assert!(matches > SEEDS as usize);
}

#[test]
fn removing_any_matches_leaves_a_document_without_them() {
    fn count(node: Node<'_>) -> usize {
        1 + node.children().map(count).sum::<usize>()
    }
    for seed in 0..SEEDS {
        let mut generator = Generator(Random::new(seed));
        let before = document(&generator.value(4));
        let path = format!("$..[{}]", generator.selector(1));
        let nodes = Path::parse(path.as_bytes(), &mut budget()).unwrap().select(before.root(), &mut budget()).unwrap();
        let mut edits = Edits::default();
        nodes.iter().for_each(|node| edits.remove(*node, *node));
        let after = edits.apply(before.root(), &mut budget()).unwrap();
        assert!(parse::copy_if_compact(&after.text()).is_some(), "seed {seed}: {}", after.text().escape_ascii());
        let removed: usize = outermost(nodes).into_iter().map(count).sum();
        assert_eq!(count(after.root()) + removed, count(before.root()), "seed {seed}");
    }
}

#[test]
fn merges_follow_the_pseudocode_of_the_standard() {
    fn merged(target: Value, patch: Value) -> Value {
        let Value::Object(changes) = patch else { return patch };
        let mut members = if let Value::Object(members) = target { members } else { serde_json::Map::new() };
        for (name, change) in changes {
            let old = members.remove(&name).unwrap_or_default();
            if !change.is_null() {
                members.insert(name, merged(old, change));
            }
        }
        members.into()
    }
    for seed in 0..SEEDS {
        let mut generator = Generator(Random::new(seed));
        let [target, patch] = [(); 2].map(|()| document(&generator.value(3)));
        let ours = merge(Some(target.root()), patch.root(), &mut budget()).unwrap();
        assert_eq!(value_of(&ours.text()), merged(value_of(&target.text()), value_of(&patch.text())), "seed {seed}");
    }
}

#[test]
fn a_number_that_is_copied_is_spelled_as_it_would_be_printed() {
    let mut random = Random::new(1);
    for _ in 0..50_000 {
        let [whole, fraction] = [(); 2].map(|()| random.next() % 10_u64.pow(random.below(12) as u32));
        let text = format!("{}{whole}.{fraction:0width$}", ["", "-"][random.below(2)], width = random.below(10));
        assert_eq!(parsed(&text).unwrap(), ryu::Buffer::new().format(text.parse::<f64>().unwrap()));
    }
}

#[test]
fn the_canonical_text_keeps_order_and_exact_integers() {
    let many: String = (0..100).map(|number| format!(r#""{number}":0,"#)).collect();
    for (text, canonical) in [
        (r#"{"b": 1, "a": 2, "\u0062": {"c": 3, "c": 4}}"#, r#"{"b":{"c":4},"a":2}"#),
        (&format!(r#"{{"x":1,{many}"x":2}}"#), &format!(r#"{{"x":2,{}}}"#, many.trim_end_matches(','))[..]),
        ("[18446744073709551615, -9223372036854775808]", "[18446744073709551615,-9223372036854775808]"),
        ("[18446744073709551616, -9223372036854775809]", "[1.8446744073709552e19,-9.223372036854776e18]"),
        ("[1e2, -0, 1e-400, 0.10, 1e16]", "[100.0,-0.0,0.0,0.1,1e16]"),
        (r#""\u001F\u000a\/\u007f\ud83d\ude00""#, "\"\\u001f\\n/\x7f😀\""),
    ] {
        assert_eq!(parsed(text).as_deref(), Ok(canonical));
    }
}

#[test]
fn errors_name_the_place() {
    for (text, error) in [
        ("", "0: expected value"),
        ("[1,]", "3: expected value"),
        ("{'a':1}", "1: expected a name in double quotes"),
        ("[01]", "1: invalid number"),
        ("1e999", "0: number out of range"),
        (r#""\ud83d""#, "1: invalid escape"),
        ("\u{feff}1", "0: expected value"),
        ("1 2", "2: trailing characters"),
    ] {
        assert_eq!(parsed(text).unwrap_err().to_string(), format!("ERR invalid JSON at byte {error}"));
    }
    for (path, error) in [
        ("", "0: expected a name, `*` or `[`"),
        ("$a", "1: expected `.` or `[`"),
        ("$.a[", "4: expected a quoted name, an index, a slice or a filter"),
        ("$[99999999999999999999]", "2: expected a 64-bit integer"),
        ("$[?@.a =~ 'x']", "9: the operator `=~` is not supported"),
        ("$[?length(@) == 1]", "3: functions are not supported, and strings need quotes"),
    ] {
        let found = Path::parse(path.as_bytes(), &mut budget()).unwrap_err();
        assert_eq!(found.to_string(), format!("ERR invalid JSON path at byte {error}"));
    }
}

#[test]
fn invalid_text_costs_what_was_parsed_of_it() {
    let floats = format!("[{}x]", "1e15,".repeat(100_000));
    assert_eq!(Json::parse(floats.as_bytes(), &mut Budget::unmetered(floats.len() / 32)), Err(JsonError::TooCostly));
}

#[test]
fn the_deepest_path_runs_on_the_deepest_document() {
    let nested = |depth: usize, open: &str, close: &str| open.repeat(depth) + &close.repeat(depth);
    assert_eq!(parsed(&nested(DEPTH_MAX + 1, "[", "]")), Err(JsonError::TooDeep));
    let deepest = document(&nested(DEPTH_MAX, "[", "]"));
    for (open, close) in [("[?@", "]"), ("..[?$", "]")] {
        let path = |depth| format!("${}", nested(depth, open, close));
        assert!(Path::parse(path(DEPTH_MAX + 1).as_bytes(), &mut budget()).is_err());
        let budget = &mut Budget::unmetered(0);
        let path = path(DEPTH_MAX);
        let found = Path::parse(path.as_bytes(), budget).unwrap().select(deepest.root(), budget);
        assert!(matches!(found, Ok(_) | Err(JsonError::TooCostly)));
    }
}

thread_local! {
    static STEPS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Changes all matches of a path in one of several ways. Returns the next version and its price.
fn changed(before: &Json, path: &str, way: usize, value: &Json, level: Level) -> (Result<Json, JsonError>, usize) {
    let count = |steps| {
        STEPS.set(STEPS.get() + steps);
        true
    };
    let budget = &mut Budget::new(1 << 24, 0, count).at_level(level);
    let mut change = || {
        let mut nodes = Path::parse(path.as_bytes(), budget)?.select(before.root(), budget)?;
        nodes.truncate(8);
        let mut edits = Edits::default();
        for &node in &nodes {
            let element = |third: usize| node.children().nth(node.count() * third / 3).unwrap();
            match way {
                0 => return remove_all(before.root(), nodes, budget).map(|(rest, _)| rest),
                1 => return merge_all(before.root(), nodes, value.root(), budget),
                2 => edits.replace(node, &value.text(), budget)?,
                3 => edits.remove(node, node),
                _ if node.kind() != Kind::Array || node.is_empty() => {}
                4 => edits.append(node, &value.text(), budget)?,
                5 => edits.insert_before(element(1), &value.text(), budget)?,
                _ => edits.remove(element(way % 2), element(2)),
            }
        }
        edits.apply(before.root(), budget)
    };
    (change(), STEPS.take())
}

fn check_form(node: Node<'_>) {
    assert_eq!(node.is_split(), node.is_container() && node.text_len() > pieces::SPLIT_BYTES);
    let Some(split) = node.split() else { return };
    assert_eq!((node.count(), node.text_len()), (node.children().count(), node.text().len()));
    assert!(split.pieces().iter().all(|it| it.count == 1 || it.length as usize <= pieces::SPLIT_BYTES));
    assert!(split.pieces().windows(2).all(|it| (it[0].length + it[1].length) as usize >= pieces::SPLIT_BYTES));
    node.children().for_each(check_form);
}

/// Loads a copy from short parts of its stream.
fn reloaded(document: &Json) -> Json {
    let value = document.clone().into_value();
    let mut stream = Vec::new();
    let mut next = Some(Default::default());
    while let Some(place) = next {
        next = value.write_stream(place, 999, &mut stream);
    }
    let mut copy = Json::default();
    copy.insert_item(&stream[4..]).unwrap();
    copy
}

#[test]
fn pieces_change_no_result_and_their_borders_no_price() {
    let mut split_changes = 0;
    for seed in 0..150 {
        let mut generator = Generator(Random::new(seed));
        let long = |generator: &mut Generator, depth| {
            let string = |length: usize| format!(r#""{}""#, "x".repeat(length));
            let text = generator.value(depth).replace("true", &string(3000)).replace("false", &string(9000));
            text.replace("2.50", &string(1500)).replace("1e2", &format!("[{}]", vec![string(900); 20].join(",")))
        };
        let members =
            ["a", "b", "c", "d", "e", "f", "g"].map(|name| format!(r#""{name}":{}"#, long(&mut generator, 3)));
        let mut ours = document(&format!("{{{}}}", members.join(",")));
        for _ in 0..12 {
            let path = generator.pick("$.a $.c $.g $.* $..* $..a $..[1] $..[-1] $.*.b $..[0,0] $..['c','b']");
            let value = document(&long(&mut generator, 1));
            let way = generator.0.below(8);
            let change = |before: &Json, level| changed(before, &path, way, &value, level);
            let plain = Json(Body::Text(ours.text().into_owned()));
            assert!(change(&ours, Level(4)) == change(&plain, Level(4)), "seed {seed}: {path}, way {way}");
            let next = change(&ours, Level(5));
            assert!(next == change(&reloaded(&ours), Level(5)), "seed {seed}: {path}, way {way}");
            let next = next.0.unwrap();
            split_changes += usize::from(next.root().is_split() && next != ours);
            ours = next;
            check_form(ours.root());
        }
    }
    assert!(split_changes > 500, "{split_changes}");
}

#[test]
fn removing_a_member_once_or_twice_gives_the_same_document() {
    let mut members = 0;
    for seed in 0..200 {
        let before = document(&Generator(Random::new(seed)).value(4));
        let nodes = Path::parse(b"$..*", &mut budget()).unwrap().select(before.root(), &mut budget()).unwrap();
        for member in nodes.into_iter().filter(|node| !node.is_element()) {
            let removed = |times| remove_all(before.root(), vec![member; times], &mut budget()).unwrap();
            assert_eq!(removed(1), removed(2), "seed {seed}");
            members += 1;
        }
    }
    assert!(members > 100, "{members}");
}

#[test]
fn a_name_costs_a_run_for_each_earlier_one_with_its_print() {
    let names = (0..).map(|number: u32| number.to_string());
    let names = Vec::from_iter(names.filter(|name| pieces::print_of(name.as_bytes()) == 7).take(6));
    let members = Vec::from_iter(names[..5].iter().map(|name| format!(r#""{name}":"{}""#, "x".repeat(3000))));
    let object = document(&format!("{{{}}}", members.join(",")));
    for (earlier, name) in names.iter().enumerate() {
        let (member, collisions) = object.root().member(name.as_bytes());
        assert_eq!((member.map(Node::name), collisions), ((earlier < 5).then_some(name.as_bytes()), earlier));
    }
}
