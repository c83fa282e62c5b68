//! Rejects an update that would change a managed policy's ARN while a role or user still needs the old one.
//!
//! Suppose that a template moves `policy/audit` to `policy/team/audit`. An update also rewrites the attachments
//! that the templates define. A role to which the policy was attached through the API would keep an ARN that no longer
//! exists. A *holder* of a policy is an identity that has it attached, or as its permissions boundary.

use keyrum_service::baseline::Baseline;
use keyrum_state::{IamSettings, Identity, StackResource, Stacks};

use super::canonical_name::CanonicalName;
use super::difference::label;
use super::edits::{NAME, PATH};
use super::ownership::IdentityEntries;
use super::provenance::{Provenance, SettingKind};
use super::regions::{Existing, Regions};
use crate::position::Position;

/// Fails if one of the templates' `identities` is a policy that gets a new ARN, and a holder would keep the old one.
/// `regions` has the identities that exist, and `recorded` their present ARNs.
pub(super) fn check(
    regions: &Regions<'_>,
    identities: &[(Position, Identity)],
    recorded: &Stacks,
    baseline: &Baseline,
) -> Result<(), String> {
    let entries = IdentityEntries::of(recorded);
    for (_, identity) in identities {
        if let Identity::Policy(new) = identity
            && let Some(entry) = entries.get(identity)
            && let Some(Existing::Identity(Identity::Policy(old))) = regions.find(&entry.arn)
            && let edits = baseline.edits(CanonicalName::of_identity(identity).as_str())
            && (old.path != new.path && edits.applies(PATH) || old.name != new.name && edits.applies(NAME))
        {
            // The entry matches by name, ignoring path and case, so the names can differ only in case. Such a
            // change deletes the old policy, which any holder prevents.
            let is_renamed = old.name != new.name;
            let blocks_update = |holder: &&Identity| {
                let Some(iam) = holder.iam_settings() else {
                    return false;
                };
                let uses_policy = iam.policy_arns().any(|arn| *arn == entry.arn);
                let of_holder = if regions.is_of_stack(holder) { entries.get(holder) } else { None };
                uses_policy && (is_renamed || !of_holder.is_some_and(|it| follows_new_path(it, iam, &entry.arn)))
            };

            let mut existing = regions.home_state().identities().map(|stored| &stored.identity);
            if let Some(holder) = existing.find(blocks_update) {
                return Err(format!(
                    "{} cannot get a new ARN while {} uses it, so nothing was updated; detach it first, or give the \
                     policy a different name",
                    label(entry),
                    holder.name()
                ));
            }
        }
    }
    Ok(())
}

/// Returns whether the update also replaces `policy_arn` in a stack's holder, which has `entry` and the settings `iam`.
/// It does so for the permissions boundary, and for an attachment that a stack has made.
fn follows_new_path(entry: &StackResource, iam: &IamSettings, policy_arn: &str) -> bool {
    let is_attached_by_template =
        Provenance::of(entry).settings.contains(&SettingKind::AttachedPolicy.named(policy_arn));
    let is_attached_through_api = iam.attached.contains(policy_arn) && !is_attached_by_template;
    !entry.is_leftover && !is_attached_through_api
}
