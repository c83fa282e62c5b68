//! The requests that a forwarder sends to the endpoint's handler. They are HTTP requests, because the explorer's
//! forwarder is not in its cluster's process.
//!
//! Each has the client's access key, session token and role URL, but no valid signature: the client has signed another
//! request, in a way that only S3 can verify. A *quiet request* has a path of its own, and is no KMS call.

use hyper::header::HeaderName;
use hyper::http::request::Parts;
use keyrum_types::{AccountId, resource_of};
use serde::{Deserialize, Serialize};

/// Marks a request that a forwarder makes on behalf of its client.
pub(super) const ON_BEHALF_HEADER: HeaderName = HeaderName::from_static("x-keyrum-on-behalf");

/// Marks such a request in its extensions, which no client can set.
#[derive(Clone, Copy)]
pub(crate) struct OnBehalf;

/// Returns whether a request claims to be a KMS call that a forwarder makes on behalf of its client.
pub fn is_on_behalf(parts: &Parts) -> bool {
    parts.headers.contains_key(ON_BEHALF_HEADER)
}

/// The kinds of quiet requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QuietRoute {
    /// Returns the caller's [`Standing`].
    Standing,
    /// Returns the [`Presence`] of the key that the body names.
    Presence,
    /// Executes GenerateDataKeyWithoutPlaintext for a quiet seal.
    Seal,
    /// Returns a ciphertext that names the key in the body but cannot be decrypted, or null if the Region lacks that key.
    DummyCiphertext,
    /// Adds the body to the notices in the call log.
    Notice,
}

impl QuietRoute {
    /// Returns the route at this path below `/_keyrum/`.
    pub(crate) fn at(path: &str) -> Option<Self> {
        [Self::Standing, Self::Presence, Self::Seal, Self::DummyCiphertext, Self::Notice]
            .into_iter()
            .find(|route| route.path() == path)
    }

    pub(super) fn path(self) -> &'static str {
        match self {
            Self::Standing => "quiet/standing",
            Self::Presence => "quiet/presence",
            Self::Seal => "quiet/seal",
            Self::DummyCiphertext => "quiet/dummy-ciphertext",
            Self::Notice => "quiet/notice",
        }
    }
}

/// What a Region knows about a caller before any KMS call.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Standing {
    /// The account in which the caller's key IDs and aliases are looked up.
    pub(crate) account: AccountId,
    /// Changes with each reset or restore, after which the earlier ciphertexts may be useless.
    pub(crate) generation: u64,
    /// Whether the Region has an outage of all services.
    pub(crate) is_lost: bool,
    /// Why no call of this caller can be judged, as a clause for a notice.
    pub(crate) obstacle: Option<String>,
}

/// Where a key ID or an alias exists, whichever Region its ARN names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Presence {
    /// In the request's Region.
    Here,
    /// No longer in that Region, because a call since the last reset has deleted it.
    Deleted,
    /// Only in other Regions.
    Elsewhere,
    Nowhere,
}

/// Returns the key ID or the alias name in a key's identifier.
pub(crate) fn bare_name(key: &str) -> &str {
    resource_of(key).map_or(key, |resource| resource.strip_prefix("key/").unwrap_or(resource))
}
