//! Lists what can decide a real request, but is not part of the verdict on a what-if question.

use keyrum_service::Service;
use keyrum_state::Caller;
use keyrum_types::{PrincipalName, Region};

use super::{DEFAULT_SESSION_NAME, Explanation, Question, new_primary};
use crate::client_context::is_vpc_key;

/// Returns one sentence or two for each thing that an explanation does not cover.
pub(super) async fn list(
    service: &Service,
    question: &Question,
    caller: &Caller,
    explanation: &Explanation,
) -> Vec<String> {
    let mut notes = Vec::from_iter(new_primary::region_of(explanation).as_ref().map(new_primary::note));

    let member = |name: &str| explanation.request.as_ref()?[name].as_str()?.parse::<Region>().ok();
    for name in ["ReplicaRegion", "PrimaryRegion"] {
        let is_given = question.request.contains_key(name) || sets_condition(question, &format!("kms:{name}"));
        if !is_given && let Some(region) = member(name) {
            notes.push(format!(
                "A {name} other than {region}, which was assumed. Set this request parameter to check another."
            ));
        }
    }
    if let Some(region) = member("ReplicaRegion").filter(|region| region != service.region())
        && !service.replication().look_up_remote_regions().await.contains(&region)
    {
        notes.push(format!(
            "Whether {region} is available. It is not running, so the request fails unless it starts on first use."
        ));
    }

    notes.extend(unknown_caller_details(question, caller, explanation));
    if service.faults().is_lagging() || service.group().delayed_state().is_some() {
        notes.push(format!(
            "The lag or propagation delay in {}. This verdict uses the latest policies and grants, but a real request \
             may see earlier ones.",
            explanation.region
        ));
    }
    notes
}

fn sets_condition(question: &Question, key: &str) -> bool {
    question.conditions.keys().any(|name| name.eq_ignore_ascii_case(key))
}

/// Names the details of a connection or session that a relevant statement tests, and that the question omits.
fn unknown_caller_details(question: &Question, caller: &Caller, explanation: &Explanation) -> Vec<String> {
    let statements = explanation.decisions.iter().flat_map(|decision| &decision.statements);
    let conditions =
        String::from_iter(statements.map(|item| item.statement["Condition"].to_string().to_ascii_lowercase()));
    let is_tested = |key: &str| conditions.contains(&key.to_ascii_lowercase());
    // The connection of an AWS service has a fixed address, and uses TLS.
    let connection_keys = match caller.details.source_ip {
        Some(_) => &["aws:UserAgent"][..],
        // A request through a VPC endpoint has no `aws:SourceIp`.
        None if question.conditions.keys().any(|key| is_vpc_key(key)) => &["aws:UserAgent", "aws:SecureTransport"],
        None => &["aws:UserAgent", "aws:SourceIp", "aws:SecureTransport"],
    };
    let unknown = connection_keys.iter().filter(|key| is_tested(key) && !sets_condition(question, key));
    let mut notes = Vec::from_iter(unknown.map(|key| {
        format!(
            "The real value of {key}, which a statement tests. It depends on the client, so set this condition key."
        )
    }));
    let has_default_session =
        matches!(caller.arn.parse(), Ok(PrincipalName::Session(_, name)) if name == DEFAULT_SESSION_NAME);
    if has_default_session && is_tested("aws:userid") {
        notes.push("The session's name in aws:userid, which a statement tests. Give the principal as assumed-role/ROLE/SESSION.".to_owned());
    }
    if is_tested("sts:RoleSessionName") && !question.request.contains_key("RoleSessionName") {
        notes.push(
            "The new session's name, which a statement tests. Set the request parameter RoleSessionName.".to_owned(),
        );
    }
    notes
}
