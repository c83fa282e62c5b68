//! Carries a [`CallDecision`] from the node to the component that logs the call, in a response header.
//!
//! Only a node of a test cluster sends the header, and only if one of these has asked for it:
//!
//! - The cluster's own endpoint, which authenticates as a proxy. It removes the header before it responds.
//! - A client that sends [`ASKS_DECISION_HEADER`], as the lab does, if the cluster accepts any credentials. Such a
//!   client could act as any account's root user anyway.
//!
//! Every call of a test pays for the header, so a successful direct call has a short form, which is decoded only when
//! somebody lists the calls: `MODE ACCOUNT KEY-ARN PRINCIPAL`, where the mode and the key may be `-`. All other calls
//! have JSON. Neither form is a public interface.

use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use keyrum_authz::VIA_SERVICE;
use keyrum_consensus::ReadMode;
use keyrum_state::Caller;
use keyrum_types::{Region, key_arn};
use serde_json::json;

use super::{CallDecision, CallFacts, Denial, FailureContext};
use crate::service_call::SOURCE_ARN;

/// The response header with the record.
pub static DECISION_HEADER: HeaderName = HeaderName::from_static("x-keyrum-decision");

/// The request header that asks for the record. Its value is a [`Detail`].
pub static ASKS_DECISION_HEADER: HeaderName = HeaderName::from_static("x-keyrum-asks-decision");

const NONE: &str = "-";

/// How much of the record is wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// Everything but the denial. Explaining that can delay the response, which would distort the lab's measurements.
    Brief,
    /// The whole record.
    Full,
}

impl Detail {
    /// Returns the value of [`ASKS_DECISION_HEADER`] for this detail.
    pub fn header_value(self) -> HeaderValue {
        HeaderValue::from_static(match self {
            Self::Brief => "brief",
            Self::Full => "full",
        })
    }

    /// Returns the detail that a request's headers ask for.
    pub fn asked_in(headers: &HeaderMap) -> Option<Self> {
        let value = headers.get(&ASKS_DECISION_HEADER)?;
        [Self::Brief, Self::Full].into_iter().find(|detail| detail.header_value() == value)
    }
}

impl CallFacts {
    /// Returns the value of [`DECISION_HEADER`].
    pub fn encode(
        &self,
        region: &Region,
        caller: &Caller,
        denial: Option<Denial>,
        failure: Option<Box<FailureContext>>,
    ) -> HeaderValue {
        if denial.is_none()
            && failure.is_none()
            && let Some(short) = self.short_form(region, caller)
        {
            return short;
        }
        let text = json!(CallDecision { failure, ..self.decision(region, caller, denial) }).to_string();
        // Only the conversion from bytes accepts characters outside ASCII.
        let bytes = text.replace('\x7f', "\\u007f").into_bytes();
        HeaderValue::try_from(bytes).expect("JSON escapes all other control characters")
    }

    fn short_form(&self, region: &Region, caller: &Caller) -> Option<HeaderValue> {
        let has = |key| caller.conditions.contains_key(key);
        if self.is_lagging()
            || self.role_from_url
            || self.transient_key.is_some()
            || self.material_version.is_some()
            || self.destination_key.is_some()
            || caller.undeclared_role().is_some()
            || !caller.details.session_policies.is_empty()
            || has(VIA_SERVICE)
            || has(SOURCE_ARN)
        {
            return None;
        }
        let key = self.key.map(|key| key_arn(region, key.account, key.id));
        let words = [
            self.read_mode().map_or(NONE, ReadMode::name).as_bytes(),
            &caller.account.digits(),
            key.as_deref().unwrap_or(NONE).as_bytes(),
            caller.arn.as_bytes(),
        ];
        HeaderValue::try_from(words.join(&b' ')).ok()
    }
}

impl CallDecision {
    /// Parses a value of [`DECISION_HEADER`].
    pub fn decode(value: &[u8]) -> Option<Self> {
        if value.starts_with(b"{") {
            return serde_json::from_slice(value).ok();
        }
        let mut words = str::from_utf8(value).ok()?.splitn(4, ' ');
        let (mode, account, key) = (words.next()?, words.next()?, words.next()?);
        Some(Self {
            principal: words.next()?.to_owned(),
            account: account.to_owned(),
            key_arn: (key != NONE).then(|| key.to_owned()),
            read_mode: ReadMode::ALL.into_iter().find(|known| known.name() == mode),
            ..Self::default()
        })
    }

    /// Removes the record from a response's headers, and returns it.
    pub fn take_from(headers: &mut HeaderMap) -> Option<Self> {
        Self::decode(headers.remove(&DECISION_HEADER)?.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use keyrum_service::UsedView;
    use keyrum_state::{KeyRef, UNDECLARED_ROLE};

    use super::*;

    /// Catches a fact that the short form loses, and a name that cannot be put into a header.
    #[test]
    fn both_forms_round_trip() {
        let (region, account) = ("cn-north-1".parse().unwrap(), "111122223333".parse().unwrap());
        let id = "1234abcd-12ab-34cd-56ef-1234567890ab".parse().unwrap();
        let (key, root) = (Some(KeyRef { account, id }), Caller::root(&region, account));
        let mut callers = vec![root; 6];
        for (caller, name) in callers.iter_mut().zip([VIA_SERVICE, SOURCE_ARN, UNDECLARED_ROLE]) {
            caller.conditions.insert(name.to_owned(), vec!["x".to_owned()]);
        }
        callers[3].arn += "/a \u{e9}";
        callers[4].arn += "\r\n\x7f";
        for caller in &callers {
            for (key, destination_key, view, role_from_url) in [
                (None, None, None, false),
                (None, None, None, true),
                (key, None, Some(UsedView::Read(ReadMode::Lease)), false),
                (key, None, Some(UsedView::Lag), false),
                (key, key, None, false),
            ] {
                let facts = CallFacts { key, destination_key, view, role_from_url, ..CallFacts::default() };
                let decoded = CallDecision::decode(facts.encode(&region, caller, None, None).as_bytes());
                assert_eq!(decoded, Some(facts.decision(&region, caller, None)));
            }
        }
    }
}
