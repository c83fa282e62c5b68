//! Rotates the Region's domain key. Implements `AnnounceDomainKey`, `ConfirmDomainKey`, `ActivateDomainKey`,
//! `AbandonDomainKey`, `ResealSecrets`, `WithdrawDomainKey` and `DestroyDomainKey`.
//!
//! The *domain key* is the root key that encrypts (*seals*) all secrets of a Region. The log records the number,
//! fingerprint and stage of each version, but never the key itself. A version passes through these stages:
//!
//! 1. **Announced.** The node that receives the operator's request announces the new version. Every other node reads it
//!    from a shared key file, or fetches it from a peer over mutual TLS, encrypted with HPKE under the Region's public
//!    key. Each node confirms once it has stored the version on disk.
//! 2. **Active.** The version is activated once all nodes have confirmed. From that entry on, `decide` rejects a
//!    command whose secrets are sealed under another version, and the proposing node reseals them and retries. The
//!    number of secrets under older versions can therefore only decrease.
//! 3. **Retired.** A newer version is active. The leader reseals the stored secrets in batches of 128. A resealed
//!    secret replaces the stored one only if that has not changed in the meantime.
//! 4. **Withdrawn.** A retired version can be withdrawn once no stored secret and no valid import token is sealed under
//!    it. Every node then takes a snapshot, purges its log up to that snapshot, and confirms.
//! 5. **Destroyed.** Once all nodes have confirmed, the version is removed from the key files. A node's event history
//!    still contains secrets that were sealed under it, but they can no longer be decrypted.
//!
//! A Region that has never rotated its domain key has no rows for it, and its first version is active.
//!
//! Trade-off: a rotation waits until every node has stored the new version, so a permanently lost node blocks it until
//! an operator removes that node. Putting the new version in the log, encrypted under the old one, would avoid the
//! wait. But anyone who had the old version could then decrypt the new one.

pub(crate) mod sealed_secrets;

use std::collections::BTreeSet;

use keyrum_types::{CodeProbe, Fingerprint, NodeId, SealedMaterial, UnixMillis};

use crate::data::domain_key::{DomainKeyConfirmation, DomainKeyStage, DomainKeyVersion, ResealedSecrets};
use crate::data::row::{Row, RowName};
use crate::{Command, Event, Feature, Outcome, Refusal, State};

/// The active version in a Region that has never rotated its domain key.
pub const FIRST_DOMAIN_KEY_VERSION: u32 = 1;

/// How long a retired version may still be needed to decrypt callers' import tokens, in milliseconds. This is the
/// lifetime of an import token.
pub const IMPORT_TOKEN_GRACE_MS: u64 = 24 * 60 * 60 * 1000;

/// The maximum number of secrets that one `ResealSecrets` command replaces.
pub const RESEALED_MAX: usize = 512;

impl State {
    /// Returns the active version of the domain key, under which new secrets are sealed.
    pub fn active_domain_key_version(&self) -> u32 {
        let mut versions = self.domain_key_versions();
        let found = versions.find(|(_, info)| info.stage == DomainKeyStage::Active);
        found.map_or(FIRST_DOMAIN_KEY_VERSION, |(number, _)| number)
    }

    /// Returns the highest version of the domain key, whatever its stage.
    pub fn newest_domain_key_version(&self) -> u32 {
        self.domain_key_versions().map(|(number, _)| number).max().unwrap_or(FIRST_DOMAIN_KEY_VERSION)
    }
}

/// Rejects a command that contains a secret which is not sealed under the active version.
pub(crate) fn require_active_version(state: &State, command: &Command) -> Result<(), Refusal> {
    if state.domain_key_versions().next().is_none() {
        return Ok(());
    }
    let active_version = state.active_domain_key_version();
    let mut versions = command.sealed_secrets().filter_map(SealedMaterial::domain_key_version);
    match versions.find(|version| *version != active_version) {
        Some(version) => Err(Refusal::DomainKeyRetired { version, active_version }),
        None => Ok(()),
    }
}

/// Returns a version of the domain key, or fails if it is unknown or if `is_expected_stage` rejects its stage.
fn version_at_stage(
    state: &State,
    version: u32,
    is_expected_stage: impl FnOnce(DomainKeyStage) -> bool,
) -> Result<&DomainKeyVersion, Refusal> {
    let info = state.domain_key_version(version);
    match info.filter(|info| is_expected_stage(info.stage)) {
        Some(info) => Ok(info),
        None => Err(Refusal::DomainKeyStage { version, stage: info.map(|info| info.stage) }),
    }
}

/// Decides `AnnounceDomainKey`. Repeating the current announcement changes nothing. `first_fingerprint` belongs to
/// version 1, which the state records only at the first rotation.
///
/// A node never overwrites a stored secret, so it skips the numbers that its key file uses. For the same reason, a node
/// that cannot store the announced version replaces it with a higher one.
pub(crate) fn announce(
    state: &State,
    version: u32,
    fingerprint: Fingerprint,
    first_fingerprint: Fingerprint,
) -> Outcome {
    state.require(Feature::DomainKeyRotation)?;
    let may_renumber = state.has(Feature::DomainKeyRenumbering);
    let mut events = Vec::new();

    let awaits_confirmations = |stage| matches!(stage, DomainKeyStage::Announced | DomainKeyStage::Withdrawn);
    let mut versions = state.domain_key_versions();
    if let Some((pending_version, info)) = versions.find(|(_, info)| awaits_confirmations(info.stage)) {
        if (pending_version, info.fingerprint, info.stage) == (version, fingerprint, DomainKeyStage::Announced) {
            return Ok(vec![]);
        }
        if !may_renumber || info.stage != DomainKeyStage::Announced || version <= pending_version {
            return Err(Refusal::DomainKeyStage { version: pending_version, stage: Some(info.stage) });
        }
        events.push(Event::DomainKeyAbandoned { version: pending_version });
    }

    let newest = state.newest_domain_key_version();
    if version <= newest || (!may_renumber && version != newest + 1) {
        let info = state.domain_key_version(version);
        return Err(Refusal::DomainKeyStage { version, stage: info.map(|info| info.stage) });
    }
    events.push(Event::DomainKeyAnnounced { version, fingerprint, first: first_fingerprint });
    Ok(events)
}

/// Decides `ConfirmDomainKey`.
pub(crate) fn confirm(
    state: &State,
    version: u32,
    fingerprint: Fingerprint,
    node: NodeId,
    confirmation: DomainKeyConfirmation,
) -> Outcome {
    let expected_stage = match confirmation {
        DomainKeyConfirmation::Held => DomainKeyStage::Announced,
        DomainKeyConfirmation::Unneeded => DomainKeyStage::Withdrawn,
    };
    let info = version_at_stage(state, version, |stage| stage == expected_stage)?;
    if info.fingerprint != fingerprint {
        // The node confirms an earlier announcement of this version number, which was abandoned.
        return Err(Refusal::DomainKeyUnconfirmed { version, nodes: vec![node] });
    }
    if info.confirmed.contains(&node) {
        return Ok(vec![]);
    }
    Ok(vec![Event::DomainKeyConfirmed { version, node, confirmation }])
}

/// Fails unless `members` is not empty and all of them have confirmed the version's current stage.
fn require_all_confirmed(info: &DomainKeyVersion, version: u32, members: &BTreeSet<NodeId>) -> Result<(), Refusal> {
    let missing: Vec<_> = members.difference(&info.confirmed).copied().collect();
    if missing.is_empty() && !members.is_empty() {
        return Ok(());
    }
    Err(Refusal::DomainKeyUnconfirmed { version, nodes: missing })
}

/// Decides `ActivateDomainKey`, which requires that all `members` of the Raft group have stored the version.
pub(crate) fn activate(state: &State, version: u32, members: &BTreeSet<NodeId>, at: UnixMillis) -> Outcome {
    let info = version_at_stage(state, version, |stage| stage == DomainKeyStage::Announced)?;
    require_all_confirmed(info, version, members)?;
    Ok(vec![Event::DomainKeyActivated { version, at }])
}

pub(crate) fn abandon(state: &State, version: u32) -> Outcome {
    version_at_stage(state, version, |stage| stage == DomainKeyStage::Announced)?;
    Ok(vec![Event::DomainKeyAbandoned { version }])
}

/// Decides `ResealSecrets`. Skips each secret that was resealed, changed or deleted since the command was proposed.
pub(crate) fn reseal(state: &State, requested: &[ResealedSecrets]) -> Outcome {
    let (mut remaining, mut resealed) = (RESEALED_MAX, Vec::new());
    for ResealedSecrets { location, replacements } in requested {
        let stored = state.secrets_at(location);
        let is_stored = |old: &SealedMaterial| stored.iter().any(|(_, sealed)| sealed == old);
        let replacements: Vec<_> =
            replacements.iter().filter(|(old, _)| is_stored(old)).take(remaining).cloned().collect();
        remaining -= replacements.len();
        if !replacements.is_empty() {
            let location = location.clone();
            resealed.push(ResealedSecrets { location, replacements });
        }
    }
    Ok(if resealed.is_empty() { vec![] } else { vec![Event::SecretsResealed { resealed }] })
}

/// Decides `WithdrawDomainKey`, which requires that no stored secret and no valid import token needs the version.
pub(crate) fn withdraw(state: &State, version: u32, at: UnixMillis) -> Outcome {
    let info = version_at_stage(state, version, |stage| matches!(stage, DomainKeyStage::Retired { .. }))?;
    let secret_count = state.count_sealed_under(version);
    if secret_count > 0 {
        return Err(Refusal::DomainKeyInUse { version, sealings: secret_count });
    }
    if let DomainKeyStage::Retired { since } = info.stage {
        let until = since.plus_ms(IMPORT_TOKEN_GRACE_MS);
        if at < until {
            return Err(Refusal::DomainKeyTokensValid { version, until });
        }
    }
    Ok(vec![Event::DomainKeyWithdrawn { version }])
}

/// Decides `DestroyDomainKey`, which requires that all `members` of the Raft group no longer need the version.
pub(crate) fn destroy(state: &State, version: u32, members: &BTreeSet<NodeId>) -> Outcome {
    let info = version_at_stage(state, version, |stage| stage == DomainKeyStage::Withdrawn)?;
    require_all_confirmed(info, version, members)?;
    CodeProbe::DomainKeyDestroyed.hit();
    Ok(vec![Event::DomainKeyDestroyed { version }])
}

/// Applies a domain key event to the state.
pub(crate) fn evolve(state: &mut State, event: &Event) {
    match event {
        Event::DomainKeyAnnounced { version, fingerprint, first } => {
            if state.domain_key_versions().next().is_none() {
                let first = DomainKeyVersion::new(*first, DomainKeyStage::Active);
                put(state, FIRST_DOMAIN_KEY_VERSION, first);
            }
            let new = DomainKeyVersion::new(*fingerprint, DomainKeyStage::Announced);
            put(state, *version, new);
        }
        Event::DomainKeyConfirmed { version, node, .. } => {
            let mut info = version_info(state, *version);
            info.confirmed.insert(*node);
            put(state, *version, info);
        }
        Event::DomainKeyActivated { version, at } => {
            let previous = state.active_domain_key_version();
            set_stage(state, previous, DomainKeyStage::Retired { since: *at });
            set_stage(state, *version, DomainKeyStage::Active);
        }
        Event::DomainKeyAbandoned { version } => state.remove(RowName::DomainKey(*version)),
        Event::DomainKeyWithdrawn { version } => set_stage(state, *version, DomainKeyStage::Withdrawn),
        Event::DomainKeyDestroyed { version } => set_stage(state, *version, DomainKeyStage::Destroyed),
        Event::SecretsResealed { resealed } => {
            for ResealedSecrets { location, replacements } in resealed {
                state.replace_secrets(location, replacements);
            }
        }
        other => unreachable!("not an event of the domain key: {other:?}"),
    }
}

fn version_info(state: &State, version: u32) -> DomainKeyVersion {
    let info = state.domain_key_version(version);
    info.expect("decide checked that the event's domain key version exists").clone()
}

fn put(state: &mut State, version: u32, info: DomainKeyVersion) {
    state.put(Row::DomainKey { version, info });
}

/// Moves a version to another stage, and clears its confirmations.
fn set_stage(state: &mut State, version: u32, stage: DomainKeyStage) {
    let fingerprint = version_info(state, version).fingerprint;
    put(state, version, DomainKeyVersion::new(fingerprint, stage));
}
