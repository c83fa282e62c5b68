//! The IAM operations on groups and their members.

use std::collections::BTreeMap;

use keyrum_state::{Group, IamSettings, Identity, User};

use super::call::{Call, IamResult};
use super::{EntityKind, principals};
use crate::protocol::error::ApiError;
use crate::protocol::query::MemberValue;

/// Source: IAM User Guide, "IAM and AWS STS quotas".
const GROUPS_PER_USER_MAX: usize = 10;

pub(super) fn create(call: &mut Call<'_, '_>) -> IamResult {
    let group = Group {
        id: call.claim_name("AGPA")?,
        account: call.account,
        path: call.optional("Path").unwrap_or("/").to_owned(),
        name: call.name.clone(),
        created: call.transaction.now(),
        policies: BTreeMap::new(),
        iam: IamSettings::default(),
    };
    principals::put_and_describe(call, Identity::Group(group))
}

fn target(call: &Call<'_, '_>) -> Result<Group, ApiError> {
    let Identity::Group(group) = call.target()? else { unreachable!("the operation requires a group name") };
    Ok(group)
}

fn members<'a>(call: &Call<'_, 'a>, group: &Group) -> impl Iterator<Item = &'a Identity> {
    let users = call.state.identities_like(EntityKind::User.identity_name(call.account, ""));
    users.filter(|user| user.iam_settings().is_some_and(|iam| iam.groups.contains(&group.id)))
}

pub(super) fn get(call: &mut Call<'_, '_>) -> IamResult {
    let group = target(call)?;
    let mut result = principals::page_of(call, "Users", members(call, &group))?;
    let description = principals::describe(call, &Identity::Group(group));
    result.push(("Group", MemberValue::Group(description)));
    Ok(result)
}

pub(super) fn update(call: &mut Call<'_, '_>) -> IamResult {
    let mut group = target(call)?;
    call.rename("NewGroupName", &mut group.path, &mut group.name)?;
    call.put(Identity::Group(group))
}

pub(super) fn delete(call: &mut Call<'_, '_>) -> IamResult {
    let has_members = members(call, &target(call)?).next().is_some();
    call.check_deletable(has_members, "remove users from group")?;
    principals::delete(call)
}

fn named_user(call: &mut Call<'_, '_>) -> Result<User, ApiError> {
    let Identity::User(user) = call.other(EntityKind::User)? else {
        unreachable!("the identity was looked up as a user")
    };
    Ok(user.clone())
}

pub(super) fn add_user(call: &mut Call<'_, '_>) -> IamResult {
    let (group, mut user) = (target(call)?, named_user(call)?);
    user.iam.groups.insert(group.id);
    call.check_quota("GroupsPerUser", user.iam.groups.len(), GROUPS_PER_USER_MAX)?;
    call.put(Identity::User(user))
}

pub(super) fn remove_user(call: &mut Call<'_, '_>) -> IamResult {
    let mut user = named_user(call)?;
    let groups = &mut user.iam.groups;
    match target(call) {
        Ok(group) => _ = groups.remove(&group.id),
        // A group that was lost with a log has no name any more, and its members are denied everything until they leave.
        Err(not_found) => {
            let lost = groups.iter().find(|id| call.state.group_with_id(id).is_none());
            groups.remove(&lost.cloned().ok_or(not_found)?);
        }
    }
    call.put(Identity::User(user))
}

pub(super) fn list_for_user(call: &mut Call<'_, '_>) -> IamResult {
    let user = call.target()?;
    let ids = user.iam_settings().into_iter().flat_map(|iam| &iam.groups);
    principals::page_of(call, "Groups", ids.filter_map(|id| call.state.identity_with_id(id)))
}
