//! Reads files with passwords, secrets and keys, however an editor or a shell saved them. Errors never quote a file.

use std::borrow::Cow;
use std::path::Path;

use super::small_file::{FileRead, read_small_blocking};
use crate::topology::config::FILE_BYTES_MAX;

/// Drops a byte order mark, and converts UTF-16, which Windows PowerShell writes, to UTF-8. Anything else is returned unchanged.
pub fn decode(bytes: &[u8]) -> Cow<'_, [u8]> {
    let (rest, unit): (_, fn([u8; 2]) -> u16) = match bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => return rest.into(),
        [0xff, 0xfe, rest @ ..] => (rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => (rest, u16::from_be_bytes),
        [1..=0xff, 0, _, 0, ..] => (bytes, u16::from_le_bytes),
        [0, 1..=0xff, 0, _, ..] => (bytes, u16::from_be_bytes),
        _ => return bytes.into(),
    };
    let (pairs, odd) = rest.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    text.ok().filter(|_| odd.is_empty()).map_or(Cow::Borrowed(bytes), |text| Cow::Owned(text.into_bytes()))
}

/// Reads a password: the first line of a file or a pipe, without its line ending. Spaces are part of it, but
/// get a warning at either end.
///
/// # Errors
/// The file cannot be read or has no password. The message includes its name.
pub fn read_password(path: &Path) -> Result<Vec<u8>, String> {
    let (file, found) = (path.display(), read_small_blocking(path));
    // A bare word may be the password itself.
    if found == FileRead::Missing && !path.to_string_lossy().contains(['/', '.']) {
        return Err("the password file does not exist: give the name of a file, not the password".to_owned());
    }
    let bytes = match found.bytes() {
        Ok(bytes) if bytes.len() > FILE_BYTES_MAX => Err("it is too large for a password"),
        other => other,
    };
    let bytes = bytes.map_err(|reason| format!("{file} cannot be read: {reason}"))?;
    let line: Vec<u8> = decode(bytes).iter().copied().take_while(|byte| !matches!(byte, b'\r' | b'\n')).collect();
    if line.is_empty() {
        return Err(format!("{file}: the first line is empty: put the password there"));
    }
    if let Some(edge) = blank_edge(&line) {
        tracing::warn!(
            "{file}: the password {edge} with a space or other white space, which is part of it; remove that if it is not meant"
        );
    }
    Ok(line)
}

/// Whether a password begins or ends with white space, which nobody sees in an editor.
fn blank_edge(password: &[u8]) -> Option<&'static str> {
    let text = String::from_utf8_lossy(password);
    if text.ends_with(char::is_whitespace) {
        return Some("ends");
    }
    text.starts_with(char::is_whitespace).then_some("begins")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_the_same_however_its_file_was_saved() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(file.path(), bytes).unwrap();
            read_password(file.path())
        };
        for mark in ["", "\u{feff}"] {
            let encodings = |text: &str| -> [Vec<u8>; 3] {
                let text = format!("{mark}{text}");
                let wide = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
                [wide(u16::to_le_bytes), wide(u16::to_be_bytes), text.clone().into_bytes()]
            };
            for end in ["", "\n", "\r\n", "\r", "\n\n", "\nuser: shop\n"] {
                for bytes in encodings(&format!("pä€ s {end}")) {
                    assert_eq!(read(&bytes), Ok("pä€ s ".into()), "{bytes:?}");
                }
            }
            for bytes in encodings("").into_iter().chain(encodings("\r\nhunter2")) {
                assert!(read(&bytes).unwrap_err().ends_with("the first line is empty: put the password there"));
            }
        }
        assert_eq!(read(b"p\xe4ss\n"), Ok(b"p\xe4ss".to_vec()));
        assert!(!read_password(Path::new("hunter2")).unwrap_err().contains("hunter2"));
    }
}
