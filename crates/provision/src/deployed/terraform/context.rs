//! Works out the account and Region of a Terraform resource that has no ARN, such as an inline policy or a key that a
//! plan creates. The evidence is the ARNs of the file's other resources, and its provider configurations.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_node::deployment::default_account;
use keyrum_types::{AccountId, Region, account_id_of, partition_of, region_of};

use super::document::State;
use super::instance::{Instance, Kind};
use super::outlook::Outlook;
use crate::deployed::report::Definition;
use crate::deployed::resources::{DeployedResources, is_same_policy};
use crate::target::Target;
use crate::unread::Rule;

/// The accounts and Regions that some ARNs have.
#[derive(Default)]
struct Evidence {
    accounts: BTreeSet<AccountId>,
    regions: BTreeSet<Region>,
}

/// Returns the only item of a collection, or `None` if it has none or several.
pub(super) fn only<T>(items: impl IntoIterator<Item = T>) -> Option<T> {
    let mut items = items.into_iter();
    match (items.next(), items.next()) {
        (Some(item), None) => Some(item),
        _ => None,
    }
}

/// A state or plan, with its stack.
pub(super) struct Context<'a> {
    pub(super) state: &'a State,
    pub(super) stack: usize,
    pub(super) target: Target,
    /// The Region that `--seed-file @REGION=FILE` names.
    given_region: Option<Region>,
    pub(super) partition: &'a str,
    /// What a plan creates. Empty for a state.
    pub(super) outlook: Outlook,
    in_file: Evidence,
    by_provider: BTreeMap<&'a str, Evidence>,
}

impl<'a> Context<'a> {
    pub(super) fn new(state: &'a State, stack: usize, target: Target, given_region: Option<Region>) -> Self {
        let mut in_file = Evidence::default();
        let mut by_provider = BTreeMap::<_, Evidence>::new();
        let mut partition = None;
        for instance in state.instances.iter().chain(&state.previous) {
            // A managed policy can be attached only in its own account.
            let arn = instance.text("arn").or(instance.text("policy_arn"));
            // A data source can describe another account's key, and an organization's policy belongs to its manager.
            let arn = arn.filter(|arn| instance.kind != Kind::Data || !arn.contains(":kms:"));
            let Some(arn) = arn else {
                continue;
            };
            if matches!(instance.kind, Kind::ControlPolicy | Kind::Unread(Rule::OrganizationPolicy)) {
                continue;
            }

            partition = partition.or(partition_of(arn));
            let of_provider = instance.provider.as_deref().map(|provider| by_provider.entry(provider).or_default());
            for evidence in of_provider.into_iter().chain([&mut in_file]) {
                evidence.accounts.extend(account_id_of(arn));
                evidence.regions.extend(region_of(arn).and_then(|region| region.parse::<Region>().ok()));
            }
        }

        let partition = partition.unwrap_or(target.region.partition());
        Self { state, stack, target, given_region, partition, outlook: Outlook::default(), in_file, by_provider }
    }

    /// Replaces a plan with its copy from `resolve_links`. The ARNs that only the copy has are no evidence.
    pub(super) fn use_resolved(&mut self, plan: &'a State) {
        self.state = plan;
        self.outlook = Outlook::of(plan, &self.target);
    }

    pub(super) fn definition(&self, instance: &Instance) -> Definition {
        Definition { stack: self.stack, address: instance.address.clone() }
    }

    /// Returns the definition that stands for the whole file.
    pub(super) fn whole_file(&self) -> Definition {
        Definition { stack: self.stack, address: self.target.name.clone() }
    }

    /// Records that a resource sets the policy `subject`. Returns the reason of a gap if another resource sets it to
    /// something else. Each apply then undoes the other, and no file shows which came last.
    pub(super) fn claim_policy(
        &self,
        instance: &Instance,
        subject: String,
        deployed: &mut DeployedResources,
    ) -> Option<String> {
        let policy = instance.text("policy")?;
        let claim = (instance.address.clone(), policy.to_owned());
        let (rival, other) = deployed.policy_claims.insert((self.state.is_plan, subject), claim)?;

        (!is_same_policy(policy, &other))
            .then(|| format!("{rival} sets the same policy to something else, and either may be in effect"))
    }

    pub(super) fn accounts(&self) -> &BTreeSet<AccountId> {
        &self.in_file.accounts
    }

    fn of_provider(&self, instance: &Instance) -> Option<&Evidence> {
        self.by_provider.get(instance.provider.as_deref()?)
    }

    /// Returns the accounts that a resource can be in, as far as its own file shows. Empty if it shows none.
    pub(super) fn possible_accounts(&self, instance: &Instance) -> &BTreeSet<AccountId> {
        let of_provider = self.of_provider(instance).filter(|evidence| !evidence.accounts.is_empty());
        &of_provider.unwrap_or(&self.in_file).accounts
    }

    /// Returns a resource's account. If its file shows none, that is the one of `--account`, or else of the other files.
    /// Returns `None` if there are several.
    pub(super) fn account(&self, instance: &Instance, deployed: &DeployedResources) -> Option<AccountId> {
        let possible = self.possible_accounts(instance);
        if !possible.is_empty() {
            only(possible).copied()
        } else if self.target.account != default_account() || deployed.accounts.is_empty() {
            Some(self.target.account)
        } else {
            only(&deployed.accounts).copied()
        }
    }

    /// Returns a resource's Region, if it is known. The attribute `region` exists from version 6 of the provider.
    pub(super) fn region(&self, instance: &Instance) -> Option<Region> {
        let in_arn = || region_of(instance.text("arn")?);
        let own = instance.text("region").or_else(in_arn).and_then(|name| name.parse().ok());
        if instance.is_unknown("region") {
            return own;
        }

        let configured = instance.provider.as_deref().and_then(|provider| self.state.provider_regions.get(provider));
        own.or_else(|| configured.filter(|it| it.is_constant).map(|it| it.region.clone()))
            .or_else(|| only(&self.of_provider(instance)?.regions).cloned())
            .or_else(|| configured.map(|it| it.region.clone()))
            .or_else(|| self.given_region.clone())
    }
}
