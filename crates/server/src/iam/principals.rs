//! The IAM operations on users and roles themselves, and those that several kinds of entity share.

use std::collections::BTreeMap;

use keyrum_authz::IamDocument;
use keyrum_state::{
    Enforcement, IamSettings, Identity, InstanceProfile, ManagedPolicy, Role, SESSION_SECONDS_MIN, StoredPolicy, User,
    policy_length,
};

use super::call::{Call, IamResult, describe_tag, encoded_document, malformed, tags_member};
use super::entity::{Entity, Permissions};
use super::{conflict, instance_profiles, parameters, permissions};
use crate::protocol::error::ApiError;
use crate::protocol::query::{MemberValue, Members};

/// Default quotas. Source: IAM User Guide, "IAM and AWS STS quotas".
const TRUST_CHARS_MAX: usize = 2_048;
const TAGS_MAX: usize = 50;

pub(super) fn create_user(call: &mut Call<'_, '_>) -> IamResult {
    let user = User {
        id: call.claim_name("AIDA")?,
        account: call.account,
        path: call.optional("Path").unwrap_or("/").to_owned(),
        name: call.name.clone(),
        created: call.transaction.now(),
        tags: call.tags(),
        policies: BTreeMap::new(),
        boundary: None,
        access_keys: Vec::new(),
        iam: initial_settings(call)?,
    };
    put_and_describe(call, Identity::User(user))
}

pub(super) fn create_role(call: &mut Call<'_, '_>) -> IamResult {
    let role = Role {
        trust: trust_policy(call, "AssumeRolePolicyDocument")?,
        id: call.claim_name("AROA")?,
        account: call.account,
        path: super::service_linked::ordinary_path(call)?,
        name: call.name.clone(),
        created: call.transaction.now(),
        tags: call.tags(),
        policies: BTreeMap::new(),
        boundary: None,
        session_seconds_max: call.text("MaxSessionDuration").parse().unwrap_or(SESSION_SECONDS_MIN),
        iam: IamSettings { description: description(call), ..initial_settings(call)? },
    };
    put_and_describe(call, Identity::Role(role))
}

fn initial_settings(call: &mut Call<'_, '_>) -> Result<IamSettings, ApiError> {
    let boundary = call.optional("PermissionsBoundary").map(|arn| permissions::attachable(call, arn));
    Ok(IamSettings { boundary_arn: boundary.transpose()?, ..IamSettings::default() })
}

pub(super) fn description(call: &Call<'_, '_>) -> Option<String> {
    call.optional("Description").filter(|text| !text.is_empty()).map(str::to_owned)
}

fn trust_policy(call: &Call<'_, '_>, parameter: &str) -> Result<StoredPolicy, ApiError> {
    let text = call.text(parameter);
    call.check_quota("ACLSizePerRole", policy_length(text), TRUST_CHARS_MAX)?;
    // Another emulator may have roles that Keyrum lacks. They cannot call Keyrum, so trusting them is harmless.
    let enforcement = if call.is_upstream() { Enforcement::DeclaredAccounts } else { call.transaction.enforcement() };
    let stored = call.state.store_trust_policy(text, enforcement);
    let stored = stored.map_err(|error| malformed(error, text))?;
    call.check_document(text, IamDocument::Trust)?;
    Ok(stored)
}

pub(super) fn put_and_describe(call: &mut Call<'_, '_>, identity: Identity) -> IamResult {
    let result = describe_fully(call, &identity);
    call.put(identity)?;
    result
}

pub(super) fn get(call: &mut Call<'_, '_>) -> IamResult {
    describe_fully(call, &call.target()?)
}

/// Returns an entity with the members that lists omit.
fn describe_fully(call: &Call<'_, '_>, identity: &Identity) -> IamResult {
    let mut members = describe(call, identity);
    members.extend(tags_member(Entity::of(identity).tags));
    if call.request.name() == "GetRole" {
        // Deviation: the use of roles is not recorded.
        members.push(("RoleLastUsed", MemberValue::Group(Vec::new())));
    }
    members.extend(identity.iam_settings().and_then(|iam| iam.boundary_arn.as_deref()).map(boundary_member));
    Ok(vec![(call.kind.members().one, MemberValue::Group(members))])
}

/// Returns the member that names a permissions boundary.
pub(super) fn boundary_member(arn: &str) -> (&'static str, MemberValue<'static>) {
    let boundary = vec![
        ("PermissionsBoundaryType", MemberValue::text("Policy")),
        ("PermissionsBoundaryArn", MemberValue::text(arn)),
    ];
    ("PermissionsBoundary", MemberValue::Group(boundary))
}

/// Returns the members that describe a user, group, role or instance profile in a list.
pub(super) fn describe(call: &Call<'_, '_>, identity: &Identity) -> Members {
    if let Identity::Account(root) = identity {
        let id = MemberValue::text(root.account);
        let arn = MemberValue::text(&call.arn);
        return vec![("UserId", id), ("Arn", arn), ("CreateDate", MemberValue::Date(root.created))];
    }

    let Entity { kind, path, name, created, .. } = Entity::of(identity);
    let mut members = Vec::from(name_and_id(identity));
    members.extend([
        ("Path", MemberValue::text(path)),
        ("Arn", MemberValue::text(call.arn_of_kind(kind, path, name))),
        ("CreateDate", MemberValue::Date(created)),
    ]);

    if let Identity::Role(role) = identity {
        members.push(("AssumeRolePolicyDocument", encoded_document(&call.state.trust_policy_document(role))));
        members.push(("MaxSessionDuration", MemberValue::Number(role.session_seconds_max.into())));
        members.extend(role.iam.description.iter().map(|text| ("Description", MemberValue::text(text))));
    }
    if let Identity::InstanceProfile(profile) = identity {
        let role = instance_profiles::role_of(call, profile);
        let roles = role.map(|role| MemberValue::Group(describe(call, role)));
        members.push(("Roles", MemberValue::List(Vec::from_iter(roles))));
    }
    members
}

/// Returns the members that identify an entity.
pub(super) fn name_and_id(identity: &Identity) -> [(&'static str, MemberValue<'static>); 2] {
    let Entity { kind, name, id, .. } = Entity::of(identity);
    let members = kind.members();
    [(members.name, MemberValue::text(name)), (members.id, MemberValue::text(id))]
}

pub(super) fn list(call: &mut Call<'_, '_>) -> IamResult {
    let all = call.state.identities_like(call.kind.identity_name(call.account, ""));
    let listed = all.filter(|identity| call.matches_path(Entity::of(identity).path));
    page_of(call, call.kind.members().list, listed)
}

/// Returns the requested page of entities, in the member `list`.
pub(super) fn page_of<'i>(
    call: &Call<'_, '_>,
    list: &'static str,
    identities: impl Iterator<Item = &'i Identity>,
) -> IamResult {
    let items = identities.map(|identity| (Entity::of(identity).name.to_ascii_lowercase(), identity));
    call.page(list, items, |identity| MemberValue::Group(describe(call, identity)))
}

pub(super) fn update_user(call: &mut Call<'_, '_>) -> IamResult {
    let Identity::User(mut user) = call.target()? else { unreachable!("the operation requires a user name") };
    call.rename("NewUserName", &mut user.path, &mut user.name)?;
    call.put(Identity::User(user))
}

pub(super) fn target_role(call: &Call<'_, '_>) -> Result<Role, ApiError> {
    let Identity::Role(role) = call.target()? else { unreachable!("the operation requires a role name") };
    Ok(role)
}

pub(super) fn update_role(call: &mut Call<'_, '_>) -> IamResult {
    let mut role = target_role(call)?;
    if call.optional("Description").is_some() {
        role.iam.description = description(call);
    }
    role.session_seconds_max = call.text("MaxSessionDuration").parse().unwrap_or(role.session_seconds_max);
    call.put(Identity::Role(role))
}

pub(super) fn update_role_description(call: &mut Call<'_, '_>) -> IamResult {
    let mut role = target_role(call)?;
    role.iam.description = description(call);
    put_and_describe(call, Identity::Role(role))
}

pub(super) fn update_trust_policy(call: &mut Call<'_, '_>) -> IamResult {
    let role = Role { trust: trust_policy(call, "PolicyDocument")?, ..target_role(call)? };
    call.put(Identity::Role(role))
}

/// Deletes a user, role or group.
pub(super) fn delete(call: &mut Call<'_, '_>) -> IamResult {
    let mut target = call.target()?;
    call.check_deletable(!target.access_keys().is_empty(), "delete access keys")?;
    let is_in_profile = instance_profiles::profiles_of(call, &target).next().is_some();
    call.check_deletable(is_in_profile, "remove roles from instance profile")?;
    let Permissions { inline, iam } = Permissions::of(&mut target);
    let is_in_group = call.state.groups_of(iam).next().is_some();
    call.check_deletable(is_in_group, "remove users from group")?;
    call.check_deletable(!iam.attached.is_empty(), "detach all policies")?;
    call.check_deletable(!inline.is_empty(), "delete policies")?;
    call.transaction.delete = Some(target.name());
    Ok(Vec::new())
}

pub(super) fn tag(call: &mut Call<'_, '_>) -> IamResult {
    let added = call.tags();
    replace_tags(call, added.keys().cloned().collect(), added)
}

pub(super) fn untag(call: &mut Call<'_, '_>) -> IamResult {
    replace_tags(call, parameters::tag_keys(&call.request.form).cloned().collect(), BTreeMap::new())
}

/// Removes tags from the target, ignoring the case of their keys, and then adds tags.
fn replace_tags(call: &mut Call<'_, '_>, removed: Vec<String>, added: BTreeMap<String, String>) -> IamResult {
    let mut target = call.target()?;
    if let Identity::User(User { tags, .. })
    | Identity::Role(Role { tags, .. })
    | Identity::InstanceProfile(InstanceProfile { tags, .. })
    | Identity::Policy(ManagedPolicy { tags, .. }) = &mut target
    {
        tags.retain(|key, _| !removed.iter().any(|other| other.eq_ignore_ascii_case(key)));
        tags.extend(added);
        if tags.len() > TAGS_MAX {
            return Err(conflict("LimitExceeded", format!("The number of tags has reached the limit of {TAGS_MAX}.")));
        }
    }
    call.put(target)
}

pub(super) fn list_tags(call: &mut Call<'_, '_>) -> IamResult {
    let target = call.target()?;
    call.page("Tags", Entity::of(&target).tags.iter().map(|tag| (tag.0.clone(), tag)), describe_tag)
}
