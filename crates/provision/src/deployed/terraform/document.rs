//! Parses the three JSON documents of Terraform and OpenTofu into one list of resource *instances*: a raw state, a state
//! from `show -json`, and a plan from `show -json`.
//!
//! All three contain other resources' secrets in plain text. The parser therefore keeps only the [`ATTRIBUTES`] of the
//! types that Keyrum reads, and drops each other resource as soon as it ends. No error quotes the file.
//!
//! Source: Terraform documentation, "JSON Output Format".

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use keyrum_types::escape_for_terminal;
use serde::de::{self, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::error::Category;
use serde_json::{Map, Value};

use super::configuration::{Configuration, ProviderRegion, Variable};
use super::instance::{Instance, Kind, OrganizationPart};
use super::policy_document::LateDocument;
use crate::holders::HolderKind;

/// The attributes that Keyrum reads, in order. `grant_token` and [`MATERIAL`] are not among them.
const ATTRIBUTES: [&str; 78] = [
    "accounts",
    "arn",
    "assume_role_policy",
    "bucket",
    "constraints",
    "content",
    "control_identifier",
    "custom_key_store_id",
    "customer_master_key_spec",
    "description",
    "desired_state",
    "enable_key_rotation",
    "enabled",
    "grant_id",
    "grantee_principal",
    "group",
    "group_name",
    "groups",
    "id",
    "inline_policy",
    "is_enabled",
    "key_id",
    "key_rotation_enabled",
    "key_spec",
    "key_state",
    "key_usage",
    "kms_key_id",
    "managed_policy_arns",
    "master_account_id",
    "max_session_duration",
    "multi_region",
    "name",
    "name_prefix",
    "operations",
    "override_json",
    "override_policy_documents",
    "parent_id",
    "path",
    "permissions_boundary",
    "policy",
    "policy_arn",
    "policy_arns",
    "policy_document",
    "policy_id",
    "policy_names",
    "primary_key_arn",
    "region",
    "replica",
    "replication_configuration",
    "resource_arn",
    "resource_arns",
    "retiring_principal",
    "role",
    "role_name",
    "roles",
    "roots",
    "rotation_period_in_days",
    "rule",
    "server_side_encryption_configuration",
    "service_name",
    "session_policy",
    "source_json",
    "source_policy_documents",
    "statement",
    "tags",
    "tags_all",
    "target_id",
    "target_key_arn",
    "target_key_id",
    "template_body",
    "type",
    "type_name",
    "unique_id",
    "user",
    "user_name",
    "users",
    "version",
    "vpc_endpoint_id",
];

/// The attribute with imported key material. Only whether it is set is kept.
pub(super) const MATERIAL: &str = "key_material_base64";

/// The relevant resources of a state or plan.
#[derive(Clone, Default)]
pub(in crate::deployed) struct State {
    pub(in crate::deployed) is_plan: bool,
    /// Whether the file has no managed resource of any type. A state that only yields all of them to a plan is not empty.
    pub(super) is_empty: bool,
    /// The instances that exist, or that will exist once the plan is applied. A plan's are sorted by address.
    pub(super) instances: Vec<Instance>,
    /// The instances that a plan deletes, replaces or changes, as they are before it.
    pub(super) previous: Vec<Instance>,
    /// The secrets, buckets and their settings, which are not loaded, but name keys. A plan's are sorted by address.
    pub(super) consumers: Vec<Instance>,
    /// The resources of AWS Organizations, apart from the policies.
    pub(super) organization: Vec<Instance>,
    /// The policy documents that a plan evaluates only when it is applied, by address.
    pub(super) late_documents: BTreeMap<String, LateDocument>,
    /// The addresses of all policy documents and hosts of provisioners, which another plan or state may have as gaps.
    pub(super) possible_gaps: BTreeSet<String>,
    /// The reason for each new key that is not loaded because the cluster cannot have its Region, by address.
    pub(super) excluded_keys: BTreeMap<String, String>,
    /// The addresses of the instances whose provisioners run a command. A state shows no provisioners, so it has those
    /// that probably do.
    pub(super) commands: BTreeSet<String>,
    /// The number of managed resources of other types.
    pub(super) skipped: usize,
    /// Whether planning failed, so that changes may be missing.
    pub(super) has_failed: bool,
    /// Whether a plan reads data sources only when it is applied. An unknown value can then name an existing resource.
    pub(super) has_late_reads: bool,
    /// The Region of each provider configuration that shows one.
    pub(super) provider_regions: BTreeMap<String, ProviderRegion>,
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
    variables: Option<BTreeMap<String, Variable>>,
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

/// A resource in any part of a document.
trait Typed {
    fn mode_and_type(&self) -> (&str, &str);

    /// Returns the address of an instance in `show -json`, unless a change deletes it.
    fn address(&self) -> Option<&str>;
}

impl Typed for RawResource {
    fn mode_and_type(&self) -> (&str, &str) {
        (&self.mode, &self.r#type)
    }

    fn address(&self) -> Option<&str> {
        None
    }
}

impl Typed for ShownResource {
    fn mode_and_type(&self) -> (&str, &str) {
        (&self.mode, &self.r#type)
    }

    fn address(&self) -> Option<&str> {
        Some(&self.address)
    }
}

impl Typed for ResourceChange {
    fn mode_and_type(&self) -> (&str, &str) {
        (&self.mode, &self.r#type)
    }

    fn address(&self) -> Option<&str> {
        (self.change.actions != ["delete"]).then_some(self.address.as_str())
    }
}

/// A resource, or only its mode and address if Keyrum does not read its type.
enum Kept<T> {
    Relevant(Kind, Box<T>),
    Other { is_data: bool, address: Option<String> },
}

impl<'de, T: Deserialize<'de> + Typed> Deserialize<'de> for Kept<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let resource = T::deserialize(deserializer)?;
        let (mode, name) = resource.mode_and_type();
        let is_data = mode == "data";
        Ok(match Kind::of(name, is_data) {
            Some(kind) => Self::Relevant(kind, Box::new(resource)),
            None => Self::Other { is_data, address: resource.address().map(str::to_owned) },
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
            } else if name == MATERIAL {
                let is_set = members.next_value::<Option<IgnoredAny>>()?.is_some();
                self.0.insert(name, is_set.into());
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
            has_failed: file.errored == Some(true),
            ..Self::default()
        };
        state.add_raw_resources(file.resources.unwrap_or_default());

        // A plan with `-target` omits the other resources, so it starts from its prior state.
        let prior = file.prior_state.and_then(|prior| prior.values);
        for values in [prior, file.planned_values, file.values].into_iter().flatten() {
            state.skipped = 0;
            values.root_module.into_iter().for_each(|module| state.add_module(module));
        }
        if state.is_plan {
            let configuration = file.configuration.unwrap_or_default();
            state.provider_regions = configuration.provider_regions(&file.variables.unwrap_or_default());
            state.apply_changes(file.resource_changes.unwrap_or_default(), &configuration);
        } else {
            let hosts = state.instances.iter().filter(|instance| instance.kind == Kind::ProvisionerHost);
            state.commands = hosts.map(|host| host.address.clone()).collect();
        }

        // The resources that use an evaluated document have its text.
        let is_unused = |instance: &mut Instance| matches!(instance.kind, Kind::PolicyDocument | Kind::ProvisionerHost);
        state.possible_gaps = state.instances.extract_if(.., is_unused).map(|instance| instance.address).collect();
        state.consumers = state.instances.extract_if(.., |instance| instance.kind.is_consumer()).collect();
        let is_of_organization = |instance: &Instance| matches!(instance.kind, Kind::Organization(_));
        state.organization = state.instances.extract_if(.., |instance| is_of_organization(instance)).collect();
        let is_attachment = |instance: &Instance| instance.kind == Kind::Organization(OrganizationPart::Attachment);
        state.previous.retain(|it| is_attachment(it) || !(it.kind.is_consumer() || is_of_organization(it)));

        let has_only_data = state.instances.iter().all(|instance| instance.kind == Kind::Data);
        state.is_empty =
            has_only_data && state.skipped == 0 && state.previous.is_empty() && state.organization.is_empty();
        Ok(state)
    }

    /// Returns the instance that a plan has at an address.
    pub(super) fn planned(&self, address: &str) -> Option<&Instance> {
        [&self.instances, &self.consumers].into_iter().find_map(|instances| {
            let index = instances.binary_search_by(|instance| instance.address.as_str().cmp(address)).ok()?;
            Some(&instances[index])
        })
    }

    /// Returns the instance that a plan has at an address, or else the only instance of the resource with that address.
    pub(super) fn only_instance(&self, address: &str) -> Option<&Instance> {
        match self.indexed_instances(address) {
            [only] => Some(only),
            _ => self.planned(address),
        }
    }

    /// Returns the instances that `count` or `for_each` gives the resource with an address.
    pub(super) fn indexed_instances(&self, address: &str) -> &[Instance] {
        let start = format!("{address}[");
        let rest = &self.instances[self.instances.partition_point(|instance| instance.address < start)..];
        &rest[..rest.partition_point(|instance| instance.address.starts_with(&start))]
    }

    /// Returns whether a plan changes a role. If not, its apply ignores an unknown `dynamic` block, and the next plan shows it.
    pub(super) fn changes_role(&self) -> bool {
        let mut changed = self.instances.iter().filter(|instance| instance.is_new).chain(&self.previous);
        changed.any(|instance| instance.kind == Kind::Holder(HolderKind::Role))
    }

    /// Returns whether the configuration may have statements that the resolved plan does not show. A function may extend a
    /// late document. A `dynamic` block may use one, or let a new role without policies use a new key.
    pub(super) fn may_hide_statements(&self) -> bool {
        let has_late_document = |instance: &Instance| {
            instance
                .links
                .iter()
                .any(|link| self.late_documents.contains_key(&link.target) && !instance.is_unknown(&link.path))
        };
        let holders =
            BTreeSet::from_iter(self.instances.iter().flat_map(|it| it.texts("roles").chain(it.text("role"))));
        let is_bare_role = |instance: &Instance| {
            instance.kind == Kind::Holder(HolderKind::Role)
                && instance.items("inline_policy").is_empty()
                && instance.text("name").is_none_or(|name| !holders.contains(name))
        };

        let created = || self.instances.iter().filter(|instance| instance.is_new);
        self.instances.iter().any(has_late_document)
            || self.late_documents.values().any(|document| document.has_hidden_use && document.concerns_kms())
            || (created().any(|it| matches!(it.kind, Kind::Key { .. })) && created().any(is_bare_role))
    }

    /// Returns whether two files describe one deployment of a root module, because both have the same object at the same
    /// address. The address alone is not enough, because one module can be deployed several times.
    fn overlaps(&self, other: &Self) -> bool {
        let objects = BTreeSet::from_iter(other.objects());
        self.objects().any(|object| objects.contains(&object))
    }

    fn objects(&self) -> impl Iterator<Item = (&str, &str)> {
        self.instances.iter().chain(&self.previous).chain(&self.organization).filter_map(address_and_arn)
    }

    /// Returns whether two files are different versions of one state or plan.
    pub(in crate::deployed) fn contradicts(&self, other: &Self) -> bool {
        fn contents(state: &State) -> BTreeMap<&str, &Map<String, Value>> {
            let instances = state.instances.iter().chain(&state.organization);
            instances.map(|instance| (instance.address.as_str(), &instance.attributes)).collect()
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
        self.commands.clear();
        self.consumers.clear();
        self.organization.clear();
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
            Kept::Relevant(kind, resource) => {
                self.skipped += usize::from(kind.is_consumer() || kind == Kind::ProvisionerHost);
                Some((kind, *resource))
            }
            Kept::Other { is_data, address } => {
                // `apply_changes` keeps those that have a provisioner.
                self.commands.extend(address.filter(|_| self.is_plan).map(|it| escape_for_terminal(&it).into_owned()));
                self.skipped += usize::from(!is_data);
                None
            }
        }
    }

    /// Replaces the instances with those that exist after a plan's changes.
    fn apply_changes(&mut self, changes: Vec<Kept<ResourceChange>>, configuration: &Configuration) {
        let mut configured = configuration.index();
        let planned = changes.iter().filter_map(|change| match change {
            Kept::Relevant(_, change) => change.address(),
            Kept::Other { address, .. } => address.as_deref(),
        });
        for address in planned {
            configured.note_uses_by(address);
            self.commands.insert(escape_for_terminal(address).into_owned());
        }

        let mut instances = BTreeMap::from_iter(self.instances.drain(..).map(|it| (it.address.clone(), it)));
        for change in changes {
            // A data source has a change only if it is read late.
            let Kept::Relevant(kind, change) = change else {
                self.has_late_reads |= matches!(change, Kept::Other { is_data: true, .. });
                continue;
            };
            let ResourceChange { address, deposed, change: Change { actions, before, after, after_unknown }, .. } =
                *change;
            let does = |action: &str| actions.iter().any(|other| other == action);
            if kind == Kind::PolicyDocument {
                let document = does("read").then(|| LateDocument::new(&after.0.into(), &after_unknown.0.into()));
                self.late_documents.extend(document.map(|it| (escape_for_terminal(&address).into_owned(), it)));
                continue;
            }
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
            instance.is_changed = does("create") || does("update");
            configured.note_unknown_values(&mut instance, &after_unknown.0);
            instances.insert(instance.address.clone(), instance);
        }

        self.instances = instances.into_values().collect();
        for instance in self.instances.iter_mut().chain(&mut self.previous) {
            instance.provider = configured.provider_of(&instance.address);
        }

        // An instance that the plan deletes counts too, because a provisioner can run at its destruction.
        self.commands.extend(self.instances.iter().chain(&self.previous).map(|instance| instance.address.clone()));
        self.commands.retain(|address| configured.runs_command(address) == Some(true));
        let hosts = self.instances.iter().filter(|instance| instance.kind == Kind::ProvisionerHost);
        let unconfigured = hosts.map(|host| host.address.clone()).filter(|it| configured.runs_command(it).is_none());
        self.commands.extend(unconfigured);

        for (address, document) in &mut self.late_documents {
            document.has_hidden_use = !configured.shows_use_of(address);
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
        links: Vec::new(),
        shares_other_services: false,
        is_new: false,
        is_changed: false,
    }
}

#[cfg(test)]
mod tests {
    use super::super::configuration::without_indexes;
    use super::*;

    /// Catches an attribute that the binary search misses, and a quoted index that is taken for part of a name.
    #[test]
    fn attributes_and_addresses_are_found() {
        assert!(ATTRIBUTES.is_sorted());
        assert_eq!(without_indexes(r#"module.m["a\"].b"].aws_kms_key.k[0]"#), "module.m.aws_kms_key.k");
    }
}
