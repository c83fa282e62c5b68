//! Formats keys, multi-Region families, messages and events as the output lines of transcripts, the golden files of
//! commands and their results.
//!
//! The stamp of a [`Family`] is printed as `PRIMARY_NUMBER.VERSION`, where the primary number increases each time the
//! primary moves.

use keyrum_state::{
    CompletedRotation, Event, Family, FamilyDefinition, Grant, GrantConstraints, GrantPrincipal, Imports, Key, KeyUse,
    LastUse, MaterialVersion, Message, Refusal, RosterEntry, Rotation, SharedImports, Stamp, State, Transition,
};
use keyrum_types::{AliasName, GrantId, KeyId, MaterialId, Region};

use crate::script::identities::{row_text, update_text};
use crate::script::{domain_key, key_stores};

/// Returns the transcript name, such as `m2`, of a version that [`material`](crate::script::material) created.
pub(crate) fn material_name(id: &MaterialId) -> String {
    format!("m{}", id.0[0])
}

pub(crate) fn last_use_text(last: LastUse) -> String {
    format!("{}@{}", last.operation, last.at)
}

pub(crate) fn key_text(key: &Key) -> String {
    let mut text = format!("{} state={} created={}", key.id, key.state, key.created);
    text += &format!(" spec={} usage={} origin={}", key.spec, key.usage, key.origin);
    if let Some(deletion) = &key.deletion {
        text += &format!(" due={} wait_days={}", deletion.due, deletion.wait_days);
    }
    if let Some(role) = key.multi_region {
        text += &format!(" multi_region={role}");
    }
    if !key.description.is_empty() {
        text += &format!(" description={}", key.description);
    }
    if let Some(policy) = &key.policy {
        text += &format!(" policy={}", policy.text());
    }
    if !key.tags.is_empty() {
        text += &format!(" tags={:?}", key.tags);
    }
    text + &format!(" materials={}", key.materials.len())
}

pub(crate) fn rotation_text(rotation: &Rotation) -> String {
    let mut text = String::new();
    if let Some(automatic) = &rotation.automatic {
        text += &format!(" every {}d next={}", automatic.period.days(), automatic.next);
    }
    text += &format!(" on_demand={}", rotation.on_demand_count);
    for CompletedRotation { material, at, kind } in &rotation.rotations {
        text += &format!(" {}:{kind}@{at}", material_name(material));
    }
    if let Some(pending) = &rotation.pending {
        text += &format!(" pending={}", material_name(&pending.material.id));
    }
    text
}

/// Formats the Regions that have imported a family's pending version, followed by `!` once all members have it.
pub(crate) fn pending_import_text(state: &State, key: &Key) -> String {
    let family = state.family(key.reference());
    let Some((awaited, family)) = state.awaited_import(key.reference()).zip(family) else {
        return String::new();
    };
    let everywhere = awaited.is_everywhere(family);
    let mark = if everywhere { "!" } else { "" };
    let held_by: Vec<_> = awaited.held_by.keys().map(Region::as_str).collect();
    format!(" held by [{}]{mark}", held_by.join(", "))
}

/// Formats every version of a key's imported material. The prefix `-` marks a version whose bytes are missing, `?` a
/// version that is pending rotation, and `?-` a pending version without bytes.
pub(crate) fn imports_text(key: &Key, imports: Option<&Imports>) -> String {
    let mut text = format!("{} state={}", key.id, key.state);
    let none = Imports::default();
    let imports = imports.unwrap_or(&none);
    let pending_versions = imports.pending.iter();
    let pending = pending_versions.map(|version| if version.has_bytes() { (version, "?") } else { (version, "?-") });
    let versions = key.materials.iter().map(|version| if version.has_bytes() { (version, "") } else { (version, "-") });
    for (version, mark) in versions.chain(pending) {
        text += &format!(" {mark}{}", material_name(&version.id));
        let Some(details) = imports.details.get(&version.id) else {
            continue;
        };
        if let Some(expires) = details.expires {
            text += &format!(" until {expires}");
        }
        if let Some(description) = &details.description {
            text += &format!(" ({description})");
        }
    }
    text
}

/// Returns the transcript name, such as `G7`, of a grant ID that [`grant_id`](crate::script::grant_id) created.
fn grant_name(id: &GrantId) -> String {
    format!("G{}", big_endian_number(&id.0[..8]))
}

fn big_endian_number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, &byte| number << 8 | u64::from(byte))
}

pub(crate) fn grant_text(grant: &Grant) -> String {
    let principal = |principal: &GrantPrincipal| match principal {
        GrantPrincipal::Aws(name) | GrantPrincipal::Service(name) => name.clone(),
    };
    let terms = &grant.terms;
    let mut text = format!("{} of {}", grant_name(&grant.id), grant.key.id);
    if let Some(given_name) = &terms.name {
        text += &format!(" called {given_name}");
    }
    let operations: Vec<_> = terms.operations.iter().map(|o| o.name()).collect();
    text += &format!(" to {} {}", principal(&terms.grantee), operations.join(","));
    if let Some(retiring) = &terms.retiring {
        text += &format!(" retiring={}", principal(retiring));
    }
    let GrantConstraints { context_equals, context_subset, source_arn } = &terms.constraints;
    for (kind, context) in [("equals", context_equals), ("subset", context_subset)] {
        if let Some(context) = context {
            text += &format!(" {kind}={context:?}");
        }
    }
    if let Some(source_arn) = source_arn {
        text += &format!(" source={source_arn}");
    }
    text + &format!(" by {} at={}", grant.issuer, grant.created)
}

/// Formats an event as its variant's name followed by its details.
pub(crate) fn event_text(event: &Event) -> String {
    let name = event_name(event);
    match event {
        Event::KeyCreated { key } => format!("{name} {}", key_text(key)),
        Event::KeyEnabled { key } | Event::KeyDisabled { key } => format!("{name} {}", key.id),
        Event::KeyDeletionScheduled { key, due, wait_days } => {
            format!("{name} {} due={due} wait_days={wait_days}", key.id)
        }
        Event::KeyDeletionCanceled { key, state } => format!("{name} {} state={state}", key.id),
        Event::KeyDeleted { key, aliases } => {
            let aliases: Vec<_> = aliases.iter().map(AliasName::as_str).collect();
            format!("{name} {} aliases={aliases:?}", key.id)
        }
        Event::KeyDescriptionUpdated { key, description } => {
            format!("{name} {} description={description}", key.id)
        }
        Event::AliasCreated { alias, target, at } => {
            format!("{name} {alias} -> {} at={at}", target.id)
        }
        Event::AliasUpdated { alias, previous: previous_target, target, at } => {
            format!("{name} {alias} {} -> {} at={at}", previous_target.id, target.id)
        }
        Event::AliasDeleted { account, alias, target } => {
            format!("{name} {alias} of {account} was {}", target.id)
        }
        Event::KeyTagged { key, tags } => format!("{name} {} tags={tags:?}", key.id),
        Event::KeyUntagged { key, tag_keys } => format!("{name} {} {tag_keys:?}", key.id),
        Event::KeyPolicyPut { key, policy } => format!("{name} {} policy={policy}", key.id),
        Event::ClockAdvanced { by_ms } => format!("{name} by_ms={by_ms}"),
        Event::ClockConfirmed { now } => format!("{name} now={now}"),
        Event::FeatureLevelRaised { level } => format!("{name} level={level}"),
        Event::KeyRotationEnabled { key, period, next } => {
            format!("{name} {} every {}d next={next}", key.id, period.days())
        }
        Event::KeyRotationDisabled { key } => format!("{name} {}", key.id),
        Event::KeyRotated { key, origin, previous, material, at, kind, next } => {
            let (from, to) = (material_name(previous), material_name(&material.id));
            let next = next.map_or(String::new(), |next| format!(" next={next}"));
            format!("{name} {} {origin} {from} -> {to} {kind} at={at}{next}", key.id)
        }
        Event::KeyRotationStarted { key, material, at, kind, next } => {
            let material_number = material.id.0[0];
            let next = next.map_or_default(|next| format!(" next={next}"));
            format!("{name} {} material={material_number} at={at} {kind}{next}", key.id)
        }
        Event::KeyReplicated { key, family, sent, .. } => {
            format!("{name} {} {}{}", key_text(key), family_text(family), sent_text(sent))
        }
        Event::FamilyChanged { key, change, family, state, materials, sent, rotation: _ } => {
            let materials =
                if materials.is_empty() { String::new() } else { format!(" materials+{}", materials.len()) };
            format!("{name} {} {change:?} state={state} {}{materials}{}", key.id, family_text(family), sent_text(sent))
        }
        Event::KeyMaterialImported { key, material, pending, expires, description, state } => {
            let mut text = format!("{name} {} {}", key.id, material_name(&material.id));
            if *pending {
                text += " pending";
            }
            if let Some(expires) = expires {
                text += &format!(" until {expires}");
            }
            if let Some(description) = description {
                text += &format!(" ({description})");
            }
            text + &format!(" state={state}")
        }
        Event::KeyMaterialDeleted { key, material, state } | Event::KeyMaterialExpired { key, material, state } => {
            format!("{name} {} {} state={state}", key.id, material_name(material))
        }
        Event::ImportsShared { key, imports, awaited } => {
            let mut text = format!("{name} {}", key.id);
            if let Some(pending) = &imports.pending {
                let mark = if pending.has_bytes() { "?" } else { "?-" };
                text += &format!(" {mark}{}", material_name(&pending.id));
            }
            if let Some(awaited) = awaited {
                let held_by: Vec<_> = awaited.held_by.keys().map(Region::as_str).collect();
                text += &format!(" held by [{}]", held_by.join(", "));
            }
            text
        }
        Event::GrantCreated { grant } => format!("{name} {}", grant_text(grant)),
        Event::GrantRetired { key, grant } | Event::GrantRevoked { key, grant } => {
            format!("{name} {} of {}", grant_name(grant), key.id)
        }
        Event::IdentityPut { row } => format!("{name} {}", row_text(row)),
        Event::IdentityDeleted { name: identity, revision } => format!("{name} {revision}: {identity}"),
        Event::IdentitiesShared { with } => format!("{name} with {with}"),
        Event::IdentitiesAwaited { from, through } => {
            format!("{name} from {from} through={through}")
        }
        Event::StagedIdentitiesDiscarded { from }
        | Event::IdentitiesSwitched { from }
        | Event::StagedIdentitiesMerged { from } => {
            format!("{name} from {from}")
        }
        Event::IdentityReplicated { from, update } | Event::IdentityStaged { from, update } => {
            format!("{name} from {from} {}", update_text(update))
        }
        Event::DomainKeyAnnounced { version, .. }
        | Event::DomainKeyActivated { version, .. }
        | Event::DomainKeyAbandoned { version }
        | Event::DomainKeyWithdrawn { version }
        | Event::DomainKeyDestroyed { version } => format!("{name} {version}"),
        Event::DomainKeyConfirmed { version, node, .. } => {
            format!("{name} {version} by node {node}")
        }
        Event::SecretsResealed { resealed } => {
            format!("{name} {}", domain_key::resealed_text(resealed))
        }
        Event::KeyStoreCreated { .. }
        | Event::KeyStoreUpdated { .. }
        | Event::KeyStoreConnectionChanged { .. }
        | Event::KeyStoreDeleted { .. }
        | Event::BackingKeyLinked { .. }
        | Event::BackingKeyCleanupQueued { .. }
        | Event::BackingKeyCleanupFinished { .. } => {
            format!("{name} {}", key_stores::event_text(event))
        }
        Event::MessagesSent { sent } => format!("{name} {}", sent_text(sent)),
        Event::MessageApplied { from, number } => format!("{name} {number} of {from}"),
        Event::MessagesDelivered { to, through } => format!("{name} {to} through={through}"),
        Event::RegionRemoved { region, first } => format!("{name} {region} first={first}"),
        Event::StackResourceRecorded { resource, .. } => {
            format!("{name} in_stack={}", resource.is_some())
        }
        Event::DrainCanceled | Event::JoinCompleted | Event::UpgradeCompleted => {
            format!("{name} here")
        }
        Event::LogLossRecorded { others } => {
            let others: Vec<_> = others.iter().map(ToString::to_string).collect();
            format!("{name} {}", others.join(" "))
        }
        Event::IdentityMerged { from, update, .. } => {
            format!("{name} from {from} {}", update_text(update))
        }
        Event::IdentitiesMoved { home, forgotten, .. } => format!("{name} {home} forgotten={}", forgotten.len()),
        Event::MaterialsMerged { key, materials } => {
            let names: Vec<_> = materials.iter().map(|material| material_name(&material.id)).collect();
            format!("{name} {} {}", key.id, names.join(" "))
        }
        Event::DeletionTimeStored { key, at, .. } => format!("{name} {} at={at}", key.id),
        Event::ChannelResumed { with, received, acknowledged } => {
            format!("{name} {with} heard={received} told={acknowledged}")
        }
        Event::KeyUsesRecorded { uses } => {
            let shown = |used: &KeyUse| format!(" {} {}", used.key.id, last_use_text(used.last));
            name.to_owned() + &uses.iter().map(shown).collect::<String>()
        }
    }
}

/// Formats each member as `REGION@INCARNATION`, followed by `waits` if it has not yet confirmed storing any material.
pub(crate) fn roster_text<'a>(roster: impl Iterator<Item = (&'a Region, &'a RosterEntry)>) -> String {
    let entry = |(region, entry): (&Region, &RosterEntry)| {
        let suffix = if entry.confirmed.is_empty() { " waits" } else { "" };
        format!("{region}@{}{suffix}", entry.incarnation.version)
    };
    roster.map(entry).collect::<Vec<_>>().join(", ")
}

pub(crate) fn family_text(family: &Family) -> String {
    let (primary_number, version) = (family.stamp.primary_number(), family.stamp.version);
    let mut text =
        format!("family={primary_number}.{version} primary={} [{}]", family.primary, roster_text(family.roster.iter()));
    if family.transition != Transition::Settled {
        let transition = match &family.transition {
            // The upper bits of an epoch hold the family's ID, which means nothing to a reader, so print only the
            // primary number.
            Transition::Requested { to, at } => {
                Transition::Requested { to: to.clone(), at: Stamp { epoch: at.primary_number(), ..*at } }
            }
            Transition::Recovering { since } => {
                Transition::Recovering { since: Stamp { epoch: since.primary_number(), ..*since } }
            }
            other => other.clone(),
        };
        text += &format!(" transit={transition:?}");
    }
    text
}

/// Formats the destination and the kind of each message that an event sends.
pub(crate) fn sent_text(sent: &[(Region, Message)]) -> String {
    let describe = |(to, message): &(Region, Message)| {
        let message = message_text(message);
        let kind = message.split_once(' ').map_or(&*message, |(kind, _)| kind);
        format!(" -> {to}: {kind}")
    };
    sent.iter().map(describe).collect()
}

fn shared_imports_text(imports: &SharedImports) -> String {
    let mut text = String::new();
    if let Some(awaited) = &imports.awaited {
        let held_by: Vec<_> = awaited.held_by.keys().map(Region::as_str).collect();
        let material = material_name(&awaited.material);
        text += &format!(", {material} held by [{}]", held_by.join(", "));
    }
    for (id, description) in &imports.descriptions {
        text += &format!(", {} ({description})", material_name(id));
    }
    text
}

pub(crate) fn message_text(message: &Message) -> String {
    let definition_text = |definition: &FamilyDefinition, materials: &[MaterialVersion]| {
        let (primary_number, version) = (definition.stamp.primary_number(), definition.stamp.version);
        format!(
            "{} {primary_number}.{version} primary={} [{}] with {} of {} materials",
            definition.key.id,
            definition.primary,
            roster_text(definition.roster.iter()),
            materials.len(),
            definition.materials.len()
        )
    };
    match message {
        Message::Definition { definition, materials } => {
            format!("record {}", definition_text(definition, materials))
        }
        Message::Contribution { definition, materials } => {
            format!("contribution {}", definition_text(definition, materials))
        }
        Message::Confirmation { key, incarnation, materials } => {
            format!("confirmation {} @{} has {} materials", key.id, incarnation.version, materials.len())
        }
        Message::Tombstone { key, incarnation } => {
            format!("tombstone {} @{}", key.id, incarnation.version)
        }
        Message::Ended { key, incarnation, at } => {
            let seconds = at.0 / 1000;
            format!("end {} @{} at {seconds}", key.id, incarnation.version)
        }
        Message::MoveRequest { definition, materials, .. } => {
            format!("request {}", definition_text(definition, materials))
        }
        Message::ImportedDefinition { definition, imports, request } => {
            let kind = if request.is_some() { "request" } else { "record" };
            let text = format!("{kind} {}", definition_text(definition, &[]));
            text + &shared_imports_text(imports)
        }
        Message::FirstDefinition { definition, materials, imports, created } => {
            let definition = definition_text(definition, materials);
            let created_seconds = created.0 / 1000;
            let imports = shared_imports_text(imports);
            format!("first-record {definition}, created={created_seconds}{imports}")
        }
        Message::ImportReport { key, incarnation, has_material, .. } => {
            let has = if *has_material { "has" } else { "lacks" };
            format!("report {} @{} {has} it", key.id, incarnation.version)
        }
        Message::Identity(update) => format!("identity {}", update_text(update)),
        Message::MoveResponse { key, refusal, .. } => match refusal {
            None => format!("reserved {}", key.id),
            Some(refusal) => format!("refused {}: {refusal}", key.id),
        },
    }
}

/// The length of a key ID as text, for both single-Region and multi-Region keys.
const ID_CHARS: usize = 36;

/// Replaces key IDs with short names such as `K1`, so that a transcript is readable.
pub(crate) fn with_key_names(text: &str) -> String {
    let mut out = String::new();
    let mut copied = 0;
    // A single-Region key ID has its first dash after 8 characters, and a multi-Region one after `mrk`.
    for (dash, _) in text.match_indices('-') {
        let id_at = |chars_before_dash| {
            let start = dash.checked_sub(chars_before_dash).filter(|start| *start >= copied)?;
            Some((start, text.get(start..start + ID_CHARS)?.parse::<KeyId>().ok()?))
        };
        let Some((start, id)) = id_at(8).or_else(|| id_at(3)) else {
            continue;
        };
        // After the multi-Region flag, the first six bytes hold the number that `key_id` put there.
        let number = big_endian_number(&id.to_bytes()[1..7]);
        let kind = if id.is_multi_region() { 'M' } else { 'K' };
        out += &format!("{}{kind}{number}", &text[copied..start]);
        copied = start + ID_CHARS;
    }
    out + &text[copied..]
}

/// Defines the constant `$names`, which lists an enum's variants, and the function `$name_of`, which returns the name
/// of a value's variant. A test uses the lists to check that every variant appears in a transcript.
macro_rules! variant_names {
    ($names:ident, $name_of:ident, $enum:ident { $($variant:ident,)+ }) => {
        /// The names of all variants. The accompanying function does not compile if a variant is missing from the list.
        pub(crate) const $names: &[&str] = &[$(stringify!($variant),)+];

        pub(crate) fn $name_of(value: &$enum) -> &'static str {
            match value { $($enum::$variant { .. } => stringify!($variant),)+ }
        }
    };
}

variant_names!(
    EVENTS,
    event_name,
    Event {
        KeyCreated,
        KeyEnabled,
        KeyDisabled,
        KeyDeletionScheduled,
        KeyDeletionCanceled,
        KeyDeleted,
        KeyDescriptionUpdated,
        AliasCreated,
        AliasUpdated,
        AliasDeleted,
        KeyTagged,
        KeyUntagged,
        KeyPolicyPut,
        ClockAdvanced,
        ClockConfirmed,
        FeatureLevelRaised,
        KeyRotationEnabled,
        KeyRotationDisabled,
        KeyRotated,
        KeyRotationStarted,
        KeyReplicated,
        FamilyChanged,
        MessagesSent,
        MessageApplied,
        MessagesDelivered,
        ChannelResumed,
        RegionRemoved,
        IdentitiesMoved,
        MaterialsMerged,
        DeletionTimeStored,
        DrainCanceled,
        LogLossRecorded,
        IdentityMerged,
        JoinCompleted,
        UpgradeCompleted,
        StackResourceRecorded,
        IdentitiesAwaited,
        IdentityStaged,
        StagedIdentitiesDiscarded,
        IdentitiesSwitched,
        StagedIdentitiesMerged,
        KeyUsesRecorded,
        KeyMaterialImported,
        KeyMaterialDeleted,
        KeyMaterialExpired,
        ImportsShared,
        GrantCreated,
        GrantRetired,
        GrantRevoked,
        IdentityPut,
        IdentityDeleted,
        IdentitiesShared,
        IdentityReplicated,
        DomainKeyAnnounced,
        DomainKeyConfirmed,
        DomainKeyActivated,
        DomainKeyAbandoned,
        SecretsResealed,
        DomainKeyWithdrawn,
        DomainKeyDestroyed,
        KeyStoreCreated,
        KeyStoreUpdated,
        KeyStoreConnectionChanged,
        KeyStoreDeleted,
        BackingKeyLinked,
        BackingKeyCleanupQueued,
        BackingKeyCleanupFinished,
    }
);

variant_names!(
    REFUSALS,
    refusal_name,
    Refusal {
        NoSuchKey,
        NotAuthorized,
        KeyExists,
        WrongState,
        NotPendingDeletion,
        TooManyKeys,
        AliasExists,
        NoSuchAlias,
        TooManyAliases,
        ReservedAlias,
        AliasKindMismatch,
        ReservedTag,
        DuplicateTags,
        TooManyTags,
        PolicyTooLong,
        PolicyTooLarge,
        MisspelledPolicyPrincipal,
        MisspelledGrantPrincipal,
        MalformedPolicy,
        ClockUnconfirmed,
        FeatureLevelNotHigher,
        OutcomeUnknown,
        OriginNotForOperation,
        SpecNotForOperation,
        RotationDue,
        TooManyRotations,
        NoMaterialToRotateTo,
        NotMultiRegion,
        NotPrimary,
        NoPrimaryToMove,
        ReplicaInPrimaryRegion,
        ReplicaExists,
        NoSuchReplica,
        ReplicaIsCreating,
        MessagesMissing,
        NeverSent,
        ReplicaNotForOperation,
        ImportParameterNotForSpec,
        NewMaterialNamed,
        ExpiryPast,
        ExpiryTooFar,
        OtherMaterialExpected,
        MaterialAssociated,
        MaterialPendingRotation,
        NoSuchMaterial,
        NewMaterialOnReplica,
        DescriptionOnReplica,
        ReplicasLackMaterial,
        OperationsNotForKey,
        OnlyCreateGrant,
        ContextConstraintNotForKey,
        TooManyGrants,
        GrantExists,
        NoSuchGrant,
        FeatureLevelTooLow,
        NotHomeRegion,
        IdentityChanged,
        NoSuchIdentity,
        InvalidIdentity,
        TooManyIdentities,
        IdentityIdTaken,
        NoSuchPrincipal,
        DomainKeyRetired,
        DomainKeyStage,
        DomainKeyUnconfirmed,
        DomainKeyInUse,
        DomainKeyTokensValid,
        CredentialsInvalid,
        NoSuchKeyStore,
        KeyStoreExists,
        KeyStoreNameInUse,
        TooManyKeyStores,
        KeyStoreInState,
        KeyStoreHasKeys,
        KeyStoreParameters,
        ClusterInUse,
        ProxyUriInUse,
        ProxyEndpointInUse,
        VpcServiceInUse,
        ExternalKeyInUse,
        RegionRemoved,
        NotReconciled,
        MergeInterrupted,
    }
);
