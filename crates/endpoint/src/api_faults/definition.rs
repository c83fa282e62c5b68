//! Describes and validates API faults: which requests a fault matches, and what it does to them.
//!
//! A fault can inject only an error that AWS can return for the operation.

use std::collections::BTreeSet;
use std::str::FromStr;

use keyrum_server::ApiError;
use keyrum_server::http::Breakage;
use keyrum_server::protocol::model::{Model, OperationModel};
use keyrum_types::{Arn, KeyId, PrincipalName, Region, similar_names};
use serde::{Deserialize, Serialize};

use super::{ApiOperation, InjectedError, KeyAndCallerNames, messages};

/// The maximum delay, in milliseconds. It far exceeds any client's timeout.
const SLOW_MS_MAX: u64 = 300_000;
const INVALID_DELAY: &str = "the response delay must be above 0 and at most 5 minutes";

/// What a fault does to a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ApiFaultEffect {
    /// Returns the API error with this name.
    Error(String),
    /// Withholds the response while the fault is active. The connection stays open.
    Silence,
    /// Delays the normal response by this many milliseconds.
    SlowMs(u64),
    /// Resets the connection.
    Reset,
    /// Sends half of the real response, and then closes the connection. The request is always executed.
    Truncate,
}

impl FromStr for ApiFaultEffect {
    type Err = InvalidApiFault;

    fn from_str(text: &str) -> Result<Self, InvalidApiFault> {
        match text.split_once('=') {
            Some(("slow", delay)) => {
                let delay =
                    humantime::parse_duration(delay).or_else(|error| invalid(format!("invalid duration: {error}")))?;
                match u64::try_from(delay.as_millis()) {
                    Ok(ms @ 1..=SLOW_MS_MAX) => Ok(Self::SlowMs(ms)),
                    _ => invalid(INVALID_DELAY),
                }
            }
            None if text == "reset" => Ok(Self::Reset),
            None if text == "truncate" => Ok(Self::Truncate),
            None if text == "silence" => Ok(Self::Silence),
            None if text.ends_with("Exception") || text.starts_with(char::is_uppercase) => {
                Ok(Self::Error(text.to_owned()))
            }
            _ => invalid(
                "expected an error name (such as ThrottlingException), silence, reset, truncate, or slow=DURATION \
                 (such as slow=300ms)",
            ),
        }
    }
}

/// An API fault: an effect, and the filters that select the requests that it applies to.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApiFault {
    /// The fault's effect.
    pub answer: ApiFaultEffect,
    /// Whether the fault acts after the request is executed. Otherwise it acts before.
    #[serde(default)]
    pub after_change: bool,
    /// The operations to match, by name or as `*`, `kms:*`, `sts:*`, `iam:*` or `tagging:*`. If empty, the fault
    /// matches every KMS operation that can have this effect.
    #[serde(default)]
    pub operations: Vec<String>,
    /// The Region to match. `None` matches all Regions.
    #[serde(default)]
    pub region: Option<Region>,
    /// The key to match: its id, ARN, alias or alias ARN.
    #[serde(default)]
    pub key: Option<String>,
    /// The caller to match: a [`PrincipalName`] or an access key ID.
    #[serde(default)]
    pub caller: Option<String>,
    /// The fraction of matching requests to affect, above 0 and at most 1.
    #[serde(default = "all_requests")]
    pub share: f64,
    /// The seed that determines which requests are in that fraction.
    #[serde(default)]
    pub seed: u64,
    /// Whether the fault also fails the forwarded requests that are signed for its Region. Only an outage sets this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_services: bool,
}

fn all_requests() -> f64 {
    1.0
}

/// A request to inject an API fault.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ApiFaultInjection {
    /// The number to give the fault. If an active fault has the same or a greater number, the next free one is used.
    pub number: u64,
    /// The fault to inject.
    pub fault: ApiFault,
    /// The maximum number of requests to affect. `None` means no limit.
    #[serde(default)]
    pub times: Option<u64>,
    /// If set, the fault is cleared automatically after this many milliseconds.
    #[serde(default)]
    pub for_ms: Option<u64>,
}

/// The status of an active API fault.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ActiveApiFault {
    /// The number that identifies the fault.
    pub number: u64,
    /// The fault's effect and filters.
    pub fault: ApiFault,
    /// How long the fault has been active, in milliseconds.
    pub since_ms: u64,
    /// The time until the fault is cleared automatically, in milliseconds.
    pub left_ms: Option<u64>,
    /// How many more requests the fault may affect. `None` means no limit.
    pub times_left: Option<u64>,
    /// The number of requests that matched the fault's filters.
    pub met: u64,
    /// The number of matching requests that the fault affected.
    pub answered: u64,
    /// Whether the endpoint forwards other services.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_upstream: bool,
}

/// Why an API fault cannot be injected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidApiFault(pub(super) String);

fn invalid<T>(message: impl Into<String>) -> Result<T, InvalidApiFault> {
    Err(InvalidApiFault(message.into()))
}

/// Returns the KMS operation of this name, or an error that suggests similar ones.
pub fn operation_named(name: &str) -> Result<&'static OperationModel, InvalidApiFault> {
    let model = Model::get();
    model.operation(name).ok_or_else(|| {
        let hint = suggestion(name, model.operations().iter().map(|known| known.name));
        InvalidApiFault(format!("KMS has no operation {name:?}{hint}"))
    })
}

/// Returns the operations of any service that a name or a pattern such as `sts:*` selects, or an error that suggests
/// similar names.
pub fn operations_selected_by(selector: &str) -> Result<Vec<&'static ApiOperation>, InvalidApiFault> {
    let all = ApiOperation::all().iter();
    let selected: Vec<_> = all.clone().filter(|operation| operation.is_selected_by(selector)).collect();
    if selected.is_empty() {
        let hint = suggestion(selector, all.map(|known| known.name));
        return invalid(format!(
            "KMS has no operation {selector:?}, and neither has STS, IAM or the tagging API{hint}"
        ));
    }
    Ok(selected)
}

impl ApiFaultInjection {
    /// Returns the operations that the fault applies to, or why it is invalid.
    pub fn check(&self) -> Result<Vec<&'static str>, InvalidApiFault> {
        match self.times {
            Some(0) => invalid("a fault must apply to at least one request"),
            _ => self.fault.check(),
        }
    }
}

impl ApiFault {
    /// Returns a fault for every request to a Region, or to all Regions.
    pub fn for_region(effect: ApiFaultEffect, region: Option<Region>) -> Self {
        Self {
            answer: effect,
            after_change: false,
            operations: Vec::new(),
            region,
            key: None,
            caller: None,
            share: 1.0,
            seed: 0,
            all_services: false,
        }
    }

    /// Returns the operations that the fault applies to, or why the fault is invalid.
    pub fn check(&self) -> Result<Vec<&'static str>, InvalidApiFault> {
        if !(self.share > 0.0 && self.share <= 1.0) {
            return invalid("the fraction of requests that a fault affects must be above 0 and at most 1");
        }
        if let ApiFaultEffect::SlowMs(by_ms) = self.answer
            && !(1..=SLOW_MS_MAX).contains(&by_ms)
        {
            return invalid(INVALID_DELAY);
        }
        if let Some(key) = &self.key
            && !is_key_identifier(key)
        {
            return invalid(format!(
                "{key:?} is not a key identifier: use a key id, a key ARN, or an alias such as alias/app"
            ));
        }

        let mut operations = Vec::new();
        for selector in &self.operations {
            operations.extend(operations_selected_by(selector)?);
        }
        if self.operations.is_empty() {
            operations = operations_selected_by("kms:*")?;
        }
        if let ApiFaultEffect::Error(error) = &self.answer {
            operations = self.operations_returning(error, operations)?;
        }
        if self.key.is_some() && operations.iter().all(|operation| operation.service != "kms") {
            return invalid("only KMS requests are matched by their key; omit the key");
        }

        Ok(operations.into_iter().map(|known| known.name).collect())
    }

    /// Returns those of `operations` that can return `error`. Fails if the fault names an operation that cannot, or a
    /// service in which none can.
    fn operations_returning(
        &self,
        error: &str,
        operations: Vec<&'static ApiOperation>,
    ) -> Result<Vec<&'static ApiOperation>, InvalidApiFault> {
        let names_of = |operation: &'static ApiOperation| operation.errors.iter().map(|(name, _)| *name);
        let known =
            ApiOperation::all().iter().filter(|operation| operation.service == "kms" || !self.operations.is_empty());
        let Some((_, status)) = known.clone().find_map(|operation| operation.error(error)) else {
            let hint = suggestion(error, known.flat_map(names_of));
            return invalid(format!(
                "KMS has no error {error:?}{hint} (for an error of another service, name its operations)"
            ));
        };

        // Only a server error leaves open whether the request took effect.
        if self.after_change && status < 500 {
            return invalid(format!(
                "{error} means that the request had no effect, so it cannot be returned after the write is applied; \
                 use KMSInternalException instead"
            ));
        }

        for selector in &self.operations {
            let selected = operations.iter().copied().filter(|operation| operation.is_selected_by(selector));
            let errors: BTreeSet<_> = selected.flat_map(names_of).collect();
            if !errors.contains(error) {
                let errors = Vec::from_iter(errors).join(", ");
                return invalid(format!("{selector} never returns {error}; it can return {errors}"));
            }
        }
        Ok(operations.into_iter().filter(|operation| operation.error(error).is_some()).collect())
    }

    /// Returns whether the fault acts after the request was executed.
    pub fn acts_after_execution(&self) -> bool {
        self.after_change || self.answer == ApiFaultEffect::Truncate
    }

    /// Returns whether the fault needs the names of a request's key and caller, for its filters or for its error
    /// message.
    pub(super) fn needs_names(&self) -> bool {
        let in_message = matches!(&self.answer, ApiFaultEffect::Error(name) if messages::needs_names(name));
        self.key.is_some() || self.caller.is_some() || in_message
    }

    /// Returns whether a request's key and caller match the fault's filters.
    pub(super) fn matches_names(&self, names: &KeyAndCallerNames) -> bool {
        let is_allowed_by = |filter: &Option<String>, names: &[String]| {
            let filter = filter.as_ref();
            filter.is_none_or(|filter| names.contains(filter))
        };
        let selects_caller = |filter: &String| {
            let name = filter.parse::<PrincipalName>().ok();
            name.zip(names.callers.first()).is_some_and(|(name, arn)| name.matches(arn))
        };
        is_allowed_by(&self.key, &names.keys)
            && (is_allowed_by(&self.caller, &names.callers) || self.caller.as_ref().is_some_and(selects_caller))
    }
}

impl ApiFaultEffect {
    /// Returns the error to inject into a request, which may already have been `executed`. Returns `None` for an effect
    /// that only delays or withholds the response.
    pub fn injected_error(&self, fault_number: u64, operation: &str, executed: bool) -> Option<InjectedError> {
        self.injected_error_with_names(fault_number, operation, executed, &KeyAndCallerNames::default())
    }

    /// Like [`Self::injected_error`], but puts the names of the request's key and caller into the message.
    pub(super) fn injected_error_with_names(
        &self,
        fault_number: u64,
        operation: &str,
        executed: bool,
        names: &KeyAndCallerNames,
    ) -> Option<InjectedError> {
        let (code, status, breakage) = match self {
            Self::Silence | Self::SlowMs(_) => return None,
            // No client receives these two codes. They name the fault in metrics and in the list of calls.
            Self::Reset => (super::CONNECTION_RESET, 500, Some(Breakage::Reset)),
            Self::Truncate => ("TruncatedResponse", 500, Some(Breakage::Truncate)),
            Self::Error(name) => {
                let (code, status) = ApiOperation::named(operation)?.error(name)?;
                (code, status, None)
            }
        };

        let error = ApiError {
            status,
            outcome_unknown: executed,
            may_be_stale: false,
            ..ApiError::client(code, messages::message(code, operation, names))
        };
        Some(InjectedError { number: fault_number, error, breakage })
    }
}

fn is_key_identifier(text: &str) -> bool {
    text.strip_prefix("alias/").is_some_and(|name| !name.is_empty())
        || text.parse::<KeyId>().is_ok()
        || Arn::parse(text).is_some()
}

/// Returns a hint to append to the error for an unknown name. The hint suggests similar known names, if there are any.
fn suggestion<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> String {
    let known = similar_names(name, known);
    if known.is_empty() {
        "; the AWS KMS API Reference lists them".to_owned()
    } else {
        format!("; did you mean {}?", known.join(" or "))
    }
}
