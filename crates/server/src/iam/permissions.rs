//! The IAM operations on the inline policies, attached policies and permissions boundary of a user, role or group.

use keyrum_state::{Identity, IdentityName, POLICIES_CHARS_MAX, PolicyArn, Role, User, policy_length};

use super::call::{Call, IamResult, encoded_document, no_such_policy, parse_policy_arn};
use super::entity::Permissions;
use super::{EntityKind, conflict, no_such_entity};
use crate::protocol::error::ApiError;
use crate::protocol::query::MemberValue;

/// Default quotas. Source: IAM User Guide, "IAM and AWS STS quotas".
const USER_INLINE_CHARS_MAX: usize = 2_048;
const GROUP_INLINE_CHARS_MAX: usize = 5_120;
const ATTACHED_MAX: usize = 10;

/// The total size of the inline policies of a user or role, including the white space that IAM's quota does not count.
/// Every change to the identity replicates all of them.
const INLINE_BYTES_MAX: usize = 256 << 10;

pub(super) fn put_inline(call: &mut Call<'_, '_>) -> IamResult {
    let chars_max = match call.kind {
        EntityKind::User => USER_INLINE_CHARS_MAX,
        EntityKind::Group => GROUP_INLINE_CHARS_MAX,
        _ => POLICIES_CHARS_MAX,
    };
    let quota = format!("InlinePolicySizePer{:?}", call.kind);
    let (name, document) = (call.text("PolicyName"), call.policy_document(&quota, chars_max)?);
    let mut target = call.target()?;
    let inline = Permissions::of(&mut target).inline;
    inline.retain(|other, _| !other.eq_ignore_ascii_case(name));
    inline.insert(name.to_owned(), document);
    call.check_quota(&quota, inline.values().map(|policy| policy_length(policy.text())).sum(), chars_max)?;
    if inline.values().map(|policy| policy.text().len()).sum::<usize>() > INLINE_BYTES_MAX {
        let message = format!("The inline policies exceed {INLINE_BYTES_MAX} bytes. Remove white space from them.");
        return Err(conflict("LimitExceeded", message));
    }
    call.put(target)
}

/// Returns the stored name of the inline policy that the request names in any case.
fn inline_name(call: &Call<'_, '_>, permissions: &Permissions<'_>) -> Result<String, ApiError> {
    let name = call.text("PolicyName");
    let found = permissions.inline.keys().find(|other| other.eq_ignore_ascii_case(name));
    let missing =
        || no_such_entity(format!("The {} policy with name {name} cannot be found.", call.kind.resource_type()));
    found.cloned().ok_or_else(missing)
}

pub(super) fn get_inline(call: &mut Call<'_, '_>) -> IamResult {
    let mut target = call.target()?;
    let permissions = Permissions::of(&mut target);
    let name = inline_name(call, &permissions)?;
    Ok(vec![
        (call.kind.members().name, MemberValue::text(&call.name)),
        ("PolicyDocument", encoded_document(permissions.inline[&name].text())),
        ("PolicyName", MemberValue::text(name)),
    ])
}

pub(super) fn list_inline(call: &mut Call<'_, '_>) -> IamResult {
    let mut target = call.target()?;
    let names = Permissions::of(&mut target).inline.keys();
    call.page("PolicyNames", names.map(|name| (name.clone(), name)), MemberValue::text)
}

pub(super) fn delete_inline(call: &mut Call<'_, '_>) -> IamResult {
    let mut target = call.target()?;
    let permissions = Permissions::of(&mut target);
    let name = inline_name(call, &permissions)?;
    permissions.inline.remove(&name);
    call.put(target)
}

/// Returns the ARN under which a managed policy is attached, or the error for a policy that does not exist.
pub(super) fn attachable(call: &mut Call<'_, '_>, arn: &str) -> Result<String, ApiError> {
    // If the policy is deleted before this write commits, the request runs again and finds it missing.
    if let PolicyArn { account: Some(account), name, .. } = parse_policy_arn(arn)? {
        call.transaction.get(IdentityName::Policy(account, name.to_owned()));
    }
    if call.state.is_unevaluated_policy(arn) {
        tracing::warn!(
            policy = ?arn,
            "Keyrum does not evaluate this AWS managed policy, so it allows nothing; check its name, and if it allows \
             KMS actions in AWS, copy its statements into a policy of your own"
        );
    }
    call.managed_policy(arn).map(|(arn, _)| arn).ok_or_else(|| no_such_policy(arn))
}

pub(super) fn attach(call: &mut Call<'_, '_>) -> IamResult {
    let mut target = call.target()?;
    let attached = &mut Permissions::of(&mut target).iam.attached;
    attached.insert(attachable(call, call.text("PolicyArn"))?);
    call.check_quota(&format!("PoliciesPer{:?}", call.kind), attached.len(), ATTACHED_MAX)?;
    call.put(target)
}

pub(super) fn detach(call: &mut Call<'_, '_>) -> IamResult {
    let (mut target, arn) = (call.target()?, call.text("PolicyArn"));
    parse_policy_arn(arn)?;
    if Permissions::of(&mut target).iam.attached.remove(&call.policy_arn_as_stored(arn)) {
        call.put(target)
    } else {
        Err(no_such_entity(format!("Policy {arn} was not found.")))
    }
}

pub(super) fn list_attached(call: &mut Call<'_, '_>) -> IamResult {
    let mut target = call.target()?;
    let items = Permissions::of(&mut target).iam.attached.iter().filter_map(|arn| {
        let parsed = PolicyArn::parse(arn).filter(|parsed| call.matches_path(parsed.path))?;
        let members = vec![("PolicyName", MemberValue::text(parsed.name)), ("PolicyArn", MemberValue::text(arn))];
        Some((format!("{} {}", parsed.name, parsed.account.is_some()), members))
    });
    call.page("AttachedPolicies", items, MemberValue::Group)
}

pub(super) fn put_boundary(call: &mut Call<'_, '_>) -> IamResult {
    let mut target = call.target()?;
    replace_boundary(&mut target, Some(attachable(call, call.text("PermissionsBoundary"))?));
    call.put(target)
}

pub(super) fn delete_boundary(call: &mut Call<'_, '_>) -> IamResult {
    let mut target = call.target()?;
    if replace_boundary(&mut target, None) {
        call.put(target)
    } else {
        let (kind, name) = (call.kind.resource_type(), &call.name);
        Err(no_such_entity(format!("The {kind} {name} has no permissions boundary.")))
    }
}

/// Replaces the permissions boundary, which may be a document from an identity file. Returns whether there was one.
fn replace_boundary(identity: &mut Identity, arn: Option<String>) -> bool {
    let (Identity::User(User { boundary, iam, .. }) | Identity::Role(Role { boundary, iam, .. })) = identity else {
        unreachable!("the operation requires the name of a user or role")
    };
    let (document, arn) = (boundary.take(), std::mem::replace(&mut iam.boundary_arn, arn));
    document.is_some() || arn.is_some()
}
