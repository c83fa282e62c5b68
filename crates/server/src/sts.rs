//! The STS actions that KMS clients need, in the AWS Query protocol. A request is a form, and a response is XML or
//! JSON.
//!
//! Source: AWS STS API Reference (version 2011-06-15), GetCallerIdentity, AssumeRole, AssumeRoleWithWebIdentity,
//! GetSessionToken and "Common errors".

use std::borrow::Cow;

use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use hyper::http::request::Parts;
use keyrum_service::{
    Applicant, AssumeRoleInput, AssumeRoleOutput, GetSessionTokenInput, StsError, TemporaryCredentials,
};

mod action;
mod web_identity;

use crate::http::RequestUid;
use crate::protocol::error::ApiError;
use crate::protocol::json::ObjectWriter;
use crate::protocol::query::{self, Form, MemberValue, form, formatted_response, parse_list, parse_tags, request_id};
use crate::service_call;
use crate::sigv4::{AcceptedCredentials, iso_date};

pub use crate::protocol::query::{Format, escape, percent_encode};
pub use action::StsAction;
pub use web_identity::WebIdentity;

/// The only version of the STS API.
const API_VERSION: &str = "2011-06-15";
const NAMESPACE: &str = "https://sts.amazonaws.com/doc/2011-06-15/";
/// The error name for an unknown action.
pub const INVALID_ACTION: &str = "InvalidAction";

/// The name of [`StsAction::KeyrumCreateSession`].
pub const CREATE_SESSION: &str = StsAction::KeyrumCreateSession.name();

/// The result of GetCallerIdentity.
pub struct CallerIdentity {
    /// The caller's account ID.
    pub account: String,
    /// The caller's ARN.
    pub arn: String,
    /// The caller's unique ID.
    pub user_id: String,
}

/// A parsed STS request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Returns the caller's identity.
    GetCallerIdentity,
    /// Starts a session of a role.
    AssumeRole(AssumeRoleInput),
    /// Starts a session of a role for the holder of a web identity token.
    AssumeRoleWithWebIdentity(AssumeRoleInput, WebIdentity),
    /// Starts a session of the caller.
    GetSessionToken(GetSessionTokenInput),
}

impl Request {
    /// Returns the name under which metrics and audit records list the request.
    pub fn name(&self) -> &'static str {
        let action = match self {
            Self::GetCallerIdentity => StsAction::GetCallerIdentity,
            Self::AssumeRole(_) => StsAction::AssumeRole,
            Self::AssumeRoleWithWebIdentity(..) => StsAction::AssumeRoleWithWebIdentity,
            Self::GetSessionToken(_) => StsAction::GetSessionToken,
        };
        action.name()
    }

    /// Returns the parameters of the role session that the request starts, if it starts one.
    pub fn role_session(&mut self) -> Option<&mut AssumeRoleInput> {
        match self {
            Self::AssumeRole(input) | Self::AssumeRoleWithWebIdentity(input, _) => Some(input),
            Self::GetCallerIdentity | Self::GetSessionToken(_) => None,
        }
    }

    /// Returns the action without the claims that nothing verifies, unless the endpoint accepts any caller anyway.
    pub fn limited_to(mut self, accepted: AcceptedCredentials) -> Result<Self, ApiError> {
        let Some(input) = self.role_session() else {
            return Ok(self);
        };
        match (accepted, &mut input.applicant) {
            (AcceptedCredentials::Any, _) | (_, Applicant::Caller) => {}
            (AcceptedCredentials::Declared, Applicant::WebIdentity(claims)) => {
                *claims = Err(StsError::NoIdentityProvider)
            }
            (AcceptedCredentials::Declared, Applicant::TrustedService(_)) => {
                return Err(service_call::not_allowed());
            }
        }
        Ok(self)
    }

    /// Returns the action's name and its parameters as JSON, for an audit record. The JSON is empty if there are no
    /// parameters.
    pub fn for_audit(&self) -> (&'static str, Vec<u8>) {
        let mut object = ObjectWriter::new();
        let seconds = |object: &mut ObjectWriter, seconds: Option<i64>| {
            if let Some(seconds) = seconds.and_then(|seconds| u64::try_from(seconds).ok()) {
                object.number("durationSeconds", seconds);
            }
        };

        let parameters = match self {
            Self::GetCallerIdentity => Vec::new(),
            Self::AssumeRole(input) | Self::AssumeRoleWithWebIdentity(input, _) => {
                object.text_if("roleArn", input.role_arn.as_deref());
                object.text_if("roleSessionName", input.session_name.as_deref());
                seconds(&mut object, input.duration_seconds);
                object.text_if("externalId", input.external_id.as_deref());
                object.text_if("policy", input.policy.as_deref());
                object.text_if("sourceIdentity", input.source_identity.as_deref());
                if !input.policy_arns.is_empty() {
                    object.objects("policyArns", &input.policy_arns, |object, arn| {
                        object.text("arn", arn);
                    });
                }
                if !input.tags.is_empty() {
                    object.objects("tags", &input.tags, |object, (key, value)| {
                        object.text("key", key).text("value", value);
                    });
                }
                if !input.transitive_tag_keys.is_empty() {
                    object.texts("transitiveTagKeys", &input.transitive_tag_keys);
                }
                unless_empty(object)
            }
            Self::GetSessionToken(input) => {
                seconds(&mut object, input.duration_seconds);
                unless_empty(object)
            }
        };
        (self.name(), parameters)
    }
}

/// Returns an object's JSON, or no bytes if the object has no members.
fn unless_empty(object: ObjectWriter) -> Vec<u8> {
    let json = object.finish();
    if json == b"{}" { Vec::new() } else { json }
}

/// The result of an STS action.
pub enum StsResponse {
    /// The result of GetCallerIdentity.
    Identity(CallerIdentity),
    /// The result of AssumeRole.
    Role(AssumeRoleOutput),
    /// The result of AssumeRoleWithWebIdentity.
    WebRole(AssumeRoleOutput, WebIdentity),
    /// The result of GetSessionToken.
    Session(TemporaryCredentials),
}

impl StsResponse {
    /// Returns the response as JSON for an audit record, without the secret and the token. It is empty for
    /// GetCallerIdentity.
    pub fn for_audit(&self) -> Vec<u8> {
        let mut object = ObjectWriter::new();
        let credentials = |object: &mut ObjectWriter, credentials: &TemporaryCredentials| {
            object.object("credentials", |object| {
                object.text("accessKeyId", &credentials.access_key);
                object.text("expiration", &iso_date(credentials.expires.0 / 1000));
            });
        };
        match self {
            Self::Identity(_) => return Vec::new(),
            Self::Role(role) | Self::WebRole(role, _) => {
                credentials(&mut object, &role.credentials);
                object.object("assumedRoleUser", |object| {
                    object.text("assumedRoleId", &role.assumed_role_id);
                    object.text("arn", &role.arn);
                });
                object.text_if("sourceIdentity", role.source_identity.as_deref());
            }
            Self::Session(session) => credentials(&mut object, session),
        }
        object.finish()
    }
}

/// Returns a parameter of an STS or IAM request.
pub fn parameter(parts: &Parts, body: &[u8], name: &str) -> Option<String> {
    form(parts, body).remove(name)
}

/// Parses an STS request.
pub fn parse(parts: &Parts, body: &[u8]) -> Result<Request, ApiError> {
    parse_form(&form(parts, body))
}

/// Parses the parameters of an STS request.
pub(crate) fn parse_form(form: &Form) -> Result<Request, ApiError> {
    let member = |name: &str| form.get(name).map_or("", String::as_str);
    let action = member("Action");
    let version = member("Version");

    match StsAction::of_form(form) {
        Some(StsAction::GetCallerIdentity) => Ok(Request::GetCallerIdentity),
        Some(StsAction::AssumeRole) => parse_assume_role(form).map(Request::AssumeRole),
        Some(StsAction::AssumeRoleWithWebIdentity) => {
            let identity = WebIdentity::parse(member("WebIdentityToken"))?;
            let input = identity.apply_to(parse_assume_role(form)?);
            Ok(Request::AssumeRoleWithWebIdentity(input, identity))
        }
        Some(StsAction::KeyrumCreateSession) => parse_create_session(form).map(Request::AssumeRole),
        Some(StsAction::GetSessionToken) => {
            reject_mfa(form)?;
            Ok(Request::GetSessionToken(GetSessionTokenInput {
                duration_seconds: parse_number(form, "DurationSeconds")?,
                token_bytes_min: parse_number(form, "MinimumSessionTokenSize")?,
            }))
        }
        None if action.is_empty() => Err(ApiError::client("MissingAction", "The request must name an Action.")),
        None => {
            Err(ApiError::client(INVALID_ACTION, format!("Could not find operation {action} for version {version}")))
        }
    }
}

fn parse_create_session(form: &Form) -> Result<AssumeRoleInput, ApiError> {
    let known = ["Action", "Version", "Role", "SourceArn", "RoleSessionName", "DurationSeconds", "SurviveReset"];
    if let Some(name) = form.keys().find(|name| !known.contains(&name.as_str())) {
        let known = known[2..].join(", ");
        return Err(ApiError::validation(format!("{CREATE_SESSION} has no parameter {name:.64}. It takes {known}.")));
    }
    let source_arn = form.get("SourceArn");
    source_arn.map(|arn| service_call::source_account(arn)).transpose().map_err(ApiError::validation)?;
    Ok(AssumeRoleInput {
        role_arn: form.get("Role").cloned(),
        session_name: Some(form.get("RoleSessionName").map_or("keyrum", String::as_str).to_owned()),
        duration_seconds: parse_number(form, "DurationSeconds")?,
        applicant: Applicant::TrustedService(source_arn.cloned()),
        is_lasting: form
            .get("SurviveReset")
            .map_or(Ok(false), |value| value.parse())
            .map_err(|_| ApiError::validation("SurviveReset must be true or false."))?,
        ..AssumeRoleInput::default()
    })
}

fn parse_assume_role(form: &Form) -> Result<AssumeRoleInput, ApiError> {
    reject_mfa(form)?;
    // Trusted contexts would change the session's permissions, so they must not be ignored.
    if form.keys().any(|name| name.starts_with("ProvidedContexts.")) {
        return Err(ApiError::validation("ProvidedContexts is not supported."));
    }
    let text = |name: &str| form.get(name).cloned();
    Ok(AssumeRoleInput {
        role_arn: text("RoleArn"),
        session_name: text("RoleSessionName"),
        duration_seconds: parse_number(form, "DurationSeconds")?,
        token_bytes_min: parse_number(form, "MinimumSessionTokenSize")?,
        policy: text("Policy"),
        tags: parse_tags(form)?,
        transitive_tag_keys: parse_list(form, "TransitiveTagKeys", "")?,
        policy_arns: parse_list(form, "PolicyArns", ".arn")?,
        source_identity: text("SourceIdentity"),
        external_id: text("ExternalId"),
        ..AssumeRoleInput::default()
    })
}

/// Rejects a request that uses MFA.
///
/// Deviation: Keyrum has no MFA devices, so every code is rejected as invalid.
fn reject_mfa(form: &Form) -> Result<(), ApiError> {
    if form.contains_key("SerialNumber") || form.contains_key("TokenCode") {
        Err(ApiError::client("AccessDenied", "MultiFactorAuthentication failed with invalid MFA one time pass code."))
    } else {
        Ok(())
    }
}

fn parse_number(form: &Form, name: &str) -> Result<Option<i64>, ApiError> {
    let Some(text) = form.get(name) else {
        return Ok(None);
    };
    let number = text.parse().map(Some);
    number.map_err(|_| ApiError::client("MalformedInput", format!("{name} must be a number.")))
}

/// Returns the HTTP response for an action's result. XML and JSON have the same members under the same names.
pub fn http_response(output: &StsResponse, id: RequestUid, format: Format) -> Response<Full<Bytes>> {
    let text = |text| MemberValue::Text(Cow::Borrowed(text));
    let (names, members) = match output {
        StsResponse::Identity(identity) => (
            ["GetCallerIdentityResponse", "GetCallerIdentityResult"],
            vec![
                ("Arn", text(&identity.arn)),
                ("UserId", text(&identity.user_id)),
                ("Account", text(&identity.account)),
            ],
        ),
        StsResponse::Role(role) => (["AssumeRoleResponse", "AssumeRoleResult"], assumed_role_members(role)),
        StsResponse::WebRole(role, identity) => {
            let mut members = assumed_role_members(role);
            members.extend(identity.members().map(|(name, value)| (name, text(value))));
            let names = ["AssumeRoleWithWebIdentityResponse", "AssumeRoleWithWebIdentityResult"];
            (names, members)
        }
        StsResponse::Session(session) => {
            (["GetSessionTokenResponse", "GetSessionTokenResult"], credentials_members(session).into())
        }
    };

    let [response, result] = names;
    let members = vec![(result, MemberValue::Group(members)), ("ResponseMetadata", request_id(id))];
    formatted_response(200, format, NAMESPACE, response, &members)
}

fn assumed_role_members(role: &AssumeRoleOutput) -> Vec<(&'static str, MemberValue<'_>)> {
    let text = |text| MemberValue::Text(Cow::Borrowed(text));
    let user = vec![("AssumedRoleId", text(&role.assumed_role_id)), ("Arn", text(&role.arn))];
    let mut members = vec![("AssumedRoleUser", MemberValue::Group(user))];
    members.extend(credentials_members(&role.credentials));
    if let Some(percent) = role.packed_policy_percent {
        members.push(("PackedPolicySize", MemberValue::Number(percent.into())));
    }
    members.extend((role.source_identity.as_deref()).map(|name| ("SourceIdentity", MemberValue::Text(name.into()))));
    members
}

/// Returns the response members for temporary credentials, and for the size of their token.
fn credentials_members(credentials: &TemporaryCredentials) -> [(&'static str, MemberValue<'_>); 3] {
    let text = |text| MemberValue::Text(Cow::Borrowed(text));
    let size = credentials.token.len() as u64;
    let members = vec![
        ("AccessKeyId", text(&credentials.access_key)),
        ("SecretAccessKey", text(&credentials.secret)),
        ("SessionToken", text(&credentials.token)),
        ("Expiration", MemberValue::Date(credentials.expires)),
    ];
    [
        ("Credentials", MemberValue::Group(members)),
        ("SessionTokenSize", MemberValue::Number(size)),
        ("SessionTokenUtilization", MemberValue::Number(credentials.token_percent() as u64)),
    ]
}

/// Converts an STS error of the service to an API error. `other` converts the errors that are not specific to STS.
pub(crate) fn api_error(error: StsError, other: impl FnOnce(keyrum_service::ServiceError) -> ApiError) -> ApiError {
    let text = error.to_string();
    match error {
        StsError::AccessDenied(_) => ApiError::client("AccessDenied", text),
        StsError::Validation(_) => ApiError::validation(text),
        StsError::InvalidParameter(_) => ApiError::client("InvalidParameterValue", text),
        StsError::MalformedPolicy(_) | StsError::NoSuchPolicy(_) => ApiError::client("MalformedPolicyDocument", text),
        StsError::TooLarge(_) => ApiError::client("PackedPolicyTooLarge", text),
        StsError::NoIdentityProvider | StsError::InvalidToken(_) => ApiError::client("InvalidIdentityToken", text),
        StsError::ExpiredToken { .. } => ApiError::client(query::EXPIRED_WEB_IDENTITY, text),
        StsError::NoSessionKey => ApiError::server("InternalFailure", text),
        StsError::Service(error) => other(error),
    }
}

/// Returns an error response in the STS format.
pub fn error_response(error: &ApiError, id: RequestUid, format: Format) -> Response<Full<Bytes>> {
    query::error_response(error, id, format, NAMESPACE)
}

#[cfg(test)]
mod tests {
    use keyrum_types::UnixMillis;

    use super::*;

    fn parse_request(uri: &str, body: &str) -> Result<Request, ApiError> {
        let parts = hyper::Request::builder().uri(uri).body(()).unwrap().into_parts().0;
        parse(&parts, body.as_bytes())
    }

    /// Parses a request, and asserts that it is GetCallerIdentity unless it is rejected. The error is the error's name.
    fn parse_get_caller_identity(uri: &str, body: &str) -> Result<(), &'static str> {
        let action = parse_request(uri, body).map_err(|error| error.code)?;
        assert_eq!(action, Request::GetCallerIdentity);
        Ok(())
    }

    /// Catches an unknown action or version that is treated as GetCallerIdentity.
    #[test]
    fn unknown_actions_are_rejected() {
        assert_eq!(parse_get_caller_identity("/", "Action=GetCallerIdentity&Version=2011-06-15"), Ok(()));
        assert_eq!(parse_get_caller_identity("/?Action=GetCallerIdentity&Version=2011-06-15&X-Amz-Date=1", ""), Ok(()));
        assert_eq!(
            parse_get_caller_identity("/", "Action=AssumeRoleWithSAML&Version=2011-06-15"),
            Err("InvalidAction")
        );
        assert_eq!(parse_get_caller_identity("/", "Action=GetCallerIdentity&Version=2000-01-01"), Err("InvalidAction"));
        assert_eq!(parse_get_caller_identity("/", "\u{0}"), Err("MissingAction"));
    }

    /// Catches a parameter of AssumeRole that is lost or misread, and an unsupported one that is ignored although it
    /// would change the session.
    #[test]
    fn assume_role_parameters_are_parsed() {
        let form = "Action=AssumeRole&Version=2011-06-15&RoleArn=arn%3Aaws&RoleSessionName=s\
                    &DurationSeconds=900&Policy=%7B%7D&ExternalId=x&Tags.member.2.Key=b\
                    &Tags.member.2.Value=2&Tags.member.10.Key=c&Tags.member.1.Value=1\
                    &Tags.member.1.Key=a&TransitiveTagKeys.member.1=b&PolicyArns.member.1.arn=p&SourceIdentity=ada";
        let tags = [("a", "1"), ("b", "2"), ("c", "")];
        let expected = AssumeRoleInput {
            role_arn: Some("arn:aws".to_owned()),
            session_name: Some("s".to_owned()),
            duration_seconds: Some(900),
            policy: Some("{}".to_owned()),
            tags: tags.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            transitive_tag_keys: vec!["b".to_owned()],
            policy_arns: vec!["p".to_owned()],
            source_identity: Some("ada".to_owned()),
            external_id: Some("x".to_owned()),
            ..AssumeRoleInput::default()
        };
        assert_eq!(parse_request("/", form), Ok(Request::AssumeRole(expected)));
        for (more, code) in [
            ("PolicyArns.member.2.Arn=x", "MalformedInput"),
            ("TransitiveTagKeys.member.x=a", "MalformedInput"),
            ("ProvidedContexts.member.1.ContextAssertion=x", "ValidationException"),
            ("SerialNumber=x", "AccessDenied"),
            ("TokenCode=123456", "AccessDenied"),
            ("Tags.member.x.Key=a", "MalformedInput"),
            ("Tags.member.4.Value=a", "ValidationException"),
            ("DurationSeconds=soon", "MalformedInput"),
        ] {
            let rejection = parse_request("/", &format!("{form}&{more}")).unwrap_err();
            assert_eq!(rejection.code, code, "{more}");
        }
        let session = parse_request("/", "Action=GetSessionToken&DurationSeconds=900");
        let duration_seconds = Some(900);
        assert_eq!(
            session,
            Ok(Request::GetSessionToken(GetSessionTokenInput { duration_seconds, token_bytes_min: None }))
        );
        assert!(parse_request("/", "Action=GetSessionToken&TokenCode=1").is_err());
    }

    /// Catches an XML response that AWS SDKs could not parse.
    #[test]
    fn xml_responses_match_aws() {
        let role = StsResponse::Role(AssumeRoleOutput {
            credentials: TemporaryCredentials {
                access_key: "ASIAEXAMPLE".to_owned(),
                secret: zeroize::Zeroizing::new("a/b+c".to_owned()),
                token: "token==".to_owned(),
                expires: UnixMillis(1_700_003_600_999),
            },
            arn: "arn:aws:sts::111122223333:assumed-role/r/s".to_owned(),
            assumed_role_id: "AROAEXAMPLE:s".to_owned(),
            packed_policy_percent: Some(6),
            source_identity: None,
        });
        let id = RequestUid::from_bytes([1; 16]);
        let (parts, mut body) = http_response(&role, id, Format::Xml).into_parts();
        let text = futures_util::FutureExt::now_or_never(http_body_util::BodyExt::collect(&mut body));
        let text = text.unwrap().unwrap().to_bytes();
        assert_eq!(parts.status, 200);
        let expected = format!(
            "<AssumeRoleResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\">\n  \
             <AssumeRoleResult>\n    <AssumedRoleUser>\n      \
             <AssumedRoleId>AROAEXAMPLE:s</AssumedRoleId>\n      \
             <Arn>arn:aws:sts::111122223333:assumed-role/r/s</Arn>\n    </AssumedRoleUser>\n    \
             <Credentials>\n      <AccessKeyId>ASIAEXAMPLE</AccessKeyId>\n      \
             <SecretAccessKey>a/b+c</SecretAccessKey>\n      \
             <SessionToken>token==</SessionToken>\n      \
             <Expiration>2023-11-14T23:13:20Z</Expiration>\n    </Credentials>\n    \
             <SessionTokenSize>7</SessionTokenSize>\n    \
             <SessionTokenUtilization>1</SessionTokenUtilization>\n    \
             <PackedPolicySize>6</PackedPolicySize>\n  </AssumeRoleResult>\n  \
             <ResponseMetadata>\n    <RequestId>{id}</RequestId>\n  </ResponseMetadata>\n\
             </AssumeRoleResponse>\n"
        );
        assert_eq!(String::from_utf8(text.to_vec()).unwrap(), expected);
        let denied = ApiError::client("AccessDenied", "no");
        assert_eq!(error_response(&denied, id, Format::Xml).status(), 403);
        let unknown = ApiError::client("UnrecognizedClientException", "");
        assert_eq!(error_response(&unknown, id, Format::Xml).status(), 403);
        assert_eq!(error_response(&ApiError::validation("x"), id, Format::Xml).status(), 400);
    }

    /// Catches a JSON response whose members differ from those of AWS STS.
    #[test]
    fn json_responses_match_aws() {
        let id = RequestUid::from_bytes([1; 16]);
        let body = |response: Response<Full<Bytes>>| -> serde_json::Value {
            assert_eq!(response.headers()["content-type"], "application/json");
            let body = http_body_util::BodyExt::collect(response.into_body());
            let body = futures_util::FutureExt::now_or_never(body).unwrap();
            serde_json::from_slice(&body.unwrap().to_bytes()).unwrap()
        };
        let identity = StsResponse::Identity(CallerIdentity {
            account: "111122223333".to_owned(),
            arn: "arn".to_owned(),
            user_id: "AIDA".to_owned(),
        });
        let session = StsResponse::Session(TemporaryCredentials {
            access_key: "ASIA".to_owned(),
            secret: zeroize::Zeroizing::new("secret".to_owned()),
            token: "token".to_owned(),
            expires: UnixMillis(1_700_003_600_000),
        });
        let metadata = serde_json::json!({ "RequestId": id.to_string() });
        assert_eq!(
            body(http_response(&identity, id, Format::Json)),
            serde_json::json!({ "GetCallerIdentityResponse": {
                "GetCallerIdentityResult":
                    { "Account": "111122223333", "Arn": "arn", "UserId": "AIDA" },
                "ResponseMetadata": metadata,
            }})
        );
        assert_eq!(
            body(http_response(&session, id, Format::Json)),
            serde_json::json!({ "GetSessionTokenResponse": {
                "GetSessionTokenResult": {
                    "Credentials": {
                        "AccessKeyId": "ASIA",
                        "SecretAccessKey": "secret",
                        "SessionToken": "token",
                        "Expiration": 1_700_003_600,
                    },
                    "SessionTokenSize": 5,
                    "SessionTokenUtilization": 1,
                },
                "ResponseMetadata": metadata,
            }})
        );
        let denied = error_response(&ApiError::client("AccessDenied", "no"), id, Format::Json);
        assert_eq!(denied.status(), 403);
        assert_eq!(
            body(denied),
            serde_json::json!({
                "Error": { "Type": "Sender", "Code": "AccessDenied", "Message": "no" },
                "RequestId": id.to_string(),
            })
        );
    }

    /// Catches an error that has its KMS name, which STS clients do not recognize.
    #[test]
    fn errors_have_the_names_of_sts() {
        for (code, name, status) in [
            ("InvalidSignatureException", "SignatureDoesNotMatch", 403),
            ("UnrecognizedClientException", "InvalidClientTokenId", 403),
            ("ExpiredTokenException", "ExpiredToken", 403),
            ("MissingAuthenticationTokenException", "MissingAuthenticationToken", 403),
            ("IncompleteSignatureException", "IncompleteSignature", 403),
            ("ValidationException", "ValidationError", 400),
        ] {
            let response = error_response(&ApiError::client(code, ""), RequestUid::from_bytes([0; 16]), Format::Xml);
            assert_eq!(response.status(), status, "{code}");
            let body = format!("{:?}", response.into_body());
            assert!(body.contains(&format!("<Code>{name}</Code>")), "{body}");
        }
    }
}
