//! Random input. `PONTOON_SEED` repeats a run, and `PONTOON_LUA_ROUNDS` makes it longer.

use rand::prelude::*;

use super::*;

fn rounds(mut round: impl FnMut(&mut StdRng)) {
    let setting = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let mut random = StdRng::seed_from_u64(crate::test_size::seed());
    (0..setting("PONTOON_LUA_ROUNDS").unwrap_or(4000)).for_each(|_| round(&mut random));
}

/// No program panics, wherever its budget ends. And two interpreters with different pasts agree on it to the step, although
/// one collects garbage at every chance.
fn agree_on(mut program: impl FnMut(&mut StdRng) -> String) {
    let mut pair = [interpreter(), interpreter()];
    rounds(|random| {
        let source = program(random);
        let tight = LuaLimits { steps: random.random_range(150..400), memory_bytes: random.random_range(1500..3000) };
        let ran = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            outcome(&mut pair[0], tight, &source);
            let limits = LuaLimits { steps: 5000, ..LIMITS };
            let run = |prepare, lua: &mut Lua| {
                (outcome_after(prepare, lua, limits, &source), lua.steps_left(), lua.memory_bytes())
            };
            [run(Lua::stress_collector, &mut pair[0]), run(|_| (), &mut pair[1])]
        }));
        assert!(matches!(&ran, Ok([a, b]) if a == b), "{source}\n{ran:?}");
    });
}

#[test]
fn mutated_programs() {
    let words = |source: &'static str| source.split_inclusive(|c: char| !c.is_alphanumeric()).collect::<Vec<_>>();
    let programs: Vec<_> = cases().map(|(source, _)| words(source)).collect();
    agree_on(|random| {
        let mut program = programs.choose(random).unwrap().clone();
        for _ in 0..random.random_range(1..3) {
            let donor = if random.random() { program.clone() } else { programs.choose(random).unwrap().clone() };
            let [cut, graft] = [program.len(), donor.len()].map(|len| {
                let start = random.random_range(0..=len);
                start..len.min(start + random.random_range(0..4))
            });
            program.splice(cut, donor[graft].iter().copied());
        }
        program.concat()
    });
}

#[test]
fn all_functions_with_any_arguments() {
    const VALUES: &str = "nil true 0 1 -1 2 3 0.5 255 8000 2^31 2^31-1 -2^31 2^53 2^63 -2^63 1e308 5e-324 1/0 0/0 '' 'a' {} {1,2,3}
        {3,nil,'a',x={}} {[2^31-1]=1} _G cjson.null pcall error coroutine.yield function(...)return(...)end ('ab'):rep(99)";
    const ALPHABETS: [&[u8]; 5] = [
        b"ab%()[]^$*+-?.1f\0",
        b"%%%-+ #09.dsqgexc",
        b"<>!bIidcsx0128",
        b"[]{}\":,\\u0d8e-.n",
        b"\x00\x01\x81\x92\xa1\xc0\xcb\xd1\xd9\xdc\xdf\xff",
    ];
    let names = eval(
        "local all = {} for name, value in pairs(_G) do if type(value) == 'table' then
            for field in pairs(value) do all[#all + 1] = name .. '.' .. field end
        end end return unpack(all)",
    );
    let (names, values): (Vec<_>, Vec<_>) = (names.split(", ").collect(), VALUES.split_whitespace().collect());
    assert!(names.contains(&"struct.unpack"));
    agree_on(|random| {
        let (name, alphabet, count) =
            (names.choose(random).unwrap(), ALPHABETS.choose(random).unwrap(), random.random_range(0..5));
        let argument = |_| match random.random_range(0..20) {
            10.. => (*values.choose(random).unwrap()).to_owned(),
            len => {
                format!("'{}'", (0..len).map(|_| format!("\\{}", alphabet.choose(random).unwrap())).collect::<String>())
            }
        };
        format!("return {name}({})", (0..count).map(argument).collect::<Vec<_>>().join(", "))
    });
}

#[test]
fn tables_keep_every_valid_key_and_refuse_the_others() {
    const KEYS: [&str; 14] = ["nil", "0/0", "0", "false", "true", "1", "2", "3", "-1", "0.5", "'a'", "'b'", "''", "_G"];
    const INVALID_KEYS: usize = 2;
    let mut lua = interpreter();
    let mut tolerant = interpreter();
    tolerant.tolerate_nil_keys();
    rounds(|random| {
        let mut source = format!("local refused, t = 0, {{{}}}", "x = nil, ".repeat(random.random_range(0..9)));
        let mut expected = KEYS.map(|_| "nil");
        let mut refused = 0;
        for _ in 0..random.random_range(1..25) {
            let at = random.random_range(0..KEYS.len());
            let key = KEYS[at];
            let value = *["nil", "7", "8", "9"].choose(random).unwrap();
            let set =
                if random.random() { format!("t[{key}] = {value}") } else { format!("rawset(t, {key}, {value})") };
            source += &format!(" if not pcall(function() {set} end) then refused = refused + 1 end");
            if at < INVALID_KEYS { refused += 1 } else { expected[at] = value }
        }
        source += &format!(" return refused, t[{}]", KEYS.join("], t["));
        assert_eq!(outcome(&mut lua, LIMITS, &source), format!("{refused}, {}", expected.join(", ")), "{source}");
        // A nil key may displace others, but every search ends.
        assert_eq!(outcome(&mut tolerant, LIMITS, &source).split(", ").count(), 1 + KEYS.len(), "{source}");
    });
}

#[test]
fn strings_that_share_bytes_keep_them() {
    let (mut lua, mut all) = (interpreter(), Vec::<(LuaString, Vec<u8>)>::new());
    rounds(|random| {
        if all.len() % 40 == 0 {
            lua.begin(LIMITS, 0);
            if random.random() {
                lua.strings.page_after(random.random_range(0..1000), random.random_range(0..1000));
            }
            let texts = [1, 3, 20, 130].map(|len| (0..len).map(|_| random.random()).collect::<Vec<u8>>());
            all = texts.map(|text| (lua.strings.add(&text, &mut lua.meter).unwrap(), text)).into();
        }
        let (recent, text) = all[all.len() - 2..].choose(random).unwrap();
        let [front, back] = [(); 2].map(|()| usize::from(random.random_ratio(1, 8)));
        let kept = front..text.len() - back;
        let mut parts = vec![(lua.strings.part(*recent, kept.clone(), &lua.meter), text[kept].to_vec())];
        for _ in 0..random.random_range(1..3) {
            parts.insert(random.random_range(0..=parts.len()), all[..4].choose(random).unwrap().clone());
        }
        let (values, texts): (Vec<_>, Vec<_>) =
            parts.into_iter().map(|(string, text)| (LuaValue::String(string), text)).unzip();
        all.push((lua.strings.join(&values, &mut lua.meter).unwrap(), texts.concat()));
        assert!(all.iter().all(|(string, text)| lua.bytes(*string) == text));
    });
}

#[test]
fn digits_are_rounded_as_by_the_standard_library() {
    rounds(|random| {
        let near_power = f64::from_bits(
            libm::pow(10.0, random.random_range(-7..40).into()).to_bits() - 9 + random.random_range(0..18),
        );
        let any = (random.random::<u64>() >> random.random_range(0..64)) as f64
            * libm::ldexp(1.0, random.random_range(-80..80));
        for number in [near_power, any] {
            let (digits, mut text) = (random.random_range(1..20), Vec::new());
            format_general(number, digits, &mut text);
            assert_eq!(
                numbers::parse_number(&text),
                format!("{number:.*e}", digits - 1).parse().ok(),
                "{number} to {digits}"
            );
        }
    });
}
