//! Reads CloudFormation templates and `cdk.out` directories into stacks, and generates names for their resources.
//!
//! A *stack* is a template with a [`Target`], which is its name, account and Region. A resource of the type
//! `AWS::CloudFormation::Stack` creates a *nested* stack: the resource `Child` of the stack `app` creates `app-Child`.
//! In a `cdk.out` directory, the *manifest* lists the stacks and their templates.
//!
//! The parent module reads all stacks into one list with a [`Loader`], and they refer to each other by their index in
//! it. Intrinsic functions such as `!Ref` are evaluated in a later pass.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use keyrum_node::digests::Digests;

use super::document::{self, Reader};
use super::node::{Result, TemplateNode, Value};
use super::overrides::Overrides;
use crate::catalog::ROLE;
use crate::position::Position;
use crate::target::Target;

/// The maximum number of templates and manifests that one loader reads.
const FILES_MAX: usize = 500;
/// The top-level fields that a template may have.
const SECTIONS: &[&str] = &[
    "AWSTemplateFormatVersion",
    "Description",
    "Metadata",
    "Parameters",
    "Rules",
    "Mappings",
    "Conditions",
    "Transform",
    "Globals",
    "Hooks",
    "Resources",
    "Outputs",
];
/// The remedy for a template that only CloudFormation can expand.
const USE_PROCESSED: &str =
    "load the template that `aws cloudformation get-template --template-stage Processed` returns";

pub(super) const SAM_TRANSFORM: &str = "AWS::Serverless-2016-10-31";

/// A parsed template with its target.
pub(super) struct Stack {
    pub(super) target: Target,
    /// The index of the stack's *seed file*, which is the template or directory that one `--seed-file` names.
    pub(super) seed_file: usize,
    /// All sections except `Resources`.
    pub(super) template: TemplateNode,
    /// The resources, by logical ID.
    pub(super) resources: BTreeMap<String, Resource>,
    /// Whether `Resources` is missing or has no value, as in a file that was cut off.
    pub(super) defines_nothing: bool,
    /// For a nested stack, the index of its parent and its logical ID there.
    pub(super) parent: Option<(usize, String)>,
}

/// An entry of a template's `Resources`, or a role that SAM, the Serverless Application Model, generates for one.
pub(super) struct Resource {
    /// The index of the resource's stack.
    pub(super) stack: usize,
    /// The logical ID, which is the resource's name in the template.
    pub(super) id: String,
    /// The resource type, such as `AWS::KMS::Key`.
    pub(super) kind: String,
    /// The definition, with `Type`, `Condition` and `Properties`.
    pub(super) node: Rc<TemplateNode>,
    /// The index of the nested stack that the resource creates, if its template is a local file.
    pub(super) child: Option<usize>,
    /// Set for a role that SAM generates for its *owner*, a function or state machine that names no role. For example,
    /// the function `Api` gets `ApiRole`. `node` is then the owner's definition.
    pub(super) sam_owner: Option<SamOwner>,
}

/// A resource type for which SAM generates a role.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SamOwner {
    Function,
    StateMachine,
}

impl Stack {
    /// Returns whether the template declares SAM's transform.
    pub(super) fn uses_sam(&self) -> bool {
        self.template.one_or_many_of("Transform").iter().any(|name| matches!(name.text(), Ok(SAM_TRANSFORM)))
    }
}

impl Target {
    /// Returns the target of the nested stack that the resource with a logical ID creates.
    pub(super) fn nested(&self, id: &str) -> Self {
        Self { name: format!("{}-{id}", self.name), ..self.clone() }
    }

    /// Returns the value of `AWS::URLSuffix`.
    pub(super) fn url_suffix(&self) -> &'static str {
        match self.region.partition() {
            "aws-cn" => "amazonaws.com.cn",
            _ => "amazonaws.com",
        }
    }

    /// Applies the `--seed-parameter` values for `AWS::Region`, `AWS::AccountId`, `AWS::StackName` and the stack's tags.
    /// Returns whether the name was overridden. An invalid value is reported at the line `at`.
    pub(super) fn apply_pseudo_parameters(&mut self, overrides: &Overrides<'_>, at: &Position) -> Result<bool> {
        let get = |name| overrides.get(&self.name, name);
        let [region, account, name] = ["AWS::Region", "AWS::AccountId", "AWS::StackName"].map(get);
        self.tags.extend(overrides.with_prefix(&self.name, "AWS::StackTags."));

        if let Some(region) = region {
            self.region = at.text(region).parse("a Region in --seed-parameter AWS::Region")?;
        }
        if let Some(account) = account {
            self.account = at.text(account).parse("12 digits in --seed-parameter AWS::AccountId")?;
        }
        if let Some(name) = name {
            self.name = name.to_owned();
        }
        Ok(name.is_some())
    }
}

/// Reads stacks into one list.
pub(super) struct Loader<'a> {
    /// The values of `--seed-parameter`.
    overrides: &'a Overrides<'a>,
    /// The stacks so far, each before its nested stacks.
    pub(super) stacks: Vec<Stack>,
    /// The number of files that the loader has read.
    files_read: usize,
    /// Their digests.
    pub(super) digests: Digests,
    pub(super) reader: Reader,
    /// The index of the seed file that is being read. The caller increments it after each seed file.
    pub(super) seed_file: usize,
    /// The first stack of each cloud assembly that lacks the results of lookups, with the manifest's list of those.
    pub(super) incomplete: Vec<(usize, Position)>,
}

impl<'a> Loader<'a> {
    pub(super) fn new(overrides: &'a Overrides<'a>) -> Self {
        Self {
            overrides,
            stacks: Vec::new(),
            files_read: 0,
            digests: Digests::new(),
            reader: Reader::default(),
            seed_file: 0,
            incomplete: Vec::new(),
        }
    }

    /// Reads and parses a file. `named_at` is the line that refers to it, where a failure to read it is reported.
    fn read(&mut self, file: &Path, named_at: &Position) -> Result<TemplateNode> {
        self.files_read += 1;
        if self.files_read > FILES_MAX {
            return Err(named_at.problem(format!(
                "more than {FILES_MAX} files are included; load only the stacks that have keys or roles"
            )));
        }
        self.reader.parse(file, &document::read(file, named_at, &mut self.digests)?)
    }

    /// Adds the stacks of a cloud assembly, which is the directory that `cdk synth` writes. `defaults` supplies the
    /// account and Region of a stack whose manifest entry leaves them open.
    pub(super) fn add_assembly(&mut self, dir: &Path, defaults: &Target, named_at: &Position) -> Result<()> {
        let manifest = self.read(&dir.join("manifest.json"), named_at)?;
        let first_stack = self.stacks.len();

        // An artifact is an entry of the manifest. Only stacks and nested assemblies, such as CDK stages, matter here.
        for (id, artifact) in manifest.require("artifacts")?.map()? {
            let kind = artifact.require("type")?.text()?;
            if kind == "cdk:cloud-assembly" {
                let name = artifact.require("properties")?.require("directoryName")?;
                self.add_assembly(&dir.join(name.text()?), defaults, &name.at)?;
            } else if kind == "aws:cloudformation:stack" {
                let file = artifact.require("properties")?.require("templateFile")?;
                let template = self.read(&dir.join(file.text()?), &file.at)?;
                let mut target = target_of(id, artifact, defaults)?;
                // The result is not needed: the manifest names the stack, so its name is never guessed.
                target.apply_pseudo_parameters(self.overrides, &template.at)?;
                self.add_stack(template, target, None)?;
            }
        }

        if let Some(lookup) = manifest.one_or_many_of("missing").iter().find(|lookup| !is_harmless_lookup(lookup))
            && first_stack < self.stacks.len()
        {
            self.incomplete.push((first_stack, lookup.at.clone()));
        }
        Ok(())
    }

    /// Adds a stack and its nested stacks, and returns its index. `parent` is as in [`Stack::parent`].
    pub(super) fn add_stack(
        &mut self,
        mut template: TemplateNode,
        target: Target,
        parent: Option<(usize, String)>,
    ) -> Result<usize> {
        check_sections(&template)?;
        self.check_name(&target, &template.at)?;

        let index = self.stacks.len();
        let defines_nothing = template.find(&["Resources"]).is_none_or(TemplateNode::is_null);
        let resources = take_resources(&mut template, index)?;
        let nested: Vec<_> = resources.values().filter_map(NestedTemplate::of).collect();
        self.stacks.push(Stack {
            target: target.clone(),
            seed_file: self.seed_file,
            template,
            resources,
            defines_nothing,
            parent,
        });

        // Add the nested stacks recursively, and link each to the resource that creates it.
        for NestedTemplate { id, file, at } in nested {
            self.check_nesting(index, &file, &at)?;
            let template = self.read(&file, &at)?;
            let child = self.add_stack(template, target.nested(&id), Some((index, id.clone())))?;
            self.stacks[index].resources.entry(id).and_modify(|resource| resource.child = Some(child));
        }
        Ok(index)
    }

    /// Rejects a stack whose name, account and Region also occur in another seed file. Key IDs are derived from these,
    /// so the two stacks would share their keys. Within one seed file, the remedy in this error does not apply, and
    /// `keys` rejects a key that two such stacks both define.
    fn check_name(&self, target: &Target, at: &Position) -> Result<()> {
        let is_rival = |other: &&Stack| other.seed_file != self.seed_file && other.target.is_same_stack(target);
        let Some(other) = self.stacks.iter().find(is_rival) else {
            return Ok(());
        };
        Err(at.problem(format!(
            "{} also defines the stack {} in {}; give each its own name or Region, as in --seed-file STACK@REGION=FILE",
            other.template.at.file.display(),
            target.name,
            target.region
        )))
    }

    /// Rejects a cycle: `file` must not be the template of the stack `parent`, or of any of its ancestors.
    fn check_nesting(&self, parent: usize, file: &Path, at: &Position) -> Result<()> {
        let parent_of = |stack: &&Stack| stack.parent.as_ref().map(|(index, _)| &self.stacks[*index]);
        let mut outer_files = std::iter::successors(Some(&self.stacks[parent]), parent_of)
            .filter_map(|stack| stack.template.at.file.canonicalize().ok());

        if file.canonicalize().is_ok_and(|file| outer_files.any(|outer| outer == file)) {
            return Err(at.problem(format!(
                "{} includes itself through this nested stack; name another template",
                file.display()
            )));
        }
        Ok(())
    }
}

/// Returns whether an entry of a manifest's `missing` looks up something that no policy about KMS can name.
fn is_harmless_lookup(lookup: &TemplateNode) -> bool {
    const PROVIDERS: [&str; 7] = [
        "ami",
        "availability-zones",
        "endpoint-service-availability-zones",
        "hosted-zone",
        "load-balancer",
        "load-balancer-listener",
        "security-group",
    ];
    matches!(lookup.text_of("provider"), Ok(Some(provider)) if PROVIDERS.contains(&provider))
}

/// Reads the name, environment and tags of a stack in a manifest.
fn target_of(id: &str, artifact: &TemplateNode, defaults: &Target) -> Result<Target> {
    let properties = artifact.require("properties")?;
    let environment = artifact.require("environment")?;
    let mut target = defaults.clone();
    target.name = properties.text_of("stackName")?.unwrap_or(id).to_owned();

    let form = "an environment such as aws://111122223333/us-east-1";
    let (account, region) =
        environment.text()?.trim_start_matches("aws://").split_once('/').ok_or_else(|| environment.expected(form))?;
    // CDK writes these placeholders for a stack that can be deployed anywhere. It keeps the defaults.
    if account != "unknown-account" {
        target.account = environment.at.text(account).parse(form)?;
    }
    if region != "unknown-region" {
        target.region = environment.at.text(region).parse(form)?;
    }

    for (name, value) in properties.entries_of("tags")? {
        target.tags.insert(name.clone(), value.text()?.to_owned());
    }
    Ok(target)
}

/// Rejects unknown sections and unknown transforms. A transform is a macro, which can rewrite any resource.
fn check_sections(template: &TemplateNode) -> Result<()> {
    template.check_fields(SECTIONS)?;
    for transform in template.one_or_many_of("Transform") {
        let name = transform.text().unwrap_or_default();
        let is_supported =
            [SAM_TRANSFORM, "AWS::LanguageExtensions"].contains(&name) || name.starts_with("AWS::SecretsManager-");
        if !is_supported {
            return Err(transform.at.problem(format!("Keyrum cannot run this transform; {USE_PROCESSED}")));
        }
    }
    Ok(())
}

/// Moves the resources out of the template of the stack with this index, and adds the roles that SAM may generate.
fn take_resources(template: &mut TemplateNode, stack: usize) -> Result<BTreeMap<String, Resource>> {
    // Remove the `Resources` section.
    let section = match &mut template.value {
        Value::Map(sections) => sections.remove("Resources").filter(|section| !section.is_null()),
        _ => None,
    };
    let definitions = match section {
        Some(TemplateNode { value: Value::Map(definitions), .. }) => definitions,
        Some(other) => return Err(other.expected("a mapping")),
        None => BTreeMap::new(),
    };

    // Turn each of its definitions into a resource.
    let mut resources = BTreeMap::new();
    for (id, node) in definitions {
        let node = Rc::new(node);
        if id.starts_with("Fn::") {
            return Err(node.at.problem(format!("Keyrum cannot expand {id}; {USE_PROCESSED}")));
        }

        let kind = node.require("Type")?.text()?;
        let mut add = |id: String, kind: &str, sam_owner| {
            let resource =
                Resource { stack, id: id.clone(), kind: kind.to_owned(), node: node.clone(), child: None, sam_owner };
            resources.insert(id, resource);
        };
        add(id.clone(), kind, None);

        // SAM generates a role unless the owner has a `Role`. An `Fn::If` there may yield no value, which only the
        // later evaluation can tell, so add the role in that case too.
        let owner = match kind {
            "AWS::Serverless::Function" => Some(SamOwner::Function),
            "AWS::Serverless::StateMachine" => Some(SamOwner::StateMachine),
            _ => None,
        };
        let may_lack_role = node.find(&["Properties", "Role"]).is_none_or(|role| role.find(&["Fn::If"]).is_some());
        if owner.is_some() && may_lack_role {
            // If the template defines `{id}Role` itself, the sorted loop reaches it later, and replaces this role. SAM
            // rejects that, as `resource` reports.
            add(format!("{id}Role"), ROLE, owner);
        }
    }
    Ok(resources)
}

/// The template of a nested stack.
struct NestedTemplate {
    /// The logical ID of the resource that creates the stack.
    id: String,
    file: PathBuf,
    /// The line of that resource.
    at: Position,
}

impl NestedTemplate {
    /// Returns the template of a resource that creates a nested stack, unless only a URL is known.
    fn of(resource: &Resource) -> Option<Self> {
        if !matches!(resource.kind.as_str(), "AWS::CloudFormation::Stack" | "AWS::Serverless::Application") {
            return None;
        }

        // CDK names the local file in the metadata, so that comes first. Otherwise a stack names its template in
        // `TemplateURL`, and a SAM application in `Location`. The path is relative to the parent's template.
        let field_paths = [["Metadata", "aws:asset:path"], ["Properties", "TemplateURL"], ["Properties", "Location"]];
        let path = field_paths.iter().find_map(|field_path| resource.node.find(field_path))?;
        let file = match &path.value {
            Value::Text(text) if !text.contains("://") => path.at.file.with_file_name(text),
            _ => return None,
        };
        Some(Self { id: resource.id.clone(), file, at: resource.node.at.clone() })
    }
}
