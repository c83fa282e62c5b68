//! Works out which object an S3 request addresses, and what it does with the object's data.

use std::net::Ipv4Addr;

use hyper::http::request::Parts;
use hyper::{Method, header};
use keyrum_server::protocol::form::form_pairs;
use keyrum_server::role_url::route_path;

/// The parameters that select something other than an object's data.
const SUBRESOURCES: [&str; 9] =
    ["acl", "attributes", "encryption", "legal-hold", "renameObject", "restore", "retention", "tagging", "torrent"];

pub(super) const COPY_SOURCE: &str = "x-amz-copy-source";
const CHECKSUM_MODE: &str = "x-amz-checksum-mode";
const OBJECT_ATTRIBUTES: &str = "x-amz-object-attributes";

/// A bucket, and an object's key, which is empty for the bucket itself.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Address {
    pub(super) bucket: String,
    pub(super) key: String,
}

/// What a host name says about the bucket.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum HostBucket<'h> {
    None,
    Named(&'h str),
    /// The first label of a name such as `a.example.com`, which is a bucket if the upstream has one of that name.
    Possible(&'h str),
}

impl<'h> HostBucket<'h> {
    pub(super) fn of(parts: &'h Parts) -> Self {
        let header = || parts.headers.get(header::HOST)?.to_str().ok();
        let authority = parts.uri.host().or_else(header).unwrap_or_default();
        let host = authority.split(':').next().unwrap_or_default();

        if let Some(end) = host.rfind(".s3.").or_else(|| host.rfind(".s3-")) {
            return Self::Named(&host[..end]);
        }
        match host.split_once('.') {
            Some((label, _)) if !matches!(label, "s3" | "localhost") && host.parse::<Ipv4Addr>().is_err() => {
                Self::Possible(label)
            }
            _ => Self::None,
        }
    }
}

impl Address {
    /// Returns a request's address, given the bucket in its host name. Returns `None` if it names no valid bucket.
    pub(super) fn of(parts: &Parts, host_bucket: Option<&str>) -> Option<Self> {
        let path = route_path(&parts.uri);
        match host_bucket {
            Some(bucket) => Self::at(&format!("{bucket}{path}")),
            None => Self::at(path),
        }
    }

    /// Returns the address in an encoded path that starts with the bucket.
    pub(super) fn at(path: &str) -> Option<Self> {
        let path = percent_decode(path);
        let path = path.strip_prefix('/').unwrap_or(&path);
        let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
        let is_valid = bucket.starts_with(|first: char| first.is_ascii_alphanumeric())
            && bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
        is_valid.then(|| Self { bucket: bucket.to_owned(), key: key.to_owned() })
    }
}

fn percent_decode(path: &str) -> String {
    // In a path, these characters mean nothing special.
    let form = format!("={}", path.replace('+', "%2B").replace('&', "%26"));
    form_pairs(&form).next().unwrap_or_default().1
}

/// Returns a header, or the parameter that takes its place in a presigned URL.
pub(super) fn setting(parts: &Parts, name: &str) -> Option<String> {
    match parts.headers.get(name) {
        Some(value) => Some(String::from_utf8_lossy(value.as_bytes()).into_owned()),
        None => parameter(parts, name),
    }
}

/// Returns whether a request of a multipart upload names a checksum's algorithm, type or value.
pub(super) fn has_checksum(parts: &Parts) -> bool {
    parts.headers.keys().any(|name| name.as_str().starts_with("x-amz-checksum-"))
        || parameter(parts, "x-amz-checksum-algorithm").is_some()
}

pub(super) fn parameter(parts: &Parts, name: &str) -> Option<String> {
    form_pairs(parts.uri.query()?).find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}

/// The kinds of S3 requests that differ in their use of KMS. The text is an upload's ID.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Get,
    /// HeadObject with `ChecksumMode`.
    GetChecksum,
    /// GetObjectAttributes that asks for the checksum.
    GetChecksumAttribute,
    Select,
    /// PutObject or CopyObject.
    Put,
    CreateUpload,
    /// UploadPart or UploadPartCopy.
    UploadPart(String),
    CompleteUpload(String),
    AbortUpload(String),
    /// Creates or deletes a bucket, or changes one of its settings.
    ChangeBucket,
    Other,
}

impl Action {
    pub(super) fn of(parts: &Parts, address: &Address) -> Self {
        let has = |name: &str| parameter(parts, name).is_some();
        if address.key.is_empty() {
            return if matches!(parts.method, Method::PUT | Method::DELETE) { Self::ChangeBucket } else { Self::Other };
        }
        let mut attributes = parts.headers.get_all(OBJECT_ATTRIBUTES).iter();
        if has("attributes") && attributes.any(|names| names.to_str().is_ok_and(|names| names.contains("Checksum"))) {
            return Self::GetChecksumAttribute;
        }
        if SUBRESOURCES.into_iter().any(has) {
            return Self::Other;
        }
        let wants_checksum = || setting(parts, CHECKSUM_MODE).is_some_and(|mode| mode.eq_ignore_ascii_case("ENABLED"));
        match (&parts.method, parameter(parts, "uploadId")) {
            (&Method::GET, None) => Self::Get,
            (&Method::HEAD, None) if wants_checksum() => Self::GetChecksum,
            (&Method::PUT, None) => Self::Put,
            (&Method::POST, None) if has("uploads") => Self::CreateUpload,
            (&Method::POST, None) if has("select") => Self::Select,
            (&Method::PUT, Some(id)) => Self::UploadPart(id),
            (&Method::POST, Some(id)) => Self::CompleteUpload(id),
            (&Method::DELETE, Some(id)) => Self::AbortUpload(id),
            _ => Self::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use hyper::Request;

    use super::*;

    /// Catches a seal that is kept under another name than its object's, and a host name that is taken for a bucket.
    #[test]
    fn the_bucket_is_in_the_host_or_the_path() {
        use HostBucket::{Named, None, Possible};
        for (host, expected) in [
            ("127.0.0.1:4599", None),
            ("[::ffff:127.0.0.1]:4599", None),
            ("keyrum:4599", None),
            ("s3.localhost.localstack.cloud", None),
            ("a.b.s3.localhost.localstack.cloud:4566", Named("a.b")),
            ("a.s3-eu-west-1.amazonaws.com", Named("a")),
            ("a.localhost:4599", Possible("a")),
        ] {
            let (parts, ()) = Request::get("/").header("host", host).body(()).unwrap().into_parts();
            assert_eq!(HostBucket::of(&parts), expected, "{host}");
        }

        let (parts, ()) = Request::get("/_keyrum/role/r/b/a%20b//c+&=%25").body(()).unwrap().into_parts();
        let address = |bucket: &str, key: &str| Some(Address { bucket: bucket.to_owned(), key: key.to_owned() });
        assert_eq!(Address::of(&parts, Option::None), address("b", "a b//c+&=%"));
        assert_eq!(Address::of(&parts, Some("h")), address("h", "b/a b//c+&=%"));
        assert_eq!(Address::at("/_localstack/plugins"), Option::None);
    }
}
