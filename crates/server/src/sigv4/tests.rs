//! Tests signature verification.

use std::collections::BTreeMap;
use std::sync::Arc;

use hyper::body::Bytes;
use keyrum_http_fixtures::signer::{ACCESS_KEY, BODY, NOW, SECRET, TestSigner};
use keyrum_types::UnixMillis;

use super::*;
use crate::http::{ClientInfo, RequestUid};

/// The session token of the temporary access key. Its special characters must be escaped in a URL.
const TOKEN: &str = "a+token/of==some";
/// The values of the `in_query` parameter of `TestSigner::signature`.
const IN_QUERY: bool = true;
const IN_HEADER: bool = false;

/// Declared access keys, each with its secret and, for temporary credentials, its session token.
#[derive(Default)]
pub(super) struct DeclaredKeys(pub(super) BTreeMap<&'static str, (&'static str, Option<&'static str>)>);

/// A session token that counts as expired for every declared access key.
const EXPIRED_TOKEN: &str = "expired";

/// An access key that once belonged to an identity.
const DELETED_KEY: &str = "AKIANGVXAEEMQC5GETEG";

impl CredentialSource for DeclaredKeys {
    fn find(&self, access_key: &str, session_token: Option<&str>) -> Result<ResolvedAccessKey, CredentialError> {
        let entry = self.0.get(access_key);
        match entry {
            Some(_) if session_token == Some(EXPIRED_TOKEN) => Err(CredentialError::Expired),
            Some((secret, token)) if *token == session_token => Ok(ResolvedAccessKey {
                secret: Arc::new(secret.as_bytes().to_vec().into()),
                caller: Caller {
                    account: "111122223333".parse().unwrap(),
                    arn: format!("arn:aws:iam::111122223333:user/{access_key}"),
                    conditions: BTreeMap::new(),
                    grant_tokens: Vec::new(),
                    details: Default::default(),
                },
            }),
            None if access_key != DELETED_KEY => Err(CredentialError::MadeUp),
            _ => Err(CredentialError::Unknown),
        }
    }
}

/// Builds a request that arrives in the last millisecond of the second `at`, counted from 1970.
pub(super) fn incoming(method: &str, target: &str, headers: &[(&str, &str)], body: &str, at: u64) -> IncomingRequest {
    let mut request = hyper::Request::builder().method(method).uri(target);
    for (name, value) in headers {
        request = request.header(*name, value.as_bytes());
    }
    IncomingRequest {
        parts: request.body(()).unwrap().into_parts().0,
        body: Bytes::from(body.to_owned()),
        id: RequestUid::from_bytes([0; 16]),
        received_at: UnixMillis(at * 1000 + 999),
        client: ClientInfo::default(),
        has_hung_up: Arc::default(),
    }
}

/// Verifies a request as an endpoint that accepts only declared credentials. Returns the caller's ARN.
pub(super) fn identify(request: &IncomingRequest, keys: &DeclaredKeys) -> Result<String, ApiError> {
    identify_with(&Verifier::default(), request, keys, AcceptedCredentials::Declared)
        .map(|caller| caller.expect("with declared credentials only, every accepted caller is verified").arn)
}

pub(super) fn identify_with(
    verifier: &Verifier,
    request: &IncomingRequest,
    keys: &DeclaredKeys,
    accepted: AcceptedCredentials,
) -> Result<Option<Caller>, ApiError> {
    let claim = SignatureClaim::parse(&request.parts)?;
    verifier.identify(request, claim.as_ref(), accepted, keys)
}

/// Returns a permanent access key, with which `TestSigner` signs by default, and a temporary one.
pub(super) fn keys() -> DeclaredKeys {
    DeclaredKeys(BTreeMap::from([(ACCESS_KEY, (SECRET, None)), ("ASIATEMPORARY", ("other", Some(TOKEN)))]))
}

/// Builds a signer's request as the server receives it.
pub(super) trait SignedRequests {
    /// Returns the request with this query and these extra headers, and without a signature.
    fn unsigned_request(&self, query: &str, more: &[(&str, &str)]) -> IncomingRequest;

    /// Returns the request with its signature in the Authorization header.
    fn request(&self) -> IncomingRequest;

    /// Returns the request with this Authorization header.
    fn with_authorization(&self, authorization: &str) -> IncomingRequest;

    /// Returns the request with its signature in the URL. `more` is appended to the query before it is signed.
    fn presigned(&self, more: &str) -> IncomingRequest;
}

impl SignedRequests for TestSigner {
    fn unsigned_request(&self, query: &str, more: &[(&str, &str)]) -> IncomingRequest {
        let own = self.headers.iter().map(|(name, value)| (*name, value.as_str()));
        let headers: Vec<_> = own.chain(more.iter().copied()).collect();
        let target = if query.is_empty() { "/".to_owned() } else { format!("/?{query}") };
        incoming(self.method, &target, &headers, &self.body, NOW)
    }

    fn request(&self) -> IncomingRequest {
        let authorization = self.authorization();
        self.with_authorization(&authorization)
    }

    fn with_authorization(&self, authorization: &str) -> IncomingRequest {
        self.unsigned_request(&self.query, &[("authorization", authorization)])
    }

    fn presigned(&self, more: &str) -> IncomingRequest {
        let query = self.parameters(more);
        let signature = self.signature(&query, IN_QUERY);
        self.unsigned_request(&format!("{query}&X-Amz-Signature={signature}"), &[])
    }
}

/// Returns a signer for presigned URLs, which have their date in the query instead of a header.
fn presigner() -> TestSigner {
    let mut client = TestSigner::new();
    client.headers.retain(|(name, _)| *name != "x-amz-date");
    client.signed = vec!["content-type", "host", "x-amz-target"];
    client
}

#[track_caller]
fn assert_rejected(request: &IncomingRequest, code: &str, message: &str) {
    let error = identify(request, &keys()).unwrap_err();
    assert_eq!((error.status, error.code, &*error.message), (400, code, message));
}

#[track_caller]
fn assert_signature_mismatch(request: &IncomingRequest) {
    assert_rejected(
        request,
        "InvalidSignatureException",
        "The request signature we calculated does not match the signature you provided. Check your AWS \
     Secret Access Key and signing method. Consult the service documentation for details.",
    );
}

/// Catches a valid signature that is rejected, and a caller that is misidentified.
#[test]
fn the_signer_is_identified() {
    let arn = format!("arn:aws:iam::111122223333:user/{ACCESS_KEY}");
    assert_eq!(identify(&TestSigner::new().request(), &keys()), Ok(arn.clone()));
    assert_eq!(identify(&presigner().presigned(""), &keys()), Ok(arn));
    // Temporary credentials, with their token in a header and then in a presigned URL.
    let mut temporary = TestSigner::new();
    (temporary.access_key, temporary.secret) = ("ASIATEMPORARY", "other");
    temporary.set("x-amz-security-token", TOKEN);
    temporary.signed = vec!["host", "x-amz-date", "x-amz-security-token", "x-amz-target"];
    assert!(identify(&temporary.request(), &keys()).unwrap().ends_with("ASIATEMPORARY"));
    let mut temporary = presigner();
    (temporary.access_key, temporary.secret) = ("ASIATEMPORARY", "other");
    let token = "&X-Amz-Security-Token=a%2Btoken%2Fof%3D%3Dsome";
    assert!(identify(&temporary.presigned(token), &keys()).unwrap().ends_with("ASIATEMPORARY"));
    // A plus in a URL is a space, so this is another token.
    let spaced = "&X-Amz-Security-Token=a+token%2Fof%3D%3Dsome";
    let error = identify(&temporary.presigned(spaced), &keys()).unwrap_err();
    assert_eq!(error.code, "UnrecognizedClientException");
    // HTTP/2 has the host in the URI.
    let mut client = TestSigner::new();
    client.body.clear();
    let signed = client.request();
    let mut parts = hyper::Request::builder().method("POST").uri("http://kms.us-east-1.amazonaws.com/");
    *parts.headers_mut().unwrap() = signed.parts.headers.clone();
    parts.headers_mut().unwrap().remove("host");
    let parts = parts.body(()).unwrap().into_parts().0;
    let request = IncomingRequest { parts, body: Bytes::new(), ..signed };
    assert!(identify(&request, &keys()).is_ok());
}

/// Catches an undetected change to the body, the target, a header, the query, the method or the secret.
#[test]
fn signed_content_cannot_be_changed() {
    let client = TestSigner::new();
    let authorization = client.authorization();
    let assert_detected = |change: &dyn Fn(&mut TestSigner)| {
        let mut client = client.clone();
        change(&mut client);
        assert_signature_mismatch(&client.with_authorization(&authorization));
    };
    assert_detected(&|client| client.body.push(' '));
    assert_detected(&|client| client.body.clear());
    assert_detected(&|client| client.method = "GET");
    assert_detected(&|client| client.query = "a=b".to_owned());
    assert_detected(&|client| client.set("x-amz-target", "TrentService.Decrypt"));
    assert_detected(&|client| client.set("host", "kms.us-east-1.amazonaws.com.example"));
    assert_detected(&|client| client.headers.push(("x-amz-target", "TrentService.Decrypt".to_owned())));
    assert_detected(&|client| client.headers.retain(|(name, _)| *name != "content-type"));
    assert_detected(&|client| client.set("x-amz-date", "20150830T123601Z"));
    // An unsigned header that does not affect the request may change.
    let mut other = client.clone();
    other.set("user-agent", "another");
    assert!(identify(&other.with_authorization(&authorization), &keys()).is_ok());
    let mut other = client.clone();
    other.secret = "guessed";
    assert_signature_mismatch(&other.request());
    // Malformed signatures, and the right one in upper case.
    for signature in ["", "00", &"0".repeat(64)] {
        let (start, _) = authorization.split_once("Signature=").unwrap();
        let header = format!("{start}Signature={signature}");
        assert_signature_mismatch(&client.with_authorization(&header));
    }
    let signature = client.signature("", IN_HEADER);
    let upper = authorization.replace(&signature, &signature.to_uppercase());
    assert_ne!(upper, authorization);
    assert_signature_mismatch(&client.with_authorization(&upper));
}

/// Catches a body hash that is trusted without being computed, and an accepted `UNSIGNED-PAYLOAD`.
#[test]
fn the_server_hashes_the_body_itself() {
    let mut client = TestSigner::new();
    client.signed = vec!["host", "x-amz-content-sha256", "x-amz-date", "x-amz-target"];
    let hash = String::from_utf8(hex(&sha256(BODY.as_bytes())).to_vec()).unwrap();
    client.set("x-amz-content-sha256", &hash);
    assert!(identify(&client.request(), &keys()).is_ok());
    for claimed_hash in
        ["UNSIGNED-PAYLOAD", "", &hash.to_uppercase(), &"0".repeat(64), "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"]
    {
        client.set("x-amz-content-sha256", claimed_hash);
        assert_signature_mismatch(&client.request());
    }
}

/// Catches an accepted signature that is expired or from the future, and error messages that clients cannot parse to
/// correct their clocks.
#[test]
fn signatures_are_valid_for_five_minutes() {
    let code = "InvalidSignatureException";
    for seconds in [NOW - 300, NOW + 300, NOW] {
        assert!(identify(&TestSigner::new().signed_at(seconds).request(), &keys()).is_ok(), "{seconds}");
    }
    assert_rejected(
        &TestSigner::new().signed_at(NOW - 301).request(),
        code,
        "Signature expired: 20150830T123059Z is now earlier than 20150830T123100Z (20150830T123600Z - 5 min.)",
    );
    assert_rejected(
        &TestSigner::new().signed_at(NOW + 301).request(),
        code,
        "Signature not yet current: 20150830T124101Z is still later than 20150830T124100Z (20150830T123600Z + 5 min.)",
    );
    let mut wrong_scope_day = TestSigner::new();
    wrong_scope_day.day = "20150829".to_owned();
    assert_rejected(
        &wrong_scope_day.request(),
        code,
        "Date in Credential scope does not match YYYYMMDD from ISO-8601 version of date from HTTP: '20150829' != '20150830', from '20150830T123600Z'.",
    );
    let mut wrong_date_format = TestSigner::new();
    let authorization = wrong_date_format.authorization();
    wrong_date_format.set("x-amz-date", "2015-08-30T12:36:00Z");
    assert_rejected(
        &wrong_date_format.with_authorization(&authorization),
        "IncompleteSignatureException",
        "Date must be in ISO-8601 'basic format'. Got '2015-08-30T12:36:00Z'. See http://en.wikipedia.org/wiki/ISO_8601",
    );
    // The standard Date header is accepted too.
    let mut dated = TestSigner::new();
    dated.headers.retain(|(name, _)| *name != "x-amz-date");
    dated.signed = vec!["date", "host", "x-amz-target"];
    dated.set("date", "Sun, 30 Aug 2015 12:36:00 GMT");
    assert!(identify(&dated.request(), &keys()).is_ok());
}

/// Catches a presigned URL that is valid for longer or shorter than it states.
#[test]
fn presigned_urls_expire_as_stated() {
    let presigned_ago = |seconds: u64, expires: &str| {
        let mut client = presigner().signed_at(NOW - seconds);
        client.headers.retain(|(name, _)| *name != "x-amz-date");
        client.presigned(expires)
    };
    for (seconds, expires) in
        [(3600, "&X-Amz-Expires=3600"), (1, "&X-Amz-Expires=1"), (300, ""), (604_800, "&X-Amz-Expires=604800")]
    {
        assert!(identify(&presigned_ago(seconds, expires), &keys()).is_ok(), "{expires}");
        let error = identify(&presigned_ago(seconds + 1, expires), &keys()).unwrap_err();
        assert!(error.message.starts_with("Signature expired: "), "{}", error.message);
    }
    assert_rejected(
        &presigned_ago(91, "&X-Amz-Expires=90"),
        "InvalidSignatureException",
        "Signature expired: 20150830T123429Z is now earlier than 20150830T123430Z (20150830T123600Z - 90 sec.)",
    );
    for expires in ["0", "604801", "-1", "%2B5", "1e3", "", "99999999999999999999"] {
        let error = identify(&presigned_ago(0, &format!("&X-Amz-Expires={expires}")), &keys());
        assert_eq!(error.unwrap_err().code, "IncompleteSignatureException", "{expires}");
    }
}

/// Catches a presigned URL that is accepted although a parameter is missing or repeated.
#[test]
fn presigned_urls_must_be_complete() {
    let client = presigner();
    let complete = client.parameters("&X-Amz-Expires=60");
    let signature = client.signature(&complete, IN_QUERY);
    for (omitted, name) in [
        ("X-Amz-Algorithm=AWS4-HMAC-SHA256", "X-Amz-Algorithm"),
        ("X-Amz-Date=20150830T123600Z", "X-Amz-Date"),
        ("X-Amz-SignedHeaders=content-type%3Bhost%3Bx-amz-target", "X-Amz-SignedHeaders"),
    ] {
        assert!(complete.contains(omitted), "{complete}");
        let query = format!("{}&X-Amz-Signature={signature}", complete.replace(omitted, ""));
        assert_rejected(
            &client.unsigned_request(&query, &[]),
            "IncompleteSignatureException",
            &format!("AWS query-string parameters must include '{name}'. Re-examine the query-string parameters."),
        );
    }
    assert_rejected(
        &client.unsigned_request(&complete, &[]),
        "IncompleteSignatureException",
        "AWS query-string parameters must include 'X-Amz-Signature'. Re-examine the query-string parameters.",
    );
    for duplicate in ["X-Amz-Expires=600000", "X-Amz-Signature=00", "X-Amz-Date=20150830T123601Z"] {
        let query = format!("{complete}&X-Amz-Signature={signature}&{duplicate}");
        let error = identify(&client.unsigned_request(&query, &[]), &keys()).unwrap_err();
        assert_eq!(error.code, "IncompleteSignatureException", "{duplicate}");
    }
    let query = format!("{}&X-Amz-Signature={signature}", complete.replace("SHA256", "SHA1"));
    let error = identify(&client.unsigned_request(&query, &[]), &keys()).unwrap_err();
    assert_eq!(error.code, "IncompleteSignatureException");
}

/// Catches an accepted request with a relevant header that is unsigned, so that an intermediary could change it.
#[test]
fn the_host_and_amz_headers_must_be_signed() {
    let code = "InvalidSignatureException";
    let mut client = TestSigner::new();
    client.signed = vec!["x-amz-date", "x-amz-target"];
    let message = "'Host' or ':authority' must be a 'SignedHeader' in the AWS Authorization.";
    assert_rejected(&client.request(), code, message);
    for (signed, unsigned) in
        [(vec!["host", "x-amz-date"], "x-amz-target"), (vec!["host", "x-amz-target"], "x-amz-date")]
    {
        client.signed = signed;
        let message = format!("'{unsigned}' must be a 'SignedHeader' in the AWS Authorization.");
        assert_rejected(&client.request(), code, &message);
    }
    let mut client = TestSigner::new();
    let authorization = client.authorization();
    client.set("x-amz-security-token", TOKEN);
    let message = "'x-amz-security-token' must be a 'SignedHeader' in the AWS Authorization.";
    assert_rejected(&client.with_authorization(&authorization), code, message);
    // Header names that are unsorted, repeated, absent from the request, or empty.
    let client = TestSigner::new();
    for names in [
        "host;content-type;x-amz-date;x-amz-target",
        "content-type;host;host;x-amz-date;x-amz-target",
        "accept;content-type;host;x-amz-date;x-amz-target",
        "content-type;host;x-amz-date;x-amz-target;",
    ] {
        let header = authorization.replace("content-type;host;x-amz-date;x-amz-target", names);
        assert_ne!(header, authorization);
        assert_signature_mismatch(&client.with_authorization(&header));
    }
}

/// Catches an accepted Authorization header that is ambiguous or repeated.
#[test]
fn ambiguous_authorization_headers_are_rejected() {
    let client = TestSigner::new();
    let authorization = client.authorization();
    let incomplete = "IncompleteSignatureException";
    for header in [
        format!("{authorization}, Signature={}", "0".repeat(64)),
        format!("{authorization}, Credential=a/b/c/d/aws4_request"),
        format!("{authorization}, Extra=1"),
        format!("{authorization}, extra"),
        authorization.replace("AWS4-HMAC-SHA256 ", "AWS4-HMAC-SHA256"),
        authorization.replace("AWS4-HMAC-SHA256 ", "AWS4-HMAC-SHA256-PAYLOAD "),
    ] {
        let error = identify(&client.with_authorization(&header), &keys()).unwrap_err();
        assert_eq!(error.code, incomplete, "{header}: {error:?}");
    }
    for (name, value) in [("authorization", &*authorization), ("x-amz-date", &client.stamp)] {
        let more = [("authorization", &*authorization), (name, value)];
        let error = identify(&client.unsigned_request("", &more), &keys()).unwrap_err();
        assert_eq!(error.code, incomplete, "{name}: {error:?}");
    }
    // The order of the three parameters and the whitespace between them do not matter.
    let mut parts: Vec<_> = authorization["AWS4-HMAC-SHA256 ".len()..].split(", ").collect();
    parts.reverse();
    let header = format!("AWS4-HMAC-SHA256 {}", parts.join(","));
    assert!(identify(&client.with_authorization(&header), &keys()).is_ok());
}

/// Catches a client that is rejected although its clock skew is within the larger limit that STS allows.
#[test]
fn sts_allows_more_clock_skew_than_kms() {
    let signed_at = |service, at| {
        let client = TestSigner { service, ..TestSigner::new().signed_at(at) };
        identify(&client.request(), &keys())
    };
    for (service, minutes) in [("kms", 5), ("sts", 15)] {
        let seconds = minutes * 60;
        for at in [NOW - seconds, NOW + seconds] {
            assert!(signed_at(service, at).is_ok(), "{service} {at}");
        }
        for (at, span) in [(NOW - seconds - 1, "- "), (NOW + seconds + 1, "+ ")] {
            let error = signed_at(service, at).unwrap_err();
            let span = format!("{span}{minutes} min.)");
            assert!(error.message.ends_with(&span), "{service}: {error:?}");
        }
    }
}

/// Catches a caller with missing, unknown or expired credentials who is accepted, or who gets a different error than
/// from AWS KMS.
#[test]
fn unknown_and_expired_credentials_get_aws_errors() {
    let bare = TestSigner::new();
    assert_rejected(
        &bare.unsigned_request("", &[]),
        "MissingAuthenticationTokenException",
        "Missing Authentication Token",
    );

    let unknown_code = "UnrecognizedClientException";
    let unknown_message = "The security token included in the request is invalid.";
    let mut undeclared = TestSigner::new();
    undeclared.access_key = "AKIANOBODY";
    assert_rejected(&undeclared.request(), unknown_code, unknown_message);
    // The dummy secret for unknown keys must not work either.
    undeclared.secret = std::str::from_utf8(DUMMY_SECRET).unwrap();
    assert_rejected(&undeclared.request(), unknown_code, unknown_message);
    // A temporary key without a token, with a wrong one, and with an expired one.
    let mut temporary = TestSigner::new();
    (temporary.access_key, temporary.secret) = ("ASIATEMPORARY", "other");
    assert_rejected(&temporary.request(), unknown_code, unknown_message);
    temporary.signed = vec!["host", "x-amz-date", "x-amz-security-token", "x-amz-target"];
    temporary.set("x-amz-security-token", "not its own");
    assert_rejected(&temporary.request(), unknown_code, unknown_message);
    temporary.set("x-amz-security-token", EXPIRED_TOKEN);
    assert_rejected(
        &temporary.request(),
        "ExpiredTokenException",
        "The security token included in the request is expired",
    );
    // A permanent key must not have a token.
    let mut permanent = TestSigner::new();
    permanent.signed = vec!["host", "x-amz-date", "x-amz-security-token", "x-amz-target"];
    permanent.set("x-amz-security-token", TOKEN);
    assert_rejected(&permanent.request(), unknown_code, unknown_message);
}

/// Catches these bugs at an endpoint that accepts any credentials: a declared key is not verified, a deleted key is
/// accepted, or an undeclared key is rejected.
#[test]
fn declared_keys_are_verified_even_if_any_credentials_are_accepted() {
    // Returns `Ok(true)` if the signature was verified, and `Ok(false)` if the request was accepted without
    // verification.
    let verify = |request: &IncomingRequest, keys: &DeclaredKeys| {
        let any = AcceptedCredentials::Any;
        identify_with(&Verifier::default(), request, keys, any)
            .map(|caller| caller.is_some())
            .map_err(|error| error.code)
    };
    let none = DeclaredKeys::default();
    let mut wrong_secret = TestSigner::new();
    wrong_secret.secret = "guessed";
    let mut undeclared = wrong_secret.clone();
    undeclared.access_key = "000000000042";
    // If no keys are declared, nothing is verified.
    for request in [wrong_secret.request(), undeclared.request(), wrong_secret.unsigned_request("", &[])] {
        assert_eq!(verify(&request, &none), Ok(false));
    }
    // Otherwise, only the declared keys are verified.
    assert_eq!(verify(&wrong_secret.request(), &keys()), Err("InvalidSignatureException"));
    assert_eq!(verify(&TestSigner::new().request(), &keys()), Ok(true));
    assert_eq!(verify(&undeclared.request(), &keys()), Ok(false));
    assert_eq!(verify(&wrong_secret.unsigned_request("", &[]), &keys()), Ok(false));
    let mut deleted = wrong_secret.clone();
    deleted.access_key = DELETED_KEY;
    for keys in [none, keys()] {
        assert_eq!(verify(&deleted.request(), &keys), Err("UnrecognizedClientException"));
    }
}

/// Catches a secret that still works after it was replaced.
#[test]
fn a_replaced_secret_is_rejected() {
    let verifier = Verifier::default();
    let verify = |client: &TestSigner, secret: &'static str| {
        let keys = DeclaredKeys(BTreeMap::from([(ACCESS_KEY, (secret, None))]));
        identify_with(&verifier, &client.request(), &keys, AcceptedCredentials::Declared).is_ok()
    };
    let (old, mut new) = (TestSigner::new(), TestSigner::new());
    new.secret = "new";
    // The second round starts with a signing key already in the verifier's cache.
    for _ in 0..2 {
        assert_eq!([verify(&old, SECRET), verify(&new, SECRET)], [true, false]);
        assert_eq!([verify(&old, "new"), verify(&new, "new")], [false, true]);
    }
}
