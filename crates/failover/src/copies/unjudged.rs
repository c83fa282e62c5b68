//! Words what the check cannot decide about a consumer that is no end of a judged copy.

use keyrum_types::Region;
use keyrum_types::text::shell_quote;

use super::graph::Bystander;
use crate::findings::{Diagnosis, Fix};
use crate::kind::Kind;
use crate::report::Cause;

/// Describes a consumer that names only the keys of other Regions.
pub(crate) fn foreign_key(bystander: &Bystander) -> Diagnosis {
    let name = &bystander.name;
    let own = bystander.region.as_ref().map_or("another Region", Region::as_str);
    let problem = format!("{name} is in {own}, but names only another Region's key");
    let reason = "It may be a copy of data that the check cannot judge, or a mistake.".to_owned();
    gap(Kind::CopyKeyInOtherRegion, problem, reason, "Give it a key of its own Region", name)
}

/// Describes what the check cannot decide about the consumer with a name. `fix` is a sentence without its period.
pub(crate) fn gap(kind: Kind, problem: String, reason: String, fix: &str, name: &str) -> Diagnosis {
    let fix = Fix::Text(format!("{fix}. Or confirm that this is sound, and use --accept-gap {}.", shell_quote(name)));
    Diagnosis { cause: Cause::UnverifiedCopy, kind, region: None, place: None, problem: Some(problem), reason, fix }
}
