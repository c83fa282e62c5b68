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

use keyrum_types::Region;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::context::only;
use super::instance::{Instance, Kind, Link};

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
#[derive(Clone)]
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

/// The references of each path that is set. Constants can be secrets, and are dropped.
#[derive(Default, Deserialize)]
#[serde(from = "Value")]
struct References(BTreeMap<String, Vec<String>>);

impl From<Value> for References {
    fn from(expressions: Value) -> Self {
        let mut references = Self::default();
        references.add("", &expressions);
        references
    }
}

impl References {
    fn add(&mut self, path: &str, expression: &Value) {
        let listed = expression["references"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let references = self.0.entry(path.to_owned()).or_default();
        let mut previous = "";
        for reference in listed {
            // Each reference is followed by the objects that contain it.
            if !is_part_of(previous, reference) {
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
        let (first, others) = self.0.get(path)?.split_first()?;
        let all = || others.iter().chain([first]);

        let is_whole_policy =
            |reference: &&String| reference.strip_prefix("aws_iam_policy.").is_some_and(|name| !name.contains('.'));
        if path == "policy_arn"
            && let Some(policy) = all().find(is_whole_policy)
        {
            return all().all(|other| other == policy || is_part_of(other, policy)).then_some((policy, "arn"));
        }
        first.rsplit_once('.').filter(|_| others.iter().all(|other| other == first))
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
        let references = self.0.get(path).into_iter().flatten().map(String::as_str);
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
        !self.0.contains_key(path) && path.rsplit_once('.').is_none_or(|(block, _)| self.0.contains_key(block))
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

            let [reference] = expression["references"].as_array()?.as_slice() else {
                return None;
            };
            let name = reference.as_str()?.strip_prefix("var.").filter(|_| provider.module_address.is_none())?;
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
}

impl<'c> Index<'c> {
    fn add(&mut self, module: &'c Module, prefix: &str) {
        for resource in module.resources.iter().flatten() {
            self.resources.insert(format!("{prefix}{}", resource.address), resource);
        }
        for (name, call) in module.module_calls.iter().flatten() {
            if let Some(child) = &call.module {
                self.add(child, &format!("{prefix}module.{name}."));
            }
        }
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
            let references = resource.expressions.0.values().flatten().filter(|it| it.starts_with("data."));
            self.used.extend(references.map(|reference| format!("{module}{reference}")));
        }
    }

    /// Returns whether a planned instance refers to an instance of a data source. A computed index may mean any instance.
    pub(super) fn shows_use_of(&self, address: &str) -> bool {
        self.used.iter().any(|used| used == address || is_part_of(used, address) || is_part_of(address, used))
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
                "replica.kms_key_id" => true,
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
}

/// Returns whether a reference names an attribute or an instance of `whole`.
fn is_part_of(reference: &str, whole: &str) -> bool {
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
