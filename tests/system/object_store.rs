//! A backup in MinIO, which verifies signatures and checksums: over TLS, in another region, with Object Lock and a role.

use std::process::{Command, Stdio};

use redis::Commands;

use crate::support::certificates::Authority;
use crate::support::{Cluster, Process, free_ports, pontoon, printed, until};

const USER: &str = "made-up";
const PASSWORD: &str = "made/up+password";
const URL: &str = "s3://locked/day=1";

#[test]
fn minio_holds_a_backup_under_object_lock() {
    let (cluster, authority) = (Cluster::start(1, &[&[1]], &[]), Authority::new());
    let (certificates, address) = (authority.issue("minio", 2), format!("127.0.0.1:{}", free_ports(1)[0]));
    for (ours, theirs) in [("tls.crt", "public.crt"), ("tls.key", "private.key")] {
        std::fs::rename(certificates.join(ours), certificates.join(theirs)).unwrap();
    }
    let (endpoint, ca) = (format!("https://{address}"), certificates.join("ca.crt"));
    let mut minio = Command::new(std::env::var("PONTOON_MINIO").unwrap_or_else(|_| "minio".to_owned()));
    minio.args(["server", "--address", &address, "--certs-dir"]).arg(&certificates).arg(cluster.data("minio"));
    minio.envs([("MINIO_ROOT_USER", USER), ("MINIO_ROOT_PASSWORD", PASSWORD), ("MINIO_SITE_REGION", "eu-central-1")]);
    let _minio = Process::spawn(minio.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")]).stdout(Stdio::null()));
    let put = |path: &str, more: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--fail-with-body", "--noproxy", "*", "-X", "PUT", "--aws-sigv4", "aws:amz:eu-central-1:s3"]);
        curl.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--user", &format!("{USER}:{PASSWORD}")]);
        let output = curl.arg("--cacert").arg(&ca).args(more).arg(format!("{endpoint}/{path}")).output().unwrap();
        if output.status.success() { Ok(()) } else { Err(printed(&output)) }
    };
    until("a bucket", || put("locked", &["-H", "x-amz-bucket-object-lock-enabled: true"]));
    let retention = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
                     <Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
    put("locked?object-lock=", &["--data", retention]).unwrap();

    let config = format!(
        "[default]\nendpoint_url = {endpoint}\naws_access_key_id = {USER}\naws_secret_access_key = {PASSWORD}\n\
         [profile role]\nendpoint_url = {endpoint}\nregion = eu-central-1\nsource_profile = default\n\
         role_arn = arn:minio:iam:::role/backup\n"
    );
    std::fs::write(cluster.data("aws"), config).unwrap();
    let backup = |flags: &[&str], variables: &[(&str, &str)]| {
        let mut command = pontoon();
        command.env_clear().env("AWS_CONFIG_FILE", cluster.data("aws")).env("AWS_EC2_METADATA_DISABLED", "true");
        command.env("AWS_CA_BUNDLE", &ca).envs(variables.iter().copied());
        printed(&command.args(["backup", URL]).args(flags).arg("--config").arg(cluster.config()).output().unwrap())
    };
    let expect = |text: String, part: &str| assert!(text.contains(part), "not `{part}`: {text}");
    expect(backup(&[], &[("AWS_CA_BUNDLE", "")]), "name its file in AWS_CA_BUNDLE");
    expect(backup(&[], &[]), "can be restored");
    let () = cluster.connect().set("key", "value").unwrap();
    expect(backup(&["--keep", "1ms", "--cloud-credentials"], &[("AWS_PROFILE", "role")]), "can be restored");
    expect(backup(&["--check"], &[]), "1 keys at its latest restore point");
    cluster.end();
}
