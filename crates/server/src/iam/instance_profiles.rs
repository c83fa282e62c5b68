//! The IAM operations on instance profiles. Keyrum runs no instances, so a profile only records its role.

use keyrum_state::{Identity, InstanceProfile};

use super::call::{Call, IamResult};
use super::entity::Entity;
use super::{EntityKind, no_such_entity, principals, service_linked};
use crate::protocol::error::ApiError;

pub(super) fn create(call: &mut Call<'_, '_>) -> IamResult {
    let profile = InstanceProfile {
        id: call.claim_name("AIPA")?,
        account: call.account,
        path: call.optional("Path").unwrap_or("/").to_owned(),
        name: call.name.clone(),
        created: call.transaction.now(),
        tags: call.tags(),
        role_id: None,
    };
    principals::put_and_describe(call, Identity::InstanceProfile(profile))
}

fn target(call: &Call<'_, '_>) -> Result<InstanceProfile, ApiError> {
    let Identity::InstanceProfile(profile) = call.target()? else {
        unreachable!("the operation requires the name of an instance profile")
    };
    Ok(profile)
}

pub(super) fn role_of<'a>(call: &Call<'_, 'a>, profile: &InstanceProfile) -> Option<&'a Identity> {
    call.state.identity_with_id(profile.role_id.as_ref()?)
}

/// Returns the instance profiles that contain a role.
pub(super) fn profiles_of<'a>(call: &Call<'_, 'a>, role: &Identity) -> impl Iterator<Item = &'a Identity> {
    let all = call.state.identities_like(EntityKind::InstanceProfile.identity_name(call.account, ""));
    let id = Entity::of(role).id;
    all.filter(move |each| matches!(each, Identity::InstanceProfile(profile) if profile.role_id.as_deref() == Some(id)))
}

pub(super) fn delete(call: &mut Call<'_, '_>) -> IamResult {
    let profile = target(call)?;
    call.check_deletable(role_of(call, &profile).is_some(), "remove roles from instance profile")?;
    call.transaction.delete = Some(Identity::InstanceProfile(profile).name());
    Ok(Vec::new())
}

pub(super) fn add_role(call: &mut Call<'_, '_>) -> IamResult {
    let (mut profile, role) = (target(call)?, Entity::of(call.other(EntityKind::Role)?));
    call.require("PassRole", &call.arn_of_kind(EntityKind::Role, role.path, role.name))?;
    service_linked::check_not_linked(&role)?;
    let roles = 1 + usize::from(role_of(call, &profile).is_some());
    call.check_quota("InstanceSessionsPerInstanceProfile", roles, 1)?;
    profile.role_id = Some(role.id.to_owned());
    call.put(Identity::InstanceProfile(profile))
}

pub(super) fn remove_role(call: &mut Call<'_, '_>) -> IamResult {
    let (mut profile, role) = (target(call)?, Entity::of(call.other(EntityKind::Role)?));
    if profile.role_id.take_if(|id| id == role.id).is_none() {
        let message = format!("Role {} in Instance Profile {} cannot be found.", role.name, profile.name);
        return Err(no_such_entity(message));
    }
    call.put(Identity::InstanceProfile(profile))
}

pub(super) fn list_for_role(call: &mut Call<'_, '_>) -> IamResult {
    principals::page_of(call, "InstanceProfiles", profiles_of(call, &call.target()?))
}
