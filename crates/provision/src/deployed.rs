//! Reads the files that describe what is *deployed* in AWS: the states and plans of Terraform and OpenTofu, and the
//! exports of accounts. Their keys and identities keep their real IDs and accounts.
//!
//! `sources` passes each file to [`Document::parse`], which keeps only its KMS and IAM resources. [`translate`] then
//! takes all documents through these steps:
//!
//! | Step | Modules | Result |
//! |---|---|---|
//! | Collect | `terraform`, `export` | The `resources`: the keys, principals and policies of all files |
//! | Compare | `drift`, `undefined_keys` | Notes on where the files disagree, and on the keys that they lack |
//! | Build | `keys`, `identities` | The seeds and identities, with policies that `repair` has made readable |
//!
//! Two rules hold throughout. What exists in AWS loads, even if the API would reject it today. What a file does not know
//! is never guessed: `report` records a [`Skip`](crate::skip::Skip), which is a *gap* unless it cannot affect a key.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use keyrum_node::deployment::SeedSource;
use serde::Deserializer as _;
use serde::de::{self, IgnoredAny, MapAccess, Visitor};

use self::export::Export;
use self::resources::DeployedResources;
use self::terraform::{Reading, Stage, State};
use crate::catalog::StackFormat;
use crate::defaults::SeedDefaults;
use crate::description::Description;
use crate::error::SeedFileError;
use crate::position::Position;
use crate::stack_names::{Claim, StackFiles};
use crate::target::Target;

mod drift;
mod export;
mod identities;
mod keys;
pub(crate) mod repair;
mod report;
mod resources;
mod terraform;
mod undefined_keys;

/// The top-level members that only one format has.
const MARKERS: [(&str, Format); 10] = [
    ("keyrum_reduced", Format::Reduced),
    ("terraform_version", Format::Terraform),
    ("format_version", Format::Terraform),
    ("lineage", Format::Terraform),
    ("encrypted_data", Format::Terraform),
    ("applyable", Format::Terraform),
    ("KeyrumExport", Format::Export),
    ("RoleDetailList", Format::IamDetails),
    ("UserDetailList", Format::IamDetails),
    ("@level", Format::TerraformLog),
];

/// A kind of file that describes a deployment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Terraform,
    /// What [`reduce`] has left of a state or plan.
    Reduced,
    Export,
    /// The output of `aws iam get-account-authorization-details`.
    IamDetails,
    /// The output of `terraform plan -json`, which is a log.
    TerraformLog,
    /// Terraform's JSON after other text.
    WrappedTerraform,
}

/// Returns the format of a text, unless it is a template or a list of keys. A truncated file is recognized too, so that
/// no other parser can quote its secrets in an error.
pub(crate) fn recognize(text: &str) -> Option<Format> {
    let mut format = None;
    // The visitor stops with an error at the first marker.
    let _ = serde_json::Deserializer::from_str(text).deserialize_map(MarkerSearch(&mut format));

    let is_wrapped = || text.contains("{\"format_version\":") || text.contains("\n  \"terraform_version\": ");
    // A template may have such a text in one of its values.
    format.or_else(|| (is_wrapped() && !text.contains("AWS::")).then_some(Format::WrappedTerraform))
}

/// Searches the members of a JSON object for one of the [`MARKERS`].
struct MarkerSearch<'a>(&'a mut Option<Format>);

impl<'de> Visitor<'de> for MarkerSearch<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        while let Some(name) = members.next_key::<String>()? {
            if let Some((_, format)) = MARKERS.iter().find(|(marker, _)| *marker == name) {
                *self.0 = Some(*format);
                return Err(de::Error::custom("found"));
            }
            members.next_value::<IgnoredAny>()?;
        }
        Ok(())
    }
}

/// The KMS and IAM resources of one file.
pub(crate) struct Document<'a> {
    source: &'a SeedSource,
    contents: Contents,
}

enum Contents {
    Terraform(Box<State>),
    Export(Box<Export>),
}

impl Contents {
    fn parse(text: &str, format: Format) -> Result<Self, String> {
        match format {
            Format::Terraform => State::parse(text).map(|state| Self::Terraform(Box::new(state))),
            Format::Reduced => State::parse_reduced(text).map(|state| Self::Terraform(Box::new(state))),
            Format::Export => Export::parse(text).map(|export| Self::Export(Box::new(export))),
            Format::IamDetails => Export::parse_iam_details(text).map(|export| Self::Export(Box::new(export))),
            Format::TerraformLog => {
                Err("the file is the log of `terraform plan -json`; save the plan with `-out=PLAN`, and load the \
                     output of `terraform show -json PLAN`"
                    .to_owned())
            }
            Format::WrappedTerraform => {
                Err("the file has other text before Terraform's JSON, such as the lines that a wrapper script prints; \
                     keep only the JSON"
                    .to_owned())
            }
        }
    }
}

/// Returns a file with only what Keyrum reads of a state or plan.
pub(crate) fn reduce(text: &str) -> Result<String, String> {
    match recognize(text).map(|format| Contents::parse(text, format)).transpose()? {
        Some(Contents::Terraform(state)) => state.reduce(text),
        _ => {
            Err("it is not a state or plan of Terraform; pass a state, or the output of `terraform show -json`"
                .to_owned())
        }
    }
}

impl<'a> Document<'a> {
    /// Parses a file that [`recognize`] has found to have `format`.
    pub(crate) fn parse(source: &'a SeedSource, text: &str, format: Format) -> Result<Self, SeedFileError> {
        let contents = Contents::parse(text, format)
            .map_err(|problem| SeedFileError::invalid(&Position::of_file(&source.path), problem))?;
        Ok(Self { source, contents })
    }

    /// Returns the document's rank among those that define one resource. A plan comes first, as the latest word.
    fn rank(&self) -> u8 {
        match &self.contents {
            Contents::Terraform(state) if state.is_plan => 0,
            Contents::Terraform(_) => 1,
            Contents::Export(_) => 2,
        }
    }
}

/// Translates all documents together, so that they can refer to each other in any order. `templates` has what the other
/// files define, and `files` remembers across starts which file each stack came from.
pub(crate) fn translate(
    mut documents: Vec<Document<'_>>,
    templates: &mut Description,
    defaults: &SeedDefaults<'_>,
    files: &mut StackFiles,
) -> Result<Description, SeedFileError> {
    documents.sort_by_key(|document| (document.rank(), document.source.path.clone()));
    apply_plans(&mut documents);
    let mut states = Vec::new();
    let mut exports = Vec::new();
    for Document { source, contents } in &documents {
        match contents {
            Contents::Terraform(state) => states.push((*source, &**state)),
            Contents::Export(export) => exports.push((*source, &**export)),
        }
    }

    // Each state is a stack, which is named as a template's is.
    let mut claims = Vec::from_iter(states.iter().map(|(source, _)| claim(source, defaults)));
    files.assign(&mut claims);
    let mut roots = BTreeSet::from_iter(templates.catalog.stacks.iter().map(|stack| stack.root_stack.clone()));
    let mut deployed =
        DeployedResources { template_holders: templates.template_holders.clone(), ..DeployedResources::default() };
    let mut readings = Vec::new();
    for (Claim { file, target, .. }, (source, state)) in claims.into_iter().zip(states) {
        if !roots.insert((target.name.clone(), target.region.clone(), target.account)) {
            let problem = format!(
                "another file also has the stack name {}; give each its own, as in --seed-file STACK=FILE",
                target.name
            );
            return Err(SeedFileError::invalid(&Position::of_file(file), problem));
        }
        let stack = deployed.report.add_stack(&target, file, StackFormat::Terraform);
        readings.push(Reading::new(state, stack, target, source.region.clone()));
    }

    // A resource without an ARN may take its account from any file.
    deployed.accounts.extend(readings.iter().flat_map(Reading::accounts).copied());
    deployed.accounts.extend(exports.iter().map(|(_, export)| export.account));

    let (mut plans, applied): (Vec<_>, Vec<_>) = readings.into_iter().partition(Reading::is_plan);
    let resolved = Vec::from_iter(plans.iter().map(|plan| plan.resolve_links(&deployed, defaults)));
    plans.iter_mut().zip(&resolved).for_each(|(plan, resolved)| plan.use_resolved(resolved));

    // Only a second reading, without the states, shows where they contradict an export.
    let exported = (!applied.is_empty() && !exports.is_empty()).then(|| deployed.without_resources());
    collect(&plans, &applied, &exports, &mut deployed);
    if let Some(mut exported) = exported {
        collect(&plans, &[], &exports, &mut exported);
        drift::add_gaps(&mut deployed, &exported);
    }
    undefined_keys::add_notes(&mut deployed);
    applied.iter().for_each(|state| state.note_listed_policies(&mut deployed));

    let organization =
        terraform::organization::load(plans.iter().chain(&applied), defaults.organization, &mut deployed.report)?;
    let mut description = Description { organization, ..Description::default() };
    keys::build(&mut deployed, &mut description);
    description.identities = identities::build(&mut deployed, templates);
    (description.catalog, description.summary) = deployed.report.finish();
    Ok(description)
}

/// Adds the resources of plans, states and exports to `deployed`.
fn collect<'a>(
    plans: &[Reading<'a>],
    states: &[Reading<'a>],
    exports: &[(&SeedSource, &Export)],
    deployed: &mut DeployedResources,
) {
    // A resource such as an alias refers to a key or role of any file, so all of those come first.
    plans.iter().chain(states).for_each(|reading| reading.define(deployed));
    let accounts = Vec::from_iter(exports.iter().map(|(source, export)| export.collect(source, exports, deployed)));

    // A file that has been superseded would add what is gone, such as a grant.
    for readings in [plans, states] {
        for (index, reading) in readings.iter().enumerate() {
            readings[..index].iter().for_each(|earlier| reading.compare_with(earlier, deployed));
        }
    }
    for (index, (_, export)) in exports.iter().enumerate() {
        if let Some(earlier) = exports[..index].iter().position(|(_, earlier)| export.contradicts(earlier)) {
            deployed.report.rival_file(&accounts[index], &accounts[earlier]);
        }
    }

    // First what exists, and then what the plans change. The last policy with a name counts, and the first alias.
    states.iter().chain(plans).for_each(|reading| reading.attach(Stage::Existing, deployed));
    plans.iter().for_each(|plan| plan.retract(deployed));
    plans.iter().for_each(|plan| plan.attach(Stage::Changed, deployed));
    for removal in std::mem::take(&mut deployed.removals) {
        if !deployed.givers.contains_key(&(removal.holder.clone(), removal.held.clone())) {
            deployed.report_removal(&removal);
        }
    }

    plans.iter().chain(states).for_each(|reading| reading.finish(deployed));
    std::mem::take(&mut deployed.removals).iter().for_each(|removal| deployed.report_removal(removal));
}

/// Lets each plan replace the state from which it was made, if that is loaded too. The documents are sorted by rank.
fn apply_plans(documents: &mut [Document<'_>]) {
    let mut plans: Vec<&State> = Vec::new();
    for document in documents {
        let Contents::Terraform(state) = &mut document.contents else {
            continue;
        };
        if state.is_plan {
            plans.push(state);
        } else {
            for plan in &plans {
                state.yield_to(plan);
            }
        }
    }
}

/// Returns the name of a state's stack without `STACK=`: the file's name without its last extension.
pub(crate) fn default_stack_name(file: &Path) -> String {
    file.file_stem().unwrap_or_default().to_string_lossy().replace(|c: char| !c.is_ascii_alphanumeric(), "-")
}

/// Returns a state's claim to a stack name.
fn claim<'a>(source: &'a SeedSource, defaults: &SeedDefaults<'_>) -> Claim<'a> {
    let target = Target {
        name: source.stack.clone().unwrap_or_else(|| default_stack_name(&source.path)),
        account: defaults.account,
        region: source.region.as_ref().unwrap_or(defaults.region).clone(),
        tags: [].into(),
    };
    Claim { file: &source.path, target, is_named: source.stack.is_some() }
}

#[cfg(test)]
mod tests;
