//! Listings, checksums, regions, retries, redirects and the wording of errors.

use super::*;

fn page(inside: &str) -> Response {
    Response::new(200, format!("<ListBucketResult>{inside}</ListBucketResult>"))
}

#[test]
fn a_listing_follows_tokens_across_empty_pages() {
    let store = FakeS3::start(|request| {
        let is_first = request.query.contains_key("prefix") && !request.query.contains_key("continuation-token");
        is_first
            .then(|| page("<IsTruncated>true</IsTruncated><NextContinuationToken>a/+&amp;=</NextContinuationToken>"))
    });
    let (bucket, names) = (open(&store, &[]), ["log-1", "log-2", "log-3", "log-4", "log-5", "state-1"]);
    names.into_iter().chain(["manifest"]).for_each(|name| bucket.put(name, b"".to_vec()).unwrap());
    assert_eq!(bucket.list().unwrap(), names);
    assert_eq!(count(&store, |it| it.query.get("continuation-token").is_some_and(|token| token == "a/+&=")), 2);
}

#[test]
fn a_truncated_page_without_a_token_continues_after_its_last_key() {
    let store = FakeS3::start(|request| {
        let is_first = request.query["prefix"] == "shop/log-" && !request.query.contains_key("start-after");
        is_first.then(|| page("<IsTruncated>true</IsTruncated><Contents><Key>shop/log-1</Key></Contents>"))
    });
    store.state().objects.extend(["shop/log-1", "shop/log-2"].map(|key| (key.to_owned(), Vec::new())));
    assert_eq!(open(&store, &[]).list().unwrap(), ["log-1", "log-2"]);
}

#[test]
fn an_incomplete_listing_is_an_error() {
    for (response, reason) in [
        (page("<IsTruncated>true</IsTruncated>"), "does not advance"),
        (page("<IsTruncated>true</IsTruncated><NextContinuationToken>a</NextContinuationToken>"), "does not advance"),
        (Response::new(200, "<html><body>Sign in</body></html>"), "no list of objects"),
        (Response::new(200, "<ListBucketResult><Contents><Key>shop/lo"), "not understood"),
    ] {
        let error = open(&always(response), &[]).list().unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn an_upload_has_a_checksum_unless_the_store_rejects_it() {
    let has_checksum = |request: &Request| !request.header("x-amz-checksum-sha256").is_empty();
    for (needs_it, setting, refusals) in [(true, "", 0), (true, "when_required", 1), (false, "", 1)] {
        let store = FakeS3::start(move |request| {
            let is_refused = request.method == "PUT" && has_checksum(request) != needs_it;
            is_refused.then(|| Response::error(400, "InvalidRequest", "not like this"))
        });
        let bucket = open(&store, &[("AWS_REQUEST_CHECKSUM_CALCULATION", setting)]);
        round_trip(&bucket);
        round_trip(&bucket);
        assert_eq!(count(&store, |request| request.method == "PUT"), 2 + refusals);
    }
}

#[test]
fn a_region_hint_is_followed_once_and_for_all() {
    for hint in [
        Response::error(400, "AuthorizationHeaderMalformed", "").with("x-amz-bucket-region", "eu-central-1"),
        Response::new(301, "").with("x-amz-bucket-region", "eu-central-1"),
        Response::new(400, "<Error><Region>eu-central-1</Region></Error>"),
        Response::error(400, "Malformed", "the region 'us-east-1' is wrong; expecting &apos;eu-central-1&apos;"),
    ] {
        let store = FakeS3::start(move |request| (!request.is_signed("key", "eu-central-1")).then(|| hint.clone()));
        round_trip(&open(&store, &[]));
        assert_eq!(count(&store, |request| request.is_signed("key", "us-east-1")), 1);
    }
}

#[test]
fn transient_failures_are_retried() {
    for (status, code) in [(400, "RequestTimeout"), (409, "OperationAborted"), (503, ""), (200, "InternalError")] {
        let mut failures = 2;
        let store = FakeS3::start(move |_| {
            failures -= 1;
            (failures >= 0).then(|| Response::error(status, code, "try again"))
        });
        open(&store, &[]).put("log-1", b"entries".to_vec()).unwrap();
        assert_eq!(store.state().objects["shop/log-1"], b"entries");
    }
}

#[test]
fn an_error_has_the_stores_words_and_no_secret() {
    let store = always(Response::error(403, "AccessDenied", "the policy &quot;a&quot;\n denies session-token"));
    let error = open(&store, &[("AWS_SESSION_TOKEN", "session-token")]).put("log-1", b"".to_vec()).unwrap_err();
    let expected = "PUT /log-1: the store answers 403 Forbidden AccessDenied: the policy \"a\" denies (hidden)";
    assert_eq!((error.to_string().as_str(), count(&store, |_| true)), (expected, 1));
}

#[test]
fn only_no_such_key_means_that_an_object_is_absent() {
    for response in [Response::error(404, "NoSuchBucket", ""), Response::new(404, "<title>Not found</title>")] {
        assert!(open(&always(response), &[]).get("manifest").unwrap_err().to_string().contains("404"));
    }
    assert!(open(&always(Response::error(404, "NoSuchKey", "")), &[]).put("manifest", b"".to_vec()).is_err());
}

#[test]
fn a_redirect_is_reported_and_not_followed() {
    let other = FakeS3::start(|_| None);
    let store = always(Response::new(307, "").with("location", &format!("{}/bucket?signed", other.endpoint)));
    let error = open(&store, &[]).get("manifest").unwrap_err().to_string();
    assert!(error.contains(&format!("the redirect to {} is not followed", other.endpoint)), "{error}");
    assert_eq!(count(&other, |_| true), 0);
}

#[test]
fn a_store_that_insists_gets_the_bucket_in_the_host_name() {
    let store = FakeS3::start(|request| {
        let is_virtual = request.header("host").starts_with("bucket.localhost:");
        (!is_virtual).then(|| Response::error(403, "SecondLevelDomainForbidden", "use virtual hosted style"))
    });
    let endpoint = store.endpoint.replace("127.0.0.1", "localhost");
    round_trip(&open(&store, &[("AWS_ENDPOINT_URL", &endpoint)]));
    assert_eq!(count(&store, |request| request.path.starts_with("/bucket")), 1);
}

#[test]
fn a_delayed_write_does_not_overwrite_a_newer_one() {
    let store = FakeS3::start(|_| None);
    let bucket = open(&store, &[]);
    for content in ["first", "second"] {
        let version = bucket.version("manifest").unwrap();
        assert_eq!(bucket.put_over("manifest", content.into(), &version), Ok(true));
        assert_eq!(bucket.put_over("manifest", "delayed".into(), &version), Ok(false));
        assert_eq!(bucket.get("manifest"), Ok(Some(content.into())));
    }
}

#[test]
fn a_store_that_rejects_conditions_gets_plain_writes() {
    for (status, code) in [(501, "NotImplemented"), (400, "InvalidArgument"), (412, "PreconditionFailed")] {
        let store =
            FakeS3::start(move |it| (!it.header("if-match").is_empty()).then(|| Response::error(status, code, "")));
        let bucket = open(&store, &[]);
        for content in ["first", "second", "third"] {
            assert_eq!(bucket.put_over("manifest", content.into(), &bucket.version("manifest").unwrap()), Ok(true));
        }
        assert_eq!(count(&store, |request| request.body == b"third"), 1);
    }
}

#[test]
fn a_store_that_ignores_either_condition_is_found_out() {
    for ignored in ["", "if-match", "if-none-match"] {
        let store = FakeS3::start(move |it| {
            (!it.header(ignored).is_empty()).then(|| Response::new(200, "").with("ETag", "\"1\""))
        });
        let bucket = open(&store, &[]);
        bucket.put("manifest", "first".into()).unwrap();
        assert_eq!(bucket.test_conditions(&bucket.path("manifest"), &"first".into()), !ignored.is_empty());
        assert_eq!(store.state().objects.len(), 1);
    }
}
