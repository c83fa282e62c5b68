//! Parses the three JSON documents of Terraform and OpenTofu into one list of resource *instances*: a raw state, a state
//! from `show -json`, and a plan from `show -json`.
//!
//! All three contain other resources' secrets in plain text. The parser therefore keeps only the [`ATTRIBUTES`] of the
//! types that Keyrum reads, and drops each other resource as soon as it ends. No error quotes the file.
//!
//! Source: Terraform documentation, "JSON Output Format".

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use keyrum_types::{Region, escape_for_terminal};
use serde::de::{self, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::error::Category;
use serde_json::{Map, Value};

use super::instance::{Instance, Kind};

/// The attributes that Keyrum reads, in order. `grant_token` and `key_material_base64` are not among them.
const ATTRIBUTES: [&str; 51] = [
    "arn",
    "assume_role_policy",
    "constraints",
    "custom_key_store_id",
    "customer_master_key_spec",
    "description",
    "enable_key_rotation",
    "enabled",
    "grant_id",
    "grantee_principal",
    "group",
    "group_name",
    "groups",
    "inline_policy",
    "is_enabled",
    "key_id",
    "key_rotation_enabled",
    "key_spec",
    "key_state",
    "key_usage",
    "managed_policy_arns",
    "max_session_duration",
    "multi_region",
    "name",
    "operations",
    "path",
    "permissions_boundary",
    "policy",
    "policy_arn",
    "policy_arns",
    "policy_id",
    "policy_names",
    "primary_key_arn",
    "region",
    "retiring_principal",
    "role",
    "role_name",
    "roles",
    "rotation_period_in_days",
    "service_name",
    "tags",
    "tags_all",
    "target_key_arn",
    "target_key_id",
    "template_body",
    "type",
    "type_name",
    "unique_id",
    "user",
    "user_name",
    "users",
];

/// The relevant resources of a state or plan.
pub(in crate::deployed) struct State {
    pub(in crate::deployed) is_plan: bool,
    /// Whether the file has no managed resource of any type. A state that only yields all of them to a plan is not empty.
    pub(super) is_empty: bool,
    /// The instances that exist, or that will exist once the plan is applied. A plan's are sorted by address.
    pub(super) instances: Vec<Instance>,
    /// The instances that a plan deletes, replaces or changes, as they are before it.
    pub(super) previous: Vec<Instance>,
    /// The number of managed resources of other types.
    pub(super) skipped: usize,
    /// Whether planning failed, so that changes may be missing.
    pub(super) has_failed: bool,
    /// Whether a plan reads data sources only when it is applied. An unknown value can then name an existing resource.
    pub(super) has_late_reads: bool,
    /// The Region of each provider configuration that has a constant one.
    pub(super) provider_regions: BTreeMap<String, Region>,
}

/// The top-level members of all three documents.
#[derive(Deserialize)]
struct File {
    // A raw state.
    version: Option<Value>,
    encrypted_data: Option<IgnoredAny>,
    resources: Option<Vec<Kept<RawResource>>>,
    // The output of `show -json`.
    format_version: Option<Value>,
    values: Option<Values>,
    // A plan.
    planned_values: Option<Values>,
    prior_state: Option<PriorState>,
    resource_changes: Option<Vec<Kept<ResourceChange>>>,
    configuration: Option<Configuration>,
    errored: Option<bool>,
}

#[derive(Deserialize)]
struct RawResource {
    module: Option<String>,
    mode: String,
    r#type: String,
    name: String,
    provider: Option<String>,
    instances: Option<Vec<RawInstance>>,
}

#[derive(Deserialize)]
struct RawInstance {
    index_key: Option<Value>,
    deposed: Option<IgnoredAny>,
    #[serde(default)]
    attributes: Attributes,
}

#[derive(Deserialize)]
struct PriorState {
    values: Option<Values>,
}

#[derive(Deserialize)]
struct Values {
    root_module: Option<Module>,
}

#[derive(Deserialize)]
struct Module {
    resources: Option<Vec<Kept<ShownResource>>>,
    child_modules: Option<Vec<Self>>,
}

#[derive(Deserialize)]
struct ShownResource {
    address: String,
    mode: String,
    r#type: String,
    deposed_key: Option<IgnoredAny>,
    #[serde(default)]
    values: Attributes,
}

#[derive(Deserialize)]
struct ResourceChange {
    address: String,
    mode: String,
    r#type: String,
    deposed: Option<IgnoredAny>,
    change: Change,
}

#[derive(Deserialize)]
struct Change {
    actions: Vec<String>,
    #[serde(default)]
    before: Attributes,
    #[serde(default)]
    after: Attributes,
    #[serde(default)]
    after_unknown: Attributes,
}

#[derive(Default, Deserialize)]
struct Configuration {
    provider_config: Option<BTreeMap<String, ProviderConfiguration>>,
    root_module: Option<ConfiguredModule>,
}

#[derive(Deserialize)]
struct ProviderConfiguration {
    #[serde(default)]
    expressions: Attributes,
}

#[derive(Deserialize)]
struct ConfiguredModule {
    resources: Option<Vec<Kept<ConfiguredResource>>>,
    module_calls: Option<BTreeMap<String, ModuleCall>>,
}

#[derive(Deserialize)]
struct ModuleCall {
    module: Option<ConfiguredModule>,
}

#[derive(Deserialize)]
struct ConfiguredResource {
    address: String,
    mode: String,
    r#type: String,
    provider_config_key: Option<String>,
    expressions: Option<BTreeMap<String, IgnoredAny>>,
}

/// A resource in any part of a document.
trait Typed {
    fn mode_and_type(&self) -> (&str, &str);
}

macro_rules! typed {
    ($($resource:ty),*) => {
        $(impl Typed for $resource {
            fn mode_and_type(&self) -> (&str, &str) {
                (&self.mode, &self.r#type)
            }
        })*
    };
}

typed!(RawResource, ShownResource, ResourceChange, ConfiguredResource);

/// A resource, or only its mode if Keyrum does not read its type.
enum Kept<T> {
    Relevant(Kind, Box<T>),
    Other { is_data: bool },
}

impl<'de, T: Deserialize<'de> + Typed> Deserialize<'de> for Kept<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let resource = T::deserialize(deserializer)?;
        let (mode, name) = resource.mode_and_type();
        let is_data = mode == "data";
        Ok(match Kind::of(name, is_data) {
            Some(kind) => Self::Relevant(kind, Box::new(resource)),
            None => Self::Other { is_data },
        })
    }
}

/// The [`ATTRIBUTES`] of an object. A null or a Boolean in its place has none.
#[derive(Default)]
struct Attributes(Map<String, Value>);

impl<'de> Deserialize<'de> for Attributes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self::default())
    }
}

impl<'de> Visitor<'de> for Attributes {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_bool<E: de::Error>(self, _: bool) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<Self, A::Error> {
        while let Some(name) = members.next_key::<String>()? {
            if ATTRIBUTES.binary_search(&name.as_str()).is_ok() {
                self.0.insert(name, members.next_value()?);
            } else {
                members.next_value::<IgnoredAny>()?;
            }
        }
        Ok(self)
    }
}

impl State {
    /// Parses a state or a plan.
    pub(in crate::deployed) fn parse(text: &str) -> Result<Self, String> {
        // The parser's own message can quote a value.
        let file: File = serde_json::from_str(text).map_err(|error| {
            let problem = match error.classify() {
                Category::Eof => "ends too early",
                Category::Data => "has a member that Terraform would not write",
                Category::Syntax | Category::Io => "is not valid JSON",
            };
            let line = error.line();
let column = error.column();
            format!("the state or plan {problem}, at line {line}, column {column}, so write it again with `terraform show -json`")
        })?;
        file.check_version()?;

        let mut state = Self {
            is_plan: file.planned_values.is_some() || file.resource_changes.is_some(),
            is_empty: false,
            instances: Vec::new(),
            previous: Vec::new(),
            skipped: 0,
            has_failed: file.errored == Some(true),
            has_late_reads: false,
            provider_regions: BTreeMap::new(),
        };
        state.add_raw_resources(file.resources.unwrap_or_default());

        // A plan with `-target` omits the other resources, so it starts from its prior state.
        let prior = file.prior_state.and_then(|prior| prior.values);
        for values in [prior, file.planned_values, file.values].into_iter().flatten() {
            state.skipped = 0;
            values.root_module.into_iter().for_each(|module| state.add_module(module));
        }
        if state.is_plan {
            state.apply_changes(file.resource_changes.unwrap_or_default(), file.configuration.unwrap_or_default());
        }

        let has_only_data = state.instances.iter().all(|instance| instance.kind == Kind::Data);
        state.is_empty = has_only_data && state.skipped == 0 && state.previous.is_empty();
        Ok(state)
    }

    /// Returns the instance that a plan has at an address.
    pub(super) fn planned(&self, address: &str) -> Option<&Instance> {
        let index = self.instances.binary_search_by(|instance| instance.address.as_str().cmp(address)).ok()?;
        Some(&self.instances[index])
    }

    /// Returns whether two files describe one deployment of a root module, because both have the same object at the same
    /// address. The address alone is not enough, because one module can be deployed several times.
    fn overlaps(&self, other: &Self) -> bool {
        let objects = BTreeSet::from_iter(other.instances.iter().chain(&other.previous).filter_map(address_and_arn));
        self.instances.iter().chain(&self.previous).filter_map(address_and_arn).any(|object| objects.contains(&object))
    }

    /// Returns whether two files are different versions of one state or plan.
    pub(in crate::deployed) fn contradicts(&self, other: &Self) -> bool {
        fn contents(state: &State) -> BTreeMap<&str, &Map<String, Value>> {
            state.instances.iter().map(|instance| (instance.address.as_str(), &instance.attributes)).collect()
        }
        self.is_plan == other.is_plan && self.overlaps(other) && contents(self) != contents(other)
    }

    /// Drops the instances that `plan` describes, if it is a plan of this state.
    pub(in crate::deployed) fn yield_to(&mut self, plan: &Self) {
        if !self.overlaps(plan) {
            return;
        }

        let planned = plan.instances.iter().chain(&plan.previous);
        let addresses = BTreeSet::from_iter(planned.map(|instance| instance.address.as_str()));
        self.instances.retain(|instance| !addresses.contains(instance.address.as_str()));
    }

    fn add_raw_resources(&mut self, resources: Vec<Kept<RawResource>>) {
        for resource in resources {
            let Some((kind, resource)) = self.count_if_skipped(resource) else {
                continue;
            };
            let module = resource.module.map_or_else(String::new, |module| module + ".");
            let mode = if resource.mode == "data" { "data." } else { "" };

            // A deposed object has been replaced, and is only waiting to be destroyed.
            for instance in resource.instances.into_iter().flatten().filter(|instance| instance.deposed.is_none()) {
                let index = instance.index_key.map_or_else(String::new, |key| format!("[{key}]"));
                let address = format!("{module}{mode}{}.{}{index}", resource.r#type, resource.name);
                let provider = resource.provider.clone();
                self.instances.push(Instance { provider, ..instance_of(&address, kind, instance.attributes) });
            }
        }
    }

    fn add_module(&mut self, module: Module) {
        for resource in module.resources.into_iter().flatten() {
            if let Some((kind, resource)) = self.count_if_skipped(resource)
                && resource.deposed_key.is_none()
            {
                self.instances.push(instance_of(&resource.address, kind, resource.values));
            }
        }
        module.child_modules.into_iter().flatten().for_each(|child| self.add_module(child));
    }

    fn count_if_skipped<T>(&mut self, resource: Kept<T>) -> Option<(Kind, T)> {
        match resource {
            Kept::Relevant(kind, resource) => Some((kind, *resource)),
            Kept::Other { is_data } => {
                self.skipped += usize::from(!is_data);
                None
            }
        }
    }

    /// Replaces the instances with those that exist after a plan's changes.
    fn apply_changes(&mut self, changes: Vec<Kept<ResourceChange>>, configuration: Configuration) {
        let mut configured = BTreeMap::new();
        if let Some(module) = configuration.root_module {
            add_configured(module, "", &mut configured);
        }
        for (key, provider) in configuration.provider_config.into_iter().flatten() {
            let region = provider
                .expressions
                .0
                .get("region")
                .and_then(|it| it["constant_value"].as_str()?.parse::<Region>().ok());
            self.provider_regions.extend(region.map(|region| (key, region)));
        }

        let mut instances = BTreeMap::from_iter(self.instances.drain(..).map(|it| (it.address.clone(), it)));
        for change in changes {
            // A data source has a change only if it is read late.
            let Kept::Relevant(kind, change) = change else {
                self.has_late_reads |= matches!(change, Kept::Other { is_data: true });
                continue;
            };
            let ResourceChange { address, deposed, change: Change { actions, before, after, after_unknown }, .. } =
                *change;
            let does = |action: &str| actions.iter().any(|other| other == action);
            self.has_late_reads |= does("read");
            // A resource that is forgotten stays in AWS as it is.
            if deposed.is_some() || actions == ["forget"] {
                continue;
            }

            if does("delete") || does("update") {
                self.previous.push(instance_of(&address, kind, before));
            }
            let mut instance = instance_of(&address, kind, after);
            if actions == ["delete"] {
                instances.remove(&instance.address);
                continue;
            }
            instance.is_new = does("create");
            instance.unknown = unknown_attributes(&after_unknown, configured.get(&without_indexes(&address)));
            instances.insert(instance.address.clone(), instance);
        }

        self.instances = instances.into_values().collect();
        for instance in self.instances.iter_mut().chain(&mut self.previous) {
            let resource = configured.get(&without_indexes(&instance.address));
            instance.provider = resource.and_then(|resource| resource.provider_config_key.clone());
        }
    }
}

impl File {
    fn check_version(&self) -> Result<(), String> {
        let problem = match (&self.format_version, &self.version) {
            _ if self.encrypted_data.is_some() => "the state is encrypted, so load the output of `tofu show -json`",
            // Version 1.0 only declared the earlier form stable.
            (Some(Value::String(version)), _) if version.starts_with("1.") || version.starts_with("0.") => {
                return Ok(());
            }
            (Some(_), _) => "its `format_version` is not 1.x, so it needs a newer version of Keyrum",
            (None, Some(version)) if version == 4 => return Ok(()),
            (None, _) => "the state's `version` is not 4, so load the output of `terraform show -json`",
        };
        Err(problem.to_owned())
    }
}

/// Returns what identifies an object that the file owns, or `None` if it has no ARN.
fn address_and_arn(instance: &Instance) -> Option<(&str, &str)> {
    let arn = instance.text("arn").filter(|_| instance.kind != Kind::Data)?;
    Some((instance.address.as_str(), arn))
}

fn instance_of(address: &str, kind: Kind, attributes: Attributes) -> Instance {
    Instance {
        address: escape_for_terminal(address).into_owned(),
        kind,
        provider: None,
        attributes: attributes.0,
        unknown: BTreeSet::new(),
        is_new: false,
    }
}

/// Adds the resources of a module and of its children, by their addresses without indexes.
fn add_configured(module: ConfiguredModule, prefix: &str, configured: &mut BTreeMap<String, ConfiguredResource>) {
    for resource in module.resources.into_iter().flatten() {
        if let Kept::Relevant(_, resource) = resource {
            configured.insert(format!("{prefix}{}", resource.address), *resource);
        }
    }
    for (name, call) in module.module_calls.into_iter().flatten() {
        if let Some(child) = call.module {
            add_configured(child, &format!("{prefix}module.{name}."), configured);
        }
    }
}

/// Returns an address without the indexes of `count` and `for_each`, as the configuration has it.
fn without_indexes(address: &str) -> String {
    let mut plain = String::new();
    let mut is_in_index = false;
    let mut is_quoted = false;
    let mut characters = address.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' if is_quoted => _ = characters.next(),
            '"' => is_quoted = !is_quoted,
            '[' | ']' if !is_quoted => is_in_index = character == '[',
            _ if !is_in_index => plain.push(character),
            _ => {}
        }
    }
    plain
}

/// Returns the attributes that depend on something which the plan does not know.
///
/// A plan also marks an attribute as unknown if the configuration omits it and AWS will supply its default, as for a
/// key without `policy`. Such an attribute counts as absent instead. A grant's `constraints` have no default, and only
/// look omitted if they are a `dynamic` block.
fn unknown_attributes(after_unknown: &Attributes, configured: Option<&ConfiguredResource>) -> BTreeSet<String> {
    let is_omitted = |name: &String| {
        configured.is_some_and(|resource| resource.expressions.as_ref().is_none_or(|set| !set.contains_key(name)))
    };
    let unknown = after_unknown.0.iter().filter(|(name, marks)| match marks {
        Value::Bool(is_unknown) => *is_unknown && (*name == "constraints" || !is_omitted(name)),
        _ => has_mark(marks),
    });
    unknown.map(|(name, _)| name.clone()).collect()
}

/// Returns whether any part of a value is marked as unknown.
fn has_mark(marks: &Value) -> bool {
    match marks {
        Value::Array(items) => items.iter().any(has_mark),
        Value::Object(members) => members.values().any(has_mark),
        other => *other == true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an attribute that the binary search misses, and a quoted index that is taken for part of a name.
    #[test]
    fn attributes_and_addresses_are_found() {
        assert!(ATTRIBUTES.is_sorted());
        assert_eq!(without_indexes(r#"module.m["a\"].b"].aws_kms_key.k[0]"#), "module.m.aws_kms_key.k");
    }
}
