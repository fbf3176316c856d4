//! Reads files with passwords, secrets and keys, however an editor or a shell saved them. Errors never quote a file.

use std::borrow::Cow;
use std::path::Path;

use encoding_rs::{Encoding, UTF_8};

use super::small_file::{FileRead, read_small_blocking};
use crate::topology::config::FILE_BYTES_MAX;

const NOT_TEXT: &str = "it is not text, or it is UTF-16 without a byte order mark: save it as UTF-8";

/// Drops a byte order mark, and converts UTF-16, which Windows PowerShell writes, to UTF-8. Other bytes stay, because a password may have
/// any encoding.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, [u8]>, &str> {
    let (encoding, mark_bytes) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    let rest = &bytes[mark_bytes..];
    if encoding == UTF_8 {
        return if rest.contains(&0) { Err(NOT_TEXT) } else { Ok(rest.into()) };
    }
    let text = encoding.decode_without_bom_handling_and_without_replacement(rest).ok_or(NOT_TEXT)?;
    Ok(text.into_owned().into_bytes().into())
}

/// Like [`decode`], and replaces what is not UTF-8.
pub fn decode_text(bytes: &[u8]) -> Result<String, &str> {
    decode(bytes).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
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
        other => other.and_then(decode),
    };
    let bytes = bytes.map_err(|reason| format!("{file} cannot be read: {reason}"))?;
    let line: Vec<u8> = bytes.iter().copied().take_while(|byte| !matches!(byte, b'\r' | b'\n')).collect();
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
        let wide = |text: &str, unit: fn(u16) -> [u8; 2]| Vec::from_iter(text.encode_utf16().flat_map(unit));
        let encodings = |text: &str| {
            let marked = format!("\u{feff}{text}");
            [wide(&marked, u16::to_le_bytes), wide(&marked, u16::to_be_bytes), marked.into(), text.into()]
        };
        for end in ["", "\n", "\r\n", "\r", "\n\n", "\nuser: shop\n"] {
            for bytes in encodings(&format!("pä€ s {end}")) {
                assert_eq!(read(&bytes), Ok("pä€ s ".into()), "{bytes:?}");
            }
        }
        for bytes in encodings("").into_iter().chain(encodings("\r\nhunter2")) {
            assert!(read(&bytes).unwrap_err().ends_with("the first line is empty: put the password there"));
        }
        for unmarked in [wide("hunter2", u16::to_le_bytes), wide("hunter2", u16::to_be_bytes), b"\xff\xfeh\0u".into()] {
            assert!(read(&unmarked).unwrap_err().ends_with("save it as UTF-8"));
        }
        assert_eq!(read(b"p\xe4ss\n"), Ok(b"p\xe4ss".to_vec()));
        assert!(!read_password(Path::new("hunter2")).unwrap_err().contains("hunter2"));
    }
}
