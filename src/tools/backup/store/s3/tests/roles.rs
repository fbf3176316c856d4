//! Temporary credentials: each source, their renewal, and that none is contacted unasked.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::*;
use crate::net::clock::{Clock, Moment, TimeSource};
use crate::protocol::prose::date;
use crate::topology::LogTime;

const HOUR_MS: u64 = 3_600_000;

fn expiry(in_ms: u64) -> String {
    date(Clock::system().wall().get() + in_ms)
}

fn json(id: &str, expiry: &str) -> String {
    format!(r#"{{"AccessKeyId": "{id}", "SecretAccessKey": "secret", "Token": "session", "Expiration": "{expiry}"}}"#)
}

/// A store that accepts only the role's credentials.
fn store() -> FakeS3 {
    FakeS3::start(|request| {
        let is_role = request.is_signed("role", "us-east-1") && request.header("x-amz-security-token") == "session";
        (!is_role).then(|| Response::error(400, "ExpiredToken", ""))
    })
}

/// The token service, a container's agent and the instance metadata service in one.
fn issuer() -> FakeS3 {
    FakeS3::start(|request| {
        let (form, expiry) = (String::from_utf8_lossy(&request.body), expiry(HOUR_MS));
        let has_token = request.header("x-aws-ec2-metadata-token") == "imds";
        let may_assume = form.contains("WebIdentityToken=signed-jwt&")
            || (request.is_signed("key", "us-east-1/sts") && form.contains("ExternalId=42"));
        let body = match (request.method.as_str(), request.path.as_str()) {
            ("POST", "/") if may_assume && form.contains("RoleArn=arn%3Aours") => format!(
                "<Credentials><AccessKeyId>role</AccessKeyId><SecretAccessKey>secret</SecretAccessKey>\
                 <SessionToken>session</SessionToken><Expiration>{expiry}</Expiration></Credentials>"
            ),
            ("GET", "/agent") if request.header("authorization") == "signed-jwt" => json("role", &expiry),
            ("PUT", "/latest/api/token") => "imds".to_owned(),
            ("GET", "/latest/meta-data/iam/security-credentials/") if has_token => "ours\n".to_owned(),
            ("GET", "/latest/meta-data/iam/security-credentials/ours") if has_token => json("role", &expiry),
            _ => return Some(Response::error(403, "AccessDenied", &format!("not with {form}"))),
        };
        Some(Response::new(200, body))
    })
}

#[test]
fn each_source_is_used_with_the_flag_and_none_without() {
    let home = Home::new();
    let (token, issued) = (home.write("token", "signed-jwt\n"), home.write("issued", &json("role", &expiry(HOUR_MS))));
    let config = format!(
        "[profile web]\nrole_arn = arn:ours\nweb_identity_token_file = {token}\n\
         [profile chain]\nrole_arn = arn:ours\nexternal_id = 42\nsource_profile = base\n\
         [profile base]\naws_access_key_id = key\naws_secret_access_key = secret\n\
         [profile command]\ncredential_process = cat \"{issued}\"\n"
    );
    home.write("config", &config);
    let (store, issuer) = (store(), issuer());
    let agent = format!("{}/agent", issuer.endpoint);
    let container = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*agent);
    let endpoints = ["AWS_ENDPOINT_URL_STS", "AWS_EC2_METADATA_SERVICE_ENDPOINT"].map(|it| (it, &*issuer.endpoint));
    for (source, requests) in [
        (vec![("AWS_ROLE_ARN", "arn:ours"), ("AWS_WEB_IDENTITY_TOKEN_FILE", &*token)], 1),
        (vec![("AWS_PROFILE", "web")], 1),
        (vec![("AWS_PROFILE", "chain")], 1),
        (vec![("AWS_PROFILE", "command")], 0),
        (vec![container, ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &*token)], 1),
        (vec![container, ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "signed-jwt")], 1),
        (vec![], 3),
    ] {
        let variables = [&endpoints, &source[..]].concat();
        let error = home.open(&store, &variables, false).err().unwrap();
        assert!(error.starts_with("no credentials") && error.contains("--cloud-credentials"), "{error}");
        assert_eq!(count(&issuer, |_| true), 0);
        round_trip(&home.open(&store, &variables, true).unwrap());
        assert_eq!(std::mem::take(&mut issuer.state().requests).len(), requests, "{source:?}");
    }
}

#[test]
fn credentials_are_fetched_again_when_they_expire_or_are_rejected() {
    for (first, expires) in [("role", "2020-01-01T00:00:00Z".to_owned()), ("revoked", expiry(HOUR_MS))] {
        let mut first = Some(json(first, &expires));
        let agent = FakeS3::start(move |_| {
            Some(Response::new(200, first.take().unwrap_or_else(|| json("role", &expiry(HOUR_MS)))))
        });
        let variables = [("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*agent.endpoint)];
        round_trip(&Home::new().open(&store(), &variables, true).unwrap());
        assert_eq!(count(&agent, |_| true), 2);
    }
}

#[test]
fn renewal_starts_early_and_its_failure_does_not_stop_the_backup() {
    let (home, store) = (Home::new(), store());
    let agent = always(Response::new(200, json("role", &expiry(HOUR_MS))));
    let mut bucket = home.open(&store, &[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &agent.endpoint)], true).unwrap();
    let ahead_ms = Arc::new(AtomicU64::new(0));
    bucket.credentials.clock = Clock::of(Arc::new(Ahead(Arc::clone(&ahead_ms))));
    round_trip(&bucket);
    agent.state().rule = Box::new(|_| Some(Response::new(403, "no such role")));
    ahead_ms.store(HOUR_MS - 120_000, Ordering::Relaxed);
    round_trip(&bucket);
    assert_eq!(count(&agent, |_| true), 2);
    ahead_ms.store(HOUR_MS, Ordering::Relaxed);
    assert!(bucket.list().unwrap_err().to_string().contains("403 Forbidden: no such role"));
}

/// The system's time, with the wall clock ahead by some milliseconds.
struct Ahead(Arc<AtomicU64>);

impl TimeSource for Ahead {
    fn now(&self) -> Moment {
        Clock::system().now()
    }

    fn wall(&self) -> LogTime {
        LogTime(Clock::system().wall().get() + self.0.load(Ordering::Relaxed))
    }
}

#[test]
fn a_role_that_cannot_be_used_gives_a_reason_and_no_secret() {
    let (home, store, issuer) = (Home::new(), store(), issuer());
    let config = format!(
        "[profile denied]\nrole_arn = arn:theirs\nweb_identity_token_file = {}\n\
         [profile a]\nrole_arn = arn:a\nsource_profile = b\n[profile b]\nrole_arn = arn:b\nsource_profile = a\n\
         [profile failing]\ncredential_process = echo signed-jwt; exit 3\n\
         [profile garbled]\ncredential_process = echo signed-jwt\n",
        home.write("token", "signed-jwt")
    );
    home.write("config", &config);
    for (profile, reason) in [
        ("denied", "the token service answers 403 Forbidden AccessDenied"),
        ("a", "circle"),
        ("failing", "`credential_process` failed: exit status: 3"),
        ("garbled", "returned no valid AccessKeyId"),
        ("mistyped", "no such profile"),
        ("default", "AWS_EC2_METADATA_DISABLED"),
    ] {
        let variables = [
            ("AWS_PROFILE", profile),
            ("AWS_ENDPOINT_URL_STS", &issuer.endpoint),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ];
        let error =
            home.open(&store, &variables, true).and_then(|it| it.list().map_err(|it| it.to_string())).unwrap_err();
        assert!(error.contains(reason) && !error.contains("signed-jwt"), "{error}");
    }
    assert_eq!(count(&store, |_| true), 0);
}
