//! The IAM operations on the access keys of a user or of an account's root user.

use keyrum_service::NewAccessKey;
use keyrum_state::{ACCESS_KEYS_MAX, AccessKey, Account, Identity, User};

use super::call::{Call, IamResult};
use super::{invalid_input, no_such_entity};
use crate::protocol::error::ApiError;
use crate::protocol::query::{MemberValue, Members};

fn keys_of(owner: &mut Identity) -> &mut Vec<AccessKey> {
    match owner {
        Identity::User(User { access_keys, .. }) | Identity::Account(Account { access_keys, .. }) => access_keys,
        _ => unreachable!("the operation acts on a user or a root user"),
    }
}

/// Returns the target, and the position of the access key that the request names.
fn find(call: &Call<'_, '_>) -> Result<(Identity, usize), ApiError> {
    let (owner, id) = (call.target()?, call.text("AccessKeyId"));
    match owner.access_keys().iter().position(|key| key.id == id) {
        Some(index) => Ok((owner, index)),
        None => Err(no_such_entity(format!("The Access Key with id {id} cannot be found."))),
    }
}

fn describe(call: &Call<'_, '_>, key: &AccessKey) -> Members {
    vec![
        ("UserName", MemberValue::text(&call.name)),
        ("AccessKeyId", MemberValue::text(&key.id)),
        ("Status", MemberValue::text(if key.active { "Active" } else { "Inactive" })),
        ("CreateDate", MemberValue::Date(key.created)),
    ]
}

pub(super) fn create(call: &mut Call<'_, '_>) -> IamResult {
    let mut owner = call.target()?;
    // Storing the root user would declare the account, after which policies could name only its existing users and roles.
    if matches!(owner, Identity::Account(_)) && !call.state.account_is_declared(call.account) {
        return Err(invalid_input(
            "The root user of an undeclared account needs no access key. Specify UserName, or declare the account in \
             an identity file.",
        ));
    }
    call.check_quota("AccessKeysPerUser", owner.access_keys().len() + 1, ACCESS_KEYS_MAX)?;
    let upstream = |element| call.request.upstream_value(element).map(str::to_owned);
    let new = match upstream("AccessKeyId").zip(upstream("SecretAccessKey")) {
        Some((id, secret)) => NewAccessKey { id, secret: secret.into() },
        None => call.transaction.new_access_key(),
    };
    let key = call.transaction.seal_access_key(&new);
    let mut members = describe(call, &key);
    members.push(("SecretAccessKey", MemberValue::text(&*new.secret)));
    keys_of(&mut owner).push(key);
    call.put(owner)?;
    Ok(vec![("AccessKey", MemberValue::Group(members))])
}

pub(super) fn list(call: &mut Call<'_, '_>) -> IamResult {
    let owner = call.target()?;
    let items = owner.access_keys().iter().map(|key| (format!("{:020}{}", key.created.0, key.id), key));
    call.page("AccessKeyMetadata", items, |key| MemberValue::Group(describe(call, key)))
}

pub(super) fn update(call: &mut Call<'_, '_>) -> IamResult {
    let (mut owner, index) = find(call)?;
    keys_of(&mut owner)[index].active = call.text("Status") == "Active";
    call.put(owner)
}

pub(super) fn delete(call: &mut Call<'_, '_>) -> IamResult {
    let (mut owner, index) = find(call)?;
    keys_of(&mut owner).remove(index);
    call.put(owner)
}

/// Returns the owner of an access key. Deviation: Keyrum does not record the use of access keys.
pub(super) fn last_used(call: &mut Call<'_, '_>) -> IamResult {
    // AWS does not reveal whether an access key exists in another account.
    find(call).map_err(|_| {
        let (caller, id) = (&call.transaction.caller.arn, call.text("AccessKeyId"));
        let message = format!(
            "User: {caller} is not authorized to perform: iam:GetAccessKeyLastUsed on resource: access key {id}"
        );
        ApiError::client("AccessDenied", message)
    })?;
    let last_used = vec![("ServiceName", MemberValue::text("N/A")), ("Region", MemberValue::text("N/A"))];
    Ok(vec![("UserName", MemberValue::text(&call.name)), ("AccessKeyLastUsed", MemberValue::Group(last_used))])
}
