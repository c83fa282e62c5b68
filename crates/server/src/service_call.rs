//! Makes a request come through an AWS service, or from one, so that tests can check the policies that such calls meet.
//!
//! Nothing verifies these claims. An endpoint must accept them only if it accepts any credentials anyway.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use hyper::HeaderMap;
use hyper::header::HeaderName;
use keyrum_authz::is_service_name;
use keyrum_state::{Caller, CallerDetails, SOURCE_ACCOUNT};
use keyrum_types::{AccountId, ArnParts, Region};

use crate::ApiError;

static VIA_HEADER: HeaderName = HeaderName::from_static("x-keyrum-via-service");
static PRINCIPAL_HEADER: HeaderName = HeaderName::from_static("x-keyrum-service-principal");
static SOURCE_ARN_HEADER: HeaderName = HeaderName::from_static("x-keyrum-source-arn");

/// The condition key for the resource on whose behalf a service calls.
pub(crate) const SOURCE_ARN: &str = "aws:sourcearn";

/// The value of `aws:SourceIp` for a call that a service makes. Any address of AWS's own network would do.
const AWS_ADDRESS: Ipv4Addr = Ipv4Addr::new(72, 21, 192, 1);

const SERVICE_BYTES_MAX: usize = 128;
const ARN_BYTES_MAX: usize = 2_048;

/// How AWS services are involved in a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ServiceCall<'a> {
    /// The service that makes the request on the caller's behalf, such as `s3`.
    pub via: Option<&'a str>,
    /// The service that is the caller, such as `sns.amazonaws.com`.
    pub principal: Option<&'a str>,
    /// The resource for which the service makes the request.
    pub source_arn: Option<&'a str>,
}

impl<'a> ServiceCall<'a> {
    /// Returns what a request's headers claim, or `None` if it is a direct call.
    pub fn from_headers(headers: &'a HeaderMap) -> Option<Self> {
        // A value that is not text is as invalid as an empty one.
        let value = |name: &HeaderName| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        let call = Self {
            via: value(&VIA_HEADER),
            principal: value(&PRINCIPAL_HEADER),
            source_arn: value(&SOURCE_ARN_HEADER),
        };
        (call != Self::default()).then_some(call)
    }

    /// Returns the caller that KMS sees if `caller` makes this call. A service looks up key IDs and aliases in the account
    /// of `caller`.
    pub fn apply_to(self, mut caller: Caller, region: &Region) -> Result<Caller, String> {
        if let Some(name) = self.principal {
            if name.len() > SERVICE_BYTES_MAX || !is_service_name(name) {
                return Err(
                    "The service principal (x-keyrum-service-principal) must be a name such as sns.amazonaws.com."
                        .to_owned(),
                );
            }
            // The service has neither the credentials nor the session of the client that imitates it.
            let details = CallerDetails {
                access_key: String::new(),
                unique_id: String::new(),
                session_policies: Vec::new(),
                ..caller.details
            };
            caller = Caller { arn: name.to_owned(), conditions: BTreeMap::new(), details, ..caller };
        }

        if let Some(name) = self.via {
            let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
            if !(1..=SERVICE_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
                return Err("The service to call through (x-keyrum-via-service) must be a name such as s3.".to_owned());
            }
            caller.call_through(format!("{name}.{region}.amazonaws.com"));
        }

        let has_service = self.via.or(self.principal).is_some();
        if has_service {
            caller.details.source_ip = Some(AWS_ADDRESS.into());
            caller.details.secure = true;
        }

        if let Some(arn) = self.source_arn {
            if !has_service {
                return Err("A source ARN (x-keyrum-source-arn) needs a service that makes the call. Name one as the \
                            caller, or as the service to call through."
                    .to_owned());
            }
            // The ARN of a bucket has no account.
            let account = source_account(arn)?.unwrap_or(caller.account);
            caller.conditions.insert(SOURCE_ACCOUNT.to_owned(), vec![account.to_string()]);
            caller.conditions.insert(SOURCE_ARN.to_owned(), vec![arn.to_owned()]);
        }
        Ok(caller)
    }
}

/// Returns the error of an endpoint that requires declared credentials.
pub fn not_allowed() -> ApiError {
    ApiError::validation(
        "This endpoint requires declared credentials, so no request can act as an AWS service or come through one. Omit \
         the headers x-keyrum-via-service, x-keyrum-service-principal and x-keyrum-source-arn, and use AssumeRole for a \
         session, or run the test against `keyrum dev`.",
    )
}

/// Validates a source ARN, and returns its account if it has one.
pub(crate) fn source_account(arn: &str) -> Result<Option<AccountId>, String> {
    let account = match ArnParts::parse(arn) {
        Some(ArnParts { partition, service, account, resource, .. })
            if arn.len() <= ARN_BYTES_MAX && ![partition, service, resource].contains(&"") =>
        {
            Some(account).filter(|id| !id.is_empty()).map(str::parse).transpose().ok()
        }
        _ => None,
    };
    account.ok_or_else(|| {
        "The source ARN (x-keyrum-source-arn) must be an ARN such as arn:aws:sns:us-east-1:111122223333:alarms."
            .to_owned()
    })
}
