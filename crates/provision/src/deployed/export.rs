//! Reads an account's export, which `python -m keyrum.export` writes, into `resources`.
//!
//! The file has AWS's own responses, with their pages joined. A response is either complete or absent. An absent one
//! could not be read, and is a *gap*: it never counts as empty.
//!
//! Each Region is a stack of its own, and IAM is another. An update from an export of fewer Regions therefore leaves the
//! keys of the others alone.

use std::collections::BTreeMap;

use keyrum_control::failover::{GapKind, Note};
use keyrum_node::deployment::SeedSource;
use keyrum_state::command::SeededGrant;
use keyrum_state::{GrantConstraints, GrantTerms, KeyRef};
use keyrum_types::{
    AccountId, GrantOperation, KeySpec, KeyUsage, Origin, Region, RotationDays, account_id_of, escape_for_terminal,
    partition_of,
};
use serde::de::DeserializeOwned;
use serde_json::Value;

use self::format::{ExportedKey, ExportedRegion, Grant, Iam, KeyMetadata, Principal, Unreadable};
use super::report::Definition;
use super::resources::{
    DeployedResources, Entity, Key, KeyPlace, ManagedPolicy, grant_id, grant_principal, parse_key_id,
};
use crate::catalog::StackFormat;
use crate::description::WantedState;
use crate::holders::{HolderKind, HolderName, InlinePolicy};
use crate::skip::{Harmless, Kept, Setting, Skip};
use crate::target::Target;

mod format;

/// The version of the format.
const VERSION: u64 = 1;

/// The export of one account.
pub(super) struct Export {
    pub(super) account: AccountId,
    partition: String,
    iam: Iam,
    regions: Vec<(Region, ExportedRegion)>,
}

fn parse_json<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    serde_json::from_str(text).map_err(|error| {
        format!(
            "the export is incomplete or was edited ({}), so export it again",
            escape_for_terminal(&error.to_string())
        )
    })
}

/// Returns why the response of an operation is absent.
fn why_absent(operation: &str, unreadable: &[Unreadable]) -> String {
    match unreadable.iter().find(|call| call.operation == operation) {
        Some(call) => format!("{operation} failed with {}", call.code),
        None => format!("the export lacks the response of {operation}"),
    }
}

impl Export {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let version = parse_json::<format::Version>(text)?.keyrum_export;
        if version != VERSION {
            return Err(format!(
                "the export has version {version} of the format, which needs a newer version of Keyrum"
            ));
        }

        let file: format::File = parse_json(text)?;
        let mut regions = Vec::new();
        for region in file.regions {
            regions.push((region.region.parse::<Region>().map_err(|error| error.to_string())?, region));
        }
        let account = file.account.parse::<AccountId>().map_err(|error| error.to_string())?;
        Ok(Self { account, partition: file.partition.unwrap_or_else(|| "aws".to_owned()), iam: file.iam, regions })
    }

    /// Parses the output of `aws iam get-account-authorization-details`, which is an export without Regions.
    pub(super) fn parse_iam_details(text: &str) -> Result<Self, String> {
        let mut iam: Iam = parse_json(text)?;
        if iam.is_partial() {
            return Err(
                "the file has only one page of the account's identities; fetch them without --max-items".to_owned()
            );
        }
        iam.policies.get_or_insert_default();

        let lists = [&mut iam.role_detail_list, &mut iam.user_detail_list, &mut iam.group_detail_list];
        let arns =
            Vec::from_iter(lists.map(|list| list.get_or_insert_default().first().map(|first| first.arn.clone())));
        let arn = arns.into_iter().flatten().next().unwrap_or_default();
        let account = account_id_of(&arn).ok_or("the file has no role, user or group")?;
        Ok(Self { account, partition: partition_of(&arn).unwrap_or("aws").to_owned(), iam, regions: Vec::new() })
    }

    /// Returns whether two exports of one account show different identities, or different keys in one Region.
    pub(super) fn contradicts(&self, other: &Self) -> bool {
        let differs_in = |(region, own): &(Region, ExportedRegion)| {
            other.regions.iter().any(|(name, exported)| name == region && exported != own)
        };
        self.account == other.account && (self.iam.contradicts(&other.iam) || self.regions.iter().any(differs_in))
    }

    /// Adds the export's stacks, keys and identities to `deployed`, and returns the definition of its account.
    /// `all` are the loaded exports, another of which may have the identities that this one could not read.
    pub(super) fn collect(
        &self,
        source: &SeedSource,
        all: &[(&SeedSource, &Self)],
        deployed: &mut DeployedResources,
    ) -> Definition {
        let name = source.stack.as_deref().unwrap_or("export");
        let mut add_stack = |name: String, region: Region, address: String| {
            let target = Target { name, account: self.account, region, tags: BTreeMap::new() };
            Definition { stack: deployed.report.add_stack(&target, &source.path, StackFormat::Export), address }
        };

        // IAM has no Region, but the name of a stack needs one that is the same at every start.
        let iam_region = "us-east-1".parse().expect("the literal is a Region's name");
        let iam = add_stack(format!("{name}-iam"), iam_region, self.account.to_string());
        let regions =
            self.regions.iter().map(|(region, _)| add_stack(name.to_owned(), region.clone(), region.to_string()));
        let regions = Vec::from_iter(regions);

        if let Some(first) = regions.first() {
            deployed.report.note(first, Note::WithoutConsumers { file: source.path.display().to_string() });
        }

        let is_supplied = all.iter().any(|(_, other)| other.account == self.account && other.iam.is_complete());
        if self.iam.is_complete() || !is_supplied {
            self.collect_iam(&iam, deployed);
        }
        for ((region, exported), definition) in self.regions.iter().zip(&regions) {
            self.collect_region(region, exported, definition, deployed);
        }
        iam
    }

    fn collect_region(
        &self,
        region: &Region,
        exported: &ExportedRegion,
        at: &Definition,
        deployed: &mut DeployedResources,
    ) {
        let arn_start = format!("arn:{}:kms:{region}:{}:", region.partition(), self.account);
        let Some(keys) = &exported.keys else {
            let reason = format!("its keys are unknown, because {}", why_absent("ListKeys", &exported.unreadable));
            let skip = Skip::gap(GapKind::Key, reason).of_keys([], Some(region));
            return deployed.report.skip(at, skip.keeping([Kept::ResourcesFrom(arn_start)]));
        };
        deployed.exported.push(arn_start.clone());
        for key in keys {
            collect_key(key, &Definition { stack: at.stack, address: key.key_arn.clone() }, region, deployed);
        }

        let Some(aliases) = &exported.aliases else {
            let reason =
                format!("its aliases are unknown, because {}", why_absent("ListAliases", &exported.unreadable));
            let skip = Skip::gap(GapKind::KeySettings, reason).of_keys([], Some(region));
            return deployed.report.skip(at, skip.keeping([Kept::ResourcesFrom(format!("{arn_start}alias/"))]));
        };
        for alias in aliases {
            let arn = format!("{arn_start}{}", alias.alias_name);
            let definition = Definition { stack: at.stack, address: arn.clone() };
            let Some(key) = &alias.target_key_id else {
                // AWS lists the alias of a managed key that it has not created yet.
                deployed.report.skip(&definition, Skip::harmless(Harmless::NoEffectInAws));
                continue;
            };

            // moto can have an ARN here.
            let id = key.rsplit('/').next().and_then(parse_key_id);
            let target = id.map(|id| KeyPlace { key: KeyRef { account: self.account, id }, region: region.clone() });
            let skip = match target {
                Some(target) if deployed.keys.contains_key(&target) || !deployed.report.may_have(&target.arn()) => {
                    deployed.add_alias(&definition, &alias.alias_name, &target);
                    continue;
                }
                Some(_) => Skip::harmless(Harmless::CoveredElsewhere),
                None => Skip::gap(GapKind::KeySettings, "the ID of its key is malformed").of_keys([], Some(region)),
            };
            deployed.report.skip(&definition, skip.keeping([Kept::Resource(arn)]));
        }
    }

    fn collect_iam(&self, at: &Definition, deployed: &mut DeployedResources) {
        let Iam {
            role_detail_list: Some(roles),
            user_detail_list: Some(users),
            group_detail_list: Some(groups),
            policies: Some(policies),
            is_truncated: false,
            next_token: None,
            ..
        } = &self.iam
        else {
            let cause = why_absent("GetAccountAuthorizationDetails", &self.iam.unreadable);
            let kept = Kept::ResourcesFrom(format!("arn:{}:iam::{}:", self.partition, self.account));
            let skip = Skip::permissions(None, format!("its identities are unknown, because {cause}"));
            return deployed.report.skip(at, skip.keeping([kept]));
        };

        deployed.exported.push(format!("arn:{}:iam::{}:", self.partition, self.account));
        for policy in policies {
            let definition = Definition { stack: at.stack, address: policy.arn.clone() };
            let Some(document) = policy.document().map(|document| document.0.clone()) else {
                // The failover check judges an AWS managed policy by its name.
                let skip = match account_id_of(&policy.arn) {
                    Some(_) => Skip::permissions(None, "the export lacks its document"),
                    None => Skip::harmless(Harmless::CoveredElsewhere),
                };
                deployed.report.skip(&definition, skip.keeping([Kept::Resource(policy.arn.clone())]));
                continue;
            };

            if account_id_of(&policy.arn).is_none() {
                deployed.aws_documents.insert(policy.arn.clone(), document);
                continue;
            }
            let managed = ManagedPolicy {
                definition,
                unique_id: policy.policy_id.clone(),
                description: policy.description.clone(),
                tags: BTreeMap::new(),
                document,
            };
            deployed.add_policy(policy.arn.clone(), managed);
        }

        for (kind, principals) in [(HolderKind::Group, groups), (HolderKind::User, users), (HolderKind::Role, roles)] {
            for principal in principals {
                self.collect_holder(kind, principal, at.stack, deployed);
            }
        }
    }

    fn collect_holder(&self, kind: HolderKind, principal: &Principal, stack: usize, deployed: &mut DeployedResources) {
        let definition = Definition { stack, address: principal.arn.clone() };
        for group in &principal.group_list {
            deployed.holder(HolderKind::Group, self.account, &self.partition, group);
        }

        let entity = Entity {
            unique_id: principal.unique_id.clone(),
            description: principal.description.clone(),
            tags: principal.tags.iter().map(|tag| (tag.key.clone(), tag.value.clone())).collect(),
            boundary_arn: principal.permissions_boundary.as_ref().and_then(|it| it.permissions_boundary_arn.clone()),
            trust: principal.assume_role_policy_document.as_ref().map(|document| document.0.clone()),
            session_seconds_max: principal.max_session_duration,
            ..Entity::new(definition.clone(), &principal.arn)
        };
        let Some(holder) = deployed.define_holder(kind, &principal.arn, entity) else {
            return;
        };

        for policy in &principal.inline_policies {
            let inline = InlinePolicy { definition: definition.clone(), document: policy.policy_document.0.clone() };
            holder.inline.entry(policy.policy_name.clone()).or_insert(inline);
        }
        for policy in &principal.attached_managed_policies {
            holder.attached.entry(policy.policy_arn.clone()).or_insert_with(|| definition.clone());
        }
        for group in &principal.group_list {
            holder.groups.insert(HolderName::new(HolderKind::Group, self.account, group), definition.clone());
        }
    }
}

fn collect_key(exported: &ExportedKey, at: &Definition, region: &Region, deployed: &mut DeployedResources) {
    let report = &mut deployed.report;
    let Some(place) = KeyPlace::parse(&exported.key_arn) else {
        return report
            .skip(at, Skip::gap(GapKind::Key, "Keyrum cannot load a key with this ARN").of_keys([], Some(region)));
    };
    let id = place.key.id;
    if place.arn() != exported.key_arn {
        let warning = format!("AWS has no IDs of this form, so the key gets the ID {id}");
        report.skip_with_warning(at, Skip::harmless(Harmless::NoEffectInAws), &warning);
    }

    let described = exported.key_metadata.as_ref().ok_or_else(|| why_absent("DescribeKey", &exported.unreadable));
    let mut key = match described.and_then(|metadata| key_of(metadata, at, region)) {
        Ok(key) => key,
        Err(cause) => {
            // A state may define the key, but does not have all of its grants.
            let kept = [Kept::Resource(place.arn()), Kept::Setting(place.arn(), Setting::Grant(None))];
            return report
                .skip(at, place.gap(GapKind::Key, format!("it is not loaded, because {cause}")).keeping(kept));
        }
    };

    // An AWS managed key cannot have tags, and its policy may deny ListResourceTags.
    let is_managed = exported.key_metadata.as_ref().is_some_and(|it| it.key_manager.as_deref() == Some("AWS"));
    let lacks_tags = exported.tags.is_none() && !is_managed;
    if is_managed {
        report.possible_gap(at);
    }

    // `keys` reports a missing policy.
    for (is_absent, what, operation, setting) in [
        (exported.grants.is_none(), "grants", "ListGrants", Setting::Grant(None)),
        (lacks_tags, "tags", "ListResourceTags", Setting::Tags),
    ] {
        if is_absent {
            let reason = format!("its {what} are unknown, because {}", why_absent(operation, &exported.unreadable));
            report.skip(at, place.gap(GapKind::KeySettings, reason).keeping([Kept::Setting(place.arn(), setting)]));
        }
    }
    for grant in exported.grants.iter().flatten() {
        let known = ["EncryptionContextEquals", "EncryptionContextSubset", "SourceArn"];
        deployed.note_other_constraints(at, &place, &grant.constraints, &known);
    }

    key.policy = exported.policy.as_ref().map(|document| document.0.clone());
    key.tags = exported.tags.iter().flatten().map(|tag| (tag.key.clone(), tag.value.clone())).collect();
    let rotation = exported.rotation.as_ref().filter(|rotation| rotation.key_rotation_enabled);
    key.rotation = rotation.map(|rotation| {
        rotation.rotation_period_in_days.and_then(|days| RotationDays::new(days).ok()).unwrap_or(RotationDays::DEFAULT)
    });
    let grants = exported.grants.iter().flatten().map(|grant| grant_of(grant, place.key.account));
    key.grants = grants.map(|grant| (grant.id, grant)).collect();
    for id in key.grants.keys() {
        deployed.report.give_grant(at, place.arn(), *id);
    }

    let family = exported.key_metadata.as_ref().and_then(|metadata| metadata.multi_region_configuration.as_ref());
    if key.primary_region.is_none() {
        let replicas = family.into_iter().flat_map(|family| &family.replica_keys);
        let places = replicas.filter_map(|replica| KeyPlace::parse(&replica.arn));
        deployed.listed_replicas.extend(places.map(|replica| (at.clone(), replica)));
    }
    deployed.add_key(place, key);
}

/// Returns a key with the properties of DescribeKey, or why it cannot be loaded.
fn key_of(metadata: &KeyMetadata, at: &Definition, region: &Region) -> Result<Key, String> {
    let unknown = |what: &str, value: &str| format!("Keyrum does not know its {what} {value}");
    let spec =
        metadata.key_spec.as_deref().or(metadata.customer_master_key_spec.as_deref()).unwrap_or("SYMMETRIC_DEFAULT");
    let spec = KeySpec::from_name(spec).ok_or_else(|| unknown("key spec", spec))?;
    let usage = metadata.key_usage.as_deref().unwrap_or("ENCRYPT_DECRYPT");
    let usage =
        KeyUsage::from_name(usage).filter(|it| spec.usages().contains(it)).ok_or_else(|| unknown("usage", usage))?;
    let origin = metadata.origin.as_deref().unwrap_or("AWS_KMS");
    let origin = Origin::from_name(origin).ok_or_else(|| unknown("origin", origin))?;

    let state = match metadata.key_state.as_str() {
        // A new replica of an imported key has no material yet.
        "PendingImport" | "Creating" if origin == Origin::External => WantedState::PendingImport,
        "Enabled" | "Creating" | "Updating" => WantedState::Enabled,
        "Disabled" | "Unavailable" | "PendingImport" => WantedState::Disabled,
        "PendingDeletion" | "PendingReplicaDeletion" => WantedState::PendingDeletion,
        other => return Err(unknown("state", other)),
    };

    let primary = metadata.multi_region_configuration.as_ref().and_then(|family| family.primary_key.as_ref());
    let primary_region = primary.and_then(|primary| KeyPlace::parse(&primary.arn)).map(|primary| primary.region);
    Ok(Key {
        definition: at.clone(),
        primary_region: primary_region.filter(|primary| primary != region),
        kind: Some((spec, usage)),
        origin,
        state,
        description: metadata.description.clone().unwrap_or_default(),
        policy: None,
        tags: BTreeMap::new(),
        rotation: None,
        aliases: Vec::new(),
        grants: BTreeMap::new(),
    })
}

/// Converts a grant on a key of `account`. An operation that Keyrum does not know is left out, because it serves none.
fn grant_of(grant: &Grant, account: AccountId) -> SeededGrant {
    let principal = |names: [&Option<String>; 2]| {
        names.into_iter().flatten().find(|name| !name.is_empty()).map(|name| grant_principal(name))
    };
    let context = |name: &str| {
        let pairs = grant.constraints.get(name).and_then(Value::as_object)?.iter();
        Some(pairs.map(|(key, value)| (key.clone(), value.as_str().unwrap_or_default().to_owned())).collect())
    };

    let terms = GrantTerms {
        name: grant.name.clone().filter(|name| !name.is_empty()),
        grantee: principal([&grant.grantee_service_principal, &grant.grantee_principal])
            .unwrap_or_else(|| grant_principal("AWS Internal")),
        retiring: principal([&grant.retiring_service_principal, &grant.retiring_principal]),
        operations: grant.operations.iter().filter_map(|name| GrantOperation::from_name(name)).collect(),
        constraints: GrantConstraints {
            context_equals: context("EncryptionContextEquals"),
            context_subset: context("EncryptionContextSubset"),
            source_arn: grant.constraints.get("SourceArn").and_then(Value::as_str).map(str::to_owned),
        },
    };
    let issuer = grant.issuing_account.as_deref().and_then(account_id_of).unwrap_or(account);
    SeededGrant { id: grant_id(Some(&grant.grant_id), ""), issuer, terms }
}
