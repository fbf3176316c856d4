//! Certificates as operators make them, with `openssl`.

use std::path::{Path, PathBuf};
use std::process::Command;

pub const DAY: i64 = 24 * 60 * 60;
pub const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";

/// A certificate authority in its own directory.
pub struct Authority(tempfile::TempDir);

impl Authority {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        openssl(dir.path(), &format!("req -x509 {NEW_KEY} -subj /CN=authority -keyout ca.key -out ca.crt"));
        Self(dir)
    }

    /// A directory for `--tls`, with a certificate for 127.0.0.1. One of 0 days expires within a second.
    pub fn issue(&self, name: &str, days: u32) -> PathBuf {
        let dir = self.request(name);
        openssl(
            &dir,
            &format!(
                "x509 -req -in request -CA ca.crt -CAkey ../ca.key -CAcreateserial -extfile names -days {days} -out tls.crt"
            ),
        );
        dir
    }

    /// Like `issue`, but valid from `from` until `until` seconds from now. Either may be negative.
    pub fn issue_between(&self, name: &str, from: i64, until: i64) -> PathBuf {
        let dir = self.request(name);
        let settings = "[ca]\ndefault_ca = own\n[own]\ndatabase = index\nnew_certs_dir = .\nrand_serial = yes\n\
            default_md = sha256\npolicy = any\n[any]\ncommonName = supplied\n";
        std::fs::write(dir.join("settings"), settings).unwrap();
        std::fs::write(dir.join("index"), "").unwrap();
        let now = (pontoon::net::Clock::system().wall().get() / 1000).cast_signed();
        let [from, until] = [from, until]
            .map(|offset| jiff::Timestamp::from_second(now + offset).unwrap().to_string().replace(['-', ':', 'T'], ""));
        let signer = "ca -batch -notext -config settings -cert ca.crt -keyfile ../ca.key";
        openssl(&dir, &format!("{signer} -in request -extfile names -startdate {from} -enddate {until} -out tls.crt"));
        dir
    }

    fn request(&self, name: &str) -> PathBuf {
        let dir = self.0.path().join(name);
        std::fs::create_dir(&dir).unwrap();
        std::fs::copy(self.0.path().join("ca.crt"), dir.join("ca.crt")).unwrap();
        std::fs::write(dir.join("names"), "subjectAltName = IP:127.0.0.1").unwrap();
        openssl(&dir, &format!("req {NEW_KEY} -subj /CN={name} -keyout tls.key -out request"));
        dir
    }
}

/// Runs it in a directory.
pub fn openssl(dir: &Path, line: &str) {
    let output = Command::new("openssl").args(line.split(' ')).current_dir(dir).output().expect("openssl is needed");
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
}
