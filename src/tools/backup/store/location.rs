//! Parses the location of a backup. A mistyped URL is an error, so that it cannot become a local directory that nobody looks at.
//!
//! No error repeats the text, because a URL may contain a password.

use std::path::Path;

#[derive(Debug, PartialEq, Eq)]
pub enum Location<'a> {
    Directory(&'a Path),
    /// The prefix has no slash at either end, and may be empty.
    Bucket {
        name: &'a str,
        prefix: &'a str,
    },
}

const FORMS: &str = "a backup location is a directory or s3://BUCKET/PREFIX";

impl<'a> Location<'a> {
    pub fn parse(text: &'a str) -> Result<Self, String> {
        if let Some(rest) = text.strip_prefix("s3://") {
            return Self::bucket(rest.trim_end_matches('/'));
        }
        let path = text.strip_prefix("file://").unwrap_or(text);
        if path.is_empty() {
            return Err(FORMS.to_owned());
        }
        let Some(scheme) = scheme(path) else { return Ok(Self::Directory(Path::new(path))) };
        let cure = match scheme.trim().to_ascii_lowercase().as_str() {
            "s3" | "s3a" | "s3n" => "write s3:// in lower case and with two slashes",
            "file" => "write the path alone",
            _ => "for another S3-compatible store, write s3://BUCKET/PREFIX and put its address in AWS_ENDPOINT_URL",
        };
        Err(format!("{FORMS}: {cure} (for a local directory with a colon in its name, start the path with ./)"))
    }

    fn bucket(text: &'a str) -> Result<Self, String> {
        let (name, prefix) = text.split_once('/').unwrap_or((text, ""));
        let is_plain = |part: &str| {
            !matches!(part, "" | "." | "..")
                && part.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.=".contains(&it))
        };
        if is_plain(name) && prefix.split_terminator('/').all(is_plain) {
            return Ok(Self::Bucket { name, prefix });
        }
        let cure = if text.contains(['@', ':', '?']) {
            "; put keys in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and the store's address in AWS_ENDPOINT_URL"
        } else {
            ""
        };
        Err(format!("the backup location: it is not s3://BUCKET/PREFIX, of letters, digits and -_.={cure}"))
    }
}

/// The text before the first colon, if the whole reads like a URL or like a remote path of scp or rclone. A time of day in a name, as in
/// `backup-10:30`, does not.
fn scheme(text: &str) -> Option<&str> {
    let (before, after) = text.split_once(':').filter(|(before, _)| !before.contains('/'))?;
    let is_time = before.ends_with(|it: char| it.is_ascii_digit())
        && after.bytes().take_while(u8::is_ascii_digit).count() == 2
        && !before.eq_ignore_ascii_case("s3")
        && !after.contains('@');
    (!is_time).then_some(before)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_and_buckets_are_accepted() {
        for path in ["backup", "/mnt/a:b", "./s3:/bucket", "daily-2026-03-01T10:15:00", "../up"] {
            assert_eq!(Location::parse(path), Ok(Location::Directory(Path::new(path))));
        }
        assert_eq!(Location::parse("file:///mnt/b"), Ok(Location::Directory(Path::new("/mnt/b"))));
        assert_eq!(Location::parse("s3://a.b/"), Ok(Location::Bucket { name: "a.b", prefix: "" }));
        assert_eq!(Location::parse("s3://b/c/d=1/"), Ok(Location::Bucket { name: "b", prefix: "c/d=1" }));
    }

    #[test]
    fn a_mistyped_url_is_no_directory_and_is_not_repeated() {
        let typos = "s3:/bucket s3:bucket s3:01 S3://bucket s3:///bucket s3:// s3a://bucket gs://bucket gs:/bucket file:/mnt \
                     file:// arn:aws:s3:::bucket remote:bucket me@host:/backups s3://bucket/a//b https://me:hunter2@host/b \
                     s3://key:hunter2@bucket s3://key:hun/hunter2@bucket s3:/key:hunter2@bucket s3://b?secret=hunter2";
        for typo in typos.split(' ').chain(["", " s3://bucket"]) {
            let error = Location::parse(typo).unwrap_err();
            assert!(error.contains("s3://BUCKET/PREFIX") && !error.contains("hunter2"), "{typo}: {error}");
        }
    }
}
