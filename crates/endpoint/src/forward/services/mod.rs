//! Makes the KMS calls that S3, Secrets Manager and SSM make on AWS, for the requests that go to the upstream.
//!
//! Keyrum emulates none of these services, and the payload reaches the upstream unchanged. It only keeps a *seal* for
//! each version of a resource: a key, an encryption context and a real ciphertext.
//!
//! - A write calls KMS first. If the upstream then accepts the write, the call's result becomes the seal.
//! - A read is forwarded first, because only the response names the version. Decrypt then opens that version's seal.
//!
//! If a call fails, the client gets its service's error instead. The calls go to the endpoint's normal handler as the
//! client's own, in the resource's Region and with `kms:ViaService`, so policies, faults and logs apply to them.
//!
//! A *quiet seal* replaces a ciphertext that is missing, as for data that was written directly to the upstream, or
//! that a reset has made useless. The account's root user makes it, and it meets no policy, fault or log. The read's
//! Decrypt is the client's as usual.
//!
//! A request that cannot be judged passes with a notice. The usual cause is a *placeholder*: a key that no Region has.
//!
//! Source: the services' guides on their use of KMS, and the recordings in github.com/aws/aws-emulator-evaluation-suite.

mod failure;
mod kms;
mod parameters;
pub(crate) mod protocol;
mod questions;
mod s3;
mod seals;
mod secrets;
mod visit;

use std::collections::BTreeSet;
use std::sync::Mutex;

use hyper::Method;
use hyper::header::{HeaderName, HeaderValue};
use hyper::http::request::Parts;
use keyrum_runtime::lock;
use keyrum_server::http::{Arrival, Destination, Forwarder as _, RequestBody};
use keyrum_server::role_url::route_path;
use keyrum_server::sigv4::SignatureClaim;
use keyrum_types::{AccountId, AliasName, Region, alias_arn};

use self::questions::{Answers, Questions};
use self::s3::WritesInFlight;
use self::seals::{Bounded, SEAL_BYTES_MAX, Sealed};
use self::secrets::Replica;
use self::visit::Visit;
use super::reset::OTHER_RESET_PATHS;
use super::{Relayed, Upstream};
use crate::unsupported_services::signed_service;

/// Marks a request whose KMS calls the explorer's endpoint makes, so that its cluster does not repeat them.
const CALLS_MADE_HEADER: HeaderName = HeaderName::from_static("x-keyrum-calls-made");

/// The memory limit for the replica secrets, and that for the names of used keys, in bytes.
const LIST_BYTES_MAX: usize = 4 << 20;

/// The value of `--service-calls`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceCalls {
    /// Requests are only forwarded.
    Off,
    /// The calls are made, except with a key that no Region has. This is the default.
    ExceptPlaceholders,
    /// The calls are made with any key.
    All,
}

impl From<Option<bool>> for ServiceCalls {
    fn from(flag: Option<bool>) -> Self {
        match flag {
            Some(false) => Self::Off,
            None => Self::ExceptPlaceholders,
            Some(true) => Self::All,
        }
    }
}

/// What the endpoint remembers about the upstream's data. It outlasts a reset of Keyrum alone, as that data does.
pub(super) struct Services {
    calls: ServiceCalls,
    seals: Bounded<Sealed>,
    /// The replica secrets, by ARN.
    replicas: Bounded<Replica>,
    /// The generation in which each key ID or alias last worked. One that has been deleted since is no placeholder.
    used_keys: Bounded<u64>,
    answers: Answers,
    object_writes: WritesInFlight,
    printed_notices: Mutex<BTreeSet<String>>,
}

impl Services {
    pub(super) fn new(calls: ServiceCalls) -> Self {
        Self {
            calls,
            seals: Bounded::new(SEAL_BYTES_MAX),
            replicas: Bounded::new(LIST_BYTES_MAX),
            used_keys: Bounded::new(LIST_BYTES_MAX),
            answers: Answers::new(),
            object_writes: WritesInFlight::default(),
            printed_notices: Mutex::default(),
        }
    }

    /// Forgets the upstream's data, because it has been emptied.
    pub(super) fn forget_all(&self) {
        self.seals.remove_prefix("");
        self.replicas.remove_prefix("");
        self.answers.forget();
    }

    /// Logs a notice, unless it has been logged recently.
    fn print_notice(&self, notice: &str) {
        const REMEMBERED_MAX: usize = 1000;
        let mut printed = lock(&self.printed_notices);
        if printed.len() >= REMEMBERED_MAX {
            printed.clear();
        }
        if printed.insert(notice.to_owned()) {
            tracing::warn!("{notice}");
        }
    }
}

/// A service whose KMS calls Keyrum makes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Service {
    S3,
    SecretsManager,
    Ssm,
}

impl Service {
    /// Returns the name in signatures and in `kms:ViaService`.
    fn name(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::SecretsManager => "secretsmanager",
            Self::Ssm => "ssm",
        }
    }
}

impl Upstream {
    /// Forwards a request, with the KMS calls of its service. The explorer's endpoint sends it through its `cluster`.
    pub async fn serve(
        &self,
        mut parts: Parts,
        body: RequestBody,
        arrival: Arrival,
        cluster: Option<&Self>,
    ) -> Relayed {
        let service = self.service_of(&parts);
        let are_calls_made = parts.headers.remove(CALLS_MADE_HEADER).is_some();
        if cluster.is_some() {
            parts.headers.insert(CALLS_MADE_HEADER, HeaderValue::from_static("1"));
        }
        let next = cluster.unwrap_or(self);

        let is_reset = parts.method == Method::POST && OTHER_RESET_PATHS.contains(&route_path(&parts.uri));
        let service = match service {
            Some(service) if !are_calls_made && !is_reset => service,
            _ => {
                // A stack can change any bucket, secret or parameter.
                let is_stack = matches!(signed_service(&parts).as_deref(), Some("cloudformation" | "cloudcontrolapi"));
                let response = next.pass_on(parts, body, arrival.id, service.is_some()).await?;
                if is_reset && response.status().is_success() {
                    self.services.forget_all();
                } else if is_stack {
                    self.services.answers.forget();
                }
                return Ok(response);
            }
        };

        let visit = Visit::new(self, next, service, parts, arrival);
        match service {
            Service::S3 => Box::pin(s3::serve(&visit, body)).await,
            Service::SecretsManager => Box::pin(secrets::serve(&visit, body)).await,
            Service::Ssm => Box::pin(parameters::serve(&visit, body)).await,
        }
    }

    /// Returns a request's service, if Keyrum makes its KMS calls.
    fn service_of(&self, parts: &Parts) -> Option<Service> {
        if self.services.calls == ServiceCalls::Off || self.destination(parts) != Destination::Upstream {
            return None;
        }
        let Ok(Some(claim)) = SignatureClaim::parse(parts) else {
            // S3 also has anonymous requests, and those with an older kind of signature.
            return signed_service(parts).is_none().then_some(Service::S3);
        };
        // S3 Control has the same name in signatures.
        if parts.headers.contains_key("x-amz-account-id") {
            return None;
        }
        [Service::S3, Service::SecretsManager, Service::Ssm].into_iter().find(|known| known.name() == claim.service())
    }

    /// Returns the Regions of the existing buckets that a request needs.
    pub(super) async fn bucket_regions(&self, parts: &Parts) -> Vec<Region> {
        if self.service_of(parts) != Some(Service::S3) {
            return Vec::new();
        }
        s3::bucket_regions(parts, &Questions::new(self, parts).fresh()).await
    }

    /// Records that a forwarded request is about to create an AWS managed key.
    pub(crate) fn add_managed_key(&self, region: &Region, account: AccountId, alias: &AliasName) {
        self.notices.markers.add_managed_key(&alias_arn(region, account, alias));
    }
}
