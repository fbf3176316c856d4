//! The client against stand-ins on loopback. No test reads this process's environment, or sends a request to a default address.

#[path = "../../../../../../tests/support/s3.rs"]
#[allow(dead_code, reason = "the cluster tests use more of it")]
mod fake;
mod requests;
mod roles;
mod settings;

use self::fake::{FakeS3, Request, Response};
use super::{Environment, S3Bucket};
use crate::tools::backup::store::Place;

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", "secret")];

/// A home directory for AWS's files.
struct Home(tempfile::TempDir);

impl Home {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join(".aws")).unwrap();
        Self(dir)
    }

    /// Returns the file's path.
    fn write(&self, name: &str, text: &str) -> String {
        let path = self.0.path().join(".aws").join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    }

    fn environment(&self, variables: &[(&str, &str)]) -> Environment {
        let all = [("HOME", self.0.path().to_str().unwrap())].into_iter().chain(variables.iter().copied());
        Environment::new(all.map(|(name, value)| (name.to_owned(), value.to_owned())))
    }

    /// Opens the prefix `shop` in a store. Unless `variables` say otherwise, the store also gets any request for credentials.
    fn open(&self, store: &FakeS3, variables: &[(&str, &str)], uses_cloud: bool) -> Result<S3Bucket, String> {
        let endpoints = ["AWS_ENDPOINT_URL", "AWS_EC2_METADATA_SERVICE_ENDPOINT"].map(|it| (it, &*store.endpoint));
        S3Bucket::open("bucket", "shop", &self.environment(&[&endpoints, variables].concat()), uses_cloud)
    }
}

/// Opens a store with keys in the environment.
fn open(store: &FakeS3, variables: &[(&str, &str)]) -> S3Bucket {
    Home::new().open(store, &[&KEYS, variables].concat(), false).unwrap()
}

/// Uses all four operations.
#[track_caller]
fn round_trip(bucket: &S3Bucket) {
    assert_eq!(bucket.get("log-1"), Ok(None));
    bucket.put("log-1", b"entries".to_vec()).unwrap();
    assert_eq!(bucket.get("log-1"), Ok(Some(b"entries".to_vec())));
    assert_eq!(bucket.list().unwrap(), ["log-1"]);
    bucket.remove("log-1").unwrap();
    assert_eq!(bucket.list(), Ok(Vec::new()));
}

/// How many of the requests so far pass a test.
fn count(store: &FakeS3, test: impl Fn(&Request) -> bool) -> usize {
    store.state().requests.iter().filter(|request| test(request)).count()
}

/// A server that gives one response to everything.
fn always(response: Response) -> FakeS3 {
    FakeS3::start(move |_| Some(response.clone()))
}
