//! Implements `SeedKey`, which creates a key from a *seed file*, a file that describes keys with fixed IDs and material
//! for tests.
//!
//! The command contains one complete key, with its material encrypted under the Region's domain key. It produces the
//! same events as the API calls that would create that key: the key is created, its material is imported if necessary,
//! and further versions are added as if by automatic rotation.

use keyrum_types::{KeySpec, KeyState, MultiRegionRole, Origin, RotationKind, UnixMillis};

use crate::command::SeedKey;
use crate::operations::lifecycle::{KEYS_PER_ACCOUNT_MAX, first_import};
use crate::operations::{policy, tag};
use crate::{AutomaticRotation, Event, Key, Outcome, Refusal, State, StoredPolicy};

/// Decides `SeedKey`.
pub(crate) fn create(state: &State, seed: &SeedKey, at: UnixMillis) -> Outcome {
    let SeedKey { key, spec, origin, .. } = *seed;
    if state.key(key).is_some() {
        return Err(Refusal::KeyExists { key });
    }
    let accept = |text| policy::accept_seeded(state, key, text);
    let policy = seed.policy.as_deref().map(accept).transpose()?;
    let tags = tag::validate(&seed.tags)?;
    tag::check_count(tags.len())?;
    if state.key_count(key.account) >= KEYS_PER_ACCOUNT_MAX {
        return Err(Refusal::TooManyKeys { limit: KEYS_PER_ACCOUNT_MAX });
    }

    let rotates = seed.materials.len() > 1 || seed.rotation.is_some();
    if rotates && spec != KeySpec::SymmetricDefault {
        return Err(Refusal::SpecNotForOperation { key, spec });
    }
    let external = origin == Origin::External;
    let in_store = matches!(origin, Origin::AwsCloudhsm | Origin::ExternalKeyStore);
    // A key of origin `EXTERNAL` cannot be seeded with rotations, because each would need its own import first.
    if (rotates && external) || in_store || (!external && seed.materials.is_empty()) {
        return Err(Refusal::OriginNotForOperation { key, origin });
    }

    // A key of origin `EXTERNAL` is created without material, and its first version is then imported.
    let first = seed.materials.first();
    let mut events = vec![Event::KeyCreated {
        key: Key {
            account: key.account,
            id: key.id,
            spec,
            usage: seed.usage,
            origin,
            state: if external { KeyState::PendingImport } else { KeyState::Enabled },
            multi_region: key.id.is_multi_region().then_some(MultiRegionRole::Primary),
            created: at,
            deletion: None,
            description: seed.description.as_str().into(),
            policy: policy.map(StoredPolicy::from),
            tags,
            materials: if external { Vec::new() } else { Vec::from_iter(first.cloned()) },
        },
    }];

    if external && let Some(material) = first {
        events.push(first_import(key, material));
    }
    events.extend(seed.materials.windows(2).map(|pair| Event::KeyRotated {
        key,
        origin,
        previous: pair[0].id,
        material: pair[1].clone(),
        at,
        kind: RotationKind::Automatic,
        next: None,
    }));
    let enabled =
        |schedule: AutomaticRotation| Event::KeyRotationEnabled { key, period: schedule.period, next: schedule.next };
    events.extend(seed.rotation.map(enabled));
    Ok(events)
}
