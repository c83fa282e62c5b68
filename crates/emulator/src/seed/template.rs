//! Translates a CloudFormation or SAM template, or a `cdk.out` directory, into key seeds and identities.
//!
//! Before any node starts, `stacks` reads the files, `functions` and `references` evaluate the resources of KMS and IAM,
//! and `keys` and `identities` translate them. Every other resource is reported as skipped. `install` finishes the work in
//! the running cluster.
//!
//! IDs and generated names are hashes of the account, Region, stack name and logical ID. A second load therefore finds the
//! resources of the first, and Keyrum stores nothing about stacks.

use std::path::Path;

use keyrum_state::{Command, FEATURE_LEVEL_SUPPORTED, Identity, State, apply_command, command};
use keyrum_types::{AccountId, Region, UnixMillis};

pub(super) use document::is_template;
use functions::Evaluator;
pub(super) use install::Deployment;
use keyrum_service::KeySeed;
pub(super) use node::{Position, Problem};
use node::{Result, is_listed};
use overrides::Overrides;
use report::Report;
use resource::Evaluated;
use stacks::{Loader, Target};

mod document;
mod functions;
mod identities;
mod install;
mod keys;
mod node;
mod overrides;
mod policy;
mod references;
mod report;
mod resource;
mod sam;
mod stacks;

/// The resource types that Keyrum loads, each with all of its properties.
const TYPES: [(&str, &str); 12] = [
    (
        "AWS::KMS::Key",
        "BypassPolicyLockoutSafetyCheck Description Enabled EnableKeyRotation KeyPolicy KeySpec KeyUsage MultiRegion Origin PendingWindowInDays RotationPeriodInDays Tags",
    ),
    (
        "AWS::KMS::ReplicaKey",
        "Description Enabled KeyPolicy PendingWindowInDays PrimaryKeyArn Tags",
    ),
    ("AWS::KMS::Alias", "AliasName TargetKeyId"),
    (
        "AWS::IAM::Role",
        "AssumeRolePolicyDocument Description ManagedPolicyArns MaxSessionDuration Path PermissionsBoundary Policies RoleName Tags",
    ),
    (
        "AWS::IAM::User",
        "Groups LoginProfile ManagedPolicyArns Path PermissionsBoundary Policies Tags UserName",
    ),
    (
        "AWS::IAM::Group",
        "GroupName ManagedPolicyArns Path Policies",
    ),
    ("AWS::IAM::UserToGroupAddition", "GroupName Users"),
    (
        "AWS::IAM::ManagedPolicy",
        "Description Groups ManagedPolicyName Path PolicyDocument Roles Users",
    ),
    (
        "AWS::IAM::Policy",
        "Groups PolicyDocument PolicyName Roles Users",
    ),
    ("AWS::IAM::RolePolicy", "PolicyDocument PolicyName RoleName"),
    ("AWS::IAM::UserPolicy", "PolicyDocument PolicyName UserName"),
    (
        "AWS::IAM::GroupPolicy",
        "GroupName PolicyDocument PolicyName",
    ),
];

/// Translates the template `text`, which was read from `path`, or without a text the directory `path`. A stack that
/// names no account or Region gets those of `home`.
pub(super) fn translate(
    path: &Path,
    text: Option<&str>,
    home: (AccountId, &Region),
    parameters: &[(String, String)],
) -> Result<(Vec<(Position, KeySeed)>, Deployment)> {
    let (start, overrides) = (document::position(path, 1), Overrides::new(parameters));
    let file_name = path.file_name().unwrap_or_default().to_string_lossy();
    let stem = file_name
        .split('.')
        .find(|part| !part.is_empty())
        .unwrap_or("stack");
    let target = Target {
        name: stem.replace(|c: char| !c.is_ascii_alphanumeric(), "-"),
        account: home.0,
        region: home.1.clone(),
        tags: [].into(),
    };
    let mut loader = Loader {
        overrides: &overrides,
        stacks: Vec::new(),
        files: 0,
    };
    match text {
        Some(text) => drop(loader.add_stack(document::parse(path, text)?, target, None)?),
        None => loader.add_assembly(path, &target, &start)?,
    }
    let (evaluator, mut report) = (
        Evaluator::new(&loader.stacks, &overrides),
        Report::default(),
    );
    let resources = evaluate_resources(&evaluator, &mut report)?;
    let keys = keys::translate(&resources, &mut report)?;
    let identities = identities::translate(&resources, &mut report)?;
    check_identities(home.1, &identities)?;
    if let Some(name) = overrides.unused() {
        return Err(start.problem(format!(
            "--seed-parameter {name} is not a parameter, nor a value that a key or identity needs"
        )));
    }
    let report = report.render(&loader.stacks);
    Ok((
        keys.seeds,
        Deployment {
            identities,
            final_settings: keys.final_settings,
            report,
        },
    ))
}

/// The IAM resource types that give and take no permissions in a test.
const SKIPPED_IAM_TYPES: &str = "AccessKey InstanceProfile OIDCProvider SAMLProvider ServerCertificate ServiceLinkedRole VirtualMFADevice";

/// The skipped types that may hold policies: service control policies, and nested stacks that are not local files.
const UNCHECKED_TYPES: &str = "AWS::Organizations::Policy AWS::CloudFormation::Stack AWS::CloudFormation::StackSet AWS::Serverless::Application";

/// Returns whether a type that Keyrum does not load belongs to KMS or IAM, and might therefore change a decision.
fn is_unknown_type(kind: &str) -> bool {
    let is_skipped = kind
        .strip_prefix("AWS::IAM::")
        .is_some_and(|name| is_listed(SKIPPED_IAM_TYPES, name));
    let kind = kind.to_ascii_uppercase();
    !is_skipped && (kind.starts_with("AWS::KMS::") || kind.starts_with("AWS::IAM::"))
}

/// Evaluates the resources that Keyrum loads, and reports the others.
fn evaluate_resources<'a>(
    evaluator: &'a Evaluator<'a>,
    report: &mut Report,
) -> Result<Vec<Evaluated<'a>>> {
    let mut evaluated = Vec::new();
    for scope in evaluator.scopes() {
        // The user may set any declared parameter, even if only skipped resources use it.
        for (name, _) in scope.stack.template.entries_of("Parameters")? {
            scope.supplied(name);
        }
        for resource in scope
            .stack
            .resources
            .values()
            .filter(|resource| resource.child.is_none())
        {
            let kind = &resource.kind;
            match TYPES.iter().find(|(known, _)| known == kind) {
                None if is_unknown_type(kind) => {
                    return Err(resource
                        .node
                        .at
                        .problem(format!("{kind} is not a resource type that Keyrum knows")));
                }
                None if is_listed(UNCHECKED_TYPES, kind) => report.skip(
                    resource,
                    &format!("{kind}; WARNING: it could deny what Keyrum allows"),
                ),
                None => report.skip(resource, kind),
                Some(_) if !scope.is_deployed(&resource.node)? => {
                    report.skip(resource, "the condition is false")
                }
                Some(_) if resource.is_function_role => {
                    evaluated.extend(sam::function_role(scope, resource, report)?)
                }
                Some((_, properties)) => {
                    evaluated.push(Evaluated::new(scope, resource, properties)?)
                }
            }
        }
    }
    Ok(evaluated)
}

/// As a dry run, creates the identities in an empty state.
fn check_identities(region: &Region, identities: &[(Position, Identity)]) -> Result<()> {
    let mut state = State::new(region.clone());
    let mut apply = |command| apply_command(&mut state, None, UnixMillis(0), &command);
    let level = FEATURE_LEVEL_SUPPORTED;
    apply(Command::RaiseFeatureLevel(command::RaiseFeatureLevel {
        level,
    }))
    .expect("a new Region accepts the latest feature level");
    for (at, identity) in identities {
        let change = command::ChangeIdentities {
            based_on: Vec::new(),
            delete: None,
            put: Some(identity.clone()),
        };
        apply(Command::ChangeIdentities(change))
            .map_err(|refusal| at.problem(refusal.to_string()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
