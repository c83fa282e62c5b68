//! Warns about a replica secret under `aws/secretsmanager` whose original is under a customer's key.
//!
//! Such a copy works for the readers of its own account, so the warning affects no status. But it is what AWS chooses
//! if a replica names no key, and it silently widens who can read the secret.

use keyrum_types::Region;

use super::key_names::EndKey;
use super::problem::give_own_key;
use super::scene::Scene;
use crate::consumer::Row;
use crate::findings::{Diagnosis, Fix, without_key};
use crate::kind::Kind;
use crate::report::{Cause, Finding, Status};

/// Returns the warnings about the secrets of the lost Region.
pub(crate) fn warnings(scene: &Scene<'_>) -> Vec<Finding> {
    let (graph, selection) = (scene.graph, scene.selection);
    let mut warnings = Vec::new();
    for copy in graph.copies.iter().filter(|copy| copy.row == Row::Secret) {
        let (from, to) = (&graph.ends[copy.from], &graph.ends[copy.to]);
        let is_selected = match &from.key {
            EndKey::Loaded(at) => selection.includes_reference(at.key),
            EndKey::Undefined(_) => selection.includes_all_keys(),
            EndKey::None | EndKey::Managed | EndKey::Unknown(_) => false,
        };
        let is_lost = from.region.as_ref() == Some(scene.lost.region());
        if let Some(region) = to.region.as_ref().filter(|region| scene.to.is_none_or(|only| only == *region))
            && is_selected
            && is_lost
            && to.key == EndKey::Managed
        {
            warnings.extend(without_key(under_default_key(&copy.name, region), None).into_iter().map(|finding| {
                Finding {
                    status: Status::Unchecked,
                    keys: from.key.loaded().map(|key| key.arn()).into_iter().collect(),
                    resource: Some(copy.name.clone()),
                    source: copy.source.clone(),
                    ..finding
                }
            }));
        }
    }
    warnings
}

/// Describes the replica of the secret with a name.
pub(crate) fn under_default_key(name: &str, region: &Region) -> Diagnosis {
    Diagnosis {
        cause: Cause::NoReplica,
        kind: Kind::CopyUnderDefaultKey,
        region: Some(region.clone()),
        place: None,
        problem: Some(format!("the copy of {name} in {region} is under aws/secretsmanager")),
        reason: "Your key's policy does not apply there, and no other account can read it.".to_owned(),
        fix: Fix::Text(give_own_key(region)),
    }
}
