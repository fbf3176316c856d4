//! The families of Redis commands that Pontoon does not implement, so that their error can say so.

const ARRAYS: &str = "arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop \
    arring arscan arseek arset";
const VECTOR_SETS: &str = "vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim";
/// The prefixes of the modules that come with Redis 8, apart from `bf` and `json`.
const MODULES: &str = "cf cms ft tdigest topk ts";

/// The commands of arrays and vector sets.
pub fn names() -> impl Iterator<Item = &'static str> {
    ARRAYS.split(' ').chain(VECTOR_SETS.split(' '))
}

/// The family of a command that is left out on purpose.
pub fn family_of(name: &[u8]) -> Option<&'static str> {
    let is_in = |names: &str, word: &[u8]| names.split(' ').any(|it| it.as_bytes().eq_ignore_ascii_case(word));
    match memchr::memchr(b'.', name) {
        Some(dot) => is_in(MODULES, &name[..dot]).then_some("modules"),
        None if is_in(ARRAYS, name) => Some("arrays"),
        None => is_in(VECTOR_SETS, name).then_some("vector sets"),
    }
}
