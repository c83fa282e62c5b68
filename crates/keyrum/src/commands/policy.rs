//! `keyrum policy explain`: shows whether a principal may call an operation, and which statements or grants decide
//! that.

use std::collections::BTreeMap;
use std::process::ExitCode;

use keyrum_control::discovery::RunningCluster;
use keyrum_node::project::ProjectSettings;
use keyrum_provision::contents::SeedOptions;
use keyrum_runtime::Tasks;
use keyrum_server::explain::{Explanation, OneOrMore, Question};
use keyrum_terminal::output;
use keyrum_terminal::output::color::{Text, Tone};
use keyrum_types::{Arn, Region};
use serde_json::json;

use crate::cli::Explain;
use crate::serve::dev::with_private_cluster;
use crate::{Failure, project, selection};

/// Prints the explanation. With `--check`, fails unless the request is allowed.
pub(crate) async fn explain(args: Explain, tasks: Tasks) -> Result<ExitCode, Failure> {
    let must_be_allowed = args.check;
    let has_flags = args.settings != ProjectSettings::default();
    let project = project::to_examine(&args.choice, args.settings.clone(), has_flags, &args.cluster).await?;

    let explanation = if let Some(project) = &project {
        let ProjectSettings { deployment, switches } = project.settings.clone();
        let seed_options = SeedOptions { load_organization: switches.load_organization, ..SeedOptions::default() };
        with_private_cluster(deployment, seed_options, tasks, async |cluster, _| {
            ask(&RunningCluster::find(&cluster.directory).await?, args).await
        })
        .await??
    } else {
        ask(&selection::running_cluster(&args.cluster).await?, args).await?
    };

    output::report(&describe(&explanation), &project.unwrap_or_default().add_path_to(json!(explanation)))?;
    Ok(if must_be_allowed && explanation.allowed != Some(true) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

async fn ask(running: &RunningCluster, args: Explain) -> Result<Explanation, Failure> {
    let region = select_region(&args, running)?;
    let mut conditions: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (key, value) in args.condition {
        conditions.entry(key).or_default().push(value);
    }
    let conditions = conditions.into_iter().map(|(key, values)| (key, OneOrMore::More(values)));
    let query = Question {
        principal: args.principal,
        operation: args.operation,
        key: args.key,
        via_service: args.via_service,
        source_arn: args.source_arn,
        encryption_context: args.encryption_context.into_iter().collect(),
        conditions: conditions.collect(),
        request: args.request.unwrap_or_default(),
        as_new_primary: false,
    };
    Ok(keyrum_control::explain::explain(running, &region, query).await?)
}

/// Returns the Region to check in: `--region`, or else the key ARN's Region, `AWS_REGION`, `AWS_DEFAULT_REGION`, or the
/// cluster's only Region.
fn select_region(args: &Explain, running: &RunningCluster) -> Result<Region, String> {
    let key_region = args.key.as_deref().and_then(Arn::parse);
    let key_region = key_region.and_then(|arn| arn.region.parse().ok());
    let specified = args.region.clone().or(key_region);
    let from_environment = || {
        let names = ["AWS_REGION", "AWS_DEFAULT_REGION"].into_iter();
        let mut specified = names.filter_map(|name| std::env::var(name).ok()?.parse().ok());
        specified.find(|region| running.regions.contains_key(region))
    };
    let only_region = || match running.regions.len() {
        1 => running.regions.keys().next().cloned(),
        _ => None,
    };
    specified
        .or_else(from_environment)
        .or_else(only_region)
        .ok_or_else(|| format!("choose a Region with --region; the cluster has {}", running.region_names()))
}

/// Formats an explanation as text.
fn describe(explanation: &Explanation) -> Text {
    let verdict = match explanation.allowed {
        Some(true) => Tone::Good.paint("ALLOWED"),
        Some(false) => Tone::Bad.paint("DENIED"),
        None => Tone::Warning.paint("NOT DECIDED"),
    };
    let mut out = format!(": {} in {} by {}\n", explanation.operation, explanation.region, explanation.principal);
    match (explanation.allowed, &explanation.message) {
        (Some(true), Some(message)) => {
            out += &format!("  The request is authorized, but would fail for another reason: {message}\n");
        }
        (None, Some(message)) => {
            out += &format!("  The request would be rejected before authorization: {message}\n");
        }
        (Some(false), Some(message)) => out += &format!("  {message}\n"),
        (_, None) => {}
    }

    for decision in &explanation.decisions {
        let action = &decision.action;
        let resource = &decision.resource;
        let result = decision.reason.as_deref().unwrap_or("allowed");
        out += &format!("\n{action} on {resource}: {result}\n");
        if let Some(grant) = &decision.grant {
            let name = grant.name.as_ref().unwrap_or(&grant.id);
            out += &format!("  a grant allows it: {name}\n");
        }
        for statement in &decision.statements {
            let sid = statement.sid.as_str().map_or_else(String::new, |sid| format!(" {sid:?}"));
            let location = format!("statement {} of the {}{sid}", statement.number, statement.policy);
            let (does, would_do) = match statement.effect.as_str() {
                "Deny" => ("denies", "deny"),
                _ => ("allows", "allow"),
            };
            out += &match &statement.why_not {
                None => format!("  {location} {does} it\n"),
                Some(why_not) => format!("  {location} would {would_do} it, but {why_not}\n"),
            };
        }
    }

    let advice = &explanation.advice;
    if !advice.is_empty() {
        out += "\nHow to allow this request:\n";
        for line in advice {
            out += &format!("  {line}\n");
        }
    }
    if !explanation.not_evaluated.is_empty() {
        out += "\nNot evaluated:\n";
        for line in &explanation.not_evaluated {
            out += &format!("  {line}\n");
        }
    }
    verdict + out
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches output that omits the deciding statement, or that shows a denied request as allowed.
    #[test]
    fn explanations_are_readable() {
        let explanation = json!({
            "allowed": false,
            "operation": "Encrypt",
            "principal": "arn:aws:iam::111122223333:user/ada",
            "region": "us-east-1",
            "message": "no",
            "decisions": [{
                "action": "kms:Encrypt",
                "resource": "arn:k",
                "reason": "no resource-based policy allows it",
                "statements": [{
                    "policy": "key policy", "number": 2, "sid": "Use", "effect": "Allow", "why_not": "it is Monday",
                }],
            }],
            "advice": ["It takes a grant."],
        });
        let explanation: Explanation = serde_json::from_value(explanation).unwrap();
        assert_eq!(
            describe(&explanation).to_string(),
            "DENIED: Encrypt in us-east-1 by arn:aws:iam::111122223333:user/ada\n  \
             no\n\n\
             kms:Encrypt on arn:k: no resource-based policy allows it\n  \
             statement 2 of the key policy \"Use\" would allow it, but it is Monday\n\n\
             How to allow this request:\n  \
             It takes a grant.\n"
        );
    }
}
