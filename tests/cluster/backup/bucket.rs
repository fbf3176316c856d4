//! Backups to an object store that fails intermittently, and destinations that are mistyped.

use std::process::{Command, Output, Stdio};

use redis::Commands;

use super::{Follower, done, empty_nodes, now_ms, refused};
use crate::support::s3::{FakeS3, Request, Response};
use crate::support::{Cluster, Process, pontoon, printed, until, until_true};

const URL: &str = "s3://bucket/some/where";

fn unreliable() -> impl FnMut(&Request) -> Option<Response> + Send {
    let mut requests = 0u64;
    move |request| {
        requests += 1;
        if !request.is_signed("key", "moon-1") {
            return Some(Response::error(403, "AccessDenied", "not with this key"));
        }
        requests.is_multiple_of(13).then(|| Response::error(503, "SlowDown", ""))
    }
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_mistyped_destination_creates_nothing() {
    let (cluster, dir) = (Cluster::start(1, &[&[1]], &[]), tempfile::tempdir().unwrap());
    for (url, reason) in [
        ("s3:/bucket", "with two slashes"),
        ("s3:bucket", "with two slashes"),
        ("https://me:hunter2@localhost/bucket", "AWS_ENDPOINT_URL"),
        ("s3://me:hunter2@bucket", "AWS_SECRET_ACCESS_KEY"),
        ("unmounted/backup", "the parent directory unmounted does not exist"),
    ] {
        let mut command = pontoon();
        let output =
            command.args(["backup", url, "--config"]).arg(cluster.config()).current_dir(&dir).output().unwrap();
        refused(&output, reason);
        assert!(!printed(&output).contains("hunter2"), "{}", printed(&output));
    }
    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0);
    cluster.end();
}

#[test]
fn a_web_proxy_gets_its_password_and_errors_do_not() {
    let (store, proxy) = (FakeS3::start(|_| None), FakeS3::start(|_| Some(Response::new(403, ""))));
    let home = tempfile::tempdir().unwrap();
    let check = |variables: &[(&str, &str)]| {
        let mut command = pontoon();
        command.env_clear().env("HOME", home.path()).env("AWS_ENDPOINT_URL", &store.endpoint);
        command.env("AWS_ACCESS_KEY_ID", "key").env("AWS_SECRET_ACCESS_KEY", "secret").envs(variables.iter().copied());
        let text = printed(&command.args(["backup", URL, "--check"]).output().unwrap());
        assert!(!text.contains("hunter2"), "{text}");
        text
    };
    let address = proxy.endpoint.replace("//", "//me:hunter2@");
    let text = check(&[("http_proxy", &address)]);
    assert!(text.contains(&format!("through the web proxy {}/ answers 403", proxy.endpoint)), "{text}");
    assert_eq!(proxy.state().requests[0].header("proxy-authorization"), "Basic bWU6aHVudGVyMg==");
    let text = check(&[("HTTP_PROXY", "ftp://me:hunter2@proxy")]);
    assert!(text.contains("HTTP_PROXY is not like http://HOST:PORT"), "{text}");
    assert_eq!(store.state().requests.len(), 0);

    let proxied = proxy.state().requests.len();
    check(&[("http_proxy", &address), ("NO_PROXY", "other,127.0.0.0/8")]);
    assert!(!store.state().requests.is_empty());
    assert_eq!(proxy.state().requests.len(), proxied);
}

#[test]
fn a_bucket_does_what_a_directory_does() {
    let bucket = FakeS3::start(unreliable());
    let (old, mut new) = (Cluster::start(1, &[&[1], &[1], &[1]], &[]), empty_nodes(1, &[&[1]]));
    let (mut client, aws) = (old.connect(), old.data(".aws"));
    let command = |cluster: &Cluster, args: &[&str]| {
        let mut command = pontoon();
        command.env_clear().env("HOME", old.dir.path()).env("AWS_PROFILE", "ours");
        command.env("AWS_ENDPOINT_URL", &bucket.endpoint).env("AWS_EC2_METADATA_SERVICE_ENDPOINT", &bucket.endpoint);
        command.args(args).arg("--config").arg(cluster.config());
        command
    };
    let run = |args: &[&str]| -> Output { command(&old, args).output().unwrap() };
    refused(&run(&["backup", URL]), "no credentials");
    assert_eq!(bucket.state().requests.len(), 0);
    let mut with_role = command(&old, &["backup", URL, "--cloud-credentials"]);
    refused(&with_role.env_remove("AWS_PROFILE").output().unwrap(), "the instance metadata service answers 403");
    std::fs::create_dir(&aws).unwrap();
    let keys = |profile, key| format!("[{profile}]\naws_access_key_id = {key}\naws_secret_access_key = secret\n");
    std::fs::write(aws.join("credentials"), keys("default", "other") + &keys("ours", "key")).unwrap();
    std::fs::write(aws.join("config"), "[profile ours]\nregion=moon-1\n").unwrap();
    let variables = [("AWS_ACCESS_KEY_ID", "wrong"), ("AWS_SECRET_ACCESS_KEY", "secret")];
    refused(&command(&old, &["backup", URL]).envs(variables).output().unwrap(), "AccessDenied: not with this key");
    refused(&run(&["backup", "s3://other"]), "NoSuchBucket");
    refused(&run(&["backup", "s3://bucket/a/../b"]), "it is not s3://BUCKET/PREFIX");

    let log = old.data("backup.log");
    let mut follow = command(&old, &["backup", URL, "--follow", "--every", "300ms"]);
    let process = Process::spawn(follow.stdout(Stdio::null()).stderr(std::fs::File::create(&log).unwrap()));
    let mut follower = Follower { process, log };
    follower.catch_up(&old);
    bucket.state().rule = Box::new(|_| Some(Response::error(503, "SlowDown", "")));
    let () = client.set("key", "while the store was down").unwrap();
    until("a complaint", || if follower.log().contains("is stalled") { Ok(()) } else { Err(follower.log()) });
    bucket.state().rule = Box::new(unreliable());
    follower.catch_up(&old);
    done(&command(&new, &["restore", URL]).output().unwrap());
    new.start_proxy(&[]);
    assert_eq!(new.connect().get("key"), Ok("while the store was down".to_owned()));

    // One of two writers yields: the earlier one, unless both replace the manifest at the same instant.
    let later = run(&["backup", URL, "--keep", "1ms"]);
    if later.status.success() {
        assert_eq!(follower.process.wait(), Some(1));
        assert!(follower.log().contains("has taken this backup over"), "{}", follower.log());
    } else {
        refused(&later, "has taken this backup over");
    }
    drop(follower);
    done(&run(&["backup", URL, "--keep", "1ms"]));
    assert!(done(&run(&["backup", URL, "--check"])).contains("1 keys at its latest restore point"));
    let states = Vec::from_iter(bucket.state().objects.keys().filter(|key| key.contains("/state-")).cloned());
    assert!(states.len() == 3 && states[0].starts_with("some/where/state-"), "{states:?}");
    bucket.state().objects.remove(&states[0]);
    refused(&run(&["backup", URL, "--check"]), "it is missing");
    old.end();
    new.end();
}

/// A backup that keeps only its newest full copy.
fn expiring(cluster: &Cluster, bucket: &FakeS3) -> Command {
    let mut command = pontoon();
    command.env_clear().env("HOME", cluster.dir.path()).env("AWS_ENDPOINT_URL", &bucket.endpoint);
    command.env("AWS_ACCESS_KEY_ID", "key").env("AWS_SECRET_ACCESS_KEY", "secret");
    command.args(["backup", URL, "--keep", "1ms", "--config"]).arg(cluster.config());
    command
}

fn follow_with_frequent_copies(cluster: &Cluster, bucket: &FakeS3) -> Follower {
    let (mut command, log) = (expiring(cluster, bucket), cluster.data("backup.log"));
    command.args(["--follow", "--every", "300ms", "--full-every", "1s"]);
    let process = Process::spawn(command.stdout(Stdio::null()).stderr(std::fs::File::create(&log).unwrap()));
    let follower = Follower { process, log };
    follower.catch_up(cluster);
    follower
}

fn denied() -> Response {
    Response::error(403, "AccessDenied", "not allowed")
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_refusal_to_delete_does_not_stop_a_backup() {
    let bucket = FakeS3::start(|request| matches!(request.method.as_str(), "DELETE" | "POST").then(denied));
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let copies = || bucket.state().objects.keys().filter(|key| key.contains("/state-")).count();
    let follower = follow_with_frequent_copies(&cluster, &bucket);
    until_true("a second full copy", || copies() >= 2);
    until_true("a refused deletion", || follower.log().contains("old objects are not removed"));
    follower.catch_up(&cluster);
    assert!(!follower.log().contains("is stalled"), "{}", follower.log());
    follower.stop();
    done(&expiring(&cluster, &bucket).output().unwrap());
    assert!(copies() >= 3);

    bucket.state().rule = Box::new(|_| None);
    done(&expiring(&cluster, &bucket).output().unwrap());
    assert_eq!(copies(), 1);
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn failing_full_copies_are_a_problem_although_segments_are_stored() {
    let (bucket, cluster) = (FakeS3::start(|_| None), Cluster::start(1, &[&[1]], &[]));
    let follower = follow_with_frequent_copies(&cluster, &bucket);
    let backup = || cluster.status()["backups"][0].clone();
    bucket.state().rule =
        Box::new(|request| (request.method == "PUT" && request.path.contains("/state-")).then(denied));
    until_true("a failure", || backup()["state"] == "failing");
    let failed_ms = now_ms();
    until_true("a later restore point", || {
        let seen = backup();
        assert_eq!(seen["state"], "failing", "{seen}");
        seen["until_ms"].as_u64() > Some(failed_ms + 2000)
    });
    bucket.state().rule = Box::new(|_| None);
    until_true("a full copy", || backup()["state"] == "running");
    follower.stop();
    cluster.end();
}
