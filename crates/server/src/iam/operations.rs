//! The table of the IAM operations that Keyrum implements.

use super::call::{Call, IamResult};
use super::{
    API_VERSION, EntityKind, access_keys, authorization_details, groups, instance_profiles, no_such_entity,
    permissions, policies, principals, service_linked,
};
use crate::protocol::query::{Form, MemberValue};

/// Whether an operation can change identities. Only a read may be sent to a second node.
#[derive(Debug, PartialEq, Eq)]
enum Access {
    Read,
    Write,
}

/// An IAM operation that Keyrum implements.
#[derive(Debug)]
pub struct Operation {
    pub(crate) name: &'static str,
    access: Access,
    pub(super) kind: EntityKind,
    /// The required parameters, separated by spaces.
    pub(super) required: &'static str,
    pub(super) run: fn(&mut Call<'_, '_>) -> IamResult,
}

impl Operation {
    pub(crate) const ALL: &[Self] = OPERATIONS;

    /// Returns the operation that a request's `Action` and `Version` name.
    pub(crate) fn of_form(form: &Form) -> Option<&'static Self> {
        if form.get("Version").is_some_and(|version| version != API_VERSION) {
            return None;
        }
        let name = form.get("Action")?;
        Self::ALL.iter().find(|operation| operation.name == name)
    }

    pub(crate) fn is_write(&self) -> bool {
        self.access == Access::Write
    }

    /// Returns the names of the parameters that a request must have.
    pub fn required_parameters(&self) -> impl Iterator<Item = &'static str> {
        self.required.split_whitespace()
    }

    /// Returns the parameter that names the operation's target, unless it has none.
    pub(crate) fn target_parameter(&self) -> Option<&'static str> {
        let members = self.kind.members();
        let parameter = match self.kind {
            EntityKind::Account => return None,
            _ if self.name.strip_prefix("List") == Some(members.list) => return None,
            EntityKind::Policy if self.name != "CreatePolicy" => "PolicyArn",
            _ => members.name,
        };
        // Only a user can be implied, by the caller.
        (self.kind == EntityKind::User || self.required_parameters().any(|name| name == parameter)).then_some(parameter)
    }
}

impl PartialEq for Operation {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Operation {}

macro_rules! operations {
    ($($access:ident $kind:ident $name:ident $required:literal => $run:expr;)*) => {
        &[$(Operation {
            name: stringify!($name),
            access: Access::$access,
            kind: EntityKind::$kind,
            required: $required,
            run: $run,
        }),*]
    };
}

const OPERATIONS: &[Operation] = operations! {
    Write User CreateUser "UserName" => principals::create_user;
    Read  User GetUser "" => principals::get;
    Read  User ListUsers "" => principals::list;
    Write User UpdateUser "UserName" => principals::update_user;
    Write User DeleteUser "UserName" => principals::delete;
    Write User TagUser "UserName Tags" => principals::tag;
    Write User UntagUser "UserName TagKeys" => principals::untag;
    Read  User ListUserTags "UserName" => principals::list_tags;
    Write User PutUserPolicy "UserName PolicyName PolicyDocument" => permissions::put_inline;
    Read  User GetUserPolicy "UserName PolicyName" => permissions::get_inline;
    Read  User ListUserPolicies "UserName" => permissions::list_inline;
    Write User DeleteUserPolicy "UserName PolicyName" => permissions::delete_inline;
    Write User AttachUserPolicy "UserName PolicyArn" => permissions::attach;
    Write User DetachUserPolicy "UserName PolicyArn" => permissions::detach;
    Read  User ListAttachedUserPolicies "UserName" => permissions::list_attached;
    Write User PutUserPermissionsBoundary "UserName PermissionsBoundary" => permissions::put_boundary;
    Write User DeleteUserPermissionsBoundary "UserName" => permissions::delete_boundary;
    Write User CreateAccessKey "" => access_keys::create;
    Read  User ListAccessKeys "" => access_keys::list;
    Write User UpdateAccessKey "AccessKeyId Status" => access_keys::update;
    Write User DeleteAccessKey "AccessKeyId" => access_keys::delete;
    Read  User GetAccessKeyLastUsed "AccessKeyId" => access_keys::last_used;

    Write Role CreateRole "RoleName AssumeRolePolicyDocument" => principals::create_role;
    Read  Role GetRole "RoleName" => principals::get;
    Read  Role ListRoles "" => principals::list;
    Write Role UpdateRole "RoleName" => principals::update_role;
    Write Role UpdateRoleDescription "RoleName Description" => principals::update_role_description;
    Write Role UpdateAssumeRolePolicy "RoleName PolicyDocument" => principals::update_trust_policy;
    Write Role DeleteRole "RoleName" => principals::delete;
    Write Role TagRole "RoleName Tags" => principals::tag;
    Write Role UntagRole "RoleName TagKeys" => principals::untag;
    Read  Role ListRoleTags "RoleName" => principals::list_tags;
    Write Role PutRolePolicy "RoleName PolicyName PolicyDocument" => permissions::put_inline;
    Read  Role GetRolePolicy "RoleName PolicyName" => permissions::get_inline;
    Read  Role ListRolePolicies "RoleName" => permissions::list_inline;
    Write Role DeleteRolePolicy "RoleName PolicyName" => permissions::delete_inline;
    Write Role AttachRolePolicy "RoleName PolicyArn" => permissions::attach;
    Write Role DetachRolePolicy "RoleName PolicyArn" => permissions::detach;
    Read  Role ListAttachedRolePolicies "RoleName" => permissions::list_attached;
    Write Role PutRolePermissionsBoundary "RoleName PermissionsBoundary" => permissions::put_boundary;
    Write Role DeleteRolePermissionsBoundary "RoleName" => permissions::delete_boundary;
    Write Role CreateServiceLinkedRole "AWSServiceName" => service_linked::create;
    Write Role DeleteServiceLinkedRole "RoleName" => service_linked::delete;
    Read  Role GetServiceLinkedRoleDeletionStatus "DeletionTaskId" => service_linked::deletion_status;

    Write Group CreateGroup "GroupName" => groups::create;
    Read  Group GetGroup "GroupName" => groups::get;
    Read  Group ListGroups "" => principals::list;
    Write Group UpdateGroup "GroupName" => groups::update;
    Write Group DeleteGroup "GroupName" => groups::delete;
    Write Group AddUserToGroup "GroupName UserName" => groups::add_user;
    Write Group RemoveUserFromGroup "GroupName UserName" => groups::remove_user;
    Read  User ListGroupsForUser "UserName" => groups::list_for_user;
    Write Group PutGroupPolicy "GroupName PolicyName PolicyDocument" => permissions::put_inline;
    Read  Group GetGroupPolicy "GroupName PolicyName" => permissions::get_inline;
    Read  Group ListGroupPolicies "GroupName" => permissions::list_inline;
    Write Group DeleteGroupPolicy "GroupName PolicyName" => permissions::delete_inline;
    Write Group AttachGroupPolicy "GroupName PolicyArn" => permissions::attach;
    Write Group DetachGroupPolicy "GroupName PolicyArn" => permissions::detach;
    Read  Group ListAttachedGroupPolicies "GroupName" => permissions::list_attached;

    Write InstanceProfile CreateInstanceProfile "InstanceProfileName" => instance_profiles::create;
    Read  InstanceProfile GetInstanceProfile "InstanceProfileName" => principals::get;
    Read  InstanceProfile ListInstanceProfiles "" => principals::list;
    Write InstanceProfile DeleteInstanceProfile "InstanceProfileName" => instance_profiles::delete;
    Write InstanceProfile AddRoleToInstanceProfile "InstanceProfileName RoleName" => instance_profiles::add_role;
    Write InstanceProfile RemoveRoleFromInstanceProfile "InstanceProfileName RoleName" => instance_profiles::remove_role;
    Read  Role ListInstanceProfilesForRole "RoleName" => instance_profiles::list_for_role;
    Write InstanceProfile TagInstanceProfile "InstanceProfileName Tags" => principals::tag;
    Write InstanceProfile UntagInstanceProfile "InstanceProfileName TagKeys" => principals::untag;
    Read  InstanceProfile ListInstanceProfileTags "InstanceProfileName" => principals::list_tags;

    Write Policy CreatePolicy "PolicyName PolicyDocument" => policies::create;
    Read  Policy GetPolicy "PolicyArn" => policies::get;
    Read  Policy ListPolicies "" => policies::list;
    Write Policy DeletePolicy "PolicyArn" => policies::delete;
    Write Policy TagPolicy "PolicyArn Tags" => principals::tag;
    Write Policy UntagPolicy "PolicyArn TagKeys" => principals::untag;
    Read  Policy ListPolicyTags "PolicyArn" => principals::list_tags;
    Write Policy CreatePolicyVersion "PolicyArn PolicyDocument" => policies::create_version;
    Read  Policy GetPolicyVersion "PolicyArn VersionId" => policies::get_version;
    Read  Policy ListPolicyVersions "PolicyArn" => policies::list_versions;
    Write Policy SetDefaultPolicyVersion "PolicyArn VersionId" => policies::set_default_version;
    Write Policy DeletePolicyVersion "PolicyArn VersionId" => policies::delete_version;
    Read  Policy ListEntitiesForPolicy "PolicyArn" => policies::list_entities;

    Read  Account ListAccountAliases "" => list_account_aliases;
    Read  Account GetAccountAuthorizationDetails "" => authorization_details::get;

    // Keyrum has none of these entities, but tools look for them before they delete a user.
    Read  User ListMFADevices "" => |call| list_nothing(call, "MFADevices");
    Read  User ListSSHPublicKeys "" => |call| list_nothing(call, "SSHPublicKeys");
    Read  User ListSigningCertificates "" => |call| list_nothing(call, "Certificates");
    Read  User ListServiceSpecificCredentials "" => |call| list_nothing(call, "ServiceSpecificCredentials");
    Read  Account ListVirtualMFADevices "" => |call| list_nothing(call, "VirtualMFADevices");
    Read  User GetLoginProfile "" => no_login_profile;
    Write User DeleteLoginProfile "" => no_login_profile;
};

fn list_account_aliases(call: &mut Call<'_, '_>) -> IamResult {
    let account = call.state.account(call.account);
    let alias = account.and_then(|account| account.alias.as_ref());
    call.page("AccountAliases", alias.map(|alias| (alias.clone(), alias)), MemberValue::text)
}

fn list_nothing(call: &mut Call<'_, '_>, list: &'static str) -> IamResult {
    call.target()?;
    Ok(vec![(list, MemberValue::List(Vec::new())), ("IsTruncated", MemberValue::Boolean(false))])
}

fn no_login_profile(call: &mut Call<'_, '_>) -> IamResult {
    call.target()?;
    Err(no_such_entity(format!("Login Profile for User {} cannot be found.", call.name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an operation or an evaluated AWS managed policy that the manual does not list.
    #[test]
    fn the_reference_lists_every_operation_and_aws_policy() {
        let page = include_str!("../../../../docs/reference/iam.md");
        let words: Vec<_> = page.split(|c: char| !c.is_ascii_alphanumeric()).collect();
        let policies = keyrum_state::aws_policies().iter().map(|policy| policy.name);
        for name in OPERATIONS.iter().map(|operation| operation.name).chain(policies) {
            assert!(words.contains(&name), "{name}");
        }
    }
}
