//! The manifest of an `appendonlydir`, which lists the current AOF files in order.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use super::text::each_line;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::split_words;

/// Finds the manifest in a directory.
pub fn find(directory: &Path) -> Result<PathBuf> {
    let place = directory.display();
    let entries = std::fs::read_dir(directory).with_context(|| format!("{place} cannot be read"))?;
    let mut names: Vec<String> = entries.flatten().map(|it| it.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    // A server writes a new manifest under a temporary name first, and macOS adds hidden `._` files to what it copies.
    let is_manifest =
        |name: &&String| name.ends_with(".manifest") && !name.starts_with("temp-") && !name.starts_with("._");
    match names.iter().filter(is_manifest).collect::<Vec<_>>()[..] {
        [name] => Ok(directory.join(name)),
        [one, other, ..] => bail!("{place} has several manifests, {one} and {other}: name the one to import"),
        [] => {
            match names.iter().find(|name| *name == "appendonlydir" || name.ends_with(".aof") || name.ends_with(".rdb"))
            {
                Some(name) => bail!("{place} has no manifest. Is {} meant?", directory.join(name).display()),
                None => bail!("{place} has no manifest, so it is not an appendonlydir"),
            }
        }
    }
}

/// Returns the names of the base file and of the incremental files that follow it.
pub fn parse(text: impl std::io::BufRead) -> Result<Vec<OsString>> {
    let (mut base, mut rest, mut last_sequence) = (None, Vec::new(), 0);
    each_line(text, |line| {
        if line.starts_with(b"#") {
            return Ok(());
        }
        let words = split_words(line).filter(|words| words.len() % 2 == 0).unwrap_or_default();
        let field =
            |name: &[u8]| words.chunks(2).find(|pair| pair[0].eq_ignore_ascii_case(name)).map(|pair| &pair[1][..]);
        let (Some(name), Some(sequence), Some(kind)) =
            (field(b"file"), field(b"seq").and_then(parse_i64), field(b"type"))
        else {
            bail!("it is not like `file NAME seq NUMBER type b`")
        };
        ensure!(!name.contains(&b'/'), "it names a path, not a file of its directory");
        let name = OsString::from_vec(name.to_vec());
        ensure!(kind == b"h" || !base.iter().chain(&rest).any(|other| *other == name), "it names a file twice");
        match kind {
            b"b" => ensure!(base.replace(name).is_none(), "it names a second base"),
            b"i" => {
                ensure!(std::mem::replace(&mut last_sequence, sequence) < sequence, "its seq does not increase");
                rest.push(name);
            }
            // History: a rewrite has replaced it.
            b"h" => {}
            _ => bail!("its type is none of b, i and h"),
        }
        Ok(())
    })?;
    ensure!(base.is_some() || !rest.is_empty(), "it names no file");
    Ok(base.into_iter().chain(rest).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_base_comes_first_and_history_does_not_count() {
        let text = "# by hand\r\nfile i1 seq 1 type h\nfile i2 seq 2 type i startoffset 7\n\ntype b seq 2 file \"a b\"\nfile i3 seq 3 type i";
        assert_eq!(parse(text.as_bytes()).unwrap(), ["a b", "i2", "i3"]);
    }

    #[test]
    fn what_is_wrong_is_told_with_its_line() {
        for (text, error) in [
            ("", "it names no file"),
            ("\nfile a seq 1 typ", "line 2: it is not like `file NAME seq NUMBER type b`"),
            ("file ../a seq 1 type b", "line 1: it names a path, not a file of its directory"),
            ("file a seq 1 type b\nfile b seq 2 type b", "line 2: it names a second base"),
            ("file a seq 1 type i\nfile a seq 2 type i", "line 2: it names a file twice"),
            ("file a seq 2 type i\nfile b seq 1 type i", "line 2: its seq does not increase"),
            ("file a seq 1 type x", "line 1: its type is none of b, i and h"),
        ] {
            assert_eq!(format!("{:#}", parse(text.as_bytes()).unwrap_err()), error);
        }
    }
}
