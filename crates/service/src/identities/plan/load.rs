//! Applies an identity file, or a seed file's organization, when a cluster or a node starts.
//!
//! A start first takes away what was removed from the file, then applies the other edits, and then creates what is new.
//! It tries all of that on a copy of the state first. [`Baseline`] says what counts as an edit.
//!
//! Standalone nodes each have a copy of the file, and a stale copy would look like an edit. Such a node therefore applies
//! edits only if its own copy has changed since its own last start.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use keyrum_consensus::ManagerQuery;
use keyrum_state::{
    Command, Feature, Identity, IdentityName, Organization, Refusal, Role, State, StoredPolicy, apply_command, command,
};
use keyrum_types::UnixMillis;
use serde::{Deserialize, Serialize};

use super::edits::{DISABLED, IdentityEdit, KEY_PREFIX, TRUST, declared_resource, key_resource, takes_key};
use super::sources::{
    IdentityFileLocation, SOURCE_PREFIX, is_only_applied, keys_of_unknown_source, node_baseline, started_with,
    take_over_moved_files,
};
use super::{
    ACCESS_KEYS, AccountPlan, ApplyOutcome, IdentityReport, PlannedIdentity, check_accounts, in_creation_order,
    try_plan, was_deleted,
};
use crate::baseline::{Baseline, DEFINITION, Definition, UpdateScope};
use crate::bulk_load::PROPOSAL_BATCH_SIZE;
use crate::identities::ids::is_generated_access_key_id;
use crate::identities::successors::{Rebound, rebind};
use crate::identities::{IdentityError, IdentityManager, Lockout, access_keys_of};
use crate::request::policy_errors::PolicyTexts;

/// Who starts with an identity file.
pub struct IdentityFileStart<'a> {
    /// Where the file is.
    pub file: IdentityFileLocation,
    /// The node, if it is started on its own.
    pub node: Option<&'a str>,
    /// Whether to apply the file's edits, and not only create what is new.
    pub applies_edits: bool,
    /// Whether every key must keep a manager.
    pub lockout_check: LockoutCheck,
}

/// Whether a start checks that every key keeps a principal who can manage it.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LockoutCheck {
    /// It does not, as with `--update-stacks`.
    Off,
    /// It does, together with the changes that the seed files are about to make.
    With(ManagerQuery),
}

impl Default for LockoutCheck {
    fn default() -> Self {
        Self::With(ManagerQuery::default())
    }
}

/// The changes that the edits of a file cause, in their order.
#[derive(Default)]
struct Changes<'p> {
    /// The access keys to delete, each with its owner.
    keys: Vec<(String, IdentityName)>,
    deletions: Vec<IdentityName>,
    edits: Vec<IdentityEdit<'p>>,
}

impl IdentityManager {
    /// Applies the edits of an identity file, creates the identities that are new, and reports the other differences.
    pub async fn load_identities(
        &self,
        plan: &[AccountPlan],
        organization: Option<&Organization>,
        start: &IdentityFileStart<'_>,
    ) -> Result<IdentityReport, IdentityError> {
        self.wait_until_identities_writable().await?;
        self.log.wait_for_feature(organization.map_or(Feature::Stacks, Organization::feature)).await;
        let state = self.log.latest_identities().await?;

        let all = in_creation_order(plan, organization);
        let source = start.file.source(start.node.is_some());
        let mut defined = self.definitions(&all, &source);
        let (mut of_node, is_current) = node_baseline(&state, start, &defined);
        let scope = if start.applies_edits && is_current { UpdateScope::Edits } else { UpdateScope::Nothing };
        defined.extend(keys_of_unknown_source(&state, &all, &defined));
        defined.extend([started_with(&source)]);
        let mut baseline = Baseline::read(&state, defined, [source.clone()].into(), scope);
        take_over_moved_files(&mut baseline, &all, &source);

        let postponement = self.keep_last_managers(&state, start, &mut baseline).await?;
        let mut notes = Vec::from_iter(postponement.clone());
        let changes = match self.find_changes(&state, &all, &mut baseline, &mut notes) {
            // The cluster must start, or it could never be reconciled.
            Err(IdentityError::PlanRejected(refusal @ Refusal::NotReconciled { .. })) => {
                let mut report = self.apply_identities(plan, organization, false).await?;
                report.notes.push(format!("a later start applies the file's edits: {refusal}"));
                return Ok(IdentityReport { is_postponed: true, ..report });
            }
            changes => changes?,
        };

        self.find_doubts(&state, &all, &mut baseline)?;
        of_node.begin(&self.log, &[]).await?;
        let mut report = self.apply_changes(&changes, &mut baseline).await?;
        if scope == UpdateScope::Edits && !state.awaits_reconciliation() {
            self.rebind_trust_policies(&all, &mut report).await?;
        }
        report.follow_with(self.apply_identities(plan, organization, false).await?);
        self.bind_edited_trust_policies(&changes).await?;
        baseline.finish(&self.log).await?;
        // A standalone node applies edits again at its next start only while its copy is unfinished.
        if postponement.is_none() {
            of_node.finish(&self.log).await?;
        }

        let state = self.log.latest_identities().await?;
        self.awaits_file.send_replace(false);
        report.notes.extend(notes);
        report.notes.extend(undeclared_notes(&state, self.definitions(&all, &source)));
        Ok(report)
    }

    /// Applies the organization of the Terraform states, which `sources` names. It does not wait for the other Regions.
    pub async fn seed_organization(
        &self,
        organization: &Organization,
        sources: BTreeSet<String>,
        scope: UpdateScope,
    ) -> Result<IdentityReport, IdentityError> {
        self.log.require_feature(organization.feature()).await?;
        let state = self.log.latest_identities().await?;
        let all = [PlannedIdentity::Organization(organization)];
        let replace = scope == UpdateScope::Everything;
        let result = try_plan(&state, &all, replace).map_err(|rejection| IdentityError::PlanRejected(rejection.1))?;
        if result.organization() == Some(organization) {
            check_accounts(&result)?;
        }

        let defined = self.definitions(&all, &Vec::from_iter(sources.iter().map(String::as_str)).join("\n"));
        let mut baseline = Baseline::read(&state, defined, sources, scope);
        let changes =
            if replace { Changes::default() } else { self.find_changes(&state, &all, &mut baseline, &mut Vec::new())? };
        if !replace {
            self.find_doubts(&state, &all, &mut baseline)?;
        }
        let mut report = self.apply_changes(&changes, &mut baseline).await?;

        let mut rest = IdentityReport::default();
        rest.add(IdentityName::Organization, self.apply_identity(&all[0], replace).await?);
        report.follow_with(rest);
        baseline.finish(&self.log).await?;
        Ok(report)
    }

    /// Fails if the removed users and roles include the last manager of a key. A standalone node must serve, so it keeps
    /// them all instead, and returns a note. So does any start if a Region does not show its keys.
    async fn keep_last_managers(
        &self,
        state: &State,
        start: &IdentityFileStart<'_>,
        baseline: &mut Baseline,
    ) -> Result<Option<String>, IdentityError> {
        let LockoutCheck::With(of_seeds) = &start.lockout_check else {
            return Ok(None);
        };
        let mut removed = removed_identities(state, baseline);
        removed.retain(|name| matches!(name, IdentityName::User(..) | IdentityName::Role(..)));
        if removed.is_empty() {
            return Ok(None);
        }

        let query = ManagerQuery { removed: [&removed[..], &of_seeds.removed].concat(), ..of_seeds.clone() };
        let reason = match self.last_managers_anywhere(&query).await {
            Ok(managers) => match Lockout::first_of(managers) {
                None => return Ok(None),
                Some(lockout) if start.node.is_none() => return Err(lockout.into()),
                Some(Lockout { manager, key }) => format!("without {manager} nobody could manage the key {key}"),
            },
            Err(region) => format!("{region} does not respond, and may have a key that nobody else can manage"),
        };
        for name in &removed {
            baseline.postpone(&declared_resource(name));
        }
        Ok(Some(format!(
            "deleted no user or role, but only their access keys, because {reason}; the next start tries again"
        )))
    }

    /// Binds the file's trust policies to the users and roles that have returned.
    async fn rebind_trust_policies(
        &self,
        all: &[PlannedIdentity<'_>],
        report: &mut IdentityReport,
    ) -> Result<(), IdentityError> {
        let state = self.log.latest_identities().await?;
        for planned in all {
            let PlannedIdentity::Role(account, plan) = planned else { continue };
            let rebound = |role: &Role| {
                if role.trust.text() == plan.trust {
                    return None;
                }
                let Rebound { text, .. } = rebind(&state, role.trust.text(), &plan.trust, &BTreeSet::new())?;
                Some(Identity::Role(Role { trust: StoredPolicy::new(text), ..role.clone() }))
            };
            if state.role(*account, &plan.name).and_then(rebound).is_none() {
                continue;
            }

            let name = planned.name();
            let changed = self.change_identity(&name, |existing| match existing {
                Some(Identity::Role(role)) => Ok(rebound(role)),
                _ => Ok(None),
            });
            if changed.await? && !report.changed().contains(&name) {
                report.replaced.push(name);
            }
        }
        Ok(())
    }

    /// Puts each identity in doubt whose permissions differ from the file, and may have since before its baseline.
    fn find_doubts(
        &self,
        state: &State,
        all: &[PlannedIdentity<'_>],
        baseline: &mut Baseline,
    ) -> Result<(), IdentityError> {
        for planned in all {
            let resource = declared_resource(&planned.name());
            if !baseline.explains_differences(&resource)
                && let Some(row) = state.identity(&planned.name())
                && let edit = IdentityEdit::find(planned, state, baseline)
                && let edited = self.edited(state, &edit, Some(&row.identity), &mut Vec::new())?
                && self.differences(planned, &edited)?.iter().any(|property| *property != ACCESS_KEYS)
            {
                baseline.doubt(&resource);
            }
        }
        Ok(())
    }

    /// Returns the changes that the edits cause, or fails if the state machine would reject one, or a new identity after
    /// them. An identity that cannot be deleted only gets one of the `notes`.
    fn find_changes<'p>(
        &self,
        state: &State,
        all: &'p [PlannedIdentity<'p>],
        baseline: &mut Baseline,
        notes: &mut Vec<String>,
    ) -> Result<Changes<'p>, IdentityError> {
        let mut changes = Changes::default();
        let is_known = |name: &IdentityName| baseline.edits(&declared_resource(name)).are_known();
        if baseline.scope() == UpdateScope::Nothing {
            // A new access key of a known identity is an edit, which must not enter the baseline before it is applied.
            let keys = all.iter().filter(|planned| is_known(&planned.name())).flat_map(PlannedIdentity::access_keys);
            let new = keys.filter(|key| !is_known(&IdentityName::AccessKey(key.id.clone())));
            for key in Vec::from_iter(new) {
                baseline.postpone(&key_resource(&key.id));
            }
            return Ok(changes);
        }
        if !baseline.has_edits() && !all.iter().any(|planned| is_known(&planned.name())) {
            return Ok(changes);
        }

        let mut trial = state.clone();
        find_removals(&mut trial, baseline, &mut changes, notes)?;
        for planned in all {
            let (name, edit) = (planned.name(), IdentityEdit::find(planned, state, baseline));
            let existing = trial.identity(&name).map(|row| &row.identity);
            let has_deleted_account =
                name.account().map(IdentityName::Account).is_some_and(|it| it != name && was_deleted(&trial, &it));
            let is_changed = match existing {
                Some(_) => !edit.is_empty(),
                None if was_deleted(&trial, &name) => edit.edits.has(DEFINITION) && !has_deleted_account,
                // The edits of access keys apply to a new owner too, whose account must exist first.
                None => !planned.access_keys().is_empty() || matches!(name, IdentityName::Account(_)),
            };
            if is_changed {
                let identity = self.edited(&trial, &edit, existing, &mut Vec::new())?;
                try_command(&mut trial, &command::PutIdentity { identity, expected: None }.into())?;
                changes.edits.push(edit);
            }
        }

        if !(changes.keys.is_empty() && changes.deletions.is_empty() && changes.edits.is_empty()) {
            let result = try_plan(&trial, all, false).map_err(|rejection| IdentityError::PlanRejected(rejection.1))?;
            // A contradiction that the edits have not caused must not stop the start.
            if check_accounts(state).is_ok() {
                check_accounts(&result)?;
            }
        }
        Ok(changes)
    }

    async fn apply_changes(
        &self,
        changes: &Changes<'_>,
        baseline: &mut Baseline,
    ) -> Result<IdentityReport, IdentityError> {
        let further = Vec::from_iter(changes.edits.iter().flat_map(IdentityEdit::further_changes));
        baseline.begin(&self.log, &further).await?;

        let mut report = IdentityReport::default();
        for (id, owner) in &changes.keys {
            self.delete_access_key(id).await?;
            report.notes.push(format!("deleted the access key {id} of {owner}, which the file no longer gives it"));
            report.reduced.push(owner.clone());
        }
        for name in &changes.deletions {
            self.delete_identity(name).await?;
            report.notes.push(format!("deleted {name}, which is no longer in the file"));
            report.reduced.push(name.clone());
        }

        // A batch is applied concurrently, so finish the accounts before starting on their users and roles.
        let is_member =
            |edit: &IdentityEdit<'_>| matches!(edit.planned, PlannedIdentity::User(..) | PlannedIdentity::Role(..));
        let (accounts, users_and_roles) = changes.edits.split_at(changes.edits.partition_point(|it| !is_member(it)));
        for edits in [accounts, users_and_roles] {
            for batch in edits.chunks(PROPOSAL_BATCH_SIZE) {
                let applying = Vec::from_iter(batch.iter().map(|edit| self.apply_edit(edit)));
                for (edit, outcome) in batch.iter().zip(join_all(applying).await) {
                    report.add(edit.planned.name(), outcome?);
                }
            }
        }
        Ok(report)
    }

    async fn apply_edit(&self, edit: &IdentityEdit<'_>) -> Result<ApplyOutcome, IdentityError> {
        let name = edit.planned.name();
        let mut generated = Vec::new();
        let mut was_absent = false;
        let changed = self.change_identity(&name, |existing| {
            // This closure runs again after a conflict, so discard the secrets of an earlier attempt.
            generated.clear();
            was_absent = existing.is_none();
            let state = self.group.state();
            // The API may have deleted the identity since the changes were found.
            if was_deleted(&state, &name) && !edit.edits.has(DEFINITION) {
                return Ok(None);
            }
            let identity = self.edited(&state, edit, existing, &mut generated)?;
            Ok((existing != Some(&identity)).then_some(identity))
        });

        Ok(match (changed.await?, was_absent) {
            (false, _) => ApplyOutcome::Unchanged,
            (true, true) => ApplyOutcome::Created(generated),
            (true, false) => ApplyOutcome::Replaced(generated),
        })
    }

    /// Binds the edited trust policies again, because they may name identities that were created after them.
    async fn bind_edited_trust_policies(&self, changes: &Changes<'_>) -> Result<(), IdentityError> {
        for edit in &changes.edits {
            if edit.edits.has(TRUST) {
                self.bind_trust_policy(&edit.planned.name()).await?;
            }
        }
        Ok(())
    }
}

impl IdentityReport {
    /// Adds the report of a later pass over the whole plan.
    fn follow_with(&mut self, later: Self) {
        let changed = BTreeSet::from_iter(self.created.iter().chain(&self.replaced));
        let still_differing = later.differing.iter().filter(|(name, _)| changed.contains(name)).count();
        self.unchanged = (later.unchanged + still_differing).saturating_sub(changed.len());

        self.created.extend(later.created);
        self.replaced.extend(later.replaced);
        self.generated_keys.extend(later.generated_keys);
        self.differing = later.differing;
        self.deleted = later.deleted;
        self.is_postponed |= later.is_postponed;
    }
}

fn try_command(trial: &mut State, command: &Command) -> Result<(), IdentityError> {
    let result = apply_command(trial, None, UnixMillis(0), command);
    result.map(drop).map_err(|refusal| IdentityError::PlanRejected(PolicyTexts::of(command).locate(refusal)))
}

/// Keeps an access key that the API has disabled or deleted from working again if it leaves the file, and is put back.
fn remember_revoked_keys(state: &State, baseline: &mut Baseline) {
    let ids = baseline.undefined().filter_map(|(resource, _)| resource.strip_prefix(KEY_PREFIX).map(str::to_owned));
    for id in Vec::from_iter(ids) {
        let resource = key_resource(&id);
        match state.access_key(&id) {
            None => baseline.postpone(&resource),
            Some((key, ..)) if !key.active && baseline.edits(&resource).has(DEFINITION) => {
                baseline.mark(&resource, DISABLED);
            }
            Some(_) => {}
        }
    }
}

/// Returns the identities that have left the file, if this start applies that.
fn removed_identities(state: &State, baseline: &Baseline) -> Vec<IdentityName> {
    let is_removed = |name: &IdentityName| {
        let resource = declared_resource(name);
        baseline.is_undefined(&resource) && baseline.edits(&resource).has(DEFINITION)
    };
    state.identities().map(|row| row.identity.name()).filter(is_removed).collect()
}

/// Adds the access keys and identities that were removed from the file to `changes`, and takes them out of `trial`.
fn find_removals(
    trial: &mut State,
    baseline: &mut Baseline,
    changes: &mut Changes<'_>,
    notes: &mut Vec<String>,
) -> Result<(), IdentityError> {
    let state = trial.clone();
    remember_revoked_keys(&state, baseline);
    for identity in state.identities().map(|row| &row.identity) {
        let name = identity.name();
        let is_taken = |id: &str| state.access_key(id).is_some() && takes_key(id, &name, baseline);
        let taken = Vec::from_iter(identity.access_keys().iter().map(|key| &key.id).filter(|id| is_taken(id)));
        if !taken.is_empty() {
            let mut identity: Identity = identity.clone();
            access_keys_of(&name, &mut identity)?.1.retain(|key| !taken.contains(&&key.id));
            try_command(trial, &command::PutIdentity { identity, expected: None }.into())?;
            changes.keys.extend(taken.into_iter().map(|id| (id.clone(), name.clone())));
        }
    }

    // An account can be deleted only after its users and roles.
    let mut removed = removed_identities(&state, baseline);
    removed.sort_by_key(|name| matches!(name, IdentityName::Account(_)));
    for name in removed {
        let delete = command::DeleteIdentity { name: name.clone(), expected: None }.into();
        match apply_command(trial, None, UnixMillis(0), &delete) {
            Ok(_) => changes.deletions.push(name),
            Err(refusal @ Refusal::InvalidIdentity { .. }) => {
                notes.push(format!("cannot delete {name}: {refusal}"));
                baseline.postpone(&declared_resource(&name));
            }
            Err(refusal) => return Err(IdentityError::PlanRejected(refusal)),
        }
    }
    Ok(())
}

/// Returns a note for each identity and access key that only an earlier file has declared. A key whose ID Keyrum has not
/// generated comes from a file, even without a baseline. The identities of a file that no start has had need no note.
fn undeclared_notes(state: &State, defined: BTreeMap<String, Definition>) -> Vec<String> {
    let baseline = Baseline::read(state, defined, BTreeSet::new(), UpdateScope::Nothing);
    let mut notes = Vec::new();
    for identity in state.identities().map(|row| &row.identity) {
        let name = identity.name();
        let resource = declared_resource(&name);
        if baseline.earlier_sources(&resource).is_some_and(|source| is_only_applied(&baseline, source)) {
            continue;
        }

        let is_of_file = baseline.earlier_sources(&resource).is_some_and(|it| it.starts_with(SOURCE_PREFIX));
        let argument = match identity {
            // Another source may be a Terraform state, whose summary covers it.
            Identity::Organization(it) if is_of_file => Some(it.id.clone()),
            Identity::Account(account) => Some(account.account.to_string()),
            Identity::User(user) => Some(format!("{}:user/{}", user.account, user.name)),
            Identity::Role(role) => Some(format!("{}:role/{}", role.account, role.name)),
            _ => None,
        };
        if let Some(argument) = argument
            && baseline.is_undefined(&resource)
        {
            notes.push(format!("{name} is not in the file; to delete it, run `keyrum identity delete {argument}`"));
            continue;
        }

        let ids = identity.access_keys().iter().map(|key| &key.id);
        let is_undeclared = |id: &&String| {
            let key = key_resource(id);
            baseline.is_undefined(&key) || !is_generated_access_key_id(id) && !baseline.defines(&key)
        };
        notes.extend(ids.filter(is_undeclared).map(|id| {
            format!(
                "the access key {id} of {name} is not in the file; add its ID there, or run `keyrum identity \
                 delete-access-key {id}`"
            )
        }));
    }
    notes
}
