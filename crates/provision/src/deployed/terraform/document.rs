//! Parses the three JSON documents of Terraform and OpenTofu into one list of resource *instances*: a raw state, a state
//! from `show -json`, and a plan from `show -json`.
//!
//! All three contain secrets in plain text. As soon as a resource ends, `attributes` therefore drops what Keyrum does not
//! read of it. No error quotes the file.
//!
//! Source: Terraform documentation, "JSON Output Format".

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::escape_for_terminal;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::error::Category;
use serde_json::{Map, Value};

use super::attributes::Attributes;
use super::configuration::{Configuration, ProviderRegion, Variable};
use super::instance::{Instance, Kind, OrganizationKind};
use super::policy_document::LateDocument;
use crate::consumers::{Property, Scan, Shape};
use crate::holders::HolderKind;
use crate::unread;

/// The relevant resources of a state or plan. Each list is sorted by address.
///
/// Stored: a reduced file has this form. See `reduced` before you add to it.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::deployed) struct State {
    pub(in crate::deployed) is_plan: bool,
    /// Whether the file has no managed resource of any type. A state that only yields all of them to a plan is not empty.
    pub(super) is_empty: bool,
    /// The instances that exist, or that will exist once the plan is applied.
    pub(super) instances: Vec<Instance>,
    /// The instances that a plan deletes, replaces or changes, as they are before it.
    pub(super) previous: Vec<Instance>,
    /// The instances that are not loaded, but may name a key or be an end of a copy.
    pub(super) consumers: Vec<Instance>,
    /// The settings of consumers that a plan deletes, such as a bucket's replication.
    pub(super) removed_fragments: Vec<Instance>,
    /// The resources of AWS Organizations, apart from the policies.
    pub(super) organization: Vec<Instance>,
    /// The policy documents that a plan evaluates only when it is applied, by address.
    pub(super) late_documents: BTreeMap<String, LateDocument>,
    /// The addresses of all policy documents, actions and hosts of provisioners, which another plan or state may have as
    /// gaps.
    pub(super) possible_gaps: BTreeSet<String>,
    /// The reason for each new key that is not loaded because the cluster cannot have its Region, by address.
    #[serde(skip)]
    pub(super) excluded_keys: BTreeMap<String, String>,
    /// The addresses of the instances whose provisioners run a command. A state shows no provisioners, so it has those
    /// that probably do.
    pub(super) commands: BTreeSet<String>,
    /// The addresses of the actions that a plan invokes, unless they are harmless.
    pub(super) actions: BTreeSet<String>,
    /// The addresses of the resources that are neither managed, nor data sources, nor ephemeral.
    pub(super) unknown_modes: BTreeSet<String>,
    /// The number of managed resources of other types.
    #[serde(skip)]
    pub(super) skipped: usize,
    /// Whether planning failed, so that changes may be missing.
    pub(super) has_failed: bool,
    /// Whether a plan reads data sources only when it is applied. An unknown value can then name an existing resource.
    pub(super) has_late_reads: bool,
    /// The Region of each provider configuration that shows one.
    pub(super) provider_regions: BTreeMap<String, ProviderRegion>,
    /// Whether the file was reduced by a version that read less than this one.
    #[serde(skip)]
    pub(super) is_outdated: bool,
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
    action_invocations: Option<Vec<ActionInvocation>>,
}

/// A call of an action, which replaces a provisioner from Terraform 1.14 on. Its arguments can be secrets.
#[derive(Deserialize)]
struct ActionInvocation {
    address: String,
    r#type: String,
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

    /// Returns the address, which in a raw state has no index.
    fn address(&self) -> String;

    /// Drops what Keyrum does not read of its attributes.
    fn reduce(&mut self, kind: Kind);
}

impl Typed for RawResource {
    fn mode_and_type(&self) -> (&str, &str) {
        (&self.mode, &self.r#type)
    }

    fn address(&self) -> String {
        let module = self.module.as_ref().map_or_default(|module| format!("{module}."));
        let mode = if self.mode == "managed" { String::new() } else { format!("{}.", self.mode) };
        format!("{module}{mode}{}.{}", self.r#type, self.name)
    }

    fn reduce(&mut self, kind: Kind) {
        for instance in self.instances.iter_mut().flatten() {
            instance.attributes.reduce(&self.r#type, kind, &Attributes::default());
        }
    }
}

impl Typed for ShownResource {
    fn mode_and_type(&self) -> (&str, &str) {
        (&self.mode, &self.r#type)
    }

    fn address(&self) -> String {
        self.address.clone()
    }

    fn reduce(&mut self, kind: Kind) {
        self.values.reduce(&self.r#type, kind, &Attributes::default());
    }
}

impl Typed for ResourceChange {
    fn mode_and_type(&self) -> (&str, &str) {
        (&self.mode, &self.r#type)
    }

    fn address(&self) -> String {
        self.address.clone()
    }

    fn reduce(&mut self, kind: Kind) {
        let Change { before, after, after_unknown, .. } = &mut self.change;
        before.reduce(&self.r#type, kind, &Attributes::default());
        after.reduce(&self.r#type, kind, after_unknown);
        after_unknown.keep_names(&self.r#type, kind);
    }
}

/// A resource, or only its address if Keyrum reads nothing else of it.
enum Kept<T> {
    Relevant(Kind, Box<T>),
    /// A data source or an ephemeral resource, both of which only read.
    OtherData(String),
    UnknownMode(String),
}

impl<'de, T: Deserialize<'de> + Typed> Deserialize<'de> for Kept<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut resource = T::deserialize(deserializer)?;
        let (mode, name) = resource.mode_and_type();
        let is_data = match mode {
            "managed" => false,
            "data" | "ephemeral" => true,
            _ => return Ok(Self::UnknownMode(resource.address())),
        };

        let Some(kind) = Kind::of(name, is_data) else {
            return Ok(Self::OtherData(resource.address()));
        };
        resource.reduce(kind);
        Ok(Self::Relevant(kind, Box::new(resource)))
    }
}

/// Describes why JSON cannot be parsed, without the parser's own message, which can quote a value.
pub(super) fn describe_error(error: &serde_json::Error, file: &str, writer: &str, command: &str) -> String {
    let problem = match error.classify() {
        Category::Eof => "ends too early".to_owned(),
        Category::Data => format!("has a member that {writer} would not write"),
        Category::Syntax | Category::Io => "is not valid JSON".to_owned(),
    };
    format!("{file} {problem}, at line {}, column {}, so write it again with {command}", error.line(), error.column())
}

impl State {
    /// Parses a state or a plan.
    pub(in crate::deployed) fn parse(text: &str) -> Result<Self, String> {
        let file: File = serde_json::from_str(text)
            .map_err(|error| describe_error(&error, "the state or plan", "Terraform", "`terraform show -json`"))?;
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
            state.add_actions(file.action_invocations.unwrap_or_default(), &configuration);
        } else {
            let hosts = state.instances.iter().filter(|instance| instance.kind == Kind::ProvisionerHost);
            state.commands = hosts.map(|host| host.address.clone()).collect();
        }

        state.separate_kinds();
        state.sort();
        Ok(state)
    }

    /// Moves the instances that are not loaded to their own lists.
    fn separate_kinds(&mut self) {
        // The resources that use an evaluated document have its text.
        let is_unused = |instance: &mut Instance| matches!(instance.kind, Kind::PolicyDocument | Kind::ProvisionerHost);
        self.possible_gaps.extend(self.instances.extract_if(.., is_unused).map(|instance| instance.address));

        let is_consumer = |instance: &mut Instance| instance.kind == Kind::Consumer;
        let may_matter = |it: &Instance| {
            !it.scan.is_empty() || Shape::of(&it.resource_type).is_some_and(|shape| shape.has_data(&it.fields))
        };
        self.consumers = self.instances.extract_if(.., is_consumer).filter(may_matter).collect();
        let is_fragment = |instance: &Instance| Shape::of(&instance.resource_type).is_some_and(Shape::is_fragment);
        self.removed_fragments = self.previous.extract_if(.., is_consumer).filter(is_fragment).collect();

        let is_of_organization = |instance: &Instance| matches!(instance.kind, Kind::Organization(_));
        self.organization = self.instances.extract_if(.., |instance| is_of_organization(instance)).collect();
        let is_attachment = |instance: &Instance| instance.kind == Kind::Organization(OrganizationKind::Attachment);
        self.previous.retain(|instance| is_attachment(instance) || !is_of_organization(instance));

        let has_only_data = self.instances.iter().all(|instance| instance.kind == Kind::Data);
        self.is_empty = has_only_data && self.skipped == 0 && self.previous.is_empty() && self.organization.is_empty();
    }

    /// Returns all lists of instances.
    pub(super) fn lists_mut(&mut self) -> [&mut Vec<Instance>; 5] {
        [
            &mut self.instances,
            &mut self.previous,
            &mut self.consumers,
            &mut self.removed_fragments,
            &mut self.organization,
        ]
    }

    /// Sorts the instances, so that they can be searched, and no result depends on the file's order.
    pub(super) fn sort(&mut self) {
        for list in self.lists_mut() {
            list.sort_by(|one, other| one.address.cmp(&other.address));
        }
    }

    /// Returns the instance that a plan has at an address.
    pub(super) fn planned(&self, address: &str) -> Option<&Instance> {
        find(&self.instances, address)
    }

    /// Returns the instances that a plan's reference may mean, and its attribute. A reference with a computed index names
    /// a whole resource, and no attribute.
    pub(super) fn referred_to_by<'r>(&self, reference: &'r str) -> (Vec<&Instance>, &'r str) {
        let instances_at = |address: &str| {
            let lists = [&self.instances, &self.consumers].into_iter();
            Vec::from_iter(lists.flat_map(|list| find(list, address).into_iter().chain(indexed(list, address))))
        };
        let whole = instances_at(reference);
        match reference.rsplit_once('.') {
            Some((address, attribute)) if whole.is_empty() => (instances_at(address), attribute),
            _ => (whole, ""),
        }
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
        indexed(&self.instances, address)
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
        [&self.instances, &self.previous, &self.organization, &self.consumers]
            .into_iter()
            .flatten()
            .filter_map(address_and_arn)
    }

    /// Returns whether two files are different versions of one state or plan.
    pub(in crate::deployed) fn contradicts(&self, other: &Self) -> bool {
        fn contents(state: &State) -> BTreeMap<&str, (&Map<String, Value>, &Property, &Scan)> {
            let instances = state.instances.iter().chain(&state.organization).chain(&state.consumers);
            instances.map(|it| (it.address.as_str(), (&it.attributes, &it.fields, &it.scan))).collect()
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
            let address = resource.address();

            // A deposed object has been replaced, and is only waiting to be destroyed.
            for instance in resource.instances.into_iter().flatten().filter(|instance| instance.deposed.is_none()) {
                let index = instance.index_key.map_or_else(String::new, |key| format!("[{key}]"));
                let instance = instance_of(&format!("{address}{index}"), &resource.r#type, kind, instance.attributes);
                self.instances.push(Instance { provider: resource.provider.clone(), ..instance });
            }
        }
    }

    fn add_module(&mut self, module: Module) {
        for resource in module.resources.into_iter().flatten() {
            if let Some((kind, resource)) = self.count_if_skipped(resource)
                && resource.deposed_key.is_none()
            {
                self.instances.push(instance_of(&resource.address, &resource.r#type, kind, resource.values));
            }
        }
        module.child_modules.into_iter().flatten().for_each(|child| self.add_module(child));
    }

    fn count_if_skipped<T>(&mut self, resource: Kept<T>) -> Option<(Kind, T)> {
        match resource {
            Kept::Relevant(kind, resource) => {
                self.skipped += usize::from(matches!(kind, Kind::Consumer | Kind::ProvisionerHost));
                Some((kind, *resource))
            }
            Kept::OtherData(_) => None,
            Kept::UnknownMode(address) => {
                self.unknown_modes.insert(escape_for_terminal(&address).into_owned());
                None
            }
        }
    }

    fn add_actions(&mut self, invocations: Vec<ActionInvocation>, configuration: &Configuration) {
        self.possible_gaps.extend(configuration.index().actions());
        for ActionInvocation { address, r#type } in invocations {
            let list = if unread::is_harmless_action(&r#type) { &mut self.possible_gaps } else { &mut self.actions };
            list.insert(escape_for_terminal(&address).into_owned());
        }
    }

    /// Replaces the instances with those that exist after a plan's changes.
    fn apply_changes(&mut self, changes: Vec<Kept<ResourceChange>>, configuration: &Configuration) {
        let mut configured = configuration.index();
        for change in &changes {
            match change {
                Kept::Relevant(_, change) if change.change.actions == ["delete"] => {}
                Kept::Relevant(_, change) => configured.note_uses_by(&change.address),
                Kept::OtherData(address) | Kept::UnknownMode(address) => configured.note_uses_by(address),
            }
        }

        let mut instances = BTreeMap::from_iter(self.instances.drain(..).map(|it| (it.address.clone(), it)));
        for change in changes {
            // A data source has a change only if it is read late.
            self.has_late_reads |= matches!(change, Kept::OtherData(_));
            let Kept::Relevant(kind, change) = change else {
                self.count_if_skipped(change);
                continue;
            };
            let ResourceChange { address, r#type, deposed, change, .. } = *change;
            let Change { actions, before, mut after, after_unknown } = change;
            let does = |action: &str| actions.iter().any(|other| other == action);
            if kind == Kind::PolicyDocument {
                let document =
                    does("read").then(|| LateDocument::new(&after.values.into(), &after_unknown.values.into()));
                self.late_documents.extend(document.map(|it| (escape_for_terminal(&address).into_owned(), it)));
                continue;
            }
            self.has_late_reads |= does("read");
            // A resource that is forgotten stays in AWS as it is.
            if deposed.is_some() || actions == ["forget"] {
                continue;
            }

            if does("delete") || (does("update") && kind != Kind::Consumer) {
                self.previous.push(instance_of(&address, &r#type, kind, before));
            }
            let unknown_paths = std::mem::take(&mut after.unknown_paths);
            let mut instance = instance_of(&address, &r#type, kind, after);
            if actions == ["delete"] {
                instances.remove(&instance.address);
                continue;
            }
            instance.is_new = does("create");
            instance.is_changed = does("create") || does("update");
            configured.note_unknown_values(&mut instance, &after_unknown.values);
            configured.note_origins(&mut instance, &unknown_paths);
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
    if instance.kind == Kind::Data {
        return None;
    }
    Some((instance.address.as_str(), instance.text("arn")?))
}

/// Returns the instance at an address, from a sorted list.
fn find<'i>(instances: &'i [Instance], address: &str) -> Option<&'i Instance> {
    let index = instances.binary_search_by(|instance| instance.address.as_str().cmp(address)).ok()?;
    Some(&instances[index])
}

/// Returns the instances that `count` or `for_each` gives the resource with an address, from a sorted list.
fn indexed<'i>(instances: &'i [Instance], address: &str) -> &'i [Instance] {
    let start = format!("{address}[");
    let rest = &instances[instances.partition_point(|instance| instance.address < start)..];
    &rest[..rest.partition_point(|instance| instance.address.starts_with(&start))]
}

fn instance_of(address: &str, resource_type: &str, kind: Kind, attributes: Attributes) -> Instance {
    Instance {
        address: escape_for_terminal(address).into_owned(),
        resource_type: escape_for_terminal(resource_type).into_owned(),
        is_data: kind == Kind::Data,
        kind,
        attributes: attributes.values,
        fields: attributes.fields,
        scan: attributes.scan,
        ..Instance::default()
    }
}

#[cfg(test)]
mod tests {
    use super::super::configuration::without_indexes;

    /// Catches a quoted index that is taken for part of a name.
    #[test]
    fn indexes_are_removed_from_addresses() {
        assert_eq!(without_indexes(r#"module.m["a\"].b"].aws_kms_key.k[0]"#), "module.m.aws_kms_key.k");
    }
}
