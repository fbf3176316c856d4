//! Stores a backup under a prefix in an S3 or S3-compatible bucket, using four operations: get, put, delete and list.
//!
//! `object_store` builds, signs and parses the requests. Retries happen here instead of in the library, because a retry may need another
//! signature: new credentials, or the region that the store has named.

mod address;
mod credentials;
mod failure;
mod ini;
mod settings;
mod source;
#[cfg(test)]
mod tests;
mod transport;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, PutPayload, RetryConfig, UpdateVersion};
use tokio::runtime::Runtime;

use self::address::Address;
use self::credentials::Credentials;
use self::failure::{Failure, Remedy};
use self::settings::AwsSettings;
pub use self::settings::Environment;
use self::transport::{Transport, Truncated};
use super::{ObjectVersion, Place};
use crate::net::Clock;
use crate::tools::backup::BackupError;
use crate::tools::backup::objects::DATA_PREFIXES;

/// The backoff before each retry of a transient failure.
const PAUSES_MS: [u64; 5] = [100, 200, 400, 800, 1600];
/// No retry starts later than this after the first attempt.
const RETRIES_MAX: Duration = Duration::from_secs(90);
/// How often one request follows the store's hints about its region and addressing style.
const CORRECTIONS_MAX: usize = 3;
/// Ends a listing whose continuation tokens never end.
const PAGES_MAX: usize = 100_000;

pub struct S3Bucket {
    /// Empty, or ends with a slash.
    prefix: String,
    /// The last dialect that worked.
    dialect: Mutex<Dialect>,
    /// Whether the store has turned out to reject conditional writes.
    lacks_conditions: AtomicBool,
    /// Whether it has been tested for ignoring them.
    is_tested: AtomicBool,
    credentials: Credentials,
    transport: Transport,
    /// Drives the connections. `None` only while the bucket is dropped.
    runtime: Option<Runtime>,
}

/// How to talk to the store. It starts from the settings, and the store's refusals correct it.
#[derive(Clone)]
struct Dialect {
    address: Address,
    /// Object Lock requires a checksum with each upload, and some S3-compatible stores reject one.
    sends_checksum: bool,
}

impl S3Bucket {
    /// Checks the settings, and sends no request. `uses_cloud` allows credentials other than configured keys.
    pub fn open(name: &str, prefix: &str, environment: &Environment, uses_cloud: bool) -> Result<Self, String> {
        let settings = AwsSettings::load(environment);
        let address = Address::new(name, &settings)?;
        let transport = Transport::new(&settings, name, &address.url()?)?;
        let credentials = Credentials::new(&settings, uses_cloud, transport.clone())?;
        settings.check_profile()?;
        for reason in &settings.unreadable {
            tracing::warn!("an AWS file is ignored: {reason}");
        }
        let checksums = settings.find("AWS_REQUEST_CHECKSUM_CALCULATION", "request_checksum_calculation");
        let sends_checksum = !checksums.is_some_and(|it| it.eq_ignore_ascii_case("when_required"));
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("pontoon-s3")
            .enable_all()
            .build();
        Ok(Self {
            prefix: if prefix.is_empty() { String::new() } else { format!("{prefix}/") },
            dialect: Mutex::new(Dialect { address, sends_checksum }),
            lacks_conditions: AtomicBool::new(false),
            is_tested: AtomicBool::new(false),
            credentials,
            transport,
            runtime: Some(runtime.map_err(|error| error.to_string())?),
        })
    }

    fn give_up_conditions(&self, reason: &str) {
        self.lacks_conditions.store(true, Relaxed);
        warn_of_conditions(reason);
    }

    /// Once, repeats the upload that has just succeeded under conditions that cannot hold. Returns whether the store has ignored one.
    /// Some stores ignore conditions silently. The content is the same, so the test changes and adds no object.
    fn test_conditions(&self, path: &Path, payload: &PutPayload) -> bool {
        if self.is_tested.swap(true, Relaxed) {
            return false;
        }
        let outdated = UpdateVersion { e_tag: Some(format!("\"{:032}\"", 0)), version: None };
        let is_accepted = |mode: PutMode| {
            let put = async |client: AmazonS3| client.put_opts(path, payload.clone(), mode.clone().into()).await;
            self.block_on(false, put).is_ok()
        };
        let ignores = is_accepted(PutMode::Update(outdated)) || is_accepted(PutMode::Create);
        if ignores {
            warn_of_conditions("it has ignored the condition of an upload");
        }
        ignores
    }

    fn path(&self, name: &str) -> Path {
        Path::from(format!("{}{name}", self.prefix))
    }

    /// Performs a request with retries, and blocks until it is done. Returns `None` if there is no such object.
    fn request<T: Send>(
        &self,
        method: &str,
        name: &str,
        request: impl AsyncFn(AmazonS3) -> object_store::Result<T> + Sync,
    ) -> Result<Option<T>, BackupError> {
        match self.block_on(method == "PUT", request) {
            Ok(done) => Ok(Some(done)),
            Err(failure) if failure.remedy == Remedy::TreatAsAbsent && matches!(method, "GET" | "DELETE") => Ok(None),
            Err(failure) => Err(BackupError::Unavailable(format!("{method} /{name}: {failure}"))),
        }
    }

    fn block_on<T: Send>(
        &self,
        is_upload: bool,
        request: impl AsyncFn(AmazonS3) -> object_store::Result<T> + Sync,
    ) -> Result<T, Failure> {
        let runtime = self.runtime.as_ref().expect("the bucket is not being dropped");
        let work = || runtime.block_on(self.retry(is_upload, &request));
        // The caller's thread may belong to another runtime, where `block_on` panics.
        let done =
            std::thread::scope(|scope| std::thread::Builder::new().spawn_scoped(scope, work).map(|it| it.join()));
        let done = done.map_err(|error| Failure::fatal(format!("cannot start a thread: {error}")))?;
        done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    async fn retry<T>(
        &self,
        is_upload: bool,
        request: &impl AsyncFn(AmazonS3) -> object_store::Result<T>,
    ) -> Result<T, Failure> {
        let known = || self.dialect.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut dialect, clock) = (known().clone(), Clock::system());
        let (mut pauses, mut corrections, start) = (PAUSES_MS.into_iter(), 0, clock.now());
        // The refusal that made this upload try the other choice of checksum.
        let mut first_refusal = None;
        loop {
            let done = match self.client(&dialect, self.transport.clone()).await {
                Ok(client) => request(client).await.map_err(|error| Failure::of_library(&error)),
                Err(failure) => Err(failure),
            };
            let is_changed = corrections > 0 || first_refusal.is_some();
            if is_changed && done.as_ref().err().is_none_or(|failure| failure.remedy == Remedy::TreatAsAbsent) {
                *known() = dialect.clone();
            }
            let Err(failure) = done else { return done };
            if corrections < CORRECTIONS_MAX && dialect.correct(&failure) {
                corrections += 1;
                continue;
            }
            match failure.remedy {
                Remedy::Retry => {}
                Remedy::Reauthenticate => self.credentials.forget().await,
                Remedy::ChangeRequest if is_upload && first_refusal.is_none() => {
                    (dialect.sends_checksum, first_refusal) = (!dialect.sends_checksum, Some(failure));
                    continue;
                }
                Remedy::ChangeRequest => return Err(first_refusal.unwrap_or(failure)),
                Remedy::UseVirtualHost | Remedy::TreatAsAbsent | Remedy::Reread | Remedy::GiveUp => {
                    return Err(failure);
                }
            }
            match pauses.next().filter(|_| clock.now().since(start) < RETRIES_MAX) {
                Some(pause) => tokio::time::sleep(Duration::from_millis(pause)).await,
                None => return Err(failure),
            }
        }
    }

    /// A client for one attempt. It is cheap, because the transport owns the connections.
    async fn client(&self, dialect: &Dialect, transport: Transport) -> Result<AmazonS3, Failure> {
        let (address, keys) = (&dialect.address, self.credentials.get().await?);
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(&address.bucket)
            .with_region(&address.region)
            // In this style the library uses the endpoint as it is, so the URL decides where the bucket's name goes.
            .with_virtual_hosted_style_request(true)
            .with_endpoint(address.url().map_err(Failure::fatal)?.as_str().trim_end_matches('/'))
            .with_access_key_id(&keys.key_id)
            .with_secret_access_key(&keys.secret_key)
            .with_http_connector(transport)
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            .with_disable_bulk_delete(true);
        if let Some(token) = &keys.token {
            builder = builder.with_token(token);
        }
        if dialect.sends_checksum {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        builder.build().map_err(|error| Failure::fatal(error.to_string()))
    }

    /// Adds the names of the objects that start with `start`, from those that are numbered `segment` on.
    fn list_from(&self, start: &str, segment: u64, names: &mut Vec<String>) -> Result<(), BackupError> {
        let prefix = format!("{}{start}", self.prefix);
        // The delimiter leaves out whatever others keep in folders under the prefix.
        let mut options = PaginatedListOptions { delimiter: Some("/".into()), ..PaginatedListOptions::default() };
        options.offset = (segment > 0).then(|| format!("{prefix}{segment:010}"));
        let mut tokens = BTreeSet::new();
        for _ in 0..PAGES_MAX {
            let list = async |client: AmazonS3| client.list_paginated(Some(&prefix), options.clone()).await;
            let Some(page) = self.request("LIST", start, list)? else { break };
            let keys = page.result.objects.iter().map(|object| object.location.as_ref());
            names.extend(keys.clone().filter_map(|key: &str| key.strip_prefix(&self.prefix)).map(str::to_owned));
            let last = keys.max().map(str::to_owned);
            match page.page_token.filter(|token| !token.is_empty()) {
                Some(token) if tokens.insert(token.clone()) => options.page_token = Some(token),
                None if page.result.extensions.get::<Truncated>().is_none() => return Ok(()),
                None if last > options.offset => (options.offset, options.page_token) = (last, None),
                _ => break,
            }
        }
        Err(BackupError::Unavailable(format!("LIST /{start}: the store's list of objects does not advance")))
    }
}

fn warn_of_conditions(reason: &str) {
    tracing::warn!("the store has no conditional writes, so never run two backups to it at once: {reason}");
}

impl Dialect {
    /// Follows the hint in a refusal. Returns whether that changed anything.
    fn correct(&mut self, failure: &Failure) -> bool {
        // A store that found no such object has accepted the signature, whatever it calls its region.
        let region = failure.region.as_ref().filter(|_| failure.remedy != Remedy::TreatAsAbsent);
        if let Some(region) = region.filter(|region| **region != self.address.region) {
            tracing::info!(region, "the store names another region for the bucket");
            self.address.region.clone_from(region);
            return true;
        }
        failure.remedy == Remedy::UseVirtualHost && !std::mem::replace(&mut self.address.is_virtual, true)
    }
}

impl Place for S3Bucket {
    fn get(&self, name: &str) -> Result<Option<Vec<u8>>, BackupError> {
        let path = self.path(name);
        self.request("GET", name, async |client: AmazonS3| client.get(&path).await?.bytes().await.map(Vec::from))
    }

    fn try_get(&self, name: &str, bytes_max: usize) -> Option<Vec<u8>> {
        let dialect = self.dialect.lock().unwrap_or_else(PoisonError::into_inner).clone();
        self.runtime.as_ref()?.block_on(async {
            let client = self.client(&dialect, self.transport.limited_to(bytes_max)).await.ok()?;
            let found = client.get(&self.path(name)).await.ok()?;
            found.bytes().await.ok().map(Vec::from)
        })
    }

    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), BackupError> {
        let (path, payload) = (self.path(name), PutPayload::from(bytes));
        self.request("PUT", name, async |client: AmazonS3| client.put(&path, payload.clone()).await).map(drop)
    }

    fn version(&self, name: &str) -> Result<ObjectVersion, BackupError> {
        if self.lacks_conditions.load(Relaxed) {
            return Ok(ObjectVersion::Unknown);
        }
        let path = self.path(name);
        // The response to a `HEAD` has no error code.
        let get = async |client: AmazonS3| {
            let found = client.get(&path).await?;
            let tag = found.meta.e_tag.clone().filter(|tag| !tag.is_empty());
            found.bytes().await.map(|_| tag.map_or(ObjectVersion::Unknown, ObjectVersion::Tagged))
        };
        Ok(self.request("GET", name, get)?.unwrap_or(ObjectVersion::Absent))
    }

    fn put_over(&self, name: &str, bytes: Vec<u8>, version: &ObjectVersion) -> Result<bool, BackupError> {
        let mode = match version {
            ObjectVersion::Unknown => None,
            ObjectVersion::Absent => Some(PutMode::Create),
            ObjectVersion::Tagged(tag) => {
                Some(PutMode::Update(UpdateVersion { e_tag: Some(tag.clone()), version: None }))
            }
        };
        if self.lacks_conditions.load(Relaxed) {
            return self.put(name, bytes).map(|()| true);
        }
        let Some(mode) = mode else {
            self.put(name, bytes)?;
            self.give_up_conditions("it returns no ETag");
            return Ok(true);
        };
        let (path, payload) = (self.path(name), PutPayload::from(bytes.clone()));
        let put = async |client: AmazonS3| client.put_opts(&path, payload.clone(), mode.clone().into()).await;
        let Err(failure) = self.block_on(true, put) else {
            self.test_conditions(&path, &payload);
            return Ok(true);
        };
        if !matches!(failure.remedy, Remedy::Reread | Remedy::TreatAsAbsent | Remedy::ChangeRequest) {
            return Err(BackupError::Unavailable(format!("PUT /{name}: {failure}")));
        } else if self.version(name)? != *version {
            return Ok(false);
        }
        // The condition holds, so the store does not understand it.
        self.put(name, bytes)?;
        self.give_up_conditions(&failure.to_string());
        Ok(true)
    }

    fn remove(&self, name: &str) -> Result<(), BackupError> {
        let path = self.path(name);
        self.request("DELETE", name, async |client: AmazonS3| client.delete(&path).await).map(drop)
    }

    fn list(&self) -> Result<Vec<String>, BackupError> {
        self.list_since(0)
    }

    fn list_since(&self, segment: u64) -> Result<Vec<String>, BackupError> {
        let mut names = Vec::new();
        DATA_PREFIXES.into_iter().try_for_each(|start| self.list_from(start, segment, &mut names))?;
        Ok(names)
    }

    fn progress(&self) -> u64 {
        self.transport.progress()
    }

    fn claim(&self) -> Result<(), BackupError> {
        Ok(())
    }
}

impl Drop for S3Bucket {
    fn drop(&mut self) {
        // Dropping a runtime inside another one panics.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
