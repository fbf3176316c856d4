//! Endpoints, addressing styles and keys from variables and files. The tests of addresses only compute them.

use super::super::address::Address;
use super::super::settings::AwsSettings;
use super::*;

fn url(bucket: &str, config: &str, variables: &[(&str, &str)]) -> String {
    let home = Home::new();
    home.write("config", config);
    let address = Address::new(bucket, &AwsSettings::load(&home.environment(variables)));
    address.and_then(|address| address.url()).map_or_else(|error| error, String::from)
}

#[test]
fn the_bucket_is_in_the_host_name_where_that_works() {
    let style = |style| format!("[default]\ns3 =\n  addressing_style = {style}\n");
    assert_eq!(url("b", "", &[]), "https://b.s3.us-east-1.amazonaws.com/");
    assert_eq!(url("b", "", &[("AWS_REGION", "cn-north-1")]), "https://b.s3.cn-north-1.amazonaws.com.cn/");
    assert_eq!(url("a.b", "", &[]), "https://s3.us-east-1.amazonaws.com/a.b");
    assert_eq!(url("Old_Name", "", &[]), "https://s3.us-east-1.amazonaws.com/Old_Name");
    assert_eq!(url("b", &style("path"), &[]), "https://s3.us-east-1.amazonaws.com/b");
    let own = [("AWS_ENDPOINT_URL", "https://store.test:9000/s3/")];
    assert_eq!(url("b", "", &own), "https://store.test:9000/s3/b");
    assert_eq!(url("b", &style("virtual"), &own), "https://b.store.test:9000/s3/");
    assert_eq!(url("b", &style("virtual"), &[("AWS_ENDPOINT_URL", "http://[::1]:9000")]), "http://[::1]:9000/b");
    assert!(url("b", &style("host"), &[]).contains("`auto`, `virtual` or `path`"));
}

#[test]
fn the_most_specific_endpoint_wins_and_variables_come_first() {
    let config = "[default]\ndynamodb =\n  endpoint_url = http://wrong\nendpoint_url = http://profile\n\
                  [profile ours]\nendpoint_url = http://profile\nservices = local\n[profile typo]\nservices = locale\n\
                  [services local]\nsts =\n  endpoint_url = http://wrong\ns3 =\n  endpoint_url = http://service\n";
    let (ours, general) = (("AWS_PROFILE", "ours"), ("AWS_ENDPOINT_URL", "http://general"));
    assert_eq!(url("b", config, &[]), "http://profile/b");
    assert_eq!(url("b", config, &[ours]), "http://service/b");
    assert_eq!(url("b", config, &[ours, general]), "http://general/b");
    assert_eq!(url("b", config, &[general, ("AWS_ENDPOINT_URL_S3", "http://own\n")]), "http://own/b");
    assert!(url("b", config, &[general, ("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true")]).contains("amazonaws"));
    assert!(url("b", config, &[("AWS_PROFILE", "typo")]).contains("has no [services locale]"));
}

#[test]
fn a_wrong_setting_is_named_without_its_secret() {
    let store = FakeS3::start(|_| None);
    for (name, value, reason) in [
        ("AWS_ENDPOINT_URL", "http://me:hunter2@localhost", "AWS_ENDPOINT_URL: the endpoint is not like"),
        ("AWS_ENDPOINT_URL", "localhost:9000", "AWS_ENDPOINT_URL: the endpoint is not like"),
        ("AWS_PROFILE", "mistyped", "AWS_PROFILE is `mistyped`, and the AWS files have no such profile"),
        ("AWS_REGION", "eu/", "correct AWS_REGION"),
        ("AWS_SESSION_TOKEN", "hunter2\nmore", "line break"),
        ("AWS_CA_BUNDLE", "~/absent.pem", "absent.pem"),
    ] {
        let error = Home::new().open(&store, &[KEYS[0], KEYS[1], (name, value)], false).err().unwrap();
        assert!(error.contains(reason) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn expired_keys_are_replaced_from_the_rotated_file() {
    let keys = |id| format!("[default]\naws_access_key_id = {id}\naws_secret_access_key = s\naws_session_token = {id}");
    let home = Home::new();
    home.write("config", &keys("outranked"));
    let path = home.write("credentials", &keys("old"));
    let store = FakeS3::start(move |request| {
        (!request.is_signed("new", "us-east-1") || request.header("x-amz-security-token") != "new").then(|| {
            std::fs::write(&path, keys("new")).unwrap();
            Response::error(400, "ExpiredToken", "The provided token has expired.")
        })
    });
    round_trip(&home.open(&store, &[], false).unwrap());
    assert_eq!(count(&store, |request| request.is_signed("old", "us-east-1")), 1);
}
