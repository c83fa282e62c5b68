//! Carries a node's decision to another process, in a response header.
//!
//! Only a node of a test cluster sends the header, and only if one of these has asked for it:
//!
//! - The cluster's own proxy, which authenticates as such. It removes the header before it responds.
//! - A client that sends [`ASKS_DECISION_HEADER`], as the lab does, if the cluster accepts any credentials. Such a
//!   client could act as any account's root user anyway.
//!
//! A successful direct call has a short form: `MODE ACCOUNT KEY-ARN PRINCIPAL`, where the mode and the key may be `-`.
//! All other calls have a [`CallDecision`] in JSON. Neither form is a public interface, but a proxy and its nodes can
//! have different versions during an upgrade.

use std::sync::Arc;

use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use keyrum_consensus::ReadMode;
use keyrum_types::{Region, key_arn};

use super::{CallDecision, CallFacts};

/// The response header with the decision.
pub static DECISION_HEADER: HeaderName = HeaderName::from_static("x-keyrum-decision");

/// The request header that asks for the decision. Its value is a [`Detail`].
pub static ASKS_DECISION_HEADER: HeaderName = HeaderName::from_static("x-keyrum-asks-decision");

const NONE: &str = "-";

/// How much of the decision is wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// Everything but the denial. Explaining that can delay the response, which would distort the lab's measurements.
    Brief,
    /// The whole decision.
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
    /// Returns the value of [`DECISION_HEADER`] for a call in this Region.
    pub fn encode(&self, region: &Region) -> HeaderValue {
        if let Some(short) = self.short_form(region) {
            return short;
        }
        let decision = CallDecision { failure: self.rare().failure.clone(), ..self.to_decision(region) };
        let text = serde_json::to_string(&decision).expect("a decision always serializes to JSON");
        // Only the conversion from bytes accepts characters outside ASCII.
        let bytes = text.replace('\x7f', "\\u007f").into_bytes();
        HeaderValue::try_from(bytes).expect("JSON escapes all other control characters")
    }

    fn short_form(&self, region: &Region) -> Option<HeaderValue> {
        if self.rare.is_some() || self.is_lagging() || self.material_version.is_some() {
            return None;
        }
        let key = self.key.map(|key| key_arn(region, key.account, key.id));
        let words = [
            self.read_mode().map_or(NONE, ReadMode::name).as_bytes(),
            &self.account.digits(),
            key.as_deref().unwrap_or(NONE).as_bytes(),
            self.principal.as_bytes(),
        ];
        HeaderValue::try_from(words.join(&b' ')).ok()
    }

    /// Returns the facts in the headers of another process's response.
    pub fn in_headers(headers: &HeaderMap) -> Option<Arc<Self>> {
        let decision = CallDecision::decode(headers.get(&DECISION_HEADER)?.as_bytes())?;
        Self::from_decision(decision).map(Arc::new)
    }
}

impl CallDecision {
    /// Parses a value of [`DECISION_HEADER`].
    fn decode(value: &[u8]) -> Option<Self> {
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

    /// Removes the decision from a response's headers, and returns it.
    pub fn take_from(headers: &mut HeaderMap) -> Option<Self> {
        Self::decode(headers.remove(&DECISION_HEADER)?.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use keyrum_service::UsedView;
    use keyrum_state::KeyRef;

    use super::*;
    use crate::decision::{Denial, RareFacts};

    const KEY_ARN: &str = "arn:aws-cn:kms:cn-north-1:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ab";

    fn plain() -> CallFacts {
        let account = "111122223333".parse().unwrap();
        let id = "1234abcd-12ab-34cd-56ef-1234567890ab".parse().unwrap();
        CallFacts {
            principal: "arn:aws-cn:iam::111122223333:root".to_owned(),
            account,
            key: Some(KeyRef { account, id }),
            view: Some(UsedView::Read(ReadMode::Lease)),
            material_version: None,
            rare: None,
        }
    }

    fn encoded(facts: &CallFacts) -> HeaderValue {
        facts.encode(&"cn-north-1".parse().unwrap())
    }

    /// Catches a fact that a form loses, and a name that cannot be put into a header.
    #[test]
    fn both_forms_round_trip() {
        let name = || Some("x".to_owned());
        let with = |rare| CallFacts { rare: Some(Box::new(rare)), ..plain() };
        for facts in [
            plain(),
            CallFacts { key: None, view: None, ..plain() },
            CallFacts { view: Some(UsedView::Lag), ..plain() },
            CallFacts { material_version: Some(2), ..plain() },
            CallFacts { principal: "user/a \u{e9}".to_owned(), ..plain() },
            CallFacts { principal: "user/\r\n\x7f".to_owned(), ..plain() },
            with(RareFacts { undeclared_role: name(), has_session_policy: true, ..RareFacts::default() }),
            with(RareFacts { via_service: name(), source_arn: name(), ..RareFacts::default() }),
            with(RareFacts { destination_key: plain().key, role_from_url: true, ..RareFacts::default() }),
            with(RareFacts { denial: Some(Denial::default()), ..RareFacts::default() }),
        ] {
            let headers = HeaderMap::from_iter([(DECISION_HEADER.clone(), encoded(&facts))]);
            assert_eq!(CallFacts::in_headers(&headers).as_deref(), Some(&facts));
        }
    }

    /// Catches a short form that the proxy of an earlier release could not read.
    #[test]
    fn the_short_form_is_the_released_one() {
        let expected = format!("lease 111122223333 {KEY_ARN} arn:aws-cn:iam::111122223333:root");
        assert_eq!(encoded(&plain()).to_str().unwrap(), expected);
    }
}
