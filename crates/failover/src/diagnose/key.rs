//! Explains why a key would not work after the loss of its Region, for the causes that affect every principal: a
//! missing replica, the key state, the material and the aliases.

use keyrum_service::check_state;
use keyrum_state::MaterialVersion;
use keyrum_types::{AliasName, KeyState, Origin, Region};

use crate::findings::{Diagnosis, Fix};
use crate::kind::Kind;
use crate::place::Place;
use crate::regional_key::RegionalKey;
use crate::report::Cause;

/// Describes a key that no surviving Region has. `to` is the Region that must take over, if the user chose one.
pub(crate) fn no_replica(lost: &RegionalKey<'_>, to: Option<&Region>) -> Diagnosis {
    let state = lost.site.state;
    let key = lost.key;
    let region = lost.region();
    let target = to.map_or("another Region", Region::as_str);

    // The roster lists the Regions of a multi-Region key, even if a replica has not arrived there yet.
    // `key_check` has already ruled out a replica in an unreachable Region.
    let mut roster = state.family(key.reference()).into_iter().flat_map(|family| family.roster.keys());
    let (kind, fix) = match roster.find(|other| *other != region && to.is_none_or(|to| to == *other)) {
        Some(other) => {
            (Kind::PendingReplica, format!("Wait until the replica has reached {other}, as `keyrum test settle` does"))
        }
        None if key.multi_region.is_some() => (Kind::Unreplicated, format!("Replicate it to {target}")),
        None if state.managed_alias(key.reference()).is_some() => {
            (Kind::ManagedKey, "An AWS managed key cannot be replicated. Use your own multi-Region key".to_owned())
        }
        None => (
            Kind::SingleRegionKey,
            "A single-Region key cannot be replicated. Replace it with a multi-Region key".to_owned(),
        ),
    };

    let reason = match key.usage {
        keyrum_types::KeyUsage::EncryptDecrypt => format!(
            "Its data is unreadable until {region} returns, unless a service keeps a copy under another Region's key."
        ),
        _ => format!("It cannot be used until {region} returns."),
    };
    Diagnosis {
        cause: Cause::NoReplica,
        kind,
        region: None,
        place: Some(Place::of(&lost.arn)),
        problem: Some(to.map_or("has no replica".to_owned(), |to| format!("has no replica in {to}"))),
        reason,
        fix: Fix::Text(format!("{fix}, or use --accept-key.")),
    }
}

/// Describes a key that awaits its first import, as every key of origin `EXTERNAL` in a template does. Returns `None`
/// for any other key, and for a replica, so that a multi-Region key gets this finding only at its primary.
pub(crate) fn not_imported(lost: &RegionalKey<'_>) -> Option<Diagnosis> {
    let key = lost.key;
    let is_replica = key.multi_region.is_some() && !lost.is_primary();
    let awaits_first_import = key.state == KeyState::PendingImport && key.materials.is_empty();
    (awaits_first_import && !is_replica).then(|| Diagnosis {
        cause: Cause::NotImported,
        kind: Kind::Plain,
        region: None,
        place: Some(Place::of(&lost.arn)),
        problem: Some("has no key material yet".to_owned()),
        reason: "Imported material is not replicated, so each Region needs its own import.".to_owned(),
        fix: Fix::Text("Check a running cluster after the imports, or use --accept-key.".to_owned()),
    })
}

/// Returns why nobody can use a surviving key in place of the lost one, or `None` if it is usable.
pub(crate) fn unusable(lost: &RegionalKey<'_>, survivor: &RegionalKey<'_>) -> Option<Diagnosis> {
    let state = survivor.site.state;
    let key = survivor.key;
    let region = survivor.region();

    // The key is usable if its state allows that, and it has every version of the lost key's material.
    let is_missing =
        |version: &MaterialVersion| !state.material(key, &version.id).is_some_and(MaterialVersion::has_bytes);
    let lacks_material = lost.key.materials.iter().any(is_missing);
    if check_state(state, key).is_ok() && !lacks_material {
        return None;
    }

    // Choose the fix by the key state. If that is not the obstacle, the material is.
    let key_state = state.effective_state(key);
    let material_fix = match key.origin {
        Origin::External => "Import the same key material with ImportKeyMaterial",
        _ => "Compare the Regions with `keyrum cluster status --check`, or replicate the key again",
    };
    let (cause, fix) = match key_state {
        KeyState::Disabled => (Cause::KeyState, "Enable it with EnableKey, or `Enabled: true` in a template"),
        KeyState::PendingDeletion | KeyState::PendingReplicaDeletion => {
            (Cause::KeyState, "Call CancelKeyDeletion, and then EnableKey")
        }
        KeyState::Creating => (Cause::KeyState, "Wait until the replication has finished"),
        KeyState::Unavailable => (Cause::KeyState, "Connect its custom key store"),
        KeyState::PendingImport | KeyState::Enabled | KeyState::Updating => (Cause::MissingMaterial, material_fix),
    };

    let material_clause = lacks_material.then(|| format!(", and lacks key material that {} has", lost.region()));
    Some(Diagnosis {
        cause,
        kind: Kind::Unusable(key_state.to_string()),
        region: Some(region.clone()),
        place: Some(Place::of(&survivor.arn)),
        problem: Some(format!("cannot be used in {region}")),
        reason: format!("The {} there is {key_state}{}.", survivor.noun(), material_clause.unwrap_or_default()),
        fix: Fix::Text(format!("{fix}.")),
    })
}

/// Describes an alias of the lost key that the surviving one does not have.
pub(crate) fn wrong_alias(lost: &RegionalKey<'_>, survivor: &RegionalKey<'_>, alias: &str) -> Diagnosis {
    let region = survivor.region();
    let account = survivor.key.account;
    let id = survivor.key.id;
    let alias_place =
        |region: &Region| Some(Place::of(&format!("arn:{}:kms:{region}:{account}:{alias}", region.partition())));

    // The surviving Region either has the alias for another key, or lacks it.
    match AliasName::new(alias).ok().and_then(|name| survivor.site.state.alias(account, &name)) {
        Some(other) => Diagnosis {
            cause: Cause::AliasTarget,
            kind: Kind::Plain,
            region: Some(region.clone()),
            place: alias_place(region),
            problem: Some(format!("{alias} names another key in {region}")),
            reason: format!("Its target there is {}, which has other key material.", other.target.id),
            fix: Fix::Text(format!("Point {alias} in {region} to {id}.")),
        },
        None => Diagnosis {
            cause: Cause::AliasMissing,
            kind: Kind::Plain,
            region: Some(region.clone()),
            // The surviving Region has no alias to point to, so the place is the alias that exists.
            place: alias_place(lost.region()),
            problem: Some(format!("{alias} does not exist in {region}")),
            reason: format!("The alias in {} is not replicated with its key.", lost.region()),
            fix: Fix::Text(format!("Create {alias} in {region} with the target {id}, or use --accept-alias.")),
        },
    }
}

/// Rewords the diagnosis of an alias that the user has accepted, for the principals that cannot do without it.
pub(crate) fn require_alias(diagnosis: &mut Diagnosis) {
    let problem = diagnosis.problem.take().unwrap_or_default();
    diagnosis.kind = Kind::RequiredAlias;
    diagnosis.reason = format!("Its permission depends on the alias, and {problem}.");
    diagnosis.fix =
        Fix::Text("Allow the surviving key's own alias too. --accept-alias needs a name that works.".to_owned());
}
