//! Gets a session of a role from an endpoint, as the AWS service that the role trusts would get it.

use std::time::Duration;

use hyper::Method;
use hyper::body::Bytes;
use keyrum_server::sigv4::iso_date;
use keyrum_server::sts::{CREATE_SESSION, percent_encode};
use keyrum_server::{SelectedRole, role_url};
use keyrum_types::account_id_of;
use serde_json::{Value, json};

use crate::api_client::EndpointUrl;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The role to act as.
#[derive(Debug, Clone, Default)]
pub struct SessionRequest {
    /// The role: `NAME`, `ACCOUNT:role/NAME` or an ARN.
    pub role: String,
    /// The resource that the service runs as this role, for a trust policy that tests `aws:SourceArn`.
    pub source_arn: Option<String>,
    /// The session's name.
    pub name: Option<String>,
    /// How long the session lasts.
    pub duration: Option<Duration>,
    /// Whether the session continues after a reset or a restore, with the role that then has the same ARN.
    pub survives_reset: bool,
}

/// The temporary credentials of a role session.
#[derive(Clone)]
pub struct RoleSession {
    /// The session's ARN.
    pub arn: String,
    /// The access key ID.
    pub access_key: String,
    /// The secret access key.
    pub secret: String,
    /// The session token.
    pub token: String,
    /// When the session expires, in ISO 8601 format.
    pub expires: String,
    /// The path that makes an endpoint's URL the role URL for this role.
    pub endpoint_path: String,
}

impl SessionRequest {
    /// Requests the session from the endpoint at `url`.
    pub async fn send(&self, url: &str) -> Result<RoleSession, String> {
        let failed = |cause: &str| format!("cannot create a session of the role {}: {cause}", self.role);
        let endpoint: EndpointUrl = url.parse().map_err(|_| {
            failed(&format!("{url} is not a plain HTTP endpoint; call the STS action {CREATE_SESSION} with a client that supports TLS"))
        })?;

        let seconds = self.duration.map(|duration| duration.as_secs().to_string());
        let survives_reset = self.survives_reset.then(|| true.to_string());
        let parameters = [
            ("Role", Some(&self.role)),
            ("SourceArn", self.source_arn.as_ref()),
            ("RoleSessionName", self.name.as_ref()),
            ("DurationSeconds", seconds.as_ref()),
            ("SurviveReset", survives_reset.as_ref()),
        ];
        let query =
            parameters.into_iter().filter_map(|(name, value)| Some(format!("&{name}={}", percent_encode(value?))));
        let path = format!("/?Action={CREATE_SESSION}{}", query.collect::<String>());

        let response = endpoint.send(Method::GET, &path, Bytes::new(), RESPONSE_TIMEOUT).await;
        let response = response.map_err(|error| failed(&error.to_string()))?;

        let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let result = &body["AssumeRoleResponse"]["AssumeRoleResult"];
        RoleSession::from_result(result, self.source_arn.clone()).ok_or_else(|| {
            match (body["Error"]["Code"].as_str(), body["Error"]["Message"].as_str()) {
                (Some("MissingAuthenticationToken"), _) => failed(
                    "the cluster requires declared credentials; call AssumeRole as a principal that the role trusts",
                ),
                (_, Some(message)) => failed(message),
                _ => failed(&format!(
                    "{url} returned {} with an unexpected body; check that it is a Keyrum endpoint",
                    response.status()
                )),
            }
        })
    }
}

impl RoleSession {
    fn from_result(result: &Value, source_arn: Option<String>) -> Option<Self> {
        let credentials = &result["Credentials"];
        let text = |value: &Value| value.as_str().map(str::to_owned);

        // The ARN is `arn:PARTITION:sts::ACCOUNT:assumed-role/NAME/SESSION`.
        let arn = text(&result["AssumedRoleUser"]["Arn"])?;
        let mut names = arn.rsplit('/').map(str::to_owned);
        let (session_name, name) = (names.next()?, names.next()?);
        let role = SelectedRole { account: account_id_of(&arn)?, name, session_name, source_arn };

        Some(Self {
            arn,
            endpoint_path: role_url::path_of(&role),
            access_key: text(&credentials["AccessKeyId"])?,
            secret: text(&credentials["SecretAccessKey"])?,
            token: text(&credentials["SessionToken"])?,
            expires: iso_date(Duration::try_from_secs_f64(credentials["Expiration"].as_f64()?).ok()?.as_secs()),
        })
    }

    /// Returns the session as the AWS CLI prints the response of AssumeRole, with the path of the role URL.
    pub fn to_json(&self) -> Value {
        let credentials = json!({
            "AccessKeyId": self.access_key,
            "SecretAccessKey": self.secret,
            "SessionToken": self.token,
            "Expiration": self.expires,
        });
        json!({ "Credentials": credentials, "AssumedRoleUser": { "Arn": self.arn }, "EndpointPath": self.endpoint_path })
    }
}
