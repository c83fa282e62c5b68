//! Words findings in the terms of the files that the deployment was loaded from.
//!
//! A finding gets the logical ID or Terraform address of its resource. And its fix never has a key ID that Keyrum has
//! invented, because AWS will choose another. For example, `arn:aws:kms:eu-west-1:000000000000:key/mrk-12ab...` becomes
//! `arn:aws:kms:eu-west-1:${AWS::AccountId}:key/${Key}`.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_state::{StackResource, Stacks};
use keyrum_types::{PrincipalName, key_id_of};

use crate::notes::{Note, Source};
use crate::report::{Cause, Finding};

/// A policy, by the ARN of its owner and, for an inline policy, its name.
type PolicyName<'n> = (&'n str, Option<&'n str>);

/// Where the resources came from.
pub(crate) struct Origins<'n> {
    stacks: &'n Stacks,
    /// The address of each policy that is a resource of its own.
    addresses: BTreeMap<PolicyName<'n>, &'n str>,
    /// The place of each policy whose principal is defined elsewhere.
    sources: BTreeMap<PolicyName<'n>, &'n Source>,
    /// The primary key and the replicas of each invented key ID.
    invented: BTreeMap<&'n str, Vec<&'n StackResource>>,
}

impl<'n> Origins<'n> {
    pub(crate) fn new(stacks: &'n Stacks, notes: &'n [Note]) -> Self {
        let mut origins =
            Self { stacks, addresses: BTreeMap::new(), sources: BTreeMap::new(), invented: BTreeMap::new() };
        for note in notes {
            match note {
                Note::Origin(origin) => {
                    origins.addresses.insert((origin.arn.as_str(), origin.policy.as_deref()), origin.address.as_str());
                }
                Note::DetachedPolicy(policy) => {
                    let name = (policy.holder.as_str(), Some(policy.name.as_str()));
                    origins.sources.extend(policy.source.as_ref().map(|source| (name, source)));
                }
                Note::InventedKeyId { key_id } => {
                    origins.invented.insert(key_id.as_str(), Vec::new());
                }
                _ => {}
            }
        }

        for resource in stacks.iter().filter(|resource| !resource.logical_id.is_empty()) {
            if let Some(members) = key_id_of(&resource.arn).and_then(|id| origins.invented.get_mut(id)) {
                members.push(resource);
            }
        }
        origins
    }

    /// Names a finding's resource, and replaces the invented key IDs in its reason and its fix.
    pub(crate) fn reword(&self, finding: &mut Finding) {
        if let Some(place) = &finding.place {
            let name = (place.arn.as_str(), place.policy.as_deref());
            let is_about_policy = place.statement.is_some() || finding.cause == Cause::KeyPolicy;
            let policy = if is_about_policy { self.addresses.get(&name).copied() } else { None };
            finding.resource = policy.or(self.stacks.logical_id(&place.arn)).map(str::to_owned);
            finding.source = self.sources.get(&name).map(|source| (*source).clone());
        }

        let texts = format!("{} {}", finding.reason, finding.fix);
        let words = BTreeSet::from_iter(texts.split(|c: char| !c.is_ascii_alphanumeric() && c != '-'));
        let mut legends = Vec::new();
        for (id, members) in words.into_iter().filter_map(|word| self.invented.get_key_value(word)) {
            legends.extend(self.replace_id(finding, id, members));
        }
        // One example explains the notation.
        if let Some(legend) = legends.first() {
            finding.remark = Some(finding.remark.take().map_or(legend.clone(), |remark| format!("{legend} {remark}")));
        }
    }

    /// Replaces a key ID with a reference to one of the key's `members`. Returns a sentence that explains the
    /// reference, if it needs one.
    fn replace_id(&self, finding: &mut Finding, id: &str, members: &[&StackResource]) -> Option<String> {
        // Prefer the member in the stack that the fix changes: that of a principal's policy, or else the survivor's.
        let place = finding.place.as_ref().map_or("", |place| place.arn.as_str());
        let is_in_iam = place.contains(":iam:");
        let policy_stack = if is_in_iam { self.stacks.get(place).map(|resource| &resource.stack) } else { None };
        let surviving_region = finding.region.as_ref().map(|region| format!(":{region}:"));
        let member = members.iter().copied().max_by_key(|member| {
            let is_survivor = surviving_region.as_ref().is_some_and(|region| member.arn.contains(region.as_str()));
            (policy_stack == Some(&member.stack), is_survivor != is_in_iam)
        });
        let policy_account = PrincipalName::split_account(place).map(|(account, _)| account);

        let (reference, legend) = match member {
            None => ("KEY_ID".to_owned(), None),
            // Only a Terraform address has a period.
            Some(member) if member.logical_id.contains('.') => (format!("${{{}.key_id}}", member.logical_id), None),
            Some(StackResource { logical_id, stack, root, .. }) => {
                if let Some(account) = policy_account {
                    let relative = format!(":${{AWS::AccountId}}:key/{id}");
                    finding.fix = finding.fix.replace(&format!(":{account}:key/{id}"), &relative);
                }
                // No function of CloudFormation reaches a stack in another Region.
                let policy_root = self.stacks.get(place).and_then(|resource| resource.root.as_ref());
                let legend = if policy_root.zip(root.as_ref()).is_some_and(|(own, of_key)| own.1 != of_key.1) {
                    format!("AWS chooses the key ID, so pass that of {logical_id} in the stack {stack} as a parameter.")
                } else {
                    format!("AWS chooses the key ID, so use Fn::Sub or Ref with {logical_id} of the stack {stack}.")
                };
                (format!("${{{logical_id}}}"), Some(legend))
            }
        };
        finding.fix = finding.fix.replace(id, &reference);
        finding.reason = finding.reason.replace(id, &reference);
        legend
    }
}
