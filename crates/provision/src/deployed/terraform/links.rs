//! Fills in the unknown values of a plan that must name a resource, so that it reads like the state after its apply.
//!
//! For example, an attachment's `policy_arn` is unknown, because the policy is new. Its [`Link`] leads to that policy,
//! whose ARN follows from its account, path and name. A value without a link stays unknown, and becomes a gap.

use std::collections::BTreeSet;

use keyrum_types::KeyId;
use serde_json::Value;

use super::context::{Context, only};
use super::document::State;
use super::instance::{Instance, Kind, Link};
use crate::defaults::SeedDefaults;
use crate::deployed::resources::{DeployedResources, KeyPlace};

/// The longest chain of links: from an alias to a replica to its key, or from an attachment to a policy to its document.
const CHAIN_LENGTH_MAX: usize = 2;

impl Context<'_> {
    /// Returns a copy of the plan with the values of its links.
    pub(super) fn resolve_links(&self, deployed: &DeployedResources, defaults: &SeedDefaults<'_>) -> State {
        let mut plan = self.state.clone();
        plan.instances.iter_mut().for_each(|instance| self.generate_name(instance));
        plan.excluded_keys =
            plan.instances.iter().filter_map(|it| Some((it.address.clone(), self.exclusion(it, defaults)?))).collect();

        for _ in 0..CHAIN_LENGTH_MAX {
            let values_of = |instance: &Instance| {
                let open = instance.links.iter().filter(|link| instance.is_unknown(&link.path));
                Vec::from_iter(open.filter_map(|link| Some((link.clone(), self.value_of(link, &plan, deployed)?))))
            };
            let values = Vec::from_iter(plan.instances.iter().map(values_of));
            for (instance, values) in plan.instances.iter_mut().zip(values) {
                values.into_iter().for_each(|(link, value)| fill_in(instance, &link, value));
            }
        }
        plan
    }

    /// Returns why the cluster cannot have a new key whose primary key or Region is only inferred. An inference must not
    /// stop a start.
    fn exclusion(&self, key: &Instance, defaults: &SeedDefaults<'_>) -> Option<String> {
        let configured = key.provider.as_ref().and_then(|provider| self.state.provider_regions.get(provider));
        let has_variable_region = key.text("region").is_none() && configured.is_some_and(|it| !it.is_constant);
        let is_inferred = has_variable_region || key.is_unknown("primary_key_arn");
        if !(key.is_new && is_inferred && matches!(key.kind, Kind::Key { .. })) {
            return None;
        }

        let region = self.region(key)?;
        let reason = defaults.admit(region.as_str()).err()?;
        Some(format!("it is not loaded, because {region} {reason}"))
    }

    /// Names a new role or managed policy that has no `name`, in the provider's form: its prefix and 26 digits.
    fn generate_name(&self, instance: &mut Instance) {
        let needs_name = instance.is_new && matches!(instance.kind, Kind::Holder(_) | Kind::ManagedPolicy);
        // A module sets both attributes, one of them to null. The provider rejects a name beside a prefix.
        let is_omitted =
            instance.text("name").is_none() && (!instance.is_unknown("name") || instance.text("name_prefix").is_some());
        if needs_name && is_omitted && !instance.is_unknown("name_prefix") {
            let prefix = instance.text("name_prefix").unwrap_or("terraform-");
            let name = format!("{prefix}{:026}", self.target.hash(&instance.address) % 10_u128.pow(26));
            instance.attributes.insert("name".to_owned(), name.into());
            instance.unknown.remove("name");
        }
    }

    /// Returns a link's value, if its target is the kind of resource that its attribute must name.
    fn value_of(&self, link: &Link, plan: &State, deployed: &DeployedResources) -> Option<String> {
        let attribute = link.attribute.as_str();
        if let ("policy" | "inline_policy.policy", "json" | "minified_json") = (link.path.as_str(), attribute) {
            return plan.late_documents.get(&link.target)?.text.clone();
        }

        if let instances @ [_, _, ..] = plan.indexed_instances(&link.target)
            && attribute == "key_id"
        {
            return self.shared_key_id(instances, plan, deployed).map(|id| id.to_string());
        }

        // If the plan knows the target's attribute, then a function such as `uuid` makes the value unknown.
        let target =
            plan.only_instance(&link.target).filter(|it| it.is_new && !plan.excluded_keys.contains_key(&it.address))?;
        if self.state.planned(&target.address)?.text(attribute).is_some() {
            return None;
        }

        match (target.kind, link.path.as_str(), attribute) {
            (Kind::Holder(kind), path, "id" | "name") => {
                let names_holder = matches!(path.strip_prefix(kind.word())?, "" | "_name" | "s.*");
                if names_holder { target.text("name").map(str::to_owned) } else { None }
            }
            (Kind::Holder(kind), "grantee_principal" | "retiring_principal", "arn") => {
                self.iam_arn(target, kind.word(), deployed)
            }
            (
                Kind::ManagedPolicy,
                "policy_arn" | "permissions_boundary" | "policy_arns.*" | "managed_policy_arns.*",
                "arn" | "id",
            ) if target.text("policy").is_some() => self.iam_arn(target, "policy", deployed),
            (Kind::Key { .. }, path, "arn" | "id" | "key_id")
                if (path.ends_with("key_id") && !path.starts_with("tags")) || path == "primary_key_arn" =>
            {
                let place = self.planned_place(target, deployed)?;
                Some(if attribute == "arn" { place.arn() } else { place.key.id.to_string() })
            }
            _ => None,
        }
    }

    /// Returns the key ID of a resource's instances, if all are replicas of one key. Any index then selects that ID,
    /// and the Region of the alias, grant or key policy selects the replica.
    fn shared_key_id(&self, keys: &[Instance], plan: &State, deployed: &DeployedResources) -> Option<KeyId> {
        // The plan knows the ID of an existing key, so without a new one the unknown value is something else.
        let has_new_key = keys.iter().any(|key| key.is_new);
        if !has_new_key || keys.iter().any(|key| plan.excluded_keys.contains_key(&key.address)) {
            return None;
        }

        let id_of = |key| Some(self.planned_place(key, deployed)?.key.id);
        only(keys.iter().map(id_of).collect::<Option<BTreeSet<_>>>()?)
    }

    /// Returns where a key or a replica is or will be, unless it is not loaded.
    pub(super) fn loaded_place(&self, key: &Instance, deployed: &DeployedResources) -> Option<KeyPlace> {
        if self.state.excluded_keys.contains_key(&key.address) {
            return None;
        }
        self.planned_place(key, deployed)
    }

    /// Returns where a key or a replica will be, if the plan shows that.
    fn planned_place(&self, key: &Instance, deployed: &DeployedResources) -> Option<KeyPlace> {
        let primary = match key.kind {
            Kind::Key { is_replica: true, .. } => Some(KeyPlace::parse(key.text("primary_key_arn")?)?),
            Kind::Key { is_replica: false, .. } => None,
            _ => return None,
        };
        self.key_place(key, primary.as_ref(), deployed).ok()
    }
}

fn fill_in(instance: &mut Instance, link: &Link, value: String) {
    // A plan omits an unknown attribute, and has a null for an unknown item.
    let mut steps = link.pointer.split('/').skip(1);
    let attribute = instance.attributes.entry(steps.next().unwrap_or_default()).or_insert(Value::Null);
    let slot = steps.try_fold(attribute, |parent, step| match parent {
        Value::Array(items) => items.get_mut(step.parse::<usize>().ok()?),
        Value::Object(members) => Some(members.entry(step).or_insert(Value::Null)),
        _ => None,
    });

    if let Some(slot) = slot {
        *slot = value.into();
        instance.unknown.remove(&link.path);
    }
}
