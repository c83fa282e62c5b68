//! Reads a plan's `configuration`, which says what each unknown value refers to.
//!
//! For `role = aws_iam_role.app.id`, it lists the references `aws_iam_role.app.id` and `aws_iam_role.app`. It omits
//! operators, functions, locals and `dynamic` blocks. An unknown value therefore becomes a [`Link`] only if it refers to
//! one attribute of one instance, and to nothing else. A `policy_arn` may also refer to a whole `aws_iam_policy`, as a
//! splat does. That link leads somewhere only if the policy has one instance. Likewise, a value that must name a key
//! may refer to a whole key resource, as `aws_kms_replica_key.app[each.key].key_id` does. That link leads somewhere
//! only if the index cannot matter.
//!
//! A *path* names an attribute with the blocks around it, as in `replica.kms_key_id`.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::{Region, escape_for_terminal};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::context::only;
use super::instance::{Instance, Kind, Link};
use crate::consumers::{Property, Unknown};

/// The blocks that can repeat, and then may each name another key.
const REPEATED_BLOCKS: [&str; 2] = ["replica", "rule"];

/// The attributes that tell the blocks of `replica` apart.
const REGION_ATTRIBUTES: [&str; 2] = ["region", "region_name"];

/// The member `configuration`.
#[derive(Default, Deserialize)]
pub(super) struct Configuration {
    provider_config: Option<BTreeMap<String, Provider>>,
    root_module: Option<Module>,
}

#[derive(Deserialize)]
struct Provider {
    module_address: Option<String>,
    expressions: Option<ProviderExpressions>,
}

#[derive(Deserialize)]
struct ProviderExpressions {
    region: Option<Value>,
}

/// The Region of a provider configuration.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ProviderRegion {
    pub(super) region: Region,
    /// False for a variable's value, which an operator may have changed.
    pub(super) is_constant: bool,
}

/// A variable of the root module. It can hold a secret, so only the name of an AWS Region is kept.
#[derive(Deserialize)]
#[serde(from = "Value")]
pub(super) struct Variable(Option<Region>);

impl From<Value> for Variable {
    fn from(variable: Value) -> Self {
        Self(variable["value"].as_str().and_then(Region::from_aws_name))
    }
}

#[derive(Deserialize)]
struct Module {
    resources: Option<Vec<Resource>>,
    module_calls: Option<BTreeMap<String, ModuleCall>>,
    actions: Option<Vec<Action>>,
}

#[derive(Deserialize)]
struct Action {
    address: Option<String>,
}

#[derive(Deserialize)]
struct ModuleCall {
    module: Option<Module>,
}

#[derive(Deserialize)]
struct Resource {
    address: String,
    provider_config_key: Option<String>,
    #[serde(default)]
    expressions: References,
    provisioners: Option<Vec<Provisioner>>,
}

/// A provisioner, without its command, which can have secrets.
#[derive(Deserialize)]
struct Provisioner {
    r#type: String,
}

/// The references in the expressions of a resource or a block. Constants can be secrets, and are dropped.
#[derive(Default, Deserialize)]
#[serde(from = "Value")]
struct References {
    /// Those of each path that is set, in all of its blocks together.
    by_path: BTreeMap<String, Vec<String>>,
    /// Those of each of the [`REPEATED_BLOCKS`], with the block's Region if that is a constant.
    blocks: BTreeMap<&'static str, Vec<(Option<Region>, References)>>,
}

impl From<Value> for References {
    fn from(expressions: Value) -> Self {
        let mut references = Self::default();
        references.add("", &expressions);

        for name in REPEATED_BLOCKS {
            for block in expressions[name].as_array().into_iter().flatten() {
                let mut own = Self::default();
                own.add(name, block);
                let region = REGION_ATTRIBUTES.iter().find_map(|it| block[it]["constant_value"].as_str()?.parse().ok());
                references.blocks.entry(name).or_default().push((region, own));
            }
        }
        references
    }
}

impl References {
    fn add(&mut self, path: &str, expression: &Value) {
        let listed = expression["references"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let references = self.by_path.entry(path.to_owned()).or_default();
        let mut previous = "";
        for reference in listed {
            // Each reference is followed by the objects that contain it.
            if !is_within(previous, reference) {
                references.push(reference.to_owned());
            }
            previous = reference;
        }

        for block in expression.as_array().into_iter().flatten() {
            self.add(path, block);
        }
        for (name, inner) in expression.as_object().into_iter().flatten() {
            if name != "references" && name != "constant_value" {
                self.add(&nested_path(path, name), inner);
            }
        }
    }

    /// Returns the instance and the attribute to which a path refers, if it has no other reference.
    fn sole(&self, path: &str) -> Option<(&str, &str)> {
        let (first, others) = self.by_path.get(path)?.split_first()?;
        let all = || others.iter().chain([first]);

        let is_whole_policy =
            |reference: &&String| reference.strip_prefix("aws_iam_policy.").is_some_and(|name| !name.contains('.'));
        if path == "policy_arn"
            && let Some(policy) = all().find(is_whole_policy)
        {
            return all().all(|other| other == policy || is_within(other, policy)).then_some((policy, "arn"));
        }
        if others.iter().any(|other| other != first) {
            return None;
        }
        first.rsplit_once('.')
    }

    /// Returns the key resource from which a path selects an instance, and the attribute that the path must have.
    fn indexed_key(&self, path: &str) -> Option<(&str, &str)> {
        let attribute = match path {
            "key_id" | "target_key_id" => "key_id",
            "primary_key_arn" => "arn",
            _ => return None,
        };
        let resource = only(BTreeSet::from_iter(self.targets(path)))?;

        let (kind, name) = resource.split_once('.')?;
        let is_data = false;
        match Kind::of(kind, is_data) {
            Some(Kind::Key { .. }) if !name.contains(['.', '[']) => Some((resource, attribute)),
            _ => None,
        }
    }

    /// Returns a path's references, without those to the index of its own instance.
    fn targets(&self, path: &str) -> impl Iterator<Item = &str> + use<'_> {
        let references = self.by_path.get(path).into_iter().flatten().map(String::as_str);
        references.filter(|reference| !["count.index", "each.key"].contains(reference))
    }

    /// Returns whether a path refers only to resources outside KMS: to their ARNs, or with a computed index.
    fn are_arns_of_other_services(&self, path: &str) -> bool {
        let is_other_service = |reference: &str| {
            let reference = without_indexes(reference);
            let (kind, rest) = reference.split_once('.').unwrap_or_default();
            kind.starts_with("aws") && !kind.contains("kms") && (rest.ends_with(".arn") || !rest.contains('.'))
        };
        let mut targets = self.targets(path).peekable();
        targets.peek().is_some() && targets.all(is_other_service)
    }

    /// Returns whether the configuration has a path's block, but leaves the attribute to its default.
    fn omits(&self, path: &str) -> bool {
        !self.by_path.contains_key(path)
            && path.rsplit_once('.').is_none_or(|(block, _)| self.by_path.contains_key(block))
    }
}

impl Configuration {
    /// Returns the Region of each provider that has a constant one, or takes it from a variable of the root module.
    pub(super) fn provider_regions(&self, variables: &BTreeMap<String, Variable>) -> BTreeMap<String, ProviderRegion> {
        let region_of = |provider: &Provider| {
            let expression = provider.expressions.as_ref()?.region.as_ref()?;
            if let Some(name) = expression["constant_value"].as_str() {
                return Some(ProviderRegion { region: name.parse().ok()?, is_constant: true });
            }

            if provider.module_address.is_some() {
                return None;
            }
            let [reference] = expression["references"].as_array()?.as_slice() else {
                return None;
            };
            let name = reference.as_str()?.strip_prefix("var.")?;
            Some(ProviderRegion { region: variables.get(name)?.0.clone()?, is_constant: false })
        };
        let providers = self.provider_config.iter().flatten();
        providers.filter_map(|(key, provider)| Some((key.clone(), region_of(provider)?))).collect()
    }

    pub(super) fn index(&self) -> Index<'_> {
        let mut index = Index::default();
        if let Some(module) = &self.root_module {
            index.add(module, "");
        }
        index
    }
}

/// The contents of all modules, by addresses without indexes.
#[derive(Default)]
pub(super) struct Index<'c> {
    resources: BTreeMap<String, &'c Resource>,
    /// The references of planned instances to data sources, with their modules and literal indexes.
    used: BTreeSet<String>,
    actions: Vec<String>,
}

impl<'c> Index<'c> {
    fn add(&mut self, module: &'c Module, prefix: &str) {
        for resource in module.resources.iter().flatten() {
            self.resources.insert(format!("{prefix}{}", resource.address), resource);
        }
        let actions = module.actions.iter().flatten().filter_map(|action| action.address.as_ref());
        self.actions.extend(actions.map(|address| escape_for_terminal(&format!("{prefix}{address}")).into_owned()));
        for (name, call) in module.module_calls.iter().flatten() {
            if let Some(child) = &call.module {
                self.add(child, &format!("{prefix}module.{name}."));
            }
        }
    }

    /// Returns the addresses of all actions, whether or not the plan invokes them.
    pub(super) fn actions(self) -> Vec<String> {
        self.actions
    }

    pub(super) fn provider_of(&self, address: &str) -> Option<String> {
        self.resources.get(&without_indexes(address))?.provider_config_key.clone()
    }

    /// Returns whether an instance's provisioners run a command, or `None` if the configuration lacks its resource.
    pub(super) fn runs_command(&self, address: &str) -> Option<bool> {
        let provisioners = &self.resources.get(&without_indexes(address))?.provisioners;
        Some(provisioners.iter().flatten().any(|provisioner| provisioner.r#type != "file"))
    }

    /// Notes which data sources a planned instance refers to.
    pub(super) fn note_uses_by(&mut self, address: &str) {
        if let Some(resource) = self.resources.get(&without_indexes(address))
            && let Some(module) = module_of(address, &resource.address)
        {
            let references = resource.expressions.by_path.values().flatten().filter(|it| it.starts_with("data."));
            self.used.extend(references.map(|reference| format!("{module}{reference}")));
        }
    }

    /// Returns whether a planned instance refers to an instance of a data source. A computed index may mean any instance.
    pub(super) fn shows_use_of(&self, address: &str) -> bool {
        self.used.iter().any(|used| used == address || is_within(used, address) || is_within(address, used))
    }

    /// Sets an instance's `unknown` and `links` from the marks in its `after_unknown`.
    ///
    /// A plan also marks an attribute if the configuration omits it and AWS will supply its default, as for a key without
    /// `policy`. Such an attribute counts as absent instead.
    pub(super) fn note_unknown_values(&self, instance: &mut Instance, after_unknown: &Map<String, Value>) {
        let resource = self.resources.get(&without_indexes(&instance.address));
        let mut pointers_by_path = BTreeMap::new();
        for (name, marks) in after_unknown {
            find_marks(marks, name, &format!("/{name}"), &mut pointers_by_path);
        }

        for (path, pointers) in pointers_by_path {
            // These get no default, so they only look omitted if they are in a `dynamic` block.
            let has_default = match path.as_str() {
                "constraints" => false,
                "inline_policy" => instance.is_new,
                other => !other.contains('.'),
            };
            if has_default && resource.is_some_and(|resource| resource.expressions.omits(&path)) {
                continue;
            }

            if let (Some(resource), [pointer]) = (resource, pointers.as_slice())
                && let Some((target, attribute)) = resource
                    .expressions
                    .indexed_key(&path)
                    .or_else(|| resource.expressions.sole(path.trim_end_matches(".*")))
                && let Some(module) = module_of(&instance.address, &resource.address)
            {
                instance.links.push(Link {
                    path: path.clone(),
                    pointer: pointer.clone(),
                    target: format!("{module}{target}"),
                    attribute: attribute.to_owned(),
                });
            }
            if let (Some(resource), name @ ("resource_arn" | "resource_arns")) = (resource, path.trim_end_matches(".*"))
            {
                instance.shares_other_services = resource.expressions.are_arns_of_other_services(name);
            }
            instance.unknown.insert(path);
        }
    }

    /// Notes what a consumer's unknown values are made from: those in its fields, and those at `other_paths`.
    pub(super) fn note_origins(&self, instance: &mut Instance, other_paths: &BTreeSet<String>) {
        let resource = self.resources.get(&without_indexes(&instance.address));
        let origins = Origins {
            references: resource.map(|resource| &resource.expressions),
            module: resource.and_then(|resource| module_of(&instance.address, &resource.address)).unwrap_or_default(),
            resource_type: &instance.resource_type,
        };

        origins.explain(&mut instance.fields, "");
        for path in other_paths {
            if let Some(origin) = origins.of(path) {
                instance.scan.add_unknown(path, &origin);
            }
        }
    }
}

/// The expressions of one instance of a consumer, or of one of its blocks.
#[derive(Clone, Copy)]
struct Origins<'a> {
    /// `None` if the configuration does not show them, as for a `dynamic` block.
    references: Option<&'a References>,
    /// The start of the instance's address.
    module: &'a str,
    resource_type: &'a str,
}

impl<'a> Origins<'a> {
    /// Gives each unknown value at or below a path its origin, and removes those that count as absent.
    fn explain(self, value: &mut Property, path: &str) {
        match value {
            Property::Text(_) => {}
            Property::Unknown(_) => *value = self.of(path).map_or_default(Property::Unknown),
            Property::Map(members) => {
                members.iter_mut().for_each(|(name, member)| self.explain(member, &nested_path(path, name)));
            }
            Property::List(items) => {
                let count = items.len();
                for (index, item) in items.iter_mut().enumerate() {
                    let is_repeated = REPEATED_BLOCKS.contains(&path);
                    let references = if is_repeated { self.block(path, item, index, count) } else { self.references };
                    Self { references, ..self }.explain(item, path);
                }
            }
        }
    }

    /// Returns the expressions of the block that has become one of `count` items. Most blocks form a set, whose order
    /// differs from the configuration's.
    fn block(self, name: &str, item: &Property, index: usize, count: usize) -> Option<&'a References> {
        let blocks = self.references?.blocks.get(name)?;
        let is_in = |region: &Region| {
            let mut named = REGION_ATTRIBUTES.iter().flat_map(|attribute| item.find(attribute));
            named.any(|it| matches!(it, Property::Text(text) if text == region.as_str()))
        };
        if let Some((_, references)) = blocks.iter().find(|(region, _)| region.as_ref().is_some_and(is_in)) {
            return Some(references);
        }

        // Any further item comes from a `dynamic` block.
        if blocks.len() != count {
            return None;
        }
        if self.resource_type == "aws_s3_bucket_replication_configuration" {
            return Some(&blocks[index].1);
        }
        only(blocks.iter().filter(|(region, _)| region.is_none())).map(|(_, references)| references)
    }

    /// Returns what the unknown value at a path is made from. Returns `None` if the configuration omits it: the provider
    /// then only computes it, as it does every new bucket's `replication_configuration`.
    fn of(self, path: &str) -> Option<Unknown> {
        let Some(references) = self.references else {
            return Some(Unknown::default());
        };

        // The value may be a member of an attribute's map or object, whose references are listed together.
        let mut outer = path.rmatch_indices('.').map(|(end, _)| &path[..end]);
        if let Some(attribute) = outer.find(|outer| references.targets(outer).next().is_some()) {
            return Some(Unknown { is_complete: false, ..self.made_from(references.targets(attribute)) });
        }
        if references.omits(path) && !self.is_never_computed(path) {
            return None;
        }

        let inner = references.by_path.keys().filter(|inner| *inner == path || is_within(inner, path));
        let inner = Vec::from_iter(inner);
        let origin = self.made_from(inner.iter().flat_map(|inner| references.targets(inner)));
        Some(Unknown { is_complete: origin.is_complete && inner == [path], ..origin })
    }

    /// Returns whether a block is unknown only if it is `dynamic`, in which case it looks omitted.
    fn is_never_computed(self, path: &str) -> bool {
        match self.resource_type {
            "aws_dynamodb_table" => path == "replica",
            "aws_s3_bucket_replication_configuration" => !path.ends_with(".id") && !path.ends_with(".prefix"),
            "aws_lambda_function" => path == "environment",
            _ => path == "rule",
        }
    }

    fn made_from<'r>(self, references: impl Iterator<Item = &'r str>) -> Unknown {
        let is_hidden =
            |reference: &&str| ["var.", "local.", "module.", "each."].iter().any(|it| reference.starts_with(it));
        let (hidden, shown): (BTreeSet<_>, BTreeSet<_>) = references.partition(is_hidden);
        Unknown {
            is_complete: hidden.is_empty() && !shown.is_empty(),
            made_from: shown.iter().map(|reference| format!("{}{reference}", self.module)).collect(),
        }
    }
}

/// Returns whether a reference names an attribute or an instance of `whole`.
fn is_within(reference: &str, whole: &str) -> bool {
    reference.strip_prefix(whole).is_some_and(|rest| rest.starts_with(['.', '[']))
}

fn nested_path(block: &str, name: &str) -> String {
    if block.is_empty() { name.to_owned() } else { format!("{block}.{name}") }
}

/// Collects the JSON pointers of the values that are marked as unknown, by path. The path of a list's item ends in `.*`.
fn find_marks(marks: &Value, path: &str, pointer: &str, found: &mut BTreeMap<String, Vec<String>>) {
    match marks {
        Value::Bool(true) => found.entry(path.to_owned()).or_default().push(pointer.to_owned()),
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                let path = if item.is_object() { path.to_owned() } else { nested_path(path, "*") };
                find_marks(item, &path, &format!("{pointer}/{index}"), found);
            }
        }
        Value::Object(members) => {
            for (name, member) in members {
                find_marks(member, &nested_path(path, name), &format!("{pointer}/{name}"), found);
            }
        }
        _ => {}
    }
}

/// Returns the start of an instance's address, such as `module.app["eu"].`, given its resource's address in that module.
fn module_of<'a>(address: &'a str, resource: &str) -> Option<&'a str> {
    let (start, _) =
        address.match_indices(resource).find(|(start, _)| without_indexes(&address[*start..]) == resource)?;
    Some(&address[..start])
}

/// Returns an address without the indexes of `count` and `for_each`, as the configuration has it.
pub(super) fn without_indexes(address: &str) -> String {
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
