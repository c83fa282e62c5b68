//! Installs a [`Description`] in a running cluster: creates what is missing, and reports or resolves the differences
//! between the seed files and what already exists. Every format of seed file goes through here.
//!
//! A *stack* is one loaded template, state or export. Unlike in the glossary, an *identity* is only a role, user or
//! managed policy. At every *start* (launch of Keyrum) and every reset of the cluster, [`run`] takes these steps:
//!
//! 1. `inventory` stores in every Region which resources belong to which stack. From that, a later start can tell what
//!    was removed from the files.
//! 2. `creation` creates the missing keys and replicas. Those of a stack are locked, and count as *unfinished*.
//! 3. `plan` compares everything with the description, and `execution` applies the resulting changes. An unfinished key
//!    gets its settings there, so the next start completes it if this one is interrupted.
//! 4. If that has updated anything, steps 2 and 3 run once more. A key that is enabled again may lack replicas, and a
//!    policy may name a role that was created again after it.
//! 5. `organization` installs that of the Terraform states, if it is loaded.
//!
//! An *update* changes what exists. A restart must not restore a revoked permission, so by default it updates only the
//! properties that `edits` finds changed in the files, and prints a *notice* of the other differences. With
//! `--update-stacks`, it updates all. One comparison yields both a difference and the change that resolves it, so the
//! notice and the update cannot disagree.

use std::collections::BTreeMap;
use std::path::Path;

use keyrum_service::baseline::UpdateScope;
use keyrum_state::Organization;

use self::creation::Creation;
pub(crate) use self::creation::group_by_region;
use self::difference::Notice;
use self::identity_update::ChangedIds;
use self::inventory::Inventory;
pub(crate) use self::lockout::check_removals;
use self::plan::Plan;
use self::rebinding::Replacements;
pub(crate) use self::regions::RegionServices;
use self::regions::Regions;
use crate::catalog::LoadedStack;
use crate::description::Description;
use crate::error::SeedFileError;
use crate::position::Position;
use crate::stack_names::StackFiles;

mod absent_stacks;
mod canonical_name;
mod creation;
mod difference;
mod edits;
mod execution;
mod guessed_names;
mod identity_update;
mod inventory;
mod key_update;
mod leftovers;
mod lockout;
mod organization;
mod ownership;
mod plan;
mod policy_arns;
mod provenance;
mod rebinding;
mod regions;
mod stored_notes;
mod suspension;
mod unknown_settings;
mod unrecorded;

/// How to install.
#[derive(Clone, Copy)]
pub(crate) struct Options {
    /// Whether to wait even for the replicas that need no further settings.
    pub(crate) wait: bool,
    /// Which differences of the existing resources to resolve.
    pub(crate) scope: UpdateScope,
    /// Whether the identity file has an organization, in which case the summary of that file covers it.
    pub(crate) has_declared_organization: bool,
}

/// The result of an installation.
pub(crate) struct Installed {
    /// The text for the user.
    pub(crate) summary: String,
    /// The catalog's stacks, with the ARNs and IDs that the resources really have.
    pub(crate) stacks: Vec<LoadedStack>,
    /// Whether resources or the organization still differ from the files.
    pub(crate) leaves_differences: bool,
}

/// Installs a description through one node of each Region. `names` stands for all files in messages.
pub(crate) async fn run(
    description: &Description,
    files: &StackFiles,
    names: &Path,
    nodes: &RegionServices<'_>,
    options: Options,
) -> Result<Installed, SeedFileError> {
    let all_files = Position::of_file(names);
    let failed = |cause: String| SeedFileError::failed(&all_files, cause);
    let has_stacks = !description.catalog.stacks.is_empty();
    let mut notice = Notice::default();

    let mut regions = Regions::read(nodes).await.map_err(failed)?;
    let mut baseline = edits::read(description, &regions, options.scope);
    let mut inventory = Inventory::default();
    if has_stacks {
        inventory = Inventory::begin(description, files, &regions, &baseline, &mut notice)
            .await
            .map_err(|problem| SeedFileError::Stacks { problem })?;
    } else {
        Inventory::renew_notes(&description.catalog, &regions).await.map_err(failed)?;
    }

    // A stack's replica gets its policy only once it exists.
    let creation = Creation { keys: &description.keys, all_files: &all_files, nodes, wait: options.wait || has_stacks };
    let mut keys_created = 0;
    let mut identities_created = 0;
    let mut replacements = Replacements::new();
    for is_first_pass in [true, false] {
        // A conflict creates nothing, and a plan changes nothing, so neither leaves the files partly loaded.
        let created = creation.run().await;
        if is_first_pass && matches!(created, Err(SeedFileError::Conflict { .. })) {
            inventory.withdraw(&regions).await;
        }
        keys_created += created?;
        regions.refresh().await.map_err(failed)?;

        let plan =
            Plan::new(description, &regions, &mut inventory.entries, &mut baseline, &mut replacements, &mut notice);
        if is_first_pass && plan.is_err() && !inventory.adds_keys {
            inventory.withdraw(&regions).await;
        }
        let plan = plan?;
        identities_created += plan.identities_created;
        baseline.begin(regions.home.log(), &plan.changed).await.map_err(|error| failed(error.to_string()))?;
        execution::execute(plan, &regions, &all_files).await?;

        regions.refresh().await.map_err(failed)?;
        inventory.follow_new_arns(&regions);
        if notice.resolved.is_empty() {
            break;
        }
    }

    let mut summary = creation.summary(&regions.states, keys_created);
    if let Some(wanted) = &description.organization {
        let stored = regions.home_state().organization();
        let (wanted, gaps) = unknown_settings::fill_in_organization(wanted, stored, &description.catalog);
        inventory.notes.of_organization = gaps;
        let installed = organization::install(&wanted, &description.catalog, regions.home, options.scope).await;
        summary += &installed.map_err(|error| failed(error.to_string()))?;
        regions.refresh().await.map_err(failed)?;
        inventory.notes.has_earlier_organization = regions.home_state().organization() != Some(&wanted);
    } else if !options.has_declared_organization
        && let Some(Organization { id, .. }) = regions.home_state().organization()
    {
        inventory.notes.has_earlier_organization = true;
        summary += &format!(
            "keyrum: the organization {id} applies, although the seed files did not load it; to remove it, run `keyrum \
             identity delete {id}`\n"
        );
    }
    let organization_differs = description.organization.is_some() && inventory.notes.has_earlier_organization;
    if has_stacks {
        let name_warnings =
            inventory.finish(description, files, &regions, &baseline, &mut notice).await.map_err(failed)?;
        let existing = description.identities.len().saturating_sub(identities_created);
        summary += &format!(
            "keyrum: roles, users and managed policies: {identities_created} created, {existing} already existed\n{}{name_warnings}",
            description.summary
        );
    }
    baseline.finish(regions.home.log()).await.map_err(|error| failed(error.to_string()))?;
    summary += &notice.render(options.scope, description.catalog.noun());
    let leaves_differences = organization_differs || !notice.left.is_empty();
    Ok(Installed { summary, stacks: installed_stacks(description, &regions), leaves_differences })
}

/// Returns the catalog's stacks, with the ARNs and unique IDs that the files assume replaced by the real ones.
fn installed_stacks(description: &Description, regions: &Regions<'_>) -> Vec<LoadedStack> {
    let mut stacks = description.catalog.stacks.clone();
    let ids = ChangedIds::find(regions.home_state(), &description.identities);

    // Correct the resources. An existing identity may have another path, and so another ARN, than its file says.
    let mut actual_arns = BTreeMap::new();
    for resource in stacks.iter_mut().flat_map(|stack| stack.resources.values_mut()) {
        let actual = regions.actual_arn(&resource.arn);
        let in_file = std::mem::replace(&mut resource.arn, actual.clone());
        actual_arns.insert(in_file, actual);
    }

    // Correct the outputs. One output may be a comma-separated list of ARNs.
    for output in stacks.iter_mut().flat_map(|stack| stack.outputs.values_mut()) {
        let items = output.split(',').map(|item| actual_arns.get(item).map_or(item, String::as_str));
        *output = ids.apply(&Vec::from_iter(items).join(","));
    }
    stacks
}
