//! Reads credentials, region and endpoint from the standard `AWS_*` variables and files. Variables take precedence.
//!
//! Deliberately absent: every source that must be queried, such as instance metadata, a token service or a credential process.

use std::collections::BTreeMap;

use rusty_s3::Credentials;

pub struct AwsSettings {
    variables: BTreeMap<String, String>,
}

impl AwsSettings {
    /// Reads this process's environment. An empty variable counts as unset.
    pub fn of_process() -> Self {
        let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            name.into_string().ok().zip(value.into_string().ok())
        };
        Self { variables: std::env::vars_os().filter_map(text).filter(|(_, value)| !value.is_empty()).collect() }
    }

    /// Returns the key, secret and token, all from the same source.
    pub fn credentials(&self) -> Result<Credentials, String> {
        const NAMES: [&str; 3] = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"];
        let of = |found: [Option<String>; 3]| match found {
            [Some(key), Some(secret), Some(token)] => Some(Credentials::new_with_token(key, secret, token)),
            [Some(key), Some(secret), None] => Some(Credentials::new(key, secret)),
            _ => None,
        };
        let in_file = || {
            let file = self.file("AWS_SHARED_CREDENTIALS_FILE", "credentials");
            of(NAMES.map(|name| setting(&file, self.profile(), name)))
        };
        of(NAMES.map(|name| self.variables.get(&name.to_uppercase()).cloned())).or_else(in_file).ok_or_else(|| {
            let profile = self.profile();
            format!("no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or write them under [{profile}] in ~/.aws/credentials")
        })
    }

    pub fn region(&self) -> String {
        self.find(&["AWS_REGION", "AWS_DEFAULT_REGION"], "region").unwrap_or_else(|| "us-east-1".to_owned())
    }

    /// `None` means Amazon S3.
    pub fn endpoint(&self) -> Option<String> {
        self.find(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"], "endpoint_url")
    }

    /// The path of a CA bundle to trust instead of the public CAs.
    pub fn ca_bundle(&self) -> Option<String> {
        self.find(&["AWS_CA_BUNDLE"], "ca_bundle")
    }

    fn find(&self, variables: &[&str], name: &str) -> Option<String> {
        variables.iter().find_map(|variable| self.variables.get(*variable).cloned()).or_else(|| {
            let section =
                if self.profile() == "default" { "default".to_owned() } else { format!("profile {}", self.profile()) };
            setting(&self.file("AWS_CONFIG_FILE", "config"), &section, name)
        })
    }

    fn profile(&self) -> &str {
        self.variables.get("AWS_PROFILE").map_or("default", String::as_str)
    }

    /// Reads an AWS file. An unreadable one counts as empty.
    fn file(&self, variable: &str, name: &str) -> String {
        let usual = || self.variables.get("HOME").map(|home| format!("{home}/.aws/{name}"));
        let path = self.variables.get(variable).cloned().or_else(usual);
        path.and_then(|path| std::fs::read_to_string(path).ok()).unwrap_or_default()
    }
}

/// The value of `name = value` under `[section]`.
fn setting(file: &str, section: &str, name: &str) -> Option<String> {
    let head = format!("[{section}]");
    let lines = file.lines().map(str::trim).skip_while(|line| *line != head).skip(1);
    let mut pairs = lines.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once('='));
    pairs.find(|(found, _)| found.trim() == name).map(|(_, value)| value.trim().to_owned())
}
