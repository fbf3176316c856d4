//! Reads the standard `AWS_*` variables and AWS's two shared files. Variables take precedence.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use reqwest::Url;

use super::ini::{self, Section};
use crate::storage::text_file::decode_text;

/// Environment variables. An empty one counts as unset.
#[derive(Clone)]
pub struct Environment(BTreeMap<String, String>);

impl Environment {
    pub fn of_process() -> Self {
        Self::new(std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok())))
    }

    /// Trims the values: one that comes from a Kubernetes secret often ends with a newline.
    pub fn new(variables: impl IntoIterator<Item = (String, String)>) -> Self {
        let trimmed = variables.into_iter().map(|(name, value)| (name, value.trim().to_owned()));
        Self(trimmed.filter(|(_, value)| !value.is_empty()).collect())
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Expands a leading `~/`, which systemd and Kubernetes pass on unchanged.
    pub fn path(&self, path: &str) -> String {
        let at_home = path.strip_prefix("~/").zip(self.get("HOME"));
        at_home.map_or_else(|| path.to_owned(), |(rest, home)| format!("{home}/{rest}"))
    }
}

/// The variables, and the files as they were when this was loaded.
pub struct AwsSettings<'a> {
    pub environment: &'a Environment,
    config: BTreeMap<String, Section>,
    credentials: BTreeMap<String, Section>,
    /// Why a file could not be read. It counts as empty.
    pub unreadable: Vec<String>,
}

impl<'a> AwsSettings<'a> {
    pub fn load(environment: &'a Environment) -> Self {
        let mut unreadable = Vec::new();
        let mut read = |variable, usual| {
            let named = environment.get(variable);
            let path = environment.path(named.unwrap_or(usual));
            let text = std::fs::read(&path).and_then(|bytes| decode_text(&bytes).map_err(std::io::Error::other));
            text.map(|text| ini::parse(&text)).unwrap_or_else(|error| {
                if named.is_some() || error.kind() != ErrorKind::NotFound {
                    unreadable.push(format!("{path}: {error}"));
                }
                BTreeMap::new()
            })
        };
        let config = read("AWS_CONFIG_FILE", "~/.aws/config");
        let credentials = read("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials");
        Self { environment, config, credentials, unreadable }
    }

    pub fn profile(&self) -> &'a str {
        self.environment.get("AWS_PROFILE").or_else(|| self.environment.get("AWS_DEFAULT_PROFILE")).unwrap_or("default")
    }

    /// Rejects a mistyped profile, which would otherwise select Amazon's endpoint or the machine's identity.
    pub fn check_profile(&self) -> Result<(), String> {
        let profile = self.profile();
        if profile == "default" || !self.sections(profile).is_empty() {
            return Ok(());
        }
        let unreadable =
            if self.unreadable.is_empty() { String::new() } else { format!(" ({})", self.unreadable.join("; ")) };
        Err(format!(
            "AWS_PROFILE is `{profile}`, and the AWS files have no such profile{unreadable}: correct or unset it"
        ))
    }

    /// A profile's sections, with those of the config file first.
    pub fn sections(&self, profile: &str) -> Vec<&Section> {
        let plain = self.config.get(profile).filter(|_| profile == "default");
        [self.config.get(&format!("profile {profile}")), plain, self.credentials.get(profile)]
            .into_iter()
            .flatten()
            .collect()
    }

    pub fn of_profile(&self, profile: &str, name: &str) -> Option<&str> {
        self.sections(profile).into_iter().find_map(|section| section.get(name)).map(String::as_str)
    }

    /// The value of a variable, or else of a setting in the selected profile.
    pub fn find(&self, variable: &str, name: &str) -> Option<&str> {
        self.environment.get(variable).or_else(|| self.of_profile(self.profile(), name))
    }

    pub fn is_on(&self, variable: &str, name: &str) -> bool {
        self.find(variable, name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// A setting that is nested under a service's name, in the profile's `services` section or in the profile itself.
    pub fn of_service(&self, service: &str, name: &str) -> Result<Option<&str>, String> {
        let (profile, name) = (self.profile(), format!("{service}.{name}"));
        let section = self.of_profile(profile, "services").map(|services| {
            let missing =
                || format!("the AWS config file has no [services {services}], which profile `{profile}` names");
            self.config.get(&format!("services {services}")).ok_or_else(missing)
        });
        let shared = section.transpose()?.and_then(|section| section.get(&name));
        Ok(shared.map(String::as_str).or_else(|| self.of_profile(profile, &name)))
    }

    pub fn region(&self) -> Result<String, String> {
        let region = self.environment.get("AWS_REGION").or_else(|| self.find("AWS_DEFAULT_REGION", "region"));
        let region = region.or_else(|| self.of_profile(self.profile(), "s3.region")).unwrap_or("us-east-1");
        if !is_region(region) {
            return Err(format!(
                "the region {region:?} is not a name like eu-central-1: correct AWS_REGION or `region`"
            ));
        }
        Ok(region.to_owned())
    }

    /// The configured endpoint of `s3` or `sts`. `None` means Amazon's.
    pub fn endpoint(&self, service: &str) -> Result<Option<Url>, String> {
        if self.is_on("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "ignore_configured_endpoint_urls") {
            return Ok(None);
        }
        for variable in [&format!("AWS_ENDPOINT_URL_{}", service.to_ascii_uppercase()), "AWS_ENDPOINT_URL"] {
            if let Some(text) = self.environment.get(variable) {
                return parse_endpoint(variable, text).map(Some);
            }
        }
        let in_file = self.of_service(service, "endpoint_url")?;
        let in_file = in_file.or_else(|| self.of_profile(self.profile(), "endpoint_url"));
        in_file.map(|text| parse_endpoint("endpoint_url", text)).transpose()
    }
}

/// Whether this name is safe to put into a host name and a signature.
pub fn is_region(name: &str) -> bool {
    (1..=63).contains(&name.len()) && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.:".contains(&it))
}

/// Amazon's endpoint of a service in a region.
pub fn amazon_endpoint(service: &str, region: &str) -> Result<Url, String> {
    let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
    parse_endpoint("the region's endpoint", &format!("https://{service}.{region}.{domain}"))
}

/// The error does not repeat the text, which may contain a password.
pub fn parse_endpoint(setting: &str, text: &str) -> Result<Url, String> {
    let is_plain = |url: &Url| matches!(url.scheme(), "http" | "https") && !text.contains(['@', '?', '#']);
    let url = Url::parse(text).ok().filter(|url| is_plain(url) && url.as_str().parse::<hyper::Uri>().is_ok());
    url.ok_or_else(|| format!("{setting}: the endpoint is not like https://HOST:PORT"))
}
