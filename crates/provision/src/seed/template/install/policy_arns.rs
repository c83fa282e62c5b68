//! Rejects an update that would change a managed policy's ARN under identities that cannot follow it.

use keyrum_state::{Identity, Stacks};

use super::difference::{label, part};
use super::identity_update::ATTACHED;
use super::ownership::of_identity;
use super::regions::{Existing, Regions};

/// Checks the templates' `identities` against those that exist. `recorded` has their present ARNs.
pub(super) fn check(regions: &Regions<'_>, identities: &[&Identity], recorded: &Stacks) -> Result<(), String> {
    for identity in identities {
        if let Identity::Policy(new) = identity
            && let Some(record) = of_identity(recorded, identity)
            && let Some(Existing::Identity(Identity::Policy(old))) = regions.find(&record.arn)
            && (&old.path, &old.name) != (&new.path, &new.name)
        {
            // A template's own attachments follow a new path. A new name needs the deletion of the old one.
            let is_stranded = |holder: &&Identity| {
                holder.iam_settings().is_some_and(|iam| {
                    let follows = || {
                        of_identity(recorded, holder).is_some_and(|own| {
                            !own.is_leftover
                                && (!iam.attached.contains(&record.arn)
                                    || own.parts.contains(&part(ATTACHED, &record.arn)))
                        })
                    };
                    iam.policy_arns().any(|arn| *arn == record.arn) && (old.name != new.name || !follows())
                })
            };
            let mut existing = regions.home_state().identities().map(|record| &record.identity);
            if let Some(holder) = existing.find(is_stranded) {
                return Err(format!(
                    "{} cannot get a new ARN while {} uses it, so nothing was updated; detach it first, or give the \
                     policy a different name",
                    label(record),
                    holder.name()
                ));
            }
        }
    }
    Ok(())
}
