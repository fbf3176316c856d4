//! Backups to an object store: a small mock on loopback that lists two names per page and fails intermittently.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Output, Stdio};
use std::sync::{Arc, Mutex};

use redis::Commands;

use super::{Follower, done, empty_nodes, refused};
use crate::support::{Cluster, Process, pontoon, until};

const URL: &str = "s3://bucket/some/where";

#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Vec<u8>>,
    requests: u64,
    is_down: bool,
}

impl Bucket {
    fn answer(&mut self, method: &str, target: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        let error = |status, code| (status, format!("<Error><Code>{code}</Code></Error>").into_bytes());
        let (path, query) = target.split_once('?').unwrap();
        let query = query.replace("%2F", "/");
        let query: BTreeMap<_, _> = query.split('&').filter_map(|pair| pair.split_once('=')).collect();
        self.requests += 1;
        if !query["X-Amz-Credential"].starts_with("key/") || !query["X-Amz-Credential"].contains("/moon-1/s3/") {
            return error(403, "InvalidAccessKeyId");
        } else if self.is_down || self.requests.is_multiple_of(13) {
            return error(503, "SlowDown");
        }
        let Some(key) = path.strip_prefix("/bucket/") else { return error(404, "NoSuchBucket") };
        match method {
            "PUT" => drop(self.objects.insert(key.to_owned(), body)),
            "DELETE" => drop(self.objects.remove(key)),
            _ if key.is_empty() => {
                let is_asked = |key: &&String| key.starts_with(query["prefix"]) && key.as_str() > query["start-after"];
                let keys = Vec::from_iter(self.objects.keys().filter(is_asked).map(|key| format!("<Key>{key}</Key>")));
                let page =
                    format!("<IsTruncated>{}</IsTruncated>{}", keys.len() > 2, keys[..keys.len().min(2)].concat());
                return (200, page.into_bytes());
            }
            _ => return self.objects.get(key).map_or_else(|| error(404, "NoSuchKey"), |bytes| (200, bytes.clone())),
        }
        (200, Vec::new())
    }
}

fn serve(mut socket: BufReader<TcpStream>, bucket: &Mutex<Bucket>) -> Option<()> {
    loop {
        let head: Vec<String> = socket.by_ref().lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
        let mut words = head.first()?.split(' ');
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        socket.read_exact(&mut body).ok()?;
        let (status, body) = bucket.lock().unwrap().answer(words.next()?, words.next()?, body);
        let head = format!("HTTP/1.1 {status} So\r\ncontent-length: {}\r\n\r\n", body.len());
        socket.get_mut().write_all(&[head.as_bytes(), &body].concat()).ok()?;
    }
}

#[test]
fn a_bucket_does_what_a_directory_does() {
    let (listener, bucket) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(Mutex::new(Bucket::default())));
    let (endpoint, served) = (format!("http://{}", listener.local_addr().unwrap()), Arc::clone(&bucket));
    std::thread::spawn(move || {
        for (socket, bucket) in listener.incoming().flatten().zip(std::iter::repeat(served)) {
            std::thread::spawn(move || serve(BufReader::new(socket), &bucket));
        }
    });
    let (old, mut new) = (Cluster::start(1, &[&[1], &[1], &[1]], &[]), empty_nodes(1, &[&[1]]));
    let (mut client, aws) = (old.connect(), old.data(".aws"));
    let command = |cluster: &Cluster, args: &[&str]| {
        let mut command = pontoon();
        command.env_clear().env("HOME", old.dir.path()).env("AWS_ENDPOINT_URL", &endpoint).env("AWS_PROFILE", "ours");
        command.args(args).arg("--config").arg(cluster.config());
        command
    };
    let run = |args: &[&str]| -> Output { command(&old, args).output().unwrap() };
    refused(&run(&["backup", URL]), "no credentials");
    assert_eq!(bucket.lock().unwrap().requests, 0);
    std::fs::create_dir(&aws).unwrap();
    let keys = |profile, key| format!("[{profile}]\naws_access_key_id = {key}\naws_secret_access_key = secret\n");
    std::fs::write(aws.join("credentials"), keys("default", "other") + &keys("ours", "key")).unwrap();
    std::fs::write(aws.join("config"), "[profile ours]\nregion=moon-1\n").unwrap();
    let variables = [("AWS_ACCESS_KEY_ID", "wrong"), ("AWS_SECRET_ACCESS_KEY", "secret")];
    refused(&command(&old, &["backup", URL]).envs(variables).output().unwrap(), "403 Forbidden InvalidAccessKeyId");
    refused(&run(&["backup", "s3://other"]), "NoSuchBucket");
    refused(&run(&["backup", "s3://bucket/a/../b"]), "it is not s3://BUCKET/PREFIX");

    let log = old.data("backup.log");
    let mut follow = command(&old, &["backup", URL, "--follow", "--every", "300ms"]);
    let process = Process::spawn(follow.stdout(Stdio::null()).stderr(std::fs::File::create(&log).unwrap()));
    let mut follower = Follower { process, log };
    follower.catch_up(&old);
    bucket.lock().unwrap().is_down = true;
    let () = client.set("key", "while the store was down").unwrap();
    until("a complaint", || if follower.log().contains("is stalled") { Ok(()) } else { Err(follower.log()) });
    bucket.lock().unwrap().is_down = false;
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
    let states = Vec::from_iter(bucket.lock().unwrap().objects.keys().filter(|key| key.contains("/state-")).cloned());
    assert!(states.len() == 3 && states[0].starts_with("some/where/state-"), "{states:?}");
    bucket.lock().unwrap().objects.remove(&states[0]);
    refused(&run(&["backup", URL, "--check"]), "it is missing");
    old.end();
    new.end();
}
