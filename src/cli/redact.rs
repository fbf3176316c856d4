//! Keeps passwords out of errors and help texts, which quote arguments and environment variables.

use std::ffi::OsString;
use std::io::Write;

use crate::net::tls::SECRET_PREFIX;
use crate::topology::password::masked;

/// Prints a usage error or a help text.
pub fn print_usage(error: &clap::Error, command_line: &[OsString]) {
    let plain = error.render().to_string();
    // A password that has spaces or begins with dashes is reported as an unexpected argument.
    let after_flag =
        command_line.iter().skip_while(|word| *word != "--password").skip(1).map(|it| it.to_string_lossy());
    let password = after_flag.enumerate().take_while(|(at, word)| *at == 0 || !word.starts_with('-'));
    let redacted = password.fold(plain.clone(), |text, (_, word)| text.replace(&format!("'{word}'"), "'***'"));
    let redacted = message(redacted, command_line);
    let _ = match error.use_stderr() {
        _ if redacted == plain => error.print(),
        true => write!(std::io::stderr(), "{redacted}"),
        false => write!(std::io::stdout(), "{redacted}"),
    };
}

/// Removes the passwords of the command line and the environment from a message.
pub fn message(text: String, command_line: &[OsString]) -> String {
    let variables = std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"PONTOON_"));
    let values = command_line.iter().cloned().chain(variables.map(|(_, value)| value));
    values.fold(text, |text, value| redact(text, &value.to_string_lossy()))
}

/// Replaces the parts of `value` that may be a password, wherever `text` has them: a URL's user information and parameters, or a secret.
fn redact(mut text: String, value: &str) -> String {
    let value = value.split_once('=').filter(|_| value.starts_with("--")).map_or(value, |(_, value)| value);
    if value.contains(SECRET_PREFIX) {
        text = text.replace(value, &masked(value));
    }
    let url = value.split_once("://").filter(|(scheme, _)| !scheme.contains(':')).map(|(_, rest)| rest);
    let mut rest = url.unwrap_or(value);
    if let Some((login, host)) = rest.rsplit_once('@').filter(|(login, _)| url.is_some() || login.contains(':')) {
        (text, rest) = (text.replace(&format!("{login}@"), "***@"), host);
    }
    let parameters = rest.find('?').filter(|_| url.is_some()).or_else(|| rest.to_ascii_lowercase().find("password="));
    match parameters.map(|at| &rest[at..]).filter(|parameters| parameters.contains('=')) {
        Some(parameters) => text.replace(parameters, "***"),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_removed_and_the_rest_is_kept() {
        for (value, shown) in [
            ("redis://user:s@e/c?r'e t@host:1/0", "redis://***@host:1/0"),
            ("redis://secret@host", "redis://***@host"),
            ("redis:/:secret@host", "***@host"),
            ("rediss://host?password=secret", "rediss://host***"),
            ("host:1,Password=secret", "host:1,***"),
            ("dump@2.rdb", "dump@2.rdb"),
        ] {
            for argument in [value.to_owned(), format!("--to={value}")] {
                assert_eq!(redact(format!("invalid '{value}'"), &argument), format!("invalid '{shown}'"));
            }
        }
    }
}
