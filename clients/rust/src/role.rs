//! A role whose credentials stay valid across resets of the cluster.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};

use serde::Deserialize;

use crate::commands::Commands;
use crate::{Cluster, Error, Session};

const LASTING: &[&str] = &["--survive-reset"];

/// The groups of variables in the output of `keyrum env --offline` that a child needs.
#[derive(Deserialize)]
struct Variables {
    endpoints: BTreeMap<String, String>,
    settings: BTreeMap<String, String>,
    proxy: BTreeMap<String, String>,
}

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
        // Some SDKs prefer these variables to the session's.
        child.env_remove("AWS_SECURITY_TOKEN").env_remove("AWS_PROFILE").env_remove("AWS_DEFAULT_PROFILE");

        // The child's PATH need not lead to `keyrum`. The Region affects only variables that are not used here.
        let changes = child.get_envs().filter(|(name, _)| *name != "PATH");
        let output = self.commands.run_with(&["env", "--offline", &self.endpoint, "--region=us-east-1"], changes)?;
        let Variables { endpoints, settings, proxy } = serde_json::from_str(&output)
            .map_err(|error| Error(format!("unexpected output of `keyrum env`: {error}")))?;

        child
            .envs(endpoints.into_iter().chain(settings).chain(proxy))
            .env("AWS_ACCESS_KEY_ID", session.access_key_id)
            .env("AWS_SECRET_ACCESS_KEY", session.secret_access_key)
            .env("AWS_SESSION_TOKEN", session.session_token);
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
            endpoint: format!("{}{}", self.facts().endpoint, created.endpoint_path),
            name: role.to_owned(),
            source_arn: source_arn.map(str::to_owned),
            latest: Arc::new(Mutex::new(Some((generation, created.credentials)))),
        })
    }
}
