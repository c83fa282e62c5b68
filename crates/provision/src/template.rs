//! Translates a CloudFormation or SAM template, or a `cdk.out` directory, into key seeds and identities.
//!
//! `sources` calls [`translate`] before any node starts. A *stack* is one template with a name, an account and a
//! Region. A *key seed* describes a key to create, with its aliases and replicas. An *identity* is a role, a user or a
//! managed policy. Keyrum *loads* the resources of KMS and IAM, and *skips* all others. SAM, the Serverless
//! Application Model, generates a role for each function or Step Functions *state machine* that names none.
//!
//! A template passes through the modules in this order:
//!
//! | Step | Modules | Result |
//! |---|---|---|
//! | Name | `stack_names` | A stack name for each template file |
//! | Parse | `document`, `repairs` | A tree of values with their lines, which `node` defines |
//! | Collect | `stacks` | The stacks, including nested ones, each with its resources |
//! | Evaluate | `resource`, `sam`, `novelties` | The properties of each loaded resource, without intrinsic functions |
//! | Translate | `keys`, `identities`, `policy` | The key seeds and identities, with their policies as JSON |
//! | Check | `policy_checks`, `unread`, `dependencies`, `custom_resources`, `handlers`, `consumers` | Warnings about templates that would not deploy, and notes for the failover check |
//!
//! Evaluation relies on `functions` and `interpolation` for intrinsic functions, and on `references`, `parameters` and
//! `imports` for the names that they refer to. `derived` has the ARNs of skipped resources, and `overrides` the values
//! of `--seed-parameter`. `missing` lists the values that stay unknown. `report` collects a summary for the user, and
//! the `catalog`, which describes the loaded stacks to other code.
//!
//! IDs and generated names are hashes of the account, Region, stack name and logical ID. A second load therefore finds
//! the resources of the first.

use keyrum_control::failover::{GapCause, GapKind};
use keyrum_node::deployment::SeedSource;
use keyrum_state::{Command, FEATURE_LEVEL_SUPPORTED, Identity, State, apply_command, command};
use keyrum_types::{AccountId, Region, UnixMillis, text};

pub(crate) use self::document::is_template;
use self::document::position;
use self::functions::{Evaluator, Scope};
use self::handlers::Permissions;
pub(crate) use self::node::Problem;
use self::node::Result;
use self::overrides::Overrides;
pub(crate) use self::policy::may_deny;
use self::report::Report;
use self::resource::Evaluated;
use self::stacks::{Loader, Resource, Stack};
use crate::catalog::{LoadedStack, StackFormat};
use crate::description::Description;
use crate::position::Position;
use crate::skip::{Harmless, Kept, Skip};
use crate::stack_names::{Claim, StackFiles, default_name};
use crate::target::Target;
use crate::unread::Rule;

mod consumers;
mod custom_resources;
mod cycles;
mod dependencies;
mod derived;
mod document;
mod functions;
pub(crate) mod handler_roles;
mod handlers;
mod identities;
mod imports;
mod interpolation;
mod keys;
mod missing;
mod node;
mod novelties;
mod overrides;
mod parameters;
mod policy;
mod policy_checks;
mod primary_keys;
mod references;
mod repairs;
mod report;
mod resource;
mod sam;
mod sam_data;
mod stacks;
mod unread;

/// The resource types that Keyrum loads, each with all of its properties.
const TYPES: [(&str, &[&str]); 12] = [
    (
        "AWS::KMS::Key",
        &[
            "BypassPolicyLockoutSafetyCheck",
            "Description",
            "Enabled",
            "EnableKeyRotation",
            "KeyPolicy",
            "KeySpec",
            "KeyUsage",
            "MultiRegion",
            "Origin",
            "PendingWindowInDays",
            "RotationPeriodInDays",
            "Tags",
        ],
    ),
    ("AWS::KMS::ReplicaKey", &["Description", "Enabled", "KeyPolicy", "PendingWindowInDays", "PrimaryKeyArn", "Tags"]),
    ("AWS::KMS::Alias", &["AliasName", "TargetKeyId"]),
    (
        "AWS::IAM::Role",
        &[
            "AssumeRolePolicyDocument",
            "Description",
            "ManagedPolicyArns",
            "MaxSessionDuration",
            "MaxSigninSessionDuration",
            "Path",
            "PermissionsBoundary",
            "Policies",
            "RoleName",
            "Tags",
        ],
    ),
    (
        "AWS::IAM::User",
        &["Groups", "LoginProfile", "ManagedPolicyArns", "Path", "PermissionsBoundary", "Policies", "Tags", "UserName"],
    ),
    ("AWS::IAM::Group", &["GroupName", "ManagedPolicyArns", "Path", "Policies"]),
    ("AWS::IAM::UserToGroupAddition", &["GroupName", "Users"]),
    (
        "AWS::IAM::ManagedPolicy",
        &["Description", "Groups", "ManagedPolicyName", "Path", "PolicyDocument", "Roles", "Users"],
    ),
    ("AWS::IAM::Policy", &["Groups", "PolicyDocument", "PolicyName", "Roles", "Users"]),
    ("AWS::IAM::RolePolicy", &["PolicyDocument", "PolicyName", "RoleName"]),
    ("AWS::IAM::UserPolicy", &["PolicyDocument", "PolicyName", "UserName"]),
    ("AWS::IAM::GroupPolicy", &["GroupName", "PolicyDocument", "PolicyName"]),
];

/// Returns the properties of a resource type, if Keyrum loads it.
fn properties_of(kind: &str) -> Option<&'static [&'static str]> {
    TYPES.iter().find(|(loaded_kind, _)| *loaded_kind == kind).map(|(_, properties)| *properties)
}

/// A seed file that is a template or a `cdk.out` directory.
pub(crate) struct TemplateSource<'a> {
    pub(crate) source: &'a SeedSource,
    /// The template, or `None` for a directory.
    pub(crate) text: Option<String>,
}

/// Translates one or more templates. A stack that names no account or Region gets the default ones. `parameters` are
/// the names and values of `--seed-parameter`. `files` remembers across starts which file each stack came from.
pub(crate) fn translate(
    sources: &[TemplateSource<'_>],
    (default_account, default_region): (AccountId, &Region),
    parameters: &[(String, String)],
    files: &mut StackFiles,
) -> Result<Description> {
    let overrides = Overrides::new(parameters);
    let mut report = Report::default();
    let stacks = load_stacks(sources, default_account, default_region, &overrides, files, &mut report)?;

    // The translation stops at its first missing value, and `list_all` extends that error to all of them.
    let translation = translate_stacks(&stacks, &overrides, default_region, report).map_err(|problem| {
        let is_about_missing = problem.missing.is_some();
        let problem = missing::list_all(&Evaluator::new(&stacks, &overrides), problem);
        primary_keys::add_advice(&Evaluator::new(&stacks, &overrides), problem, is_about_missing)
    })?;

    // Reject a `--seed-parameter` that nothing uses. `overrides` has marked each one that was looked up, by any
    // evaluator. The error needs a position, so it gets line 1 of the first file.
    match missing::unused_override(&Evaluator::new(&stacks, &overrides)) {
        Some(name) => Err(position(&sources[0].source.path, 1).problem(format!(
            "--seed-parameter {name} is not a parameter, nor another value that a template refers to"
        ))),
        None => Ok(translation),
    }
}

/// Names and reads the stacks of all sources.
fn load_stacks(
    sources: &[TemplateSource<'_>],
    default_account: AccountId,
    default_region: &Region,
    overrides: &Overrides<'_>,
    files: &mut StackFiles,
    report: &mut Report,
) -> Result<Vec<Stack>> {
    let mut loader = Loader::new(overrides);

    // Read each `cdk.out` directory at once, because it names its own stacks. A template file's stack name depends on
    // the other files, so only note a *claim* to a name.
    let mut claims = Vec::new();
    let mut texts = Vec::new();
    for TemplateSource { source, text } in sources {
        let file = &source.path;
        let start = position(file, 1);
        // The `target` is the stack's name and where it is deployed.
        let mut target = Target {
            name: source.stack.clone().unwrap_or_else(|| default_name(file)),
            account: default_account,
            region: source.region.as_ref().unwrap_or(default_region).clone(),
            tags: [].into(),
        };

        if let Some(text) = text {
            // `--seed-parameter` can set the pseudo parameters `AWS::StackName`, `AWS::Region` and `AWS::AccountId`.
            // `is_named` says whether the user chose the name, in that way or with `--seed-file`.
            let is_named = target.apply_pseudo_parameters(overrides, &start)? || source.stack.is_some();
            // Restore a name or Region given with `--seed-file`, which is more specific than a pseudo parameter.
            target.name = source.stack.clone().unwrap_or(target.name);
            target.region = source.region.clone().unwrap_or(target.region);
            claims.push(Claim { file, target, is_named });
            texts.push(text);
        } else if let Some(stack) = &source.stack {
            return Err(start.problem(format!(
                "the directory's manifest names its stacks; remove the stack name {stack} from --seed-file"
            )));
        } else {
            loader.add_assembly(file, &target, &start)?;
            // The stacks that follow belong to another `--seed-file`.
            loader.seed_file += 1;
        }
    }

    // Settle the names of the template files, and then read each as a stack without a parent.
    let generated_count = loader.stacks.len();
    files.assign(&mut claims);
    for (claim, text) in claims.into_iter().zip(texts) {
        let template = loader.reader.parse(claim.file, text)?;
        loader.add_stack(template, claim.target, None)?;
        loader.seed_file += 1;
    }

    // CDK omits the section of a stack without resources.
    for (index, stack) in loader.stacks.iter().enumerate().skip(generated_count) {
        if stack.defines_nothing {
            let reason = "The template has no resources; check that the command that writes it has succeeded";
            let skip = Skip::gap(GapKind::KeySettings, reason).caused_by(GapCause::EmptyFile);
            let skip = skip.keeping([Kept::Stack(stack.target.clone())]);
            let warning = format!("it {}", text::defines_nothing("`Resources: {}`"));
            report.skip_with_warning(index, &stack.target.name, &stack.template.at, skip, warning);
        }
    }

    // AWS reads a repaired form or a repeated name as Keyrum does. A misread character changes a name in both.
    report.catalog.warnings.append(&mut loader.reader.warnings);
    report.catalog.digests.append(&mut loader.digests);
    for (stack, at) in &loader.incomplete {
        let reason = "CDK has written dummy values in place of its lookups; run `cdk synth` with credentials";
        report.skip_in(*stack, &loader.stacks[*stack].target.name, at, Skip::permissions(None, reason));
    }
    Ok(loader.stacks)
}

/// Evaluates, translates and checks the stacks' resources. `report` has the warnings so far.
fn translate_stacks(
    stacks: &[Stack],
    overrides: &Overrides<'_>,
    default_region: &Region,
    mut report: Report,
) -> Result<Description> {
    let evaluator = Evaluator::new(stacks, overrides);
    let resources = evaluate_resources(&evaluator, &mut report)?;
    let keys = keys::translate(&resources, &mut report)?;
    let (identities, template_holders) = identities::translate(&resources, &mut report)?;

    // Check the policies, against a scratch state that has only these identities.
    let state = state_with_identities(default_region, &identities)?;
    policy_checks::check(&resources, &state, &mut report);

    // An evaluator fails once its results exceed a total size. These steps ignore values that cannot be evaluated, and
    // would not report that failure, so each gets a new evaluator.
    unread::note_gaps(&Evaluator::new(stacks, overrides), &mut report);
    dependencies::check(&Evaluator::new(stacks, overrides), &mut report)?;
    let unseen_code =
        custom_resources::note_gaps(&Evaluator::new(stacks, overrides), &Permissions(&state), &mut report);
    consumers::note_consumers(&Evaluator::new(stacks, overrides), &mut report);
    list_stacks(&Evaluator::new(stacks, overrides), &mut report);

    let summary = report.render(stacks);
    Ok(Description {
        keys: keys.seeds,
        wanted_keys: keys.wanted_keys,
        identities,
        template_holders,
        unseen_code,
        organization: None,
        key_lists: Vec::new(),
        catalog: report.catalog,
        summary,
    })
}

/// Adds the stacks to the catalog, with their outputs. Moves each stack's loaded resources there from
/// `report.resources`, so the keys and identities must have been translated.
fn list_stacks<'a>(evaluator: &'a Evaluator<'a>, report: &mut Report) {
    for (index, scope) in evaluator.scopes().enumerate() {
        let Stack { target, template, .. } = scope.stack;
        // Leave out any output that cannot be evaluated to text.
        let outputs = template.entries_of("Outputs").into_iter().flatten().filter_map(|(name, output)| {
            let value = scope.output(name, &output.at).ok()?;
            Some((name.clone(), value.text().ok()?.to_owned()))
        });
        // A parent precedes its nested stacks, so it is already in the catalog.
        let root_stack = match &scope.stack.parent {
            Some((parent, _)) => report.catalog.stacks[*parent].root_stack.clone(),
            None => (target.name.clone(), target.region.clone(), target.account),
        };

        report.catalog.stacks.push(LoadedStack {
            root_stack,
            name: target.name.clone(),
            account: target.account,
            region: target.region.clone(),
            file: template.at.file.to_path_buf(),
            format: StackFormat::Template,
            resources: report.resources.remove(&index).unwrap_or_default(),
            outputs: outputs.collect(),
        });
    }

    for (stack, note) in std::mem::take(&mut report.notes) {
        let root_stack = report.catalog.stacks[stack].root_stack.clone();
        report.catalog.add_note(&root_stack, note);
    }
}

/// The IAM resource types that neither allow nor deny anything in a test.
const SKIPPED_IAM_TYPES: &[&str] = &[
    "AccessKey",
    "InstanceProfile",
    "OIDCProvider",
    "SAMLProvider",
    "ServerCertificate",
    "ServiceLinkedRole",
    "VirtualMFADevice",
];

/// Returns whether a type that Keyrum does not load belongs to KMS or IAM, and might therefore change a decision.
/// The prefix is compared in any case, so that a misspelled `AWS::Kms::Key` is rejected rather than skipped.
fn is_unknown_kms_or_iam_type(kind: &str) -> bool {
    let is_skipped = kind.strip_prefix("AWS::IAM::").is_some_and(|name| SKIPPED_IAM_TYPES.contains(&name));
    let kind = kind.to_ascii_uppercase();
    !is_skipped && (kind.starts_with("AWS::KMS::") || kind.starts_with("AWS::IAM::"))
}

/// Evaluates the resources that Keyrum loads, and reports the others. A `scope` is the evaluator within one stack.
fn evaluate_resources<'a>(evaluator: &'a Evaluator<'a>, report: &mut Report) -> Result<Vec<Evaluated<'a>>> {
    let mut evaluated = Vec::new();
    for scope in evaluator.scopes() {
        // The user may set any declared parameter, even if only skipped resources refer to it.
        for (name, _) in scope.stack.template.entries_of("Parameters")? {
            scope.mark_used(name);
        }

        // A resource with a `child` is a nested stack that was read, and has a scope of its own.
        for resource in scope.stack.resources.values().filter(|resource| resource.child.is_none()) {
            let kind = &resource.kind;
            match properties_of(kind) {
                None if is_unknown_kms_or_iam_type(kind) => {
                    let loaded = TYPES.iter().filter_map(|(kind, _)| kind.rsplit("::").next());
                    novelties::note_type(scope, resource, loaded.chain(SKIPPED_IAM_TYPES.iter().copied()), report)?;
                }
                // `unread` reports these.
                None if Rule::of(kind).is_some() => {}
                // So does `custom_resources`, or `resource` if the type is malformed.
                None if custom_resources::is_custom(kind) || !resource::is_valid_type(kind) => {
                    report.skip(resource, kind, Skip::harmless(Harmless::CoveredElsewhere));
                }
                None => report.skip(resource, kind, Skip::harmless(Harmless::OtherService)),
                Some(_) if !scope.is_deployed(&resource.node)? => {
                    report.skip(resource, "the condition is false", Skip::harmless(Harmless::NoEffectInAws));
                }
                Some(_) => evaluated.extend(evaluate_resource(scope, resource, report)?),
            }
        }
    }
    Ok(evaluated)
}

/// Evaluates a resource of a type that Keyrum loads. Returns `None` for the role of a SAM function or state machine
/// that turns out to name its own `Role`.
fn evaluate_resource<'a>(
    scope: Scope<'a>,
    resource: &'a Resource,
    report: &mut Report,
) -> Result<Option<Evaluated<'a>>> {
    if let Some(owner) = resource.sam_owner {
        return sam::role(scope, resource, owner, report);
    }
    resource::check_attributes(resource, report)?;
    properties_of(&resource.kind).map(|names| Evaluated::new(scope, resource, names, report)).transpose()
}

/// As a dry run, creates the identities in an empty state, and returns that state. Fails if one is rejected.
fn state_with_identities(region: &Region, identities: &[(Position, Identity)]) -> Result<State> {
    let mut state = State::new(region.clone());
    // These commands have no caller to authorize, and their time does not matter.
    let mut apply = |command| apply_command(&mut state, None, UnixMillis(0), &command);

    // The feature level is the version of the state machine's rules. Use the latest, as the installation does.
    let level = FEATURE_LEVEL_SUPPORTED;
    apply(Command::RaiseFeatureLevel(command::RaiseFeatureLevel { level }))
        .expect("a new Region accepts the latest feature level");

    for (at, identity) in identities {
        // `based_on` is empty, because no concurrent change can conflict with this one.
        let change = command::ChangeIdentities { based_on: Vec::new(), delete: None, put: Some(identity.clone()) };
        apply(Command::ChangeIdentities(change)).map_err(|refusal| at.problem(refusal.to_string()))?;
    }
    Ok(state)
}

#[cfg(test)]
mod tests;
