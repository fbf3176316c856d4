//! Large values of every type, and requests that use them with every command of the table.

use pontoon::protocol::command::{CommandSpec, Route, all};
use pontoon::protocol::resp::request::{Args, parse_array, request_of};

use super::shard::{Command, Shard, words};

/// The size of the long string. No other value is more than twice as large.
pub const VALUE_BYTES: usize = 512 << 10;
/// The items of a collection with many, and of one with a few large ones.
const MANY: usize = 4000;
const FEW: usize = 2;
/// How often a repeated argument occurs: so often that a reply with one large item for each would be too long.
const REPEATED: usize = 5000;

/// The keys, one for each type and shape. Capitals have a few large items.
#[rustfmt::skip]
const KEYS: [&str; 19] = ["l", "s", "h", "z", "x", "q", "L", "S", "H", "Z", "X", "Q", "b", "n", "p", "g", "j", "J", "f"];

/// The arguments that each command is tried with. `K` is each of the keys, and `d` a new key for each request. `#` is the number of
/// repeats, and a word that ends in a star is repeated, with `_` for a space.
#[rustfmt::skip]
const FORMS: &[&str] = &[
    "", "[a]", "0", "0 count 99999", "1 2",
    "K", "K 1", "K 99999", "K -9999", "K none", "K 0 -1", "K 0 1", "K 1 0", "K 1 1", "K 1 -2", "K 9999 9999", "K 0 none", "K 1 none",
    "K -inf +inf", "K +inf -inf", "K - +", "K + -", "K 1 0 -1", "K 1 1 1", "K 1 2", "K before none none", "K 0 count 99999",
    "K alpha", "K alpha store d", "K by nosort store d", "K fields 1 1", "K 100 fields 1 1", "K fields 1 1 1", "K get u8 0", "K maxlen 999",
    "K maxlen 9999 * aa 1", "K 0 0 100 km", "K 0 0 9999 km store d", "K 1 100 km", "K frommember 1 byradius 100 km", "K 99999999",
    "K 9999-0", "K gg", "K gg 0", "K hh 0", "K gg cc", "K gg - + 99999", "K gg dd 0 1-0", "K gg dd 0 0 count 99999", "K full count 0",
    "K count 99999", "K ready 0 count 99999", "K d", "K d 1", "K d left left", "K d left left 1", "K K", "d K", "d K K", "d K 0 -1",
    "d K frommember 1 byradius 100 km", "not d K", "2 K K", "d 2 K K", "1 K left count 99999", "1 K min count 99999",
    "1 1 K left count 99999", "1 1 K min count 99999", "streams K 0", "group gg cc streams K 0", "group new cc streams K >", "K lease 100",
    "K gg ids 1 1-0", "K gg fail ids 1 1-0", "K ids 1 1-0", "K idmp-duration 9", "K producer message 1-0", "K ifeq none", "K aa 1 1",
    "K ifdeq 0123456789abcdef", "K x ifdeq 0123456789abcdef",
    "d", "d aa 1", "d aa 1 1", "d 0 1", "d shares 1", "d 4000000 1", "d 500000 aa", "d set u8 4000000 1", "1 d aa", "todense K",
    "d 0 DUMP", "d 0 LISTDUMP", "K 0 0 aa", "K set 0 0 aa", "K 1 aa bb", "K v", "K T9", "K N9", "K aa aa",
    "{a} K 0 0 1 aa", "{a} K 1 0", "{a} 1", "{a} K", "K 1 1 0 0", "K 1 1 0", "K ready",
    "K $", "K $..[*]", "K $..[*] 1", "K $..[*] \"aa\"", "K $..[*] 0 1", "K $[?@!=0]", "K $ {\"aa\":1}", "K $[0] 1", "d $ 1", "d 0.01 400000",
    "K items aa", "d capacity 400000 items aa", "K $[0]*", "K $ 1*", "K* $", "K* $..[*]", "K_$[0]_1*",
    "K*", "d K*", "# K*", "d # K*", "K* 1", "or d K*", "and d K none*", "K 1*", "K fields # 1*", "K ex 100 fields # 1*", "K_1*",
    "streams K* 0*", "group gg cc streams K* 0*", "K gg cc 0 1-0*", "K by nosort get_#*", "K by nosort get_{a}b*", "d # K none*",
];

/// Forms whose offsets are at the size limit of a string.
pub const FAR_FORMS: &[&str] = &[
    "K 536870911 1",
    "K 536870912 1",
    "K 67108863 aa",
    "K set i64 536870911 1",
    "K incrby u8 536870911 1",
    "K aa",
    "K append 0 0 aa",
    "K MA aa",
];

/// The rows that shards execute as commands. Scripts are the loops of the other rows. Search has cases of its own.
pub fn specs() -> impl Iterator<Item = &'static CommandSpec> {
    let rows = all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    rows.filter(|spec| {
        spec.subcommands.is_empty() && !matches!(spec.route, Route::Script | Route::Connection | Route::Search)
    })
}

/// A shard with all the keys, under the hash tag `a`.
pub fn filled() -> Shard {
    filled_with(MANY, 0)
}

/// The same with `many` items in the long collections, each padded by `padding_bytes`.
pub fn filled_with(many: usize, padding_bytes: usize) -> Shard {
    let padding = "v".repeat(padding_bytes);
    let mut shard = Shard::new();
    let large = "v".repeat(VALUE_BYTES / FEW);
    let mut lines = Vec::new();
    for (keys, count, suffix) in [(&KEYS[..6], many, &padding[..]), (&KEYS[6..12], FEW, &large[..])] {
        let [list, set, hash, sorted, stream, queue] = keys else { unreachable!("there are six collections") };
        for number in 1..=count {
            let item = format!("{number}{suffix}");
            lines.push(format!("RPUSH {{a}}{list} {item}"));
            lines.push(format!("SADD {{a}}{set} {item}"));
            lines.push(format!("HSET {{a}}{hash} {number} {item}"));
            // As scores of a geo set, these are next to each other.
            lines.push(format!("ZADD {{a}}{sorted} {} {item}", (3_usize << 50) + number));
            lines.push(format!("XADD {{a}}{stream} {number} aa {item}"));
            lines.push(format!("TASK.PUT {{a}}{queue} {item} ID n{number}"));
        }
        lines.extend(["gg", "new"].map(|group| format!("XGROUP CREATE {{a}}{stream} {group} 0")));
        lines.push(format!("XREADGROUP GROUP gg cc STREAMS {{a}}{stream} >"));
    }
    lines.extend((0..100).map(|number| format!("GROUP.JOIN {{a}}g m{number} 1000 DATA {}", &large[..1000])));
    lines.extend([format!("SETRANGE {{a}}b {} x", VALUE_BYTES - 1), "SET {a}n 1".into(), "PFADD {a}p 1".into()]);
    let small = format!(r#"{{"n":1,"s":"v{padding}","b":true,"a":[1,2]}}"#);
    lines.push(format!("JSON.SET {{a}}j $ [{}]", vec![small; many].join(",")));
    lines.push(format!(r#"JSON.SET {{a}}J $ ["{large}",["{large}"]]"#));
    lines.push("BF.RESERVE {a}f 0.01 300000".into());
    lines.extend((0..MANY).map(|number| format!("BF.ADD {{a}}f {number}")));
    for line in lines {
        assert!(!shard.run(&words(&line)).is_error(), "{line:.40}");
    }
    shard
}

/// One way to call one command.
#[derive(Clone, Copy)]
pub struct Case {
    pub spec: &'static CommandSpec,
    pub form: &'static str,
    pub key: &'static str,
}

impl Case {
    /// All combinations of this command's forms and keys, valid or not.
    pub fn all_of(spec: &'static CommandSpec) -> impl Iterator<Item = Self> {
        FORMS.iter().flat_map(move |form| {
            let keys = if form.contains('K') { &KEYS[..] } else { &KEYS[..1] };
            keys.iter().map(move |key| Self { spec, form, key })
        })
    }

    pub fn repeats_arguments(&self) -> bool {
        self.form.split(' ').any(|word| word.len() > 1 && word.ends_with('*'))
    }

    /// Whether the command takes the form's keys as keys, and nothing else. Otherwise `DEL` would accept every form.
    pub fn has_keys_in_place(&self, command: &Command) -> bool {
        let request = request_of(&command.iter().map(Vec::as_slice).collect::<Vec<_>>());
        let mut spans = Vec::new();
        parse_array(&request, &mut spans).unwrap();
        let args = Args::new(&request, &spans);
        let has_stray_keys = self.spec.keys.is_empty() && self.form.contains(['K', '{']);
        !has_stray_keys && self.spec.key_positions(args).all(|at| args.get(at).starts_with(b"{a}"))
    }

    /// The request, with `target` for the new key.
    pub fn command(&self, target: &str) -> Command {
        self.scaled(target, 1)
    }

    /// The request with its large lengths and counts multiplied.
    pub fn scaled(&self, target: &str, factor: u32) -> Command {
        let mut command = words(&self.spec.name.replace('|', " "));
        for word in self.form.split_whitespace() {
            let repeated = word.strip_suffix('*').filter(|word| !word.is_empty());
            let group = repeated.unwrap_or(word).split('_').map(|word| match word {
                "K" => format!("{{a}}{}", self.key).into_bytes(),
                "none" => b"{a}none".to_vec(),
                "d" => target.into(),
                "#" if repeated.is_none() => REPEATED.to_string().into_bytes(),
                "DUMP" => compressed_string(1000 * factor),
                "LISTDUMP" => compressed_list(100 * factor),
                _ => match word.parse::<i64>() {
                    Ok(number) if number.abs() >= 999 => (number * i64::from(factor)).to_string().into_bytes(),
                    _ => word.into(),
                },
            });
            let group: Command = group.collect();
            for _ in 0..repeated.map_or(1, |_| REPEATED) {
                command.extend_from_slice(&group);
            }
        }
        command
    }
}

impl std::fmt::Display for Case {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.spec.name, self.form.replace('K', self.key))
    }
}

/// The longest reference of LZF, which takes three bytes.
const RUN_BYTES: u32 = 264;

pub fn compressed_string(runs: u32) -> Vec<u8> {
    // One literal byte, and then references to it.
    let compressed = [vec![0, b'x'], [0xe0, 0xff, 0].repeat(runs as usize)].concat();
    compressed_payload(&[0], compressed, 1 + runs * RUN_BYTES)
}

/// A list of ones in a single listpack.
pub fn compressed_list(runs: u32) -> Vec<u8> {
    let bytes = 9 + runs * RUN_BYTES;
    let start = [&[7][..], &bytes.to_le_bytes(), &[0xff, 0xff, 1, 1]].concat();
    let compressed = [start, [0xe0, 0xff, 0].repeat(runs as usize), vec![0, 0xff]].concat();
    compressed_payload(&[18, 1, 2], compressed, bytes)
}

/// A `DUMP` payload whose last string LZF has compressed from `bytes`.
fn compressed_payload(head: &[u8], compressed: Vec<u8>, bytes: u32) -> Vec<u8> {
    let length = |bytes: u32| [&[0x80][..], &bytes.to_be_bytes()].concat();
    let version = vec![10, 0];
    let mut payload =
        [head.to_vec(), vec![0xc3], length(compressed.len() as u32), length(bytes), compressed, version].concat();
    payload.extend(crc::Crc::<u64>::new(&crc::CRC_64_REDIS).checksum(&payload).to_le_bytes());
    payload
}
