//! Calls as a deployed workload makes them: as a role, through an AWS service, or as an AWS service.

use std::fmt;

use serde::Deserialize;

use crate::commands::Commands;
use crate::{Cluster, Error};

/// The credentials of a role session, for the AWS SDK's `Credentials::new`.
#[derive(Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
#[non_exhaustive]
pub struct Session {
    /// The access key ID.
    pub access_key_id: String,
    /// The secret access key.
    pub secret_access_key: String,
    /// The session token.
    pub session_token: String,
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("access_key_id", &self.access_key_id).finish_non_exhaustive()
    }
}

impl Cluster {
    /// Returns a session of a role, as the AWS service that the role trusts would get it. `role` is a name,
    /// `role/NAME`, `ACCOUNT:role/NAME` or an ARN. `source_arn` is the function, task or instance that runs as the role,
    /// for a trust policy that tests it.
    pub fn create_session(&self, role: &str, source_arn: Option<&str>) -> Result<Session, Error> {
        Ok(self.commands.create_session(role, source_arn, &[])?.credentials)
    }
}

/// The output of `keyrum identity create-session`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct CreatedSession {
    pub(crate) credentials: Session,
    /// The path of the role's URL.
    pub(crate) endpoint_path: String,
}

impl Commands {
    pub(crate) fn create_session(
        &self,
        role: &str,
        source_arn: Option<&str>,
        flags: &[&str],
    ) -> Result<CreatedSession, Error> {
        let mut arguments = vec!["identity", "create-session", "--json"];
        arguments.extend(source_arn.into_iter().flat_map(|arn| ["--source-arn", arn]));
        arguments.extend(flags);
        arguments.extend(["--", role]);
        let session = serde_json::from_str(&self.run(&arguments)?);
        session.map_err(|error| Error(format!("unexpected output of keyrum identity create-session: {error}")))
    }
}

/// The request headers that make a call come through an AWS service, or from one. Add them with the AWS SDK's
/// `customize().mutate_request(...)`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct ServiceCall(Vec<(&'static str, String)>);

impl ServiceCall {
    /// Returns a call that a service such as `s3` makes on the caller's behalf.
    pub fn via(service: &str) -> Self {
        Self(vec![("x-keyrum-via-service", service.to_owned())])
    }

    /// Returns a call that a service principal such as `sns.amazonaws.com` makes as itself.
    pub fn by(principal: &str) -> Self {
        Self(vec![("x-keyrum-service-principal", principal.to_owned())])
    }

    /// Names the resource for which the service makes the call.
    pub fn source_arn(mut self, arn: &str) -> Self {
        self.0.push(("x-keyrum-source-arn", arn.to_owned()));
        self
    }

    /// Returns the names and values of the headers.
    pub fn headers(&self) -> &[(&'static str, String)] {
        &self.0
    }
}
