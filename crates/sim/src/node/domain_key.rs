//! Rotates a Region's domain key, the root key that encrypts its secrets, and destroys old versions, as an operator
//! would. A node calls this when a fault sends it `AdminAction::TurnDomainKey`.
//!
//! A rotation creates a version and *retires* the previous one. Repeated faults thus take versions through their whole
//! life: the first rotates the key, and a later one destroys the version that the first retired.

use keyrum_service::Service;
use keyrum_state::DomainKeyStage;

/// Destroys the oldest retired version if that is possible, and otherwise rotates the key. Returns a text for the
/// trace.
pub(crate) async fn destroy_or_rotate(service: &Service) -> Result<String, String> {
    let status = service.domain_key().domain_key_status().await.map_err(|error| error.to_string())?;
    let is_retired = |stage| matches!(stage, DomainKeyStage::Retired { .. });
    if let Some(old) = status.versions.iter().find(|status| is_retired(status.stage))
        && service.domain_key().destroy_domain_key(old.version).await.is_ok()
    {
        // A version is *withdrawn* until no node's log or snapshots need it, and only then destroyed.
        return Ok(format!("version {} is withdrawn", old.version));
    }

    let version = service.domain_key().rotate_domain_key().await.map_err(|error| error.to_string())?;
    Ok(format!("version {version} is made"))
}
