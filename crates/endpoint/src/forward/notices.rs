//! Logs, once for each kind, that a forwarded request will not have the effect that it has on AWS.
//!
//! The patterns are looked for in the headers, the query and the start of the body. The contents of an S3 object are
//! searched only for a template, because applications store key ARNs as data. The same pass over a body sets the
//! `markers`.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use hyper::Method;
use hyper::http::request::Parts;
use regex::bytes::Regex;

use super::markers::{Markers, Sign};
use super::patterns::{DECLARES_IDENTITY, DECLARES_KEY, NAMES_KEY};
use crate::api_faults::ApiFaults;
use crate::call_log::CallLog;
use crate::route::is_form;
use crate::unsupported_services::signed_service;

/// How much of a body is searched, in bytes. It is the size limit of a CloudFormation template.
const SCANNED_BYTES_MAX: usize = 1 << 20;

/// How much of a chunk is searched again with the next one, in bytes, so that a match can span both.
const OVERLAP_BYTES: usize = 256;

/// The kinds of notices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Notice {
    NamesKey,
    DeclaresKey,
    DeclaresIdentity,
    Tagging,
    NoUpstreamSession,
    NoRegion,
    NoReset,
}

/// The notices that a CloudFormation template can cause.
const TEMPLATE_NOTICES: &[Notice] = &[Notice::DeclaresKey, Notice::DeclaresIdentity];

impl Notice {
    fn message(self) -> &'static str {
        match self {
            Self::NamesKey => {
                "a forwarded request names a KMS key, but only S3, Secrets Manager and SSM use Keyrum's keys, and none \
                 does with --service-calls=false: the key's state and policy have no effect in the upstream \
                 (--forward), and a service that looks the key up may reject it, as moto's RDS does"
            }
            Self::DeclaresKey => {
                "a forwarded CloudFormation template declares a KMS key or alias, which will exist only in the \
                 upstream (--forward); create it through the KMS API or a seed file to use it in Keyrum"
            }
            Self::DeclaresIdentity => {
                "a forwarded CloudFormation template declares IAM users, roles or policies, which will exist only in \
                 the upstream (--forward): KMS applies neither their Allow nor their Deny \
                 statements; create them through the IAM API to test KMS permissions"
            }
            Self::Tagging => {
                "a request for the tagging API or Resource Groups was forwarded, but the upstream (--forward) can \
                 neither find nor tag Keyrum's keys; Keyrum serves a request only if its ResourceTypeFilters or ARNs \
                 name nothing but keys, or with --serve-tagging"
            }
            Self::NoUpstreamSession => {
                "the upstream (--forward) issued no credentials for AssumeRole, so it will not know the role's \
                 account; the credentials still work in KMS"
            }
            Self::NoRegion => {
                "a request was forwarded (--forward) despite an outage, because neither its \
                 Authorization header nor its URL names a Region; boto3's presigned URLs name one with \
                 Config(signature_version=\"s3v4\")"
            }
            Self::NoReset => {
                "the upstream (--forward) accepts none of the reset requests of LocalStack, moto and MiniStack, so \
                 only Keyrum was emptied"
            }
        }
    }

    /// Returns the pattern of the requests that cause this notice, if their text does.
    fn pattern(self) -> Option<&'static Regex> {
        match self {
            Self::NamesKey => Some(&NAMES_KEY),
            Self::DeclaresKey => Some(&DECLARES_KEY),
            Self::DeclaresIdentity => Some(&DECLARES_IDENTITY),
            Self::Tagging | Self::NoUpstreamSession | Self::NoRegion | Self::NoReset => None,
        }
    }
}

/// Records which notices have been logged.
pub(super) struct Notices {
    logged: [AtomicBool; Notice::NoReset as usize + 1],
    pub(super) markers: Markers,
    /// Has the call log, from which the report of a failed test takes [`Notice::NamesKey`].
    api_faults: OnceLock<Arc<ApiFaults>>,
}

impl Notices {
    pub(super) fn new(data_directory: &Path) -> Self {
        Self { logged: Default::default(), markers: Markers::new(data_directory), api_faults: OnceLock::new() }
    }

    pub(super) fn report_to(&self, api_faults: Arc<ApiFaults>) {
        self.api_faults.get_or_init(|| api_faults);
    }

    /// Returns the call log, if it must have this notice.
    fn call_log_for(&self, notice: Notice) -> Option<&CallLog> {
        if notice == Notice::NamesKey { Some(&self.api_faults.get()?.log) } else { None }
    }

    /// Logs a notice, unless it has been logged before.
    pub(super) fn log(&self, notice: Notice) {
        if !self.logged[notice as usize].swap(true, Relaxed) {
            tracing::warn!("{}. This is logged once", notice.message());
        }
        if let Some(log) = self.call_log_for(notice) {
            log.add_unjudged(notice.message());
        }
    }

    fn is_logged(&self, notice: Notice) -> bool {
        self.logged[notice as usize].load(Relaxed)
            && self.call_log_for(notice).is_none_or(|log| log.has_unjudged(notice.message()))
    }

    /// Logs each notice whose pattern `text` matches.
    fn search(&self, notices: &[Notice], text: &[u8]) {
        for notice in notices.iter().filter(|notice| !self.is_logged(**notice)) {
            if notice.pattern().is_some_and(|pattern| pattern.is_match(text)) {
                self.log(*notice);
            }
        }
    }

    /// Searches a request's headers and query, and returns the scanner for its body if that may matter. A request
    /// `is_judged` if it gets its service's KMS calls.
    pub(super) fn inspect(self: &Arc<Self>, parts: &Parts, is_judged: bool) -> Option<Scanner> {
        if !is_judged && parts.headers.contains_key("x-amz-server-side-encryption-aws-kms-key-id") {
            self.log(Notice::NamesKey);
        }

        let query = parts.uri.query().unwrap_or_default();
        let extension = parts.uri.path().rsplit('.').next().unwrap_or_default();
        let service = signed_service(parts);
        if matches!(service.as_deref(), Some("tagging" | "resource-groups")) {
            self.log(Notice::Tagging);
        }

        let signs = self.markers.inspect(parts, service.as_deref());
        let wanted: &'static [Notice] = match service.as_deref() {
            Some("iam") => &[],
            _ if is_judged => &[],
            Some("cloudformation" | "cloudcontrolapi") => TEMPLATE_NOTICES,
            _ => &[Notice::NamesKey],
        };
        if !query.is_empty() {
            self.search(wanted, query.as_bytes());
        }

        // Choose the notices to search the body for.
        let wanted = match service.as_deref() {
            None if is_form(&parts.headers) => wanted,
            Some("s3") | None if query.starts_with("encryption") => wanted,
            // The CDK and SAM upload their templates to S3.
            Some("s3") | None
                if parts.method == Method::PUT && ["json", "template", "yaml", "yml"].contains(&extension) =>
            {
                TEMPLATE_NOTICES
            }
            Some("s3" | "execute-api") | None => return None,
            Some(_) => wanted,
        };
        let may_matter = !signs.is_empty() || wanted.iter().any(|notice| !self.is_logged(*notice));
        may_matter.then(|| Scanner {
            notices: self.clone(),
            wanted,
            signs,
            window: Vec::new(),
            bytes_left: SCANNED_BYTES_MAX,
        })
    }
}

/// Searches a body as it streams by.
pub(super) struct Scanner {
    notices: Arc<Notices>,
    wanted: &'static [Notice],
    /// The signs of the markers that the body has not set yet.
    signs: Vec<Sign>,
    /// The end of the previous chunk.
    window: Vec<u8>,
    bytes_left: usize,
}

impl Scanner {
    pub(super) fn scan(&mut self, chunk: &[u8]) {
        let chunk = &chunk[..chunk.len().min(self.bytes_left)];
        self.bytes_left -= chunk.len();
        self.window.extend_from_slice(chunk);
        self.notices.search(self.wanted, &self.window);
        self.notices.markers.search(&mut self.signs, &self.window);
        self.window.drain(..self.window.len().saturating_sub(OVERLAP_BYTES));
    }
}

#[cfg(test)]
mod tests {
    use hyper::Request;
    use hyper::http::request::Builder;

    use super::Notice::{DeclaresIdentity, DeclaresKey, NamesKey, Tagging};
    use super::*;
    use crate::forward::Marker;
    use crate::forward::tests::signed_for;

    /// Passes a request by the notices, with its body in small chunks.
    fn pass(notices: &Arc<Notices>, request: Builder, body: &str) {
        if let Some(mut scanner) = notices.inspect(&request.body(()).unwrap().into_parts().0, false) {
            body.as_bytes().chunks(7).for_each(|chunk| scanner.scan(chunk));
        }
    }

    /// Catches a missing notice, also across chunks, and one that an application's own data causes.
    #[test]
    fn notices_follow_parameters_and_not_data() {
        let (key, template) = (Some(NamesKey), Some(DeclaresKey));
        #[rustfmt::skip]
        let cases = [
            ("secretsmanager", "/", r#"{"Name": "a", "KmsKeyId": "1"}"#, key),
            ("secretsmanager", "/", r#"{"KmsKeyId": "", "SecretString": "{\"KmsKeyId\": \"1\"}"}"#, None),
            ("ssm", "/", r#"{"KeyId":"alias/a"}"#, key),
            ("kinesis", "/", r#"{"PartitionKey":"11111111-2222-4333-8444-555555555555"}"#, None),
            ("sns", "/", "Attributes.entry.1.key=KmsMasterKeyId&Attributes.entry.1.value=1", key),
            ("ec2", "/", "Action=CreateVolume&KmsKeyId=1", key),
            ("s3", "/b?encryption", "<KMSMasterKeyID>1</KMSMasterKeyID>", key),
            ("s3", "/b/o?x-amz-server-side-encryption-aws-kms-key-id=1", "", key),
            ("s3", "/b/o.json", r#"{"KmsKeyId": "1"}"#, None),
            ("s3", "/b/o.template", "Type: AWS::KMS::Key", template),
            ("cloudformation", "/", "TemplateBody=Type%3A+AWS%3A%3AKMS%3A%3AKey", template),
            ("s3", "/b/o.yaml", "Type: AWS::IAM::Policy", Some(DeclaresIdentity)),
            ("tagging", "/", "{}", Some(Tagging)),
            ("s3", "/b?tagging", "", None),
        ];
        for (service, uri, body, expected) in cases {
            let directory = tempfile::tempdir().unwrap();
            let notices = Arc::new(Notices::new(directory.path()));
            pass(&notices, Request::put(uri).header("authorization", signed_for(service)), body);
            let logged = [NamesKey, DeclaresKey, DeclaresIdentity, Tagging]
                .into_iter()
                .find(|notice| notices.is_logged(*notice));
            assert_eq!(logged, expected, "{service} {uri} {body}");
        }
    }

    /// Catches a part of a deployment that goes to the upstream without a marker, also after a reset has cleared one, and
    /// a marker for a request that cannot matter.
    #[test]
    fn what_only_the_upstream_has_leaves_a_marker() {
        let directory = tempfile::tempdir().unwrap();
        let notices = Arc::new(Notices::new(directory.path()));
        let (iam, stacks) = (Some(Marker::Identities), Some(Marker::Stacks));
        let stack = || ("authorization", signed_for("cloudformation"));
        let target = |name: &str| ("x-amz-target", name.to_owned());
        for (header, body, expected) in [
            (("authorization", signed_for("iam")), "Action=CreateRole", iam),
            (("authorization", signed_for("iam")), "Action=PutRolePolicy", iam),
            (("authorization", signed_for("iam")), "Action=ListRoles", None),
            (stack(), "TemplateBody=AWS%3A%3AServerless%3A%3AFunction", iam),
            (stack(), "TemplateBody=AWS%3A%3AKMS%3A%3AReplicaKey", stacks),
            (stack(), "TemplateBody=Custom::Replica", stacks),
            (stack(), "Action=CreateChangeSet&TemplateURL=http", stacks),
            (stack(), "TemplateBody=AWS%3A%3ASQS%3A%3AQueue", None),
            (("content-type", "application/x-www-form-urlencoded".to_owned()), "TemplateBody=AWS::IAM::Role", iam),
            (target("CloudApiService.CreateResource"), r#"{"TypeName":"AWS::KMS::Key"}"#, stacks),
            (target("AWSOrganizationsV20161128.AttachPolicy"), "", iam),
            (target("AWSOrganizationsV20161128.ListPolicies"), "", None),
            (("authorization", signed_for("s3")), r#"{"type": "AWS::IAM::Role"}"#, None),
        ] {
            pass(&notices, Request::put("/events.json").header(header.0, &header.1), body);
            let set = Marker::ALL.into_iter().filter(|marker| directory.path().join(marker.name()).exists());
            assert_eq!(Vec::from_iter(set), Vec::from_iter(expected), "{header:?} {body}");
            notices.markers.clear();
        }
    }
}
