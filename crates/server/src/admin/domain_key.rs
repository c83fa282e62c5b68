//! The admin routes that show and rotate the Region's domain key, the root key that encrypts all of its secrets.

use std::collections::BTreeSet;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyrum_consensus::DomainKeyProblem;
use keyrum_service::{DomainKeyError, Service};
use keyrum_state::{DomainKeyStage, IMPORT_TOKEN_GRACE_MS, Refusal};
use keyrum_types::NodeId;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::AdminError;

/// The body of `POST /domain-key`.
#[derive(Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
pub enum DomainKeyAction {
    /// Starts a rotation to a new version, and returns a [`ChangedVersion`].
    Rotate,
    /// Drops a version that never became active, and returns a [`ChangedVersion`].
    Abandon {
        /// The version's number.
        version: u32,
    },
    /// Starts the destruction of a retired version, and returns a [`ChangedVersion`].
    Destroy {
        /// The version's number.
        version: u32,
    },
    /// Writes to the key files any keys that the node has only in memory, and returns a [`KeyFilesCheck`].
    Keep,
    /// Returns the Region's two secrets from the node's memory, as a [`WrappedKeys`].
    HandOut {
        /// The public key for which the secrets are wrapped.
        to: String,
    },
}

/// The response to `rotate`, `abandon` and `destroy`.
#[derive(Serialize, Deserialize)]
pub struct ChangedVersion {
    /// The number of the affected version.
    pub version: u32,
}

/// The response to `keep`.
#[derive(Serialize, Deserialize)]
pub struct KeyFilesCheck {
    /// Why keys would still be lost when the node exits.
    #[serde(rename = "trouble")]
    pub problem: Option<DomainKeyProblem>,
}

/// The response to `hand-out`.
#[derive(Serialize, Deserialize)]
pub struct WrappedKeys {
    /// The active version. The backup should contain it, but the node may not have it.
    #[serde(rename = "seals")]
    pub active_version: u32,
    /// The wrapped parts of a backup, in Base64.
    pub parts: Vec<String>,
}

/// The response to `GET /domain-key`.
#[derive(Serialize, Deserialize)]
pub struct DomainKeyReport {
    /// The fingerprint that identifies the domain key across all of its versions.
    pub fingerprint: String,
    /// The version under which new secrets are sealed.
    #[serde(rename = "seals")]
    pub active_version: u32,
    /// The Region's time, in milliseconds since 1970.
    pub region_clock_ms: u64,
    /// A problem with the key files, or a version that no reachable node has.
    #[serde(rename = "trouble")]
    pub problem: Option<String>,
    /// All versions, oldest first.
    pub versions: Vec<VersionReport>,
}

/// The status of one version of the domain key.
#[derive(Serialize, Deserialize)]
pub struct VersionReport {
    /// The version's number.
    pub version: u32,
    /// The fingerprint of the version's secret.
    pub fingerprint: String,
    /// The version's stage.
    pub stage: ReportedStage,
    /// The nodes that hold up the next stage.
    pub waits_for: BTreeSet<NodeId>,
    /// The number of secrets that are sealed under this version.
    #[serde(rename = "sealings")]
    pub secret_count: u64,
    /// Whether the node has this version in memory.
    #[serde(rename = "here")]
    pub in_memory: bool,
    /// Whether the version is in the node's key file.
    pub in_file: bool,
    /// When a retired version can be destroyed, by the Region's clock.
    pub destroyable_at_ms: Option<u64>,
}

/// A [`DomainKeyStage`] in a report, without its date.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "`DomainKeyStage` describes the stages")]
pub enum ReportedStage {
    Announced,
    Active,
    Retired,
    Withdrawn,
    Destroyed,
    /// A stage that only a newer version of Keyrum knows.
    #[serde(untagged)]
    Other(String),
}

impl From<DomainKeyStage> for ReportedStage {
    fn from(stage: DomainKeyStage) -> Self {
        match stage {
            DomainKeyStage::Announced => Self::Announced,
            DomainKeyStage::Active => Self::Active,
            DomainKeyStage::Retired { .. } => Self::Retired,
            DomainKeyStage::Withdrawn => Self::Withdrawn,
            DomainKeyStage::Destroyed => Self::Destroyed,
        }
    }
}

impl fmt::Display for ReportedStage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Announced => "announced",
            Self::Active => "active",
            Self::Retired => "retired",
            Self::Withdrawn => "withdrawn",
            Self::Destroyed => "destroyed",
            Self::Other(name) => name,
        })
    }
}

impl DomainKeyReport {
    /// Returns the version with this number.
    pub fn version(&self, number: u32) -> Option<&VersionReport> {
        self.versions.iter().find(|report| report.version == number)
    }

    /// Returns how many secrets are still sealed under versions other than the active one.
    pub fn secrets_to_reencrypt(&self) -> u64 {
        let old = self.versions.iter().filter(|report| report.version != self.active_version);
        old.map(|report| report.secret_count).sum()
    }
}

/// Returns the versions of the domain key, and what each version is waiting for.
pub(super) async fn status(service: &Service) -> Result<Value, AdminError> {
    let status = service.domain_key().domain_key_status().await?;
    let versions = status.versions.into_iter().map(|version| VersionReport {
        version: version.version,
        fingerprint: version.fingerprint.to_string(),
        stage: version.stage.into(),
        waits_for: version.waits_for,
        secret_count: version.sealed_secrets,
        in_memory: version.in_memory,
        in_file: version.in_file,
        destroyable_at_ms: match version.stage {
            DomainKeyStage::Retired { since: retired_at } => Some(retired_at.plus_ms(IMPORT_TOKEN_GRACE_MS).0),
            _ => None,
        },
    });
    Ok(json!(DomainKeyReport {
        fingerprint: status.fingerprint.to_string(),
        active_version: status.active_version,
        region_clock_ms: status.now.0,
        problem: status.problem,
        versions: versions.collect(),
    }))
}

/// Executes an action.
pub(super) async fn change(service: &Service, action: DomainKeyAction) -> Result<Value, AdminError> {
    let version = match action {
        DomainKeyAction::Rotate => service.domain_key().rotate_domain_key().await?,
        DomainKeyAction::Abandon { version } => {
            service.domain_key().abandon_domain_key(version).await?;
            version
        }
        DomainKeyAction::Destroy { version } => {
            service.domain_key().destroy_domain_key(version).await?;
            version
        }
        DomainKeyAction::Keep => {
            let problem = service.secrets().check_key_files().await;
            return Ok(json!(KeyFilesCheck { problem }));
        }
        DomainKeyAction::HandOut { to } => return export_keys(service, &to),
    };
    Ok(json!(ChangedVersion { version }))
}

/// Returns the node's in-memory keys, wrapped for the public key `to`.
fn export_keys(service: &Service, to: &str) -> Result<Value, AdminError> {
    let exported = service.secrets().export_keys(to);
    let exported = exported.map_err(|reason| AdminError(400, reason))?;
    let parts = exported.parts.iter().map(|chunk| STANDARD.encode(&chunk.0));
    Ok(json!(WrappedKeys { active_version: exported.active_version, parts: parts.collect() }))
}

impl From<DomainKeyError> for AdminError {
    fn from(error: DomainKeyError) -> Self {
        let status = match &error {
            DomainKeyError::Refused(Refusal::FeatureLevelTooLow { .. }) | DomainKeyError::Service(_) => 503,
            DomainKeyError::Refused(_) | DomainKeyError::RotationInProgress { .. } => 409,
            DomainKeyError::Storage(_) => 500,
        };
        Self(status, error.to_string())
    }
}
