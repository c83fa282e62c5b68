//! The faults of a mock XKS proxy or mock HSM that `keyrum xks-proxy fault` sets. They are stored in the mock's
//! `faults.json`.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::error::ProxyError;
use crate::serve::{Rejection, Reply};
use crate::wire::{SecretText, XksResponse, to_json};

/// The faults that apply to every request until they are replaced. The default is no faults.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct MockFaults {
    /// The delay of every response, in milliseconds.
    pub delay_ms: u64,
    /// Whether to close the connection on every request without executing it, as if the process had crashed.
    pub hangs_up: bool,
    /// The response to send instead of the correct one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "answer")]
    pub faulty_response: Option<FaultyResponse>,
    /// The number of key managers that are unavailable. The mock proxy has one key manager, and the mock HSM cluster
    /// has two HSMs.
    pub managers_down: usize,
    /// Existing keys that are reported as not found.
    pub forgotten_keys: Vec<String>,
}

/// A faulty response. Its text form is `garbage`, `wrong-integrity-value`, or an error name such as
/// `ThrottlingException`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum FaultyResponse {
    /// A body that is not valid JSON.
    Garbage,
    /// A ciphertext that was corrupted in transit, and therefore does not match its integrity value.
    WrongIntegrityValue,
    /// An error response.
    Error(ProxyError),
}

const GARBAGE: &str = "garbage";
const WRONG_INTEGRITY_VALUE: &str = "wrong-integrity-value";

impl From<FaultyResponse> for String {
    fn from(response: FaultyResponse) -> Self {
        let name = match response {
            FaultyResponse::Garbage => GARBAGE,
            FaultyResponse::WrongIntegrityValue => WRONG_INTEGRITY_VALUE,
            FaultyResponse::Error(error) => error.name(),
        };
        name.to_owned()
    }
}

/// The text is not the name of a faulty response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not {GARBAGE}, {WRONG_INTEGRITY_VALUE} or an error name such as ThrottlingException")]
pub struct UnknownFaultyResponse {
    text: String,
}

impl TryFrom<String> for FaultyResponse {
    type Error = UnknownFaultyResponse;

    fn try_from(text: String) -> Result<Self, UnknownFaultyResponse> {
        match text.as_str() {
            GARBAGE => Ok(Self::Garbage),
            WRONG_INTEGRITY_VALUE => Ok(Self::WrongIntegrityValue),
            name => match ProxyError::ALL.iter().find(|error| error.name() == name) {
                Some(&error) => Ok(Self::Error(error)),
                None => Err(UnknownFaultyResponse { text }),
            },
        }
    }
}

impl std::str::FromStr for FaultyResponse {
    type Err = UnknownFaultyResponse;

    fn from_str(text: &str) -> Result<Self, UnknownFaultyResponse> {
        Self::try_from(text.to_owned())
    }
}

impl MockFaults {
    pub(super) fn delay(&self) -> Duration {
        Duration::from_millis(self.delay_ms)
    }

    /// Returns the faulty response if one is set, and otherwise the result of `execute`.
    pub(super) fn apply(&self, execute: impl FnOnce() -> Reply) -> Reply {
        match self.faulty_response {
            None => execute(),
            Some(FaultyResponse::Garbage) => Ok(Zeroizing::new(b"<html>It works!</html>".to_vec())),
            Some(FaultyResponse::WrongIntegrityValue) => execute().map(|json| corrupt_tag(&json)),
            Some(FaultyResponse::Error(error)) => Err(Rejection::new(error, "injected fault")),
        }
    }
}

/// Flips a bit of the authentication tag in a response, if it has one.
fn corrupt_tag(json: &[u8]) -> Zeroizing<Vec<u8>> {
    let mut response: XksResponse<'_> = serde_json::from_slice(json).expect("the mock itself serialized this response");
    let tag = response.authentication_tag.as_ref().and_then(SecretText::decoded);
    if let Some(mut tag) = tag {
        tag[0] ^= 1;
        response.authentication_tag = Some(SecretText::encoded(&tag));
    }
    to_json(&response, json.len())
}
