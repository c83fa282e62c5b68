//! A role whose credentials stay valid across resets of the cluster.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};

use crate::commands::Commands;
use crate::{Cluster, Error, Session};

const LASTING: &[&str] = &["--survive-reset"];

/// The variables for the services that another emulator may provide.
const OTHER_ENDPOINT_VARIABLES: [&str; 3] =
    ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_IAM", "AWS_ENDPOINT_URL_RESOURCE_GROUPS_TAGGING_API"];

/// The role that an application runs as. It does not borrow the cluster, so an SDK's credentials provider can own it.
#[derive(Debug, Clone)]
#[must_use = "only clients that get their endpoint or credentials from this value run as the role"]
pub struct Role {
    commands: Arc<Commands>,
    endpoint: String,
    name: String,
    source_arn: Option<String>,
    /// The latest session, with the cluster's generation at the time.
    latest: Arc<Mutex<Option<(u64, Session)>>>,
}

impl Role {
    /// Returns the endpoint URL at which credentials that would be the root user's, such as made-up keys, act as this
    /// role. It stays valid across resets and restores.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Returns a session that survives resets and restores. Fails with the reason if one has removed the role.
    pub fn session(&self) -> Result<Session, Error> {
        let generation = self.commands.generation.load(Ordering::Relaxed);
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, session)) = latest.as_ref().filter(|(issued_in, _)| *issued_in == generation) {
            return Ok(session.clone());
        }
        let session = self.commands.create_session(&self.name, self.source_arn.as_deref(), LASTING)?.credentials;
        *latest = Some((generation, session.clone()));
        Ok(session)
    }

    /// Makes the AWS clients of a child process call the cluster as this role, even with made-up keys. Services other
    /// than KMS and STS keep the endpoint of another emulator.
    pub fn apply_to(&self, child: &mut std::process::Command) -> Result<(), Error> {
        let session = self.session()?;
        let value_of = |name: &str| match child.get_envs().find(|(own, _)| *own == name) {
            Some((_, value)) => value.map(ToOwned::to_owned),
            None => std::env::var_os(name),
        };
        // The endpoint that `keyrum env` has set is not another emulator's.
        let outer = value_of("KEYRUM_ENDPOINT");
        let is_elsewhere = |name| value_of(name).is_some_and(|url| !url.is_empty() && Some(url) != outer);
        let is_free = |name| !is_elsewhere(name) && !is_elsewhere("AWS_ENDPOINT_URL");
        let others = Vec::from_iter(OTHER_ENDPOINT_VARIABLES.into_iter().filter(|name| is_free(*name)));

        child
            .envs(others.into_iter().map(|name| (name, &self.endpoint)))
            .env("AWS_ENDPOINT_URL_KMS", &self.endpoint)
            .env("AWS_ENDPOINT_URL_STS", &self.endpoint)
            .env("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "false")
            .env("AWS_ACCESS_KEY_ID", session.access_key_id)
            .env("AWS_SECRET_ACCESS_KEY", session.secret_access_key)
            .env("AWS_SESSION_TOKEN", session.session_token)
            // Some SDKs prefer these variables to the ones above.
            .env_remove("AWS_SECURITY_TOKEN")
            .env_remove("AWS_PROFILE");
        Ok(())
    }
}

impl Cluster {
    /// Returns the credentials of a role for SDK clients and child processes. Fails if the role cannot be assumed. The
    /// arguments are those of [`create_session`](Self::create_session).
    pub fn as_role(&self, role: &str, source_arn: Option<&str>) -> Result<Role, Error> {
        let generation = self.commands.generation.load(Ordering::Relaxed);
        let created = self.commands.create_session(role, source_arn, LASTING)?;
        Ok(Role {
            commands: self.commands.clone(),
            endpoint: format!("{}{}", self.endpoint(), created.endpoint_path),
            name: role.to_owned(),
            source_arn: source_arn.map(str::to_owned),
            latest: Arc::new(Mutex::new(Some((generation, created.credentials)))),
        })
    }
}
