//! What the call log keeps so that a failed call can be [rerun](keyrum_server::explain::rerun). It never lists this.

use std::collections::{BTreeMap, VecDeque};

use keyrum_server::ApiAction;
use keyrum_server::explain::rerun::{Producer, SavedCaller};
use keyrum_server::protocol::json::{self, Members};
use keyrum_types::{EncryptionAlgorithm, LogIndex, MacAlgorithm, MessageType, Operation, SigningAlgorithm};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{LoggedCall, as_text, string_map};

/// How many failed requests are kept.
const FAILED_MAX: usize = 16;

/// What the reruns of one failed call need.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RerunInputs {
    /// The call's request.
    pub request: FailedRequest,
    /// If no node has authenticated the call, the principal that another call with its access key had.
    pub principal: Option<String>,
    /// The parameters of the calls that may have produced the request's ciphertext, signature or MAC.
    pub producers: Vec<Producer>,
    /// Those calls.
    pub producing_calls: Vec<LoggedCall>,
}

/// The request of a failed call.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FailedRequest {
    /// The call's number.
    pub number: u64,
    /// The request's members, without their secrets.
    pub members: Map<String, Value>,
    /// The log index at which a node rejected the call, if one did.
    pub index: Option<LogIndex>,
    /// The caller, if a node has authenticated it.
    pub caller: Option<SavedCaller>,
}

/// The last failed requests.
#[derive(Default)]
pub(super) struct FailedRequests(VecDeque<FailedRequest>);

impl FailedRequests {
    /// Adds a request, unless its call has one.
    pub(super) fn add(&mut self, request: FailedRequest) {
        if self.find(request.number).is_some() {
            return;
        }
        if self.0.len() == FAILED_MAX {
            self.0.pop_front();
        }
        self.0.push_back(request);
    }

    pub(super) fn find(&self, number: u64) -> Option<&FailedRequest> {
        self.0.iter().find(|request| request.number == number)
    }

    /// Returns the numbers of the requests' calls.
    pub(super) fn numbers(&self) -> impl Iterator<Item = u64> {
        self.0.iter().map(|request| request.number)
    }
}

/// The parameters of a call's output that the log does not list.
#[derive(Clone)]
pub(super) struct OutputParameters {
    /// The algorithm's member and name.
    algorithm: (&'static str, &'static str),
    message_type: Option<MessageType>,
    /// The destination's encryption context, for ReEncrypt.
    context: Option<BTreeMap<String, String>>,
}

impl OutputParameters {
    /// Returns a request's parameters, or `None` if it is invalid or has only the defaults of a symmetric key.
    pub(super) fn of(action: ApiAction, members: &Members<'_>) -> Option<Box<Self>> {
        let text = |name: &str| as_text(json::find(members, name)?);
        let with_algorithm = |member, name| Self { algorithm: (member, name), message_type: None, context: None };
        let encrypting = |algorithm: EncryptionAlgorithm| with_algorithm("EncryptionAlgorithm", algorithm.name());

        Some(Box::new(match action {
            ApiAction::Kms(Operation::Encrypt) => {
                encrypting(EncryptionAlgorithm::from_name(text("EncryptionAlgorithm")?)?)
            }
            ApiAction::Kms(Operation::ReEncrypt) => {
                let algorithm = text("DestinationEncryptionAlgorithm").and_then(EncryptionAlgorithm::from_name);
                let context = json::find(members, "DestinationEncryptionContext").and_then(string_map);
                Self {
                    context: Some(context.unwrap_or_default()),
                    ..encrypting(algorithm.unwrap_or(EncryptionAlgorithm::SymmetricDefault))
                }
            }
            ApiAction::Kms(Operation::Sign) => Self {
                message_type: Some(text("MessageType").and_then(MessageType::from_name).unwrap_or(MessageType::Raw)),
                ..with_algorithm("SigningAlgorithm", SigningAlgorithm::from_name(text("SigningAlgorithm")?)?.name())
            },
            ApiAction::Kms(Operation::GenerateMac) => {
                with_algorithm("MacAlgorithm", MacAlgorithm::from_name(text("MacAlgorithm")?)?.name())
            }
            _ => return None,
        }))
    }

    /// Returns the memory that the parameters take, in bytes.
    pub(super) fn size(&self) -> usize {
        let pairs = self.context.iter().flatten();
        size_of::<Self>() + pairs.map(|(name, value)| 2 * size_of::<String>() + name.len() + value.len()).sum::<usize>()
    }

    pub(super) fn members(&self) -> Map<String, Value> {
        let (member, algorithm) = self.algorithm;
        let mut members = Map::from_iter([(member.to_owned(), json!(algorithm))]);
        members.extend(self.message_type.map(|message_type| ("MessageType".to_owned(), json!(message_type.name()))));
        members.extend(self.context.as_ref().map(|context| ("EncryptionContext".to_owned(), json!(context))));
        members
    }
}
