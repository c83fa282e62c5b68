//! Implements GetAccountAuthorizationDetails, which returns an account's users, groups, roles and managed policies,
//! with their documents. A page can hold items of all four lists.
//!
//! Deviation: an attached AWS managed policy that Keyrum does not evaluate is missing from `Policies`, because its
//! document is unknown. A permissions boundary from an identity file has no ARN, so it is reported under that of a
//! policy that does not exist. A reader can thus tell in both cases that it lacks a document.

use keyrum_state::{Group, Identity, PolicyArn, Role, User};

use super::call::{Call, IamResult, encoded_document, tags_member};
use super::entity::Entity;
use super::{EntityKind, instance_profiles, parameters, policies, principals};
use crate::protocol::query::{MemberValue, Members};

/// The name in the ARN that stands for a permissions boundary from an identity file.
const FILE_BOUNDARY_NAME: &str = "BoundaryFromIdentityFile";

/// An item of the response.
enum Item<'a> {
    /// A user, group or role.
    Holder(&'a Identity),
    /// The ARN of a managed policy.
    Policy(String),
}

pub(super) fn get(call: &mut Call<'_, '_>) -> IamResult {
    let call = &*call;
    let is_selected = |entity_type| parameters::filter_selects(&call.request.form, entity_type);
    let usages = policies::usages(call);

    // List the items with their sort keys.
    let mut items = Vec::new();
    for (identity, _) in call.state.iam_settings(call.account) {
        let Entity { kind, name, .. } = Entity::of(identity);
        if is_selected(kind.members().one) {
            items.push((format!("{kind:?} {}", name.to_ascii_lowercase()), Item::Holder(identity)));
        }
    }
    if is_selected("LocalManagedPolicy") {
        for policy in call.state.identities_like(EntityKind::Policy.identity_name(call.account, "")).map(Entity::of) {
            let arn = call.arn_of_kind(EntityKind::Policy, policy.path, policy.name);
            items.push((arn.clone(), Item::Policy(arn)));
        }
    }
    if is_selected("AWSManagedPolicy") {
        let arns = usages.keys().filter(|arn| is_evaluated_aws_policy(call, arn)).map(|arn| (*arn).to_owned());
        items.extend(arns.map(|arn| (arn.clone(), Item::Policy(arn))));
    }

    // Describe the items of one page.
    let (page, mut members) = call.select_page(items)?;
    let (mut users, mut groups, mut roles, mut managed) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for item in page {
        match item {
            Item::Holder(user @ Identity::User(_)) => users.push(describe(call, user)),
            Item::Holder(group @ Identity::Group(_)) => groups.push(describe(call, group)),
            Item::Holder(role) => roles.push(describe(call, role)),
            Item::Policy(arn) => managed.extend(call.managed_policy(&arn).map(|(arn, policy)| {
                policies::describe_with_versions(&arn, &policy, usages.get(&*arn).copied().unwrap_or_default())
            })),
        }
    }
    let lists =
        [("UserDetailList", users), ("GroupDetailList", groups), ("RoleDetailList", roles), ("Policies", managed)];
    members.extend(lists.map(|(name, list)| (name, list_of(list))));
    Ok(members)
}

fn is_evaluated_aws_policy(call: &Call<'_, '_>, arn: &str) -> bool {
    PolicyArn::parse(arn).is_some_and(|parsed| parsed.account.is_none()) && !call.state.is_unevaluated_policy(arn)
}

fn list_of(structures: impl IntoIterator<Item = Members>) -> MemberValue<'static> {
    MemberValue::List(structures.into_iter().map(MemberValue::Group).collect())
}

/// Returns a user, group or role, with its policies, tags and memberships.
fn describe(call: &Call<'_, '_>, identity: &Identity) -> Members {
    let (inline_list, inline, iam, has_file_boundary) = match identity {
        Identity::User(User { policies, iam, boundary, .. }) => ("UserPolicyList", policies, iam, boundary.is_some()),
        Identity::Role(Role { policies, iam, boundary, .. }) => ("RolePolicyList", policies, iam, boundary.is_some()),
        Identity::Group(Group { policies, iam, .. }) => ("GroupPolicyList", policies, iam, false),
        _ => unreachable!("only users, groups and roles have IAM settings"),
    };

    let mut members = principals::describe(call, identity);
    // The structure `RoleDetail` lacks these members of `Role`.
    members.retain(|(name, _)| !matches!(*name, "MaxSessionDuration" | "Description"));
    members.extend(tags_member(Entity::of(identity).tags));

    let inline = inline.iter().map(|(name, policy)| {
        vec![("PolicyName", MemberValue::text(name)), ("PolicyDocument", encoded_document(policy.text()))]
    });
    members.push((inline_list, list_of(inline)));
    let attached = iam.attached.iter().filter_map(|arn| {
        Some(vec![
            ("PolicyName", MemberValue::text(PolicyArn::parse(arn)?.name)),
            ("PolicyArn", MemberValue::text(arn)),
        ])
    });
    members.push(("AttachedManagedPolicies", list_of(attached)));
    let file_boundary = has_file_boundary.then(|| call.arn_of_kind(EntityKind::Policy, "/keyrum/", FILE_BOUNDARY_NAME));
    members.extend(iam.boundary_arn.as_deref().or(file_boundary.as_deref()).map(principals::boundary_member));

    if let Identity::User(_) = identity {
        let names = call.state.groups_of(iam).map(|group| MemberValue::text(&group.name));
        members.push(("GroupList", MemberValue::List(names.collect())));
    }
    if let Identity::Role(_) = identity {
        let profiles = instance_profiles::profiles_of(call, identity);
        members.push(("InstanceProfileList", list_of(profiles.map(|profile| principals::describe(call, profile)))));
    }
    members
}
