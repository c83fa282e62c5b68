//! The IAM operations on managed policies and their versions.

use std::collections::BTreeMap;

use keyrum_state::{
    BOUNDARY_CHARS_MAX, Identity, IdentityName, ManagedPolicy, POLICY_VERSIONS_MAX, PolicyVersion, aws_policies,
};

use super::call::{Call, IamResult, encoded_document, first_version, tags_member};
use super::entity::Entity;
use super::{EntityKind, conflict, no_such_entity, principals};
use crate::protocol::error::ApiError;
use crate::protocol::query::{MemberValue, Members};

/// How many entities have a policy attached, and how many have it as their permissions boundary.
#[derive(Clone, Copy, Default)]
pub(super) struct Usage {
    attachments: u64,
    boundaries: u64,
}

/// Returns the usage of every policy that the account uses, by ARN.
pub(super) fn usages<'a>(call: &Call<'_, 'a>) -> BTreeMap<&'a str, Usage> {
    let mut usages = BTreeMap::<_, Usage>::new();
    for (_, iam) in call.state.iam_settings(call.account) {
        iam.attached.iter().for_each(|arn| usages.entry(arn.as_str()).or_default().attachments += 1);
        iam.boundary_arn.iter().for_each(|arn| usages.entry(arn.as_str()).or_default().boundaries += 1);
    }
    usages
}

/// Returns whether a use of a policy passes the request's `PolicyUsageFilter`.
fn matches_usage(call: &Call<'_, '_>, is_attached: bool, is_boundary: bool) -> bool {
    match call.text("PolicyUsageFilter") {
        "PermissionsPolicy" => is_attached,
        "PermissionsBoundary" => is_boundary,
        _ => is_attached || is_boundary,
    }
}

fn target(call: &Call<'_, '_>) -> Result<ManagedPolicy, ApiError> {
    let Identity::Policy(policy) = call.target()? else { unreachable!("the operation requires a policy ARN") };
    Ok(policy)
}

fn describe(arn: &str, policy: &ManagedPolicy, usage: Usage) -> Members {
    let updated = policy.versions.values().last().map_or(policy.created, |version| version.created);
    vec![
        ("PolicyName", MemberValue::text(&policy.name)),
        ("PolicyId", MemberValue::text(&policy.id)),
        ("Arn", MemberValue::text(arn)),
        ("Path", MemberValue::text(&policy.path)),
        ("DefaultVersionId", MemberValue::text(format!("v{}", policy.default_version))),
        ("AttachmentCount", MemberValue::Number(usage.attachments)),
        ("PermissionsBoundaryUsageCount", MemberValue::Number(usage.boundaries)),
        ("IsAttachable", MemberValue::Boolean(true)),
        ("CreateDate", MemberValue::Date(policy.created)),
        ("UpdateDate", MemberValue::Date(updated)),
    ]
}

/// Returns the target with the members that lists omit.
fn describe_fully(call: &Call<'_, '_>, policy: &ManagedPolicy) -> Members {
    let mut members = describe(&call.arn, policy, usages(call).remove(&*call.arn).unwrap_or_default());
    members.extend(policy.description.iter().map(|text| ("Description", MemberValue::text(text))));
    match tags_member(&policy.tags) {
        Some(tags) => members.push(tags),
        // Unlike CreatePolicy, GetPolicy returns the list even if it is empty.
        None if call.request.name() == "GetPolicy" => members.push(("Tags", MemberValue::List(Vec::new()))),
        None => {}
    }
    vec![("Policy", MemberValue::Group(members))]
}

/// Returns a policy with all of its versions and their documents, newest first.
pub(super) fn describe_with_versions(arn: &str, policy: &ManagedPolicy, usage: Usage) -> Members {
    let versions =
        policy.versions.keys().rev().map(|number| MemberValue::Group(version_with_document(policy, *number)));
    let mut members = describe(arn, policy, usage);
    members.extend(policy.description.iter().map(|text| ("Description", MemberValue::text(text))));
    members.push(("PolicyVersionList", MemberValue::List(versions.collect())));
    members
}

pub(super) fn create(call: &mut Call<'_, '_>) -> IamResult {
    let document = call.policy_document("PolicySize", BOUNDARY_CHARS_MAX)?;
    let path = call.optional("Path").unwrap_or("/");
    let policy = ManagedPolicy {
        id: call.claim_name("ANPA")?,
        description: call.optional("Description").map(str::to_owned),
        tags: call.tags(),
        ..first_version(call.account, (path, &call.name), document, call.transaction.now())
    };
    let result = describe_fully(call, &policy);
    call.put(Identity::Policy(policy))?;
    Ok(result)
}

pub(super) fn get(call: &mut Call<'_, '_>) -> IamResult {
    Ok(describe_fully(call, &target(call)?))
}

pub(super) fn list(call: &mut Call<'_, '_>) -> IamResult {
    let (usages, partition) = (usages(call), call.partition());
    let own = call.state.identities_like(IdentityName::Policy(call.account, String::new())).map(Entity::of);
    let own = own.map(|policy| call.arn_for(policy.path, policy.name));
    let aws_prefix = format!("arn:{partition}:iam::aws:policy");
    let evaluated = aws_policies().iter().map(|policy| format!("{aws_prefix}{}{}", policy.path, policy.name));
    let arns = own.chain(evaluated).chain(usages.keys().map(|arn| (*arn).to_owned()));
    let must_be_used = call.text("OnlyAttached") == "true" || call.optional("PolicyUsageFilter").is_some();
    let items = arns.filter_map(|arn| {
        let (arn, policy) = call.managed_policy(&arn)?;
        let usage = usages.get(&*arn).copied().unwrap_or_default();
        let other_scope = if arn.starts_with(&aws_prefix) { "Local" } else { "AWS" };
        let is_listed = call.text("Scope") != other_scope
            && call.matches_path(&policy.path)
            && (!must_be_used || matches_usage(call, usage.attachments > 0, usage.boundaries > 0));
        is_listed.then(|| (format!("{other_scope} {}", policy.name.to_ascii_lowercase()), (arn, policy, usage)))
    });
    call.page("Policies", items, |(arn, policy, usage)| MemberValue::Group(describe(&arn, &policy, usage)))
}

pub(super) fn delete(call: &mut Call<'_, '_>) -> IamResult {
    let policy = target(call)?;
    call.check_deletable(usages(call).contains_key(&*call.arn), "detach it from all users, groups and roles")?;
    call.check_deletable(policy.versions.len() > 1, "delete all versions except the default one")?;
    call.transaction.delete = Some(IdentityName::Policy(call.account, policy.name));
    Ok(Vec::new())
}

fn describe_version(policy: &ManagedPolicy, number: u32) -> Members {
    vec![
        ("VersionId", MemberValue::text(format!("v{number}"))),
        ("IsDefaultVersion", MemberValue::Boolean(number == policy.default_version)),
        ("CreateDate", MemberValue::Date(policy.versions[&number].created)),
    ]
}

fn version_with_document(policy: &ManagedPolicy, number: u32) -> Members {
    let mut version = describe_version(policy, number);
    version.push(("Document", encoded_document(policy.versions[&number].document.text())));
    version
}

/// Returns the target, and the number of the version that the request names.
fn find_version(call: &Call<'_, '_>) -> Result<(ManagedPolicy, u32), ApiError> {
    let (policy, id) = (target(call)?, call.text("VersionId"));
    match policy.versions.keys().copied().find(|number| format!("v{number}") == id) {
        Some(number) => Ok((policy, number)),
        None => Err(no_such_entity(format!("Policy {} version {id} does not exist or is not attachable.", call.arn))),
    }
}

pub(super) fn create_version(call: &mut Call<'_, '_>) -> IamResult {
    let document = call.policy_document("PolicySize", BOUNDARY_CHARS_MAX)?;
    let mut policy = target(call)?;
    call.check_quota("VersionsPerPolicy", policy.versions.len() + 1, POLICY_VERSIONS_MAX)?;
    // Later requests use the other emulator's number, and it may reuse that of a deleted version.
    let upstream = call.request.upstream_value("VersionId").and_then(|id| id.strip_prefix('v')?.parse().ok());
    let number = upstream.unwrap_or(policy.last_version.saturating_add(1));
    policy.last_version = policy.last_version.max(number);
    policy.versions.insert(number, PolicyVersion { document, created: call.transaction.now() });
    if call.text("SetAsDefault") == "true" {
        policy.default_version = number;
    }
    let version = describe_version(&policy, number);
    call.put(Identity::Policy(policy))?;
    Ok(vec![("PolicyVersion", MemberValue::Group(version))])
}

pub(super) fn get_version(call: &mut Call<'_, '_>) -> IamResult {
    let (policy, number) = find_version(call)?;
    Ok(vec![("PolicyVersion", MemberValue::Group(version_with_document(&policy, number)))])
}

pub(super) fn list_versions(call: &mut Call<'_, '_>) -> IamResult {
    let policy = target(call)?;
    let newest_first = policy.versions.keys().map(|number| (format!("{:010}", u32::MAX - number), *number));
    call.page("Versions", newest_first, |number| MemberValue::Group(describe_version(&policy, number)))
}

pub(super) fn set_default_version(call: &mut Call<'_, '_>) -> IamResult {
    let (policy, default_version) = find_version(call)?;
    call.put(Identity::Policy(ManagedPolicy { default_version, ..policy }))
}

pub(super) fn delete_version(call: &mut Call<'_, '_>) -> IamResult {
    let (mut policy, number) = find_version(call)?;
    if number == policy.default_version {
        return Err(conflict("DeleteConflict", "Cannot delete the default version of a policy."));
    }
    policy.versions.remove(&number);
    call.put(Identity::Policy(policy))
}

pub(super) fn list_entities(call: &mut Call<'_, '_>) -> IamResult {
    target(call)?;
    let items = call.state.iam_settings(call.account).filter_map(|(identity, iam)| {
        let Entity { kind, path, name, .. } = Entity::of(identity);
        let is_listed = call.optional("EntityFilter").is_none_or(|filter| filter == kind.members().one)
            && call.matches_path(path)
            && matches_usage(call, iam.attached.contains(&call.arn), iam.boundary_arn.as_ref() == Some(&call.arn));
        let member = || MemberValue::Group(principals::name_and_id(identity).into());
        is_listed.then(|| (format!("{kind:?} {}", name.to_ascii_lowercase()), (kind, member())))
    });
    let (mut page, mut members) = call.select_page(items)?;
    for (list, kind) in
        [("PolicyGroups", EntityKind::Group), ("PolicyUsers", EntityKind::User), ("PolicyRoles", EntityKind::Role)]
    {
        let entities = page.extract_if(.., |(other, _)| *other == kind);
        members.push((list, MemberValue::List(entities.map(|(_, member)| member).collect())));
    }
    Ok(members)
}
