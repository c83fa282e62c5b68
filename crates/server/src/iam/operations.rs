//! The table of the IAM operations that Keyrum implements.

use super::call::{Call, Outcome};
use super::{
    Kind, access_keys, groups, instance_profiles, no_such_entity, permissions, policies,
    principals, service_linked,
};
use crate::protocol::query::Member;

pub(super) struct Operation {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    /// The required parameters, separated by spaces.
    pub(super) required: &'static str,
    pub(super) run: fn(&mut Call<'_, '_>) -> Outcome,
}

pub(super) fn find(name: &str) -> Option<&'static Operation> {
    OPERATIONS.iter().find(|operation| operation.name == name)
}

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    OPERATIONS.iter().map(|operation| operation.name)
}

macro_rules! operations {
    ($($kind:ident $name:ident $required:literal => $run:expr;)*) => {
        &[$(Operation { name: stringify!($name), kind: Kind::$kind, required: $required, run: $run }),*]
    };
}

const OPERATIONS: &[Operation] = operations! {
    User CreateUser "UserName" => principals::create_user;
    User GetUser "" => principals::get;
    User ListUsers "" => principals::list;
    User UpdateUser "UserName" => principals::update_user;
    User DeleteUser "UserName" => principals::delete;
    User TagUser "UserName Tags" => principals::tag;
    User UntagUser "UserName TagKeys" => principals::untag;
    User ListUserTags "UserName" => principals::list_tags;
    User PutUserPolicy "UserName PolicyName PolicyDocument" => permissions::put_inline;
    User GetUserPolicy "UserName PolicyName" => permissions::get_inline;
    User ListUserPolicies "UserName" => permissions::list_inline;
    User DeleteUserPolicy "UserName PolicyName" => permissions::delete_inline;
    User AttachUserPolicy "UserName PolicyArn" => permissions::attach;
    User DetachUserPolicy "UserName PolicyArn" => permissions::detach;
    User ListAttachedUserPolicies "UserName" => permissions::list_attached;
    User PutUserPermissionsBoundary "UserName PermissionsBoundary" => permissions::put_boundary;
    User DeleteUserPermissionsBoundary "UserName" => permissions::delete_boundary;
    User CreateAccessKey "" => access_keys::create;
    User ListAccessKeys "" => access_keys::list;
    User UpdateAccessKey "AccessKeyId Status" => access_keys::update;
    User DeleteAccessKey "AccessKeyId" => access_keys::delete;
    User GetAccessKeyLastUsed "AccessKeyId" => access_keys::last_used;

    Role CreateRole "RoleName AssumeRolePolicyDocument" => principals::create_role;
    Role GetRole "RoleName" => principals::get;
    Role ListRoles "" => principals::list;
    Role UpdateRole "RoleName" => principals::update_role;
    Role UpdateRoleDescription "RoleName Description" => principals::update_role_description;
    Role UpdateAssumeRolePolicy "RoleName PolicyDocument" => principals::update_trust_policy;
    Role DeleteRole "RoleName" => principals::delete;
    Role TagRole "RoleName Tags" => principals::tag;
    Role UntagRole "RoleName TagKeys" => principals::untag;
    Role ListRoleTags "RoleName" => principals::list_tags;
    Role PutRolePolicy "RoleName PolicyName PolicyDocument" => permissions::put_inline;
    Role GetRolePolicy "RoleName PolicyName" => permissions::get_inline;
    Role ListRolePolicies "RoleName" => permissions::list_inline;
    Role DeleteRolePolicy "RoleName PolicyName" => permissions::delete_inline;
    Role AttachRolePolicy "RoleName PolicyArn" => permissions::attach;
    Role DetachRolePolicy "RoleName PolicyArn" => permissions::detach;
    Role ListAttachedRolePolicies "RoleName" => permissions::list_attached;
    Role PutRolePermissionsBoundary "RoleName PermissionsBoundary" => permissions::put_boundary;
    Role DeleteRolePermissionsBoundary "RoleName" => permissions::delete_boundary;
    Role CreateServiceLinkedRole "AWSServiceName" => service_linked::create;
    Role DeleteServiceLinkedRole "RoleName" => service_linked::delete;
    Role GetServiceLinkedRoleDeletionStatus "DeletionTaskId" => service_linked::deletion_status;

    Group CreateGroup "GroupName" => groups::create;
    Group GetGroup "GroupName" => groups::get;
    Group ListGroups "" => principals::list;
    Group UpdateGroup "GroupName" => groups::update;
    Group DeleteGroup "GroupName" => groups::delete;
    Group AddUserToGroup "GroupName UserName" => groups::add_user;
    Group RemoveUserFromGroup "GroupName UserName" => groups::remove_user;
    User ListGroupsForUser "UserName" => groups::list_for_user;
    Group PutGroupPolicy "GroupName PolicyName PolicyDocument" => permissions::put_inline;
    Group GetGroupPolicy "GroupName PolicyName" => permissions::get_inline;
    Group ListGroupPolicies "GroupName" => permissions::list_inline;
    Group DeleteGroupPolicy "GroupName PolicyName" => permissions::delete_inline;
    Group AttachGroupPolicy "GroupName PolicyArn" => permissions::attach;
    Group DetachGroupPolicy "GroupName PolicyArn" => permissions::detach;
    Group ListAttachedGroupPolicies "GroupName" => permissions::list_attached;

    InstanceProfile CreateInstanceProfile "InstanceProfileName" => instance_profiles::create;
    InstanceProfile GetInstanceProfile "InstanceProfileName" => principals::get;
    InstanceProfile ListInstanceProfiles "" => principals::list;
    InstanceProfile DeleteInstanceProfile "InstanceProfileName" => instance_profiles::delete;
    InstanceProfile AddRoleToInstanceProfile "InstanceProfileName RoleName" => instance_profiles::add_role;
    InstanceProfile RemoveRoleFromInstanceProfile "InstanceProfileName RoleName" => instance_profiles::remove_role;
    Role ListInstanceProfilesForRole "RoleName" => instance_profiles::list_for_role;
    InstanceProfile TagInstanceProfile "InstanceProfileName Tags" => principals::tag;
    InstanceProfile UntagInstanceProfile "InstanceProfileName TagKeys" => principals::untag;
    InstanceProfile ListInstanceProfileTags "InstanceProfileName" => principals::list_tags;

    Policy CreatePolicy "PolicyName PolicyDocument" => policies::create;
    Policy GetPolicy "PolicyArn" => policies::get;
    Policy ListPolicies "" => policies::list;
    Policy DeletePolicy "PolicyArn" => policies::delete;
    Policy TagPolicy "PolicyArn Tags" => principals::tag;
    Policy UntagPolicy "PolicyArn TagKeys" => principals::untag;
    Policy ListPolicyTags "PolicyArn" => principals::list_tags;
    Policy CreatePolicyVersion "PolicyArn PolicyDocument" => policies::create_version;
    Policy GetPolicyVersion "PolicyArn VersionId" => policies::get_version;
    Policy ListPolicyVersions "PolicyArn" => policies::list_versions;
    Policy SetDefaultPolicyVersion "PolicyArn VersionId" => policies::set_default_version;
    Policy DeletePolicyVersion "PolicyArn VersionId" => policies::delete_version;
    Policy ListEntitiesForPolicy "PolicyArn" => policies::list_entities;

    Account ListAccountAliases "" => list_account_aliases;

    // Keyrum has none of these entities, but tools look for them before they delete a user.
    User ListMFADevices "" => |call| list_nothing(call, "MFADevices");
    User ListSSHPublicKeys "" => |call| list_nothing(call, "SSHPublicKeys");
    User ListSigningCertificates "" => |call| list_nothing(call, "Certificates");
    User ListServiceSpecificCredentials "" => |call| list_nothing(call, "ServiceSpecificCredentials");
    Account ListVirtualMFADevices "" => |call| list_nothing(call, "VirtualMFADevices");
    User GetLoginProfile "" => no_login_profile;
    User DeleteLoginProfile "" => no_login_profile;
};

fn list_account_aliases(call: &mut Call<'_, '_>) -> Outcome {
    let account = call.state.account(call.account);
    let alias = account.and_then(|account| account.alias.as_ref());
    call.page(
        "AccountAliases",
        alias.map(|alias| (alias.clone(), alias)),
        Member::text,
    )
}

fn list_nothing(call: &mut Call<'_, '_>, list: &'static str) -> Outcome {
    call.target()?;
    Ok(vec![
        (list, Member::List(Vec::new())),
        ("IsTruncated", Member::Boolean(false)),
    ])
}

fn no_login_profile(call: &mut Call<'_, '_>) -> Outcome {
    call.target()?;
    Err(no_such_entity(format!(
        "Login Profile for User {} cannot be found.",
        call.name
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an operation or an evaluated AWS managed policy that the manual does not list.
    #[test]
    fn the_reference_lists_every_operation_and_aws_policy() {
        let page = include_str!("../../../../docs/reference/iam.md");
        let words: Vec<_> = page.split(|c: char| !c.is_ascii_alphanumeric()).collect();
        let policies = keyrum_state::aws_policies()
            .iter()
            .map(|policy| policy.name);
        for name in OPERATIONS
            .iter()
            .map(|operation| operation.name)
            .chain(policies)
        {
            assert!(words.contains(&name), "{name}");
        }
    }
}
