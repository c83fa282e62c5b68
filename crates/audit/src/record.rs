//! Serializes an audit record as one line of JSON, with CloudTrail's members in CloudTrail's order.
//!
//! Source: AWS CloudTrail User Guide, "CloudTrail record contents"; AWS KMS Developer Guide, "Logging AWS KMS API calls
//! with AWS CloudTrail".

use keyrum_server::http::RequestUid;
use keyrum_server::protocol::json::write_text;
use keyrum_sigv4::date;
use keyrum_types::{AccountId, Region, UnixMillis, resource_of};

/// The source address and user agent of a request from an AWS service.
pub(crate) const INTERNAL: &str = "AWS Internal";

/// The placeholder for an unknown source address or user agent.
const UNKNOWN: &str = "-";

/// The identity of the caller, from which `userIdentity` is written.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Identity<'a> {
    pub(crate) account: AccountId,
    /// The caller's ARN, or the DNS name of an AWS service.
    pub(crate) arn: &'a str,
    /// The access key ID. Empty if the request was not signed.
    pub(crate) access_key: &'a str,
    /// The principal's unique ID. Empty for an account's root user.
    pub(crate) unique_id: &'a str,
    /// The AWS service that made the request on the caller's behalf. Empty for a direct request.
    pub(crate) invoked_by: &'a str,
    /// The ARN of the role that the caller has assumed, including its path. Empty if the caller is not a role session.
    pub(crate) session_role: &'a str,
    pub(crate) session_started_at: Option<UnixMillis>,
    pub(crate) source_identity: Option<&'a str>,
}

/// The actor that a record attributes its action to.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Actor<'a> {
    Caller(Identity<'a>),
    /// The Region itself, which acted automatically for this account.
    Region(AccountId),
}

/// An entry of a record's `resources`: a key, an alias or a role.
#[derive(Debug, Clone)]
pub(crate) struct Resource {
    pub(crate) account: AccountId,
    pub(crate) arn: String,
    pub(crate) is_alias: bool,
}

/// The network origin and the transport of a request.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RequestSource<'a> {
    /// The source IP address. Empty if unknown.
    pub(crate) ip_address: &'a str,
    /// The `User-Agent` header. Empty if the client sent none.
    pub(crate) user_agent: &'a str,
    /// The `Host` header. Empty if unknown.
    pub(crate) host: &'a str,
    /// The TLS version, cipher suite and key exchange. `None` without TLS.
    pub(crate) tls: Option<(&'a str, &'a str, &'a str)>,
}

/// An audit record with CloudTrail's `eventVersion` 1.11. The recipient account is not included, because one record can
/// be written for several accounts.
#[derive(Debug, Clone)]
pub(crate) struct Record<'a> {
    pub(crate) region: &'a Region,
    /// `kms` or `sts`.
    pub(crate) service: &'a str,
    pub(crate) name: &'a str,
    pub(crate) at: UnixMillis,
    pub(crate) actor: Actor<'a>,
    pub(crate) source: RequestSource<'a>,
    /// The error code and message. The message may be empty.
    pub(crate) error: Option<(&'a str, &'a str)>,
    /// The JSON of `requestParameters`. Empty means null.
    pub(crate) parameters: &'a [u8],
    /// The JSON of `responseElements`. Empty means null.
    pub(crate) response: &'a [u8],
    /// The JSON of `additionalEventData`. Empty omits the member.
    pub(crate) additional_event_data: &'a [u8],
    /// The JSON of `serviceEventDetails`. Empty omits the member.
    pub(crate) service_details: &'a [u8],
    pub(crate) request_id: Option<[u8; 16]>,
    pub(crate) event_id: [u8; 16],
    pub(crate) read_only: bool,
    pub(crate) resources: &'a [Resource],
    pub(crate) is_service_event: bool,
}

/// Appends one line of JSON to a buffer. Constant text is written as literals that span several members, for speed: a
/// record has about thirty members, and every request has a record. A literal therefore often begins with the quote
/// that closes the previous value.
struct LineWriter<'o>(&'o mut Vec<u8>);

impl LineWriter<'_> {
    /// Appends literal JSON.
    fn literal<const N: usize>(&mut self, json: &[u8; N]) -> &mut Self {
        self.0.extend_from_slice(json);
        self
    }

    /// Appends a quoted and escaped JSON string.
    fn text(&mut self, text: &str) -> &mut Self {
        write_text(self.0, text);
        self
    }

    /// Appends bytes without quoting or escaping them, such as an ID or serialized JSON.
    fn raw(&mut self, text: &[u8]) -> &mut Self {
        self.0.extend_from_slice(text);
        self
    }

    fn account(&mut self, account: AccountId) -> &mut Self {
        self.raw(&account.digits())
    }

    fn uuid(&mut self, id: [u8; 16]) -> &mut Self {
        self.raw(&RequestUid::from_bytes(id).text())
    }

    fn boolean(&mut self, value: bool) -> &mut Self {
        self.raw(if value { b"true" } else { b"false" })
    }

    /// Appends serialized JSON, or `null` if `json` is empty.
    fn json(&mut self, json: &[u8]) -> &mut Self {
        self.raw(if json.is_empty() { b"null" } else { json })
    }
}

impl Record<'_> {
    /// Appends the record for the account `recipient`, followed by a newline. `shared_event_id` links the copies of a
    /// record that several accounts receive.
    pub(crate) fn write(&self, out: &mut Vec<u8>, recipient: AccountId, shared_event_id: Option<[u8; 16]>) {
        let mut line = LineWriter(out);
        self.write_origin(&mut line, recipient);
        self.write_request(&mut line);
        self.write_classification(&mut line, recipient, shared_event_id);
        line.literal(b"}\n");
    }

    /// Opens the record, and writes who acted, when, and from where.
    fn write_origin(&self, line: &mut LineWriter<'_>, recipient: AccountId) {
        line.literal(br#"{"eventVersion":"1.11","userIdentity":{"#);
        match &self.actor {
            Actor::Caller(caller) if caller.account != recipient => write_cross_account_identity(line, caller),
            Actor::Caller(caller) => write_own_account_identity(line, caller),
            Actor::Region(account) => {
                line.literal(br#""accountId":""#).account(*account);
                line.literal(br#"","invokedBy":"#).text(INTERNAL);
            }
        }

        line.literal(br#"},"eventTime":""#).raw(&iso_seconds(self.at));
        line.literal(br#"","eventSource":""#).raw(self.service.as_bytes());
        line.literal(br#".amazonaws.com","eventName":"#);
        line.text(self.name).literal(br#","awsRegion":""#);
        line.raw(self.region.as_str().as_bytes());

        let by_service = match &self.actor {
            Actor::Caller(caller) => !caller.invoked_by.is_empty() || !caller.arn.starts_with("arn:"),
            Actor::Region(_) => true,
        };
        let or_placeholder = |text| match (by_service, text) {
            (true, _) => INTERNAL,
            (false, "") => UNKNOWN,
            (false, text) => text,
        };
        line.literal(br#"","sourceIPAddress":"#);
        line.text(or_placeholder(self.source.ip_address)).literal(br#","userAgent":"#);
        line.text(or_placeholder(self.source.user_agent));
    }

    /// Writes the request and its result. Leaves the `resources` array open.
    fn write_request(&self, line: &mut LineWriter<'_>) {
        if let Some((code, message)) = self.error {
            line.literal(br#","errorCode":"#).text(code);
            if !message.is_empty() {
                line.literal(br#","errorMessage":"#).text(message);
            }
        }

        line.literal(br#","requestParameters":"#).json(self.parameters);
        line.literal(br#","responseElements":"#).json(self.response);
        if !self.additional_event_data.is_empty() {
            line.literal(br#","additionalEventData":"#);
            line.raw(self.additional_event_data);
        }

        if let Some(request) = self.request_id {
            line.literal(br#","requestID":""#).uuid(request).literal(b"\"");
        }
        line.literal(br#","eventID":""#).uuid(self.event_id);
        line.literal(br#"","readOnly":"#).boolean(self.read_only);

        line.literal(br#","resources":["#);
        for (position, resource) in self.resources.iter().enumerate() {
            if position > 0 {
                line.literal(b",");
            }
            line.literal(br#"{"accountId":""#).account(resource.account);
            line.literal(br#"","type":""#).raw(match self.service {
                "sts" => b"AWS::IAM::Role",
                // Aliases also have this type.
                _ => b"AWS::KMS::Key",
            });
            line.literal(br#"","ARN":"#);
            line.text(&resource.arn).literal(b"}");
        }
    }

    /// Closes the `resources` array, and writes the record's classification, its recipient and the TLS details.
    fn write_classification(&self, line: &mut LineWriter<'_>, recipient: AccountId, shared_event_id: Option<[u8; 16]>) {
        if self.is_service_event {
            line.literal(br#"],"eventType":"AwsServiceEvent""#)
        } else {
            line.literal(br#"],"eventType":"AwsApiCall""#)
        };
        line.literal(br#","managementEvent":true,"recipientAccountId":""#);
        line.account(recipient);
        if let Some(shared_event_id) = shared_event_id {
            line.literal(br#"","sharedEventID":""#).uuid(shared_event_id);
        }

        if !self.service_details.is_empty() {
            line.literal(br#"","serviceEventDetails":"#);
            line.raw(self.service_details);
            line.literal(br#","eventCategory":"Management""#);
        } else {
            line.literal(br#"","eventCategory":"Management""#);
        }

        if let Some((version, suite, exchange)) = self.source.tls {
            line.literal(br#","tlsDetails":{"tlsVersion":"#).text(version);
            line.literal(br#","cipherSuite":"#).text(suite);
            line.literal(br#","clientProvidedHostHeader":"#);
            line.text(self.source.host);
            line.literal(br#","keyExchange":"#).text(exchange).literal(b"}");
        }
    }
}

/// Writes the members of `userIdentity` for the caller's own account.
fn write_own_account_identity(line: &mut LineWriter<'_>, caller: &Identity<'_>) {
    let resource = resource_of(caller.arn).unwrap_or_default();
    let (kind, name) = resource.split_once('/').unwrap_or((resource, ""));
    let kind = match kind {
        _ if !caller.arn.starts_with("arn:") => {
            line.literal(br#""type":"AWSService","invokedBy":"#);
            line.text(caller.arn);
            return;
        }
        "root" => "Root",
        "user" => "IAMUser",
        "assumed-role" => "AssumedRole",
        "federated-user" => "FederatedUser",
        _ => "Unknown",
    };

    line.literal(br#""type":"#).text(kind);
    write_principal_id(line, caller.account, caller.unique_id);
    line.literal(br#","arn":"#).text(caller.arn);
    line.literal(br#","accountId":""#).account(caller.account);
    line.literal(b"\"");
    if !caller.access_key.is_empty() {
        line.literal(br#","accessKeyId":"#).text(caller.access_key);
    }

    if kind == "IAMUser" {
        // The user name follows the path.
        let name = name.rsplit('/').next().unwrap_or_default();
        line.literal(br#","userName":"#).text(name);
    }
    if kind == "AssumedRole" || caller.session_started_at.is_some() {
        write_session_context(line, caller, name);
    }
    if !caller.invoked_by.is_empty() {
        line.literal(br#","invokedBy":"#).text(caller.invoked_by);
    }
}

/// Writes `principalId`, which is the account ID for a root user.
fn write_principal_id(line: &mut LineWriter<'_>, account: AccountId, unique_id: &str) {
    line.literal(br#","principalId":"#);
    match unique_id {
        "" => line.literal(b"\"").account(account).literal(b"\""),
        id => line.text(id),
    };
}

/// Writes the `sessionContext` of a caller with temporary credentials. For an assumed role, `name` is `ROLE/SESSION`.
fn write_session_context(line: &mut LineWriter<'_>, caller: &Identity<'_>, name: &str) {
    line.literal(br#","sessionContext":{"#);
    let is_role = caller.arn.contains(":assumed-role/");
    if is_role {
        let role = name.split('/').next().unwrap_or_default();
        // A session's unique ID has the form `ROLE_ID:SESSION_NAME`.
        let issuer = caller.unique_id.split(':').next().unwrap_or_default();
        line.literal(br#""sessionIssuer":{"type":"Role""#);
        write_principal_id(line, caller.account, issuer);
        line.literal(br#","arn":"#).text(caller.session_role);
        line.literal(br#","accountId":""#).account(caller.account);
        line.literal(br#"","userName":"#).text(role).literal(b"}");
    }

    if let Some(started_at) = caller.session_started_at {
        if is_role {
            line.literal(b",");
        }
        line.literal(br#""attributes":{"creationDate":""#);
        line.raw(&iso_seconds(started_at));
        line.literal(br#"","mfaAuthenticated":"false"}"#);
    }
    if let Some(name) = caller.source_identity {
        line.literal(br#","sourceIdentity":"#).text(name);
    }
    line.literal(b"}");
}

/// Writes the members of `userIdentity` for another account whose key was used. That account sees fewer details.
fn write_cross_account_identity(line: &mut LineWriter<'_>, caller: &Identity<'_>) {
    line.literal(br#""type":"AWSAccount""#);
    write_principal_id(line, caller.account, caller.unique_id);
    line.literal(br#","accountId":""#).account(caller.account);
    line.literal(b"\"");
    if !caller.invoked_by.is_empty() {
        line.literal(br#","invokedBy":"#).text(caller.invoked_by);
    }
}

/// Formats a time like `2026-11-22T15:03:37Z`.
fn iso_seconds(at: UnixMillis) -> [u8; 20] {
    date::extended(at.0 / 1000)
}

/// Formats a date for `requestParameters` and `responseElements`.
pub(crate) fn date(at: UnixMillis) -> String {
    String::from_utf8(iso_seconds(at).into()).expect("a formatted date is ASCII")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record_json(arn: &str, unique_id: &str, recipient: &str) -> serde_json::Value {
        let region = "us-east-1".parse().unwrap();
        let identity = Identity {
            account: "111122223333".parse().unwrap(),
            arn,
            access_key: "ASIA1",
            unique_id,
            invoked_by: "",
            session_role: "arn:aws:iam::111122223333:role/path/reader",
            session_started_at: arn.contains("assumed-role").then_some(UnixMillis(0)),
            source_identity: None,
        };
        let record = Record {
            region: &region,
            service: "kms",
            name: "Encrypt",
            at: UnixMillis(0),
            actor: Actor::Caller(identity),
            source: RequestSource {
                ip_address: "10.0.0.1",
                host: "h",
                tls: Some(("TLSv1.3", "S", "x25519")),
                ..RequestSource::default()
            },
            error: Some(("AccessDenied", "no \"way\"")),
            parameters: b"{}",
            response: b"",
            additional_event_data: b"",
            service_details: b"",
            request_id: Some([1; 16]),
            event_id: [2; 16],
            read_only: true,
            resources: &[],
            is_service_event: false,
        };
        let mut out = b"before\n".to_vec();
        record.write(&mut out, recipient.parse().unwrap(), Some([3; 16]));
        let line = out.strip_prefix(b"before\n").unwrap();
        assert_eq!(line.last(), Some(&b'\n'));
        serde_json::from_slice(line).unwrap()
    }

    /// Catches a wrong `userIdentity` for any kind of caller, and a record that reveals more than the caller's account
    /// and principal ID to another account.
    #[test]
    fn user_identity_depends_on_the_kind_of_caller() {
        const OWN: &str = "111122223333";
        let identity = |arn: &str, id: &str| record_json(arn, id, OWN)["userIdentity"].clone();
        let common = |kind: &str, id: &str, arn: &str| {
            serde_json::json!({
                "type": kind, "principalId": id, "arn": arn, "accountId": OWN, "accessKeyId": "ASIA1",
            })
        };
        let root = "arn:aws:iam::111122223333:root";
        assert_eq!(identity(root, ""), common("Root", OWN, root));
        let user = "arn:aws:iam::111122223333:user/path/Ann";
        let mut expected = common("IAMUser", "AIDA1", user);
        expected["userName"] = "Ann".into();
        assert_eq!(identity(user, "AIDA1"), expected);
        let session = "arn:aws:sts::111122223333:assumed-role/reader/today";
        let mut expected = common("AssumedRole", "AROA1:today", session);
        expected["sessionContext"] = serde_json::json!({
            "sessionIssuer": {
                "type": "Role", "principalId": "AROA1", "accountId": OWN, "userName": "reader",
                "arn": "arn:aws:iam::111122223333:role/path/reader",
            },
            "attributes": {"creationDate": "1970-01-01T00:00:00Z", "mfaAuthenticated": "false"},
        });
        assert_eq!(identity(session, "AROA1:today"), expected);
        let other = record_json(user, "AIDA1", "444455556666");
        assert_eq!(
            other["userIdentity"],
            serde_json::json!({"type": "AWSAccount", "principalId": "AIDA1", "accountId": OWN})
        );
        assert_eq!(other["recipientAccountId"], "444455556666");
        assert_eq!(other["sharedEventID"], "03030303-0303-0303-0303-030303030303");
        assert_eq!(other["errorMessage"], "no \"way\"");
        assert_eq!(
            other["tlsDetails"],
            serde_json::json!({
                "tlsVersion": "TLSv1.3", "cipherSuite": "S", "clientProvidedHostHeader": "h",
                "keyExchange": "x25519",
            })
        );
        let service = record_json("s3.amazonaws.com", "", OWN);
        assert_eq!(service["userIdentity"], serde_json::json!({"type": "AWSService", "invokedBy": "s3.amazonaws.com"}));
    }

    /// Catches a date that is off by one day.
    #[test]
    fn dates_are_formatted_as_iso_8601() {
        let at = |seconds: u64| UnixMillis(seconds * 1000 + 999);
        assert_eq!(date(at(1_660_171_107)), "2022-08-10T22:38:27Z");
        assert_eq!(date(at(951_782_400)), "2000-02-29T00:00:00Z");
        assert_eq!(date(at(951_825_600)), "2000-02-29T12:00:00Z");
    }
}
