//! Decides the URL of a bucket: Amazon's endpoint or a configured one, with the bucket's name in the host or in the path.

use reqwest::Url;

use super::settings::{AwsSettings, amazon_endpoint};

#[derive(Clone)]
pub struct Address {
    pub bucket: String,
    pub region: String,
    /// Whether to put the bucket's name into the host name, where that is possible.
    pub is_virtual: bool,
    /// `None` means Amazon's endpoint for the region.
    endpoint: Option<Url>,
}

impl Address {
    pub fn new(bucket: &str, settings: &AwsSettings) -> Result<Self, String> {
        let endpoint = settings.endpoint("s3")?;
        let style = match settings.environment.get("AWS_S3_ADDRESSING_STYLE") {
            Some(style) => style,
            None => settings.of_service("s3", "addressing_style")?.unwrap_or("auto"),
        };
        let is_virtual = match style.to_ascii_lowercase().as_str() {
            "auto" => endpoint.is_none(),
            "virtual" => true,
            "path" => false,
            _ => return Err(format!("the addressing style {style:?} is not `auto`, `virtual` or `path`")),
        };
        Ok(Self { bucket: bucket.to_owned(), region: settings.region()?, is_virtual, endpoint })
    }

    /// The URL under which the bucket's objects are.
    pub fn url(&self) -> Result<Url, String> {
        let mut url = self.endpoint.clone().map_or_else(|| amazon_endpoint("s3", &self.region), Ok)?;
        // A wildcard certificate does not match a bucket name that contains a dot.
        let fits = |it: char| matches!(it, 'a'..='z' | '0'..='9' | '-') || (it == '.' && url.scheme() == "http");
        match url.domain().filter(|_| self.is_virtual && self.bucket.chars().all(fits)) {
            Some(domain) => {
                let host = format!("{}.{domain}", self.bucket);
                url.set_host(Some(&host)).map_err(|error| format!("{host}: {error}"))?;
            }
            None => url.set_path(&format!("{}/{}", url.path().trim_end_matches('/'), self.bucket)),
        }
        Ok(url)
    }
}
