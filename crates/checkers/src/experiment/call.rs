//! A client's request to the KMS API, and the outcome that the client saw.

use std::borrow::Cow;
use std::fmt;

use keyrum_types::{NodeId, Operation};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::cause::Cause;

/// The account of callers whose access key does not select another one.
pub const DEFAULT_ACCOUNT: &str = "000000000000";

/// Returns whether a KMS operation changes state.
pub fn is_write(operation: &str) -> bool {
    Operation::from_name(operation).is_some_and(|operation| !operation.is_read_only())
}

/// One request to the KMS API and its outcome.
///
/// A call contains no secrets. Each field that holds plaintext, key material or a token is replaced by a fingerprint,
/// which is an HMAC under a key of the run. Equal values have equal fingerprints.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Call {
    /// The client's index in [`Experiment::clients`](super::Experiment::clients).
    pub client: usize,
    /// When the client sent the request.
    pub start_us: u64,
    /// When the client learned the outcome or gave up, or `None` if the run ended first.
    pub end_us: Option<u64>,
    /// The Region that the request was sent to.
    pub region: String,
    /// The node that the request was sent to, if the client chose one.
    pub node: Option<NodeId>,
    /// The operation's name, such as `CreateKey`.
    pub operation: String,
    /// The caller's account, or `None` for [`DEFAULT_ACCOUNT`].
    #[serde(default)]
    pub caller: Option<String>,
    /// The role that a script's client assumed in that account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// The read mode (`linearizable`, `lease`, `local` or `eventual`) that the call is held to, or `None` for the node's
    /// default. It is the mode that one of the lab's clients asked for, and otherwise the one that the node reported.
    pub reads: Option<Cow<'static, str>>,
    /// The request's parameters.
    pub input: Value,
    /// The outcome, as the client saw it.
    pub outcome: Outcome,
    /// Whether the call repeats an earlier one after a transient error. For a built-in client, that is its previous call,
    /// which went to another Region if this one is a fallback.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_retry: bool,
    /// The fingerprint of the ID that an application's SDK gave to this call and to its other attempts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub invocation: Option<String>,
    /// What the node reported about the call. `None` if no node responded, and in histories from before version 1.5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decision: Option<Box<NodeDecision>>,
}

impl Call {
    /// Returns the call's operation, or `None` if a program called one that the KMS API does not have.
    pub fn kms_operation(&self) -> Option<Operation> {
        Operation::from_name(&self.operation)
    }

    /// Returns whether this is a call of `operation`.
    pub fn is(&self, operation: Operation) -> bool {
        self.operation == operation.name()
    }

    /// Returns whether the client had the outcome, or had given up, before a time. A call that the run's end interrupted
    /// has not ended before any time.
    pub(crate) fn ended_before(&self, at_us: u64) -> bool {
        self.end_us.is_some_and(|end_us| end_us < at_us)
    }

    /// Returns when the client learned that KMS had executed or rejected the call, if it ever did.
    pub(crate) fn definite_end_us(&self) -> Option<u64> {
        if self.outcome.is_definite() { self.end_us } else { None }
    }

    /// Returns the latest time at which the call can have taken effect. Without a definite outcome, that is `u64::MAX`.
    pub(crate) fn latest_effect_us(&self) -> u64 {
        self.definite_end_us().unwrap_or(u64::MAX)
    }

    /// Returns the AWS service that was the caller, if one was.
    pub fn service_principal(&self) -> Option<&str> {
        let principal = &self.decision.as_ref()?.principal;
        (!principal.starts_with("arn:")).then_some(principal)
    }

    /// Returns the caller's account.
    pub fn account(&self) -> &str {
        self.caller.as_deref().unwrap_or(DEFAULT_ACCOUNT)
    }
}

/// The caller, key and view that a node used for a call. It says nothing about policies, which the checkers evaluate
/// themselves.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeDecision {
    /// The caller's ARN, or a service principal such as `sns.amazonaws.com`.
    pub principal: String,
    /// The value of `kms:ViaService`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub via_service: Option<String>,
    /// The key behind the request's ID, alias or ciphertext. For ReEncrypt, the source key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_arn: Option<String>,
    /// The mode of the read that decided the call. A write that goes through the log is `linearizable`.
    pub read_mode: Option<Cow<'static, str>>,
    /// Whether that read saw the old state of a `lag` fault.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lag: bool,
}

/// The outcome of a call, as its client saw it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    /// The call succeeded with this response.
    Done(Value),
    /// KMS rejected the call with a client error. The call had no effect and never will.
    Refused {
        /// The error code, such as `NotFoundException`.
        error: String,
        /// The error message.
        message: String,
    },
    /// The call failed for the given reason, typically because it reached no node that could execute it. The call had
    /// no effect and never will.
    NotDone(Cause),
    /// The outcome is unknown, for the given reason. The call may have been applied, may be applied later, or may never
    /// be applied.
    Unknown(Cause),
}

impl Outcome {
    /// Returns whether KMS executed or rejected the call.
    pub fn is_definite(&self) -> bool {
        matches!(self, Self::Done(_) | Self::Refused { .. })
    }

    /// Returns whether the call was executed, or may still be.
    pub fn may_be_applied(&self) -> bool {
        matches!(self, Self::Done(_) | Self::Unknown(_))
    }

    /// Returns the response of a successful call.
    pub fn response(&self) -> Option<&Value> {
        match self {
            Self::Done(response) => Some(response),
            _ => None,
        }
    }

    /// Returns the name of the error that the client received, if it received one.
    pub fn error(&self) -> Option<&str> {
        match self {
            Self::Done(_) => None,
            Self::Refused { error, .. } => Some(error),
            Self::NotDone(cause) | Self::Unknown(cause) => cause.error(),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done(_) => f.write_str("succeeded"),
            Self::Refused { error, message } => write!(f, "rejected with {error}: {message}"),
            Self::NotDone(reason) => write!(f, "not executed: {reason}"),
            Self::Unknown(reason) => write!(f, "outcome unknown: {reason}"),
        }
    }
}
