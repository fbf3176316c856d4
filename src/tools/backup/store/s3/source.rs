//! Decides where credentials come from, in the order of AWS's own tools. This contacts nothing.

use std::sync::Arc;

use object_store::aws::AwsCredential;
use reqwest::Url;

use super::settings::{AwsSettings, amazon_endpoint, parse_endpoint};

/// The maximum length of a chain of `source_profile` settings, which ends a circular one.
const CHAIN_MAX: usize = 8;
const KEY_NAMES: [&str; 3] = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"];

#[derive(PartialEq, Eq)]
pub enum Source {
    Keys(Arc<AwsCredential>),
    /// A command that prints credentials.
    Process(String),
    /// A role that is assumed with a token from a file, as with IAM roles for Kubernetes service accounts.
    WebIdentity {
        role: Role,
        token_file: String,
    },
    /// A role that is assumed with other credentials.
    AssumedRole {
        role: Role,
        with: Box<Self>,
    },
    /// The agent of ECS or of EKS Pod Identity.
    Container {
        url: Url,
        token: Option<String>,
        token_file: Option<String>,
    },
    /// The instance metadata service of EC2.
    Instance(Url),
}

#[derive(PartialEq, Eq)]
pub struct Role {
    /// The role's parameters in a request to the token service.
    pub parameters: Vec<(&'static str, String)>,
    pub token_service: Url,
    pub region: String,
}

impl Source {
    /// Without `uses_cloud`, the result is always `Keys`.
    pub fn find(settings: &AwsSettings, uses_cloud: bool) -> Result<Self, String> {
        let (variable, profile) = (|name| settings.environment.get(name), settings.profile());
        if let Some(keys) = Self::of_variables(settings)? {
            return Ok(keys);
        }
        if !uses_cloud {
            return Self::of_files(settings, profile)?.ok_or_else(|| missing(settings));
        }
        if let Some((arn, file)) = variable("AWS_ROLE_ARN").zip(variable("AWS_WEB_IDENTITY_TOKEN_FILE")) {
            let role = Role::new(settings, arn, variable("AWS_ROLE_SESSION_NAME"))?;
            return Ok(Self::WebIdentity { role, token_file: file.to_owned() });
        }
        if let Some(source) = Self::of_profile(settings, profile, 0)? {
            return Ok(source);
        }
        // A mistyped profile must not fall through to the machine's identity.
        settings.check_profile().map_err(|reason| format!("no credentials: {reason}"))?;
        Self::of_container(settings)?.map_or_else(|| Self::of_instance(settings), Ok)
    }

    fn of_variables(settings: &AwsSettings) -> Result<Option<Self>, String> {
        let found = KEY_NAMES.map(|name| settings.environment.get(&name.to_ascii_uppercase()));
        Ok(keys(found)?.map(Self::Keys))
    }

    /// The key, secret and token all come from one section, preferably in the credentials file.
    fn of_files(settings: &AwsSettings, profile: &str) -> Result<Option<Self>, String> {
        let sections = settings.sections(profile).into_iter().rev();
        let mut found = sections.map(|section| keys(KEY_NAMES.map(|name| section.get(name).map(String::as_str))));
        Ok(found.find_map(Result::transpose).transpose()?.map(Self::Keys))
    }

    fn of_profile(settings: &AwsSettings, profile: &str, depth: usize) -> Result<Option<Self>, String> {
        let (setting, keys) = (|name| settings.of_profile(profile, name), Self::of_files(settings, profile)?);
        let wrong = |what: &str| format!("the AWS profile `{profile}` {what}");
        // As a source for another profile, a profile's keys take precedence over its role.
        let Some(arn) = setting("role_arn").filter(|_| depth == 0 || keys.is_none()) else {
            let source = keys.or_else(|| setting("credential_process").map(|it| Self::Process(it.to_owned())));
            if source.is_none() && setting("sso_session").or_else(|| setting("sso_start_url")).is_some() {
                return Err(wrong(
                    "uses SSO: give another one `credential_process = aws configure export-credentials`",
                ));
            }
            return Ok(source);
        };
        let mut role = Role::new(settings, arn, setting("role_session_name"))?;
        for (parameter, name) in [("ExternalId", "external_id"), ("DurationSeconds", "duration_seconds")] {
            role.parameters.extend(setting(name).map(|value| (parameter, value.to_owned())));
        }
        if let Some(file) = setting("web_identity_token_file") {
            return Ok(Some(Self::WebIdentity { role, token_file: settings.environment.path(file) }));
        }
        let with = match (setting("source_profile"), setting("credential_source")) {
            (Some(_), _) if depth == CHAIN_MAX => return Err(wrong("is in a circle of `source_profile` settings")),
            (Some(other), _) if other == profile => keys,
            (Some(other), _) => Self::of_profile(settings, other, depth + 1)?,
            (None, Some("Environment")) => Self::of_variables(settings)?,
            (None, Some("EcsContainer")) => Self::of_container(settings)?,
            (None, Some("Ec2InstanceMetadata")) => Some(Self::of_instance(settings)?),
            (None, _) => None,
        };
        let with = with.ok_or_else(|| wrong("needs a `source_profile` or `credential_source` that has credentials"))?;
        Ok(Some(Self::AssumedRole { role, with: Box::new(with) }))
    }

    fn of_container(settings: &AwsSettings) -> Result<Option<Self>, String> {
        let variable = |name| settings.environment.get(name).map(str::to_owned);
        let relative = variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
        let relative = relative.map(|path| format!("http://169.254.170.2/{}", path.trim_start_matches('/')));
        let Some(url) = relative.or_else(|| variable("AWS_CONTAINER_CREDENTIALS_FULL_URI")) else { return Ok(None) };
        Ok(Some(Self::Container {
            url: url.parse().map_err(|error| format!("AWS_CONTAINER_CREDENTIALS_FULL_URI: {error}"))?,
            token: variable("AWS_CONTAINER_AUTHORIZATION_TOKEN"),
            token_file: variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
        }))
    }

    fn of_instance(settings: &AwsSettings) -> Result<Self, String> {
        const ENDPOINT: &str = "AWS_EC2_METADATA_SERVICE_ENDPOINT";
        if settings.environment.get("AWS_EC2_METADATA_DISABLED").is_some_and(|it| it.eq_ignore_ascii_case("true")) {
            return Err(
                "no credentials: no keys or role are configured, and AWS_EC2_METADATA_DISABLED is set".to_owned()
            );
        }
        let mode = settings.find("AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE", "ec2_metadata_service_endpoint_mode");
        let is_ipv6 = mode.is_some_and(|mode| mode.eq_ignore_ascii_case("ipv6"));
        let usual = if is_ipv6 { "http://[fd00:ec2::254]" } else { "http://169.254.169.254" };
        let endpoint = settings.find(ENDPOINT, "ec2_metadata_service_endpoint").unwrap_or(usual);
        parse_endpoint(ENDPOINT, endpoint).map(Self::Instance)
    }
}

impl Role {
    fn new(settings: &AwsSettings, arn: &str, session: Option<&str>) -> Result<Self, String> {
        let region = settings.region()?;
        let token_service = settings.endpoint("sts")?.map_or_else(|| amazon_endpoint("sts", &region), Ok)?;
        let session = session.unwrap_or("pontoon-backup").to_owned();
        Ok(Self { parameters: vec![("RoleArn", arn.to_owned()), ("RoleSessionName", session)], token_service, region })
    }
}

/// Builds credentials from a key ID, a secret key and a session token. Returns `None` unless the first two are there.
pub fn keys([id, secret, token]: [Option<&str>; 3]) -> Result<Option<Arc<AwsCredential>>, String> {
    let Some((id, secret)) = id.zip(secret) else { return Ok(None) };
    // The library panics on a value that cannot be a header.
    if !id.bytes().chain(token.unwrap_or_default().bytes()).all(|byte| matches!(byte, b' '..=b'~')) {
        return Err(
            "the access key ID or the session token has a line break or a character that is not ASCII".to_owned()
        );
    }
    let token = token.filter(|token| !token.is_empty()).map(str::to_owned);
    Ok(Some(Arc::new(AwsCredential { key_id: id.to_owned(), secret_key: secret.to_owned(), token })))
}

fn missing(settings: &AwsSettings) -> String {
    let unreadable: String = settings.unreadable.iter().map(|reason| format!(" ({reason})")).collect();
    format!(
        "no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or write them under [{}] in ~/.aws/credentials{unreadable}; to \
         use the role of this machine or pod, or a profile's `role_arn` or `credential_process`, pass --cloud-credentials",
        settings.profile()
    )
}
