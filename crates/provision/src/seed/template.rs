//! Translates a CloudFormation or SAM template, or a `cdk.out` directory, into key seeds and identities.
//!
//! Before any node starts, `stacks` reads the files, `functions` and `references` evaluate the resources of KMS and IAM,
//! and `keys` and `identities` translate them. Every other resource is reported as skipped. `install` finishes the work in
//! the running cluster.
//!
//! IDs and generated names are hashes of the account, Region, stack name and logical ID. A second load therefore finds the
//! resources of the first. `dependencies` and `policy_checks` warn about templates that load, but would not deploy.

use keyrum_node::deployment::SeedSource;
use keyrum_state::{Command, FEATURE_LEVEL_SUPPORTED, Identity, State, apply_command, command};
use keyrum_types::{AccountId, Region, UnixMillis};

pub use catalog::{Catalog, LoadedResource, LoadedStack, PolicyLines};
pub(super) use document::{is_template, position};
use functions::{Evaluator, Scope};
pub(super) use install::{Installation, StackContents};
use keyrum_service::KeySeed;
pub use node::Position;
pub(super) use node::Problem;
use node::{Result, is_listed};
use overrides::Overrides;
use report::Report;
use resource::Evaluated;
pub(super) use stack_names::StackFiles;
use stack_names::{Claim, default_name};
use stacks::{Loader, Resource, SamOwner, Stack, Target};

mod catalog;
mod dependencies;
mod derived;
mod document;
mod functions;
mod identities;
mod install;
mod keys;
mod missing;
mod node;
mod overrides;
mod policy;
mod policy_checks;
mod references;
mod repairs;
mod report;
mod resource;
mod sam;
mod stack_names;
mod stacks;

/// The resource types that Keyrum loads, each with all of its properties.
const TYPES: [(&str, &str); 12] = [
    (
        "AWS::KMS::Key",
        "BypassPolicyLockoutSafetyCheck Description Enabled EnableKeyRotation KeyPolicy KeySpec KeyUsage MultiRegion Origin PendingWindowInDays RotationPeriodInDays Tags",
    ),
    ("AWS::KMS::ReplicaKey", "Description Enabled KeyPolicy PendingWindowInDays PrimaryKeyArn Tags"),
    ("AWS::KMS::Alias", "AliasName TargetKeyId"),
    (
        "AWS::IAM::Role",
        "AssumeRolePolicyDocument Description ManagedPolicyArns MaxSessionDuration Path PermissionsBoundary Policies RoleName Tags",
    ),
    ("AWS::IAM::User", "Groups LoginProfile ManagedPolicyArns Path PermissionsBoundary Policies Tags UserName"),
    ("AWS::IAM::Group", "GroupName ManagedPolicyArns Path Policies"),
    ("AWS::IAM::UserToGroupAddition", "GroupName Users"),
    ("AWS::IAM::ManagedPolicy", "Description Groups ManagedPolicyName Path PolicyDocument Roles Users"),
    ("AWS::IAM::Policy", "Groups PolicyDocument PolicyName Roles Users"),
    ("AWS::IAM::RolePolicy", "PolicyDocument PolicyName RoleName"),
    ("AWS::IAM::UserPolicy", "PolicyDocument PolicyName UserName"),
    ("AWS::IAM::GroupPolicy", "GroupName PolicyDocument PolicyName"),
];

/// Returns the properties of a resource type, if Keyrum loads it.
fn properties_of(kind: &str) -> Option<&'static str> {
    TYPES.iter().find(|(known, _)| *known == kind).map(|(_, properties)| *properties)
}

/// A seed file that is a template or a `cdk.out` directory.
pub(super) struct TemplateSource<'a> {
    pub(super) source: &'a SeedSource,
    /// The template, or `None` for a directory.
    pub(super) text: Option<String>,
}

type Translation = (Vec<(Position, KeySeed)>, StackContents);

/// Returns whether the stacks had any such role.
fn remove_state_machine_roles<'a>(stacks: impl Iterator<Item = &'a mut Stack>) -> bool {
    let is_role = |_: &String, resource: &mut Resource| resource.sam_owner == Some(SamOwner::StateMachine);
    stacks.flat_map(|stack| stack.resources.extract_if(.., is_role)).count() > 0
}

/// Translates one or more templates. A stack that names no account or Region gets those of `home`.
pub(super) fn translate(
    sources: &[TemplateSource<'_>],
    home: (AccountId, &Region),
    parameters: &[(String, String)],
    files: &mut StackFiles,
) -> Result<Translation> {
    let (overrides, mut report) = (Overrides::new(parameters), Report::default());
    let mut stacks = load_stacks(sources, home, &overrides, files, &mut report)?;
    let mut first_problem = None;
    let translation = loop {
        let problem = match translate_stacks(&stacks, &overrides, home.1, report.clone()) {
            Ok(translation) => break translation,
            Err(problem) => missing::list_all(&Evaluator::new(&stacks, &overrides), problem),
        };
        // Version 1.4 generated no roles for state machines, and the templates that it loaded must still load.
        let in_file = stacks.iter_mut().filter(|stack| stack.template.at.file == problem.at.file);
        let whose = if remove_state_machine_roles(in_file) {
            "this file's"
        } else if remove_state_machine_roles(stacks.iter_mut()) {
            "all"
        } else {
            return Err(first_problem.unwrap_or(problem));
        };
        let warning = format!("the roles of {whose} state machines are not loaded: {}", problem.text);
        report.warn(&problem.at, warning.clone());
        report.catalog.unchecked.push((problem.at.clone(), warning));
        first_problem.get_or_insert(problem);
    };
    match missing::unused(&Evaluator::new(&stacks, &overrides)) {
        Some(name) => Err(position(&sources[0].source.path, 1).problem(format!(
            "--seed-parameter {name} is not a parameter, nor another value that a template refers to"
        ))),
        None => Ok(translation),
    }
}

/// Names and reads the stacks of all sources.
fn load_stacks(
    sources: &[TemplateSource<'_>],
    home: (AccountId, &Region),
    overrides: &Overrides<'_>,
    files: &mut StackFiles,
    report: &mut Report,
) -> Result<Vec<Stack>> {
    let mut loader = Loader { overrides, stacks: Vec::new(), files: 0, reader: document::Reader::default(), source: 0 };
    let mut claims = Vec::new();
    for TemplateSource { source, text } in sources {
        let (file, start) = (&source.path, position(&source.path, 1));
        let mut target = Target {
            name: source.stack.clone().unwrap_or_else(|| default_name(file)),
            account: home.0,
            region: source.region.as_ref().unwrap_or(home.1).clone(),
            tags: [].into(),
        };
        if let Some(text) = text {
            let is_named = target.apply(overrides, &start)? || source.stack.is_some();
            // A file's own name and Region are more specific than a pseudo parameter.
            target.name = source.stack.clone().unwrap_or(target.name);
            target.region = source.region.clone().unwrap_or(target.region);
            claims.push(Claim { file, text, target, is_named });
        } else if let Some(stack) = &source.stack {
            return Err(start.problem(format!(
                "the directory's manifest names its stacks; remove the stack name {stack} from --seed-file"
            )));
        } else {
            loader.add_assembly(file, &target, &start)?;
            loader.source += 1;
        }
    }
    files.assign(&mut claims)?;
    for claim in claims {
        let template = loader.reader.parse(claim.file, claim.text)?;
        loader.add_stack(template, claim.target, None)?;
        loader.source += 1;
    }
    report.catalog.warnings.append(&mut loader.reader.warnings);
    Ok(loader.stacks)
}

fn translate_stacks(
    stacks: &[Stack],
    overrides: &Overrides<'_>,
    home: &Region,
    mut report: Report,
) -> Result<Translation> {
    let evaluator = Evaluator::new(stacks, overrides);
    let resources = evaluate_resources(&evaluator, &mut report)?;
    let keys = keys::translate(&resources, &mut report)?;
    let identities = identities::translate(&resources, &mut report)?;
    policy_checks::check(&resources, &check_identities(home, &identities)?, &mut report);
    // These steps ignore values that cannot be evaluated, so each gets its own budget.
    dependencies::check(&Evaluator::new(stacks, overrides), &mut report)?;
    list_stacks(&Evaluator::new(stacks, overrides), &mut report);
    let contents = StackContents {
        identities,
        final_settings: keys.final_settings,
        report: report.render(stacks),
        catalog: report.catalog,
        installed: Default::default(),
    };
    Ok((keys.seeds, contents))
}

/// Adds the stacks to the catalog, with their resources and outputs.
fn list_stacks<'a>(evaluator: &'a Evaluator<'a>, report: &mut Report) {
    for (index, scope) in evaluator.scopes().enumerate() {
        let Stack { target, template, .. } = scope.stack;
        let outputs = template.entries_of("Outputs").into_iter().flatten().filter_map(|(name, output)| {
            let value = scope.output(name, &output.at).ok()?;
            Some((name.clone(), value.text().ok()?.to_owned()))
        });
        let root = match &scope.stack.parent {
            Some((parent, _)) => report.catalog.stacks[*parent].root.clone(),
            None => (target.name.clone(), target.region.clone(), target.account),
        };
        report.catalog.stacks.push(LoadedStack {
            root,
            name: target.name.clone(),
            account: target.account,
            region: target.region.clone(),
            file: template.at.file.to_path_buf(),
            resources: report.resources.remove(&index).unwrap_or_default(),
            outputs: outputs.collect(),
        });
    }
}

/// The IAM resource types that give and take no permissions in a test.
const SKIPPED_IAM_TYPES: &str =
    "AccessKey InstanceProfile OIDCProvider SAMLProvider ServerCertificate ServiceLinkedRole VirtualMFADevice";

/// The skipped types that may hold policies: service control policies, and nested stacks that are not local files.
const UNCHECKED_TYPES: &str =
    "AWS::Organizations::Policy AWS::CloudFormation::Stack AWS::CloudFormation::StackSet AWS::Serverless::Application";

/// Returns whether a type that Keyrum does not load belongs to KMS or IAM, and might therefore change a decision.
fn is_unknown_type(kind: &str) -> bool {
    let is_skipped = kind.strip_prefix("AWS::IAM::").is_some_and(|name| is_listed(SKIPPED_IAM_TYPES, name));
    let kind = kind.to_ascii_uppercase();
    !is_skipped && (kind.starts_with("AWS::KMS::") || kind.starts_with("AWS::IAM::"))
}

/// Evaluates the resources that Keyrum loads, and reports the others.
fn evaluate_resources<'a>(evaluator: &'a Evaluator<'a>, report: &mut Report) -> Result<Vec<Evaluated<'a>>> {
    let mut evaluated = Vec::new();
    for scope in evaluator.scopes() {
        // The user may set any declared parameter, even if only skipped resources use it.
        for (name, _) in scope.stack.template.entries_of("Parameters")? {
            scope.supplied(name);
        }
        for resource in scope.stack.resources.values().filter(|resource| resource.child.is_none()) {
            let kind = &resource.kind;
            match properties_of(kind) {
                None if is_unknown_type(kind) => {
                    return Err(resource.node.at.problem(format!("{kind} is not a resource type that Keyrum knows")));
                }
                None if is_listed(UNCHECKED_TYPES, kind) => {
                    report.skip(resource, &format!("{kind}; WARNING: it could deny what Keyrum allows"));
                    if scope.is_deployed(&resource.node).unwrap_or(true) {
                        let text = format!("{} ({kind}) is not loaded", resource.id);
                        report.catalog.unchecked.push((resource.node.at.clone(), text));
                    }
                }
                None => report.skip(resource, kind),
                Some(_) if !scope.is_deployed(&resource.node)? => report.skip(resource, "the condition is false"),
                Some(_) => evaluated.extend(evaluate_resource(scope, resource, report)?),
            }
        }
    }
    Ok(evaluated)
}

/// Evaluates a resource of a type that Keyrum loads. Returns `None` for a role that SAM does not generate after all.
fn evaluate_resource<'a>(
    scope: Scope<'a>,
    resource: &'a Resource,
    report: &mut Report,
) -> Result<Option<Evaluated<'a>>> {
    if let Some(owner) = resource.sam_owner {
        return sam::role(scope, resource, owner, report);
    }
    resource::check_attributes(resource, report)?;
    properties_of(&resource.kind).map(|known| Evaluated::new(scope, resource, known)).transpose()
}

/// As a dry run, creates the identities in an empty state.
fn check_identities(region: &Region, identities: &[(Position, Identity)]) -> Result<State> {
    let mut state = State::new(region.clone());
    let mut apply = |command| apply_command(&mut state, None, UnixMillis(0), &command);
    let level = FEATURE_LEVEL_SUPPORTED;
    apply(Command::RaiseFeatureLevel(command::RaiseFeatureLevel { level }))
        .expect("a new Region accepts the latest feature level");
    for (at, identity) in identities {
        let change = command::ChangeIdentities { based_on: Vec::new(), delete: None, put: Some(identity.clone()) };
        apply(Command::ChangeIdentities(change)).map_err(|refusal| at.problem(refusal.to_string()))?;
    }
    Ok(state)
}

#[cfg(test)]
mod tests;
