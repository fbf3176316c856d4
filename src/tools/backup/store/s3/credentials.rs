//! Provides the credentials for each request. It rereads the AWS files every time, and renews temporary credentials before they expire.
//!
//! The library's providers are not used. They cannot drop credentials that the store has rejected, know neither profiles nor commands, and
//! fall back to the instance metadata service unasked.

use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpRequest, HttpRequestBody};
use reqwest::Method;
use serde_json::Value;
use tokio::sync::Mutex;

use super::failure::{Failure, Remedy, element};
use super::settings::{AwsSettings, Environment};
use super::source::{Role, Source, keys};
use super::transport::Transport;
use crate::net::{Clock, spawn_blocking};

/// How long before their expiry credentials are renewed.
const RENEW_AHEAD_MS: u64 = 5 * 60 * 1000;
/// The minimum time between renewals, while the credentials are valid.
const RENEW_PAUSE_MS: u64 = 10_000;
const PROCESS_MAX: Duration = Duration::from_secs(60);

pub struct Credentials {
    environment: Environment,
    remote: Transport,
    /// The transport for metadata services. `None` unless the operator has asked for cloud credentials.
    local: Option<Transport>,
    pub(super) clock: Clock,
    cached: Mutex<Option<Cached>>,
}

struct Cached {
    source: Source,
    issued: Issued,
    renew_at_ms: u64,
}

struct Issued {
    keys: Arc<AwsCredential>,
    expires_ms: u64,
}

impl Credentials {
    /// Fails if the settings name no source of credentials.
    pub fn new(settings: &AwsSettings, uses_cloud: bool, remote: Transport) -> Result<Self, String> {
        Source::find(settings, uses_cloud)?;
        let local = uses_cloud.then(|| Transport::local(settings)).transpose()?;
        let environment = settings.environment.clone();
        Ok(Self { environment, remote, local, clock: Clock::system(), cached: Mutex::new(None) })
    }

    pub async fn get(&self) -> Result<Arc<AwsCredential>, Failure> {
        // The source existed at the start, so its file is probably being rewritten.
        let source = Source::find(&AwsSettings::load(&self.environment), self.local.is_some());
        let source = source.map_err(|reason| Failure::new(Remedy::Retry, reason))?;
        let mut cached = self.cached.lock().await;
        let now_ms = self.clock.wall().get();
        let valid = cached.as_mut().filter(|it| it.source == source && now_ms < it.issued.expires_ms);
        if let Some(fresh) = valid.as_ref().filter(|it| now_ms < it.renew_at_ms) {
            return Ok(Arc::clone(&fresh.issued.keys));
        }
        let earliest_ms = || self.clock.wall().get() + RENEW_PAUSE_MS;
        match (self.fetch(&source).await, valid) {
            (Ok(issued), _) => {
                let renew_at_ms = issued.expires_ms.saturating_sub(RENEW_AHEAD_MS).max(earliest_ms());
                Ok(Arc::clone(&cached.insert(Cached { source, issued, renew_at_ms }).issued.keys))
            }
            (Err(failure), Some(valid)) => {
                tracing::warn!("the credentials for the store expire soon, and cannot be renewed: {failure}");
                valid.renew_at_ms = earliest_ms();
                Ok(Arc::clone(&valid.issued.keys))
            }
            // What a token service says about regions and requests does not apply to the bucket.
            (Err(failure), None) => {
                let remedy = if failure.remedy == Remedy::Retry { Remedy::Retry } else { Remedy::GiveUp };
                Err(Failure::new(remedy, format!("no credentials: {failure}")))
            }
        }
    }

    /// Drops the cached credentials, after the store has rejected them.
    pub async fn forget(&self) {
        *self.cached.lock().await = None;
    }

    async fn fetch(&self, source: &Source) -> Result<Issued, Failure> {
        let local = || self.local.as_ref().expect("only cloud credentials have a source other than keys");
        match source {
            Source::Keys(keys) => Ok(Issued { keys: Arc::clone(keys), expires_ms: u64::MAX }),
            Source::Process(command) => Issued::of_json("`credential_process`", &run(command).await?),
            Source::WebIdentity { role, token_file } => {
                let token = read_token(token_file)?;
                let action = [("Action", "AssumeRoleWithWebIdentity"), ("WebIdentityToken", &token)];
                self.assume(role_request(role, &action)?, &token).await
            }
            Source::AssumedRole { role, with } => {
                let keys = Box::pin(self.fetch(with)).await?.keys;
                let mut request = role_request(role, &[("Action", "AssumeRole")])?;
                let signed = AwsAuthorizer::new(&keys, "sts", &role.region).try_authorize(&mut request, None);
                signed.map_err(|error| Failure::fatal(error.to_string()))?;
                self.assume(request, "").await
            }
            Source::Container { url, token, token_file } => {
                const SERVER: &str = "the container's credentials service";
                let token = token_file.as_deref().map(read_token).transpose()?.or_else(|| token.clone());
                let header = token.as_deref().map(|token| ("authorization", token));
                let request = request(Method::GET, url.as_str(), header, String::new())?;
                Issued::of_json(SERVER, &local().send(SERVER, request, "").await?)
            }
            Source::Instance(url) => of_instance(local(), url.as_str().trim_end_matches('/')).await,
        }
    }

    async fn assume(&self, request: HttpRequest, secret: &str) -> Result<Issued, Failure> {
        const SERVER: &str = "the token service";
        let body = self.remote.send(SERVER, request, secret).await?;
        Issued::of_fields(SERVER, |name| element(&String::from_utf8_lossy(&body), name))
    }
}

impl Issued {
    fn of_json(issuer: &str, json: &[u8]) -> Result<Self, Failure> {
        let json: Value = serde_json::from_slice(json).unwrap_or_default();
        Self::of_fields(issuer, |name| json[name].as_str().map(str::to_owned))
    }

    fn of_fields(issuer: &str, field: impl Fn(&str) -> Option<String>) -> Result<Self, Failure> {
        let wrong = |name: &str| Failure::fatal(format!("{issuer} returned no valid {name}"));
        let found = [field("AccessKeyId"), field("SecretAccessKey"), field("SessionToken").or_else(|| field("Token"))];
        let keys = keys(found.each_ref().map(Option::as_deref)).map_err(Failure::fatal)?;
        let expiry = field("Expiration").map(|text| crate::tools::backup::times::moment(&text)).transpose();
        Ok(Self {
            keys: keys.ok_or_else(|| wrong("AccessKeyId and SecretAccessKey"))?,
            expires_ms: expiry.map_err(|_| wrong("Expiration"))?.unwrap_or(u64::MAX),
        })
    }
}

/// Asks the instance metadata service, with version 2 of its protocol.
async fn of_instance(transport: &Transport, endpoint: &str) -> Result<Issued, Failure> {
    const SERVER: &str = "the instance metadata service";
    const ROLES: &str = "meta-data/iam/security-credentials/";
    let ask = async |method: Method, path: &str, header: (&str, &str)| {
        let request = request(method, &format!("{endpoint}/latest/{path}"), Some(header), String::new())?;
        transport.send(SERVER, request, "").await.map(|body| String::from_utf8_lossy(&body).trim().to_owned())
    };
    let token = ask(Method::PUT, "api/token", ("x-aws-ec2-metadata-token-ttl-seconds", "60")).await?;
    let header = ("x-aws-ec2-metadata-token", token.as_str());
    let role = ask(Method::GET, ROLES, header).await?;
    Issued::of_json(SERVER, ask(Method::GET, &format!("{ROLES}{role}"), header).await?.as_bytes())
}

fn role_request(role: &Role, action: &[(&str, &str)]) -> Result<HttpRequest, Failure> {
    let mut form = form_urlencoded::Serializer::new(String::new());
    let form = form.extend_pairs(action).extend_pairs(&role.parameters).append_pair("Version", "2011-06-15").finish();
    let header = ("content-type", "application/x-www-form-urlencoded");
    request(Method::POST, role.token_service.as_str(), Some(header), form)
}

fn request(method: Method, url: &str, header: Option<(&str, &str)>, body: String) -> Result<HttpRequest, Failure> {
    let builder = hyper::Request::builder().method(method).uri(url).header("content-length", body.len());
    let builder = header.into_iter().fold(builder, |builder, (name, value)| builder.header(name, value));
    builder.body(HttpRequestBody::from(body)).map_err(|error| Failure::fatal(format!("a token or URL: {error}")))
}

/// Reads a token for each use, because Kubernetes rotates the file.
fn read_token(path: &str) -> Result<String, Failure> {
    let token = std::fs::read(path).map_err(|error| Failure::fatal(format!("{path}: {error}")))?;
    let token = crate::storage::text_file::decode_text(&token);
    Ok(token.map_err(|reason| Failure::fatal(format!("{path}: {reason}")))?.trim().to_owned())
}

/// Returns what a command prints. Errors show neither the command nor its output, which may contain secrets.
async fn run(command: &str) -> Result<Vec<u8>, Failure> {
    let failed = |reason: &dyn std::fmt::Display| Failure::fatal(format!("`credential_process` failed: {reason}"));
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", command]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = shell.spawn().map_err(|error| failed(&error))?;
    let stdout = child.stdout.take().expect("it is piped");
    let printed = tokio::time::timeout(PROCESS_MAX, spawn_blocking(|| std::io::read_to_string(stdout)));
    let Ok(Ok(Ok(printed))) = printed.await else {
        drop(child.kill().and_then(|()| child.wait()));
        return Err(failed(&"it printed no credentials in time"));
    };
    match child.wait().map_err(|error| failed(&error))? {
        status if status.success() => Ok(printed.into_bytes()),
        status => Err(failed(&format!("{status}; run it in a shell to see why"))),
    }
}
