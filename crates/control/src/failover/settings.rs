//! Combines the request of a failover check with the table `[failover]` of a project file.
//!
//! A request adds its acceptances to the table's, and replaces each other setting that it gives. The command applies its
//! own project file. Otherwise the cluster applies the one with which it was started, so the test packages and the console
//! need no setting. That file is read for each check, so an edit needs no restart.

use std::collections::BTreeMap;

use keyrum_failover::{Flag, Report, Request};
use keyrum_node::project::{FailoverSettings, ProjectFile};
use keyrum_runtime::World;
use serde_json::{Map, Value, json};

use crate::ControlError;
use crate::discovery::RunningCluster;

/// Runs `check` with the project's settings added to the request, and lists the project file among the report's inputs.
pub async fn check_with_project<F: Future<Output = Result<Report, ControlError>>>(
    mut request: Request,
    project: Option<&ProjectFile>,
    check: impl FnOnce(Request) -> F,
) -> Result<Report, ControlError> {
    let Some(ProjectFile { failover, digests, .. }) = project else {
        return check(request).await;
    };
    let applied = failover.as_ref().map_or_default(|settings| apply(settings, &mut request));

    // A message names only the flag, which the user may not have given.
    let file = digests.keys().next().map_or("the project file", String::as_str);
    let explain = |message| format!("{message} ([failover] in {file} sets {})", applied.join(", "));
    let mut report = check(request).await.map_err(|error| match error {
        ControlError::Invalid(message) if !applied.is_empty() => ControlError::Invalid(explain(message)),
        ControlError::NotFound(message) if !applied.is_empty() => ControlError::NotFound(explain(message)),
        error => error,
    })?;

    if let Some(provenance) = &mut report.provenance {
        provenance.inputs.extend(digests.clone());
    }
    Ok(report)
}

/// Returns the project file with which a cluster was started. Without it, as after its removal, nothing is accepted.
pub(super) async fn read_project(running: &RunningCluster) -> Result<Option<ProjectFile>, ControlError> {
    let file = running.project.clone();
    let read = move || file.filter(|file| file.is_file()).map(|file| ProjectFile::read_failover(&file)).transpose();
    World::real().blocking.run(read).await.map_err(ControlError::Invalid)
}

/// Adds the settings to a request. Returns the keys of those that it has taken, other than acceptances.
fn apply(settings: &FailoverSettings, request: &mut Request) -> Vec<&'static str> {
    request.no_project = true;
    for (flag, selectors, reasons) in [
        (Flag::Key, &mut request.accept_keys, &settings.accept_keys),
        (Flag::Alias, &mut request.accept_aliases, &settings.accept_aliases),
        (Flag::Principal, &mut request.accept_principals, &settings.accept_principals),
        (Flag::Gap, &mut request.accept_gaps, &settings.accept_gaps),
    ] {
        selectors.retain(|selector| !reasons.contains_key(selector));
        selectors.extend(reasons.keys().cloned());
        request.reasons.entry(flag).or_default().extend(reasons.clone());
    }

    let taken = [
        ("lose", fill(&mut request.lose, settings.lose.clone())),
        ("to", fill(&mut request.to, settings.to.clone())),
        ("operations", fill(&mut request.operations, settings.operations.clone())),
        ("standby", fill(&mut request.standby, settings.standby_roles())),
    ];
    taken.into_iter().filter(|(_, is_taken)| *is_taken).map(|(key, _)| key).collect()
}

/// Gives a setting a value unless it has one. Returns whether it has changed.
fn fill<T: Default + PartialEq>(setting: &mut T, value: T) -> bool {
    let is_taken = *setting == T::default() && value != T::default();
    if is_taken {
        *setting = value;
    }
    is_taken
}

/// Returns the settings of a request that differ from their defaults. The report lists the reasons elsewhere.
pub(super) fn in_effect(request: &Request) -> Map<String, Value> {
    let defaults = json!(Request::default());
    let given = json!(Request { reasons: BTreeMap::new(), no_project: false, ..request.clone() });
    let mut settings = given.as_object().cloned().unwrap_or_default();
    settings.retain(|key, value| defaults.get(key) != Some(value));
    settings
}
