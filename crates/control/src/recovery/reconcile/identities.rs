//! Compares the Regions' identities (accounts, users and roles), merges the newest versions into the home Region, and
//! resends the result.
//!
//! The *home* Region is the one that manages the identities and sends their changes to the other Regions. It numbers
//! each change with an increasing *revision*. A Region's *view* lists the revision and a content hash of each identity.
//! A deleted identity remains as a *tombstone*, which has a revision but no contents.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyrum_server::RecoveryRequest;
use keyrum_state::recovery::{
    IdentityVersion, IdentityVersions, REVISIONS_SKIPPED, RecoveryStep, RegionView, revisions_checksum,
};
use keyrum_state::{Feature, IdentityName, IdentityUpdate, Message};
use keyrum_types::Region;
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, Reconciler};
use crate::Failure;
use crate::recovery::consistency::{Difference, RECONCILE_ANY};

/// The maximum number of identities that one log entry merges. Each identity can have tens of kilobytes of policies.
const MERGE_BATCH: usize = 32;

/// How long a difference must last to be reported. A shorter difference is just a change in flight.
const GRACE_PERIOD: Duration = Duration::from_secs(3);

type IdentityViews = BTreeMap<Region, IdentityVersions>;

/// Returns the identities' home Region according to the most recent view, ignoring removed Regions.
fn current_home<'v>(views: &'v IdentityViews, removed: &BTreeSet<Region>) -> Option<&'v Region> {
    let homes = views.values().filter_map(|view| view.home.as_ref());
    let homes = homes.filter(|(home, _)| !removed.contains(home));
    homes.max_by_key(|(_, revision)| *revision).map(|(home, _)| home)
}

/// Returns the identities that only one of two views has, or that differ between them.
fn differing_identities(one: &IdentityVersions, other: &IdentityVersions) -> BTreeSet<IdentityName> {
    let contents = |view: &IdentityVersions, name| view.versions.get(name).and_then(|version| version.contents);
    let names = one.versions.keys().chain(other.versions.keys());
    names.filter(|name| contents(one, name) != contents(other, name)).cloned().collect()
}

/// Returns tombstones for the identities that were deleted below feature level 11. A feature level selects the state
/// machine's rules, and below level 11 only the home kept tombstones.
///
/// A Region that has no trace of an identity, although it has received a later change, must have received its deletion.
fn implied_deletions(views: &IdentityViews) -> Vec<IdentityUpdate> {
    let mut newest = BTreeMap::<&IdentityName, IdentityVersion>::new();
    for (name, version) in views.values().flat_map(|view| &view.versions) {
        let entry = newest.entry(name).or_insert(*version);
        if version.revision > entry.revision {
            *entry = *version;
        }
    }
    // Keep only the accounts, users and roles that still exist. The session token key has no account.
    newest.retain(|name, version| version.contents.is_some() && name.account().is_some());

    let mut deletions = BTreeMap::new();
    for (region, view) in views {
        // Skip a Region that is still receiving identities. Below level 14 they are sent in order of name, so a
        // missing identity may still arrive. Queued updates do not count if their sender has lost part of its log and
        // has not been compared with this Region since (`unreconciled`).
        let is_sending =
            |other: &IdentityVersions| other.sending_to.contains(region) && !other.unreconciled.contains(region);
        if view.is_joining || views.values().any(is_sending) {
            continue;
        }

        // After a log loss, the home skips ahead by `REVISIONS_SKIPPED`. Ignore those later revisions: they are all
        // from level 11, and prove nothing about the lost revisions.
        let revisions =
            view.versions.values().map(|version| version.revision).chain(view.home.iter().map(|(_, newest)| *newest));
        let latest_received_revision = revisions.filter(|revision| *revision < REVISIONS_SKIPPED).max().unwrap_or(0);
        let deleted = newest
            .iter()
            .filter(|(name, version)| version.revision < latest_received_revision && !view.versions.contains_key(name));
        deletions.extend(deleted.map(|(name, _)| ((*name).clone(), latest_received_revision)));
    }

    deletions.into_iter().map(|(name, revision)| IdentityUpdate { name, revision, identity: None }).collect()
}

impl Reconciler {
    async fn identity_versions(&self) -> Result<IdentityViews, Failure> {
        let views = self.request_all(&RecoveryRequest::IdentityVersions).await?;
        Ok(views.into_iter().collect())
    }

    /// Polls the Regions' views, and returns the findings of `find` that persist for the whole grace period, with the
    /// last views.
    async fn persistent_findings<T: Ord>(
        &self,
        find: impl Fn(&IdentityViews) -> BTreeSet<T>,
    ) -> Result<(BTreeSet<T>, IdentityViews), Failure> {
        let (mut views, deadline) = (self.identity_versions().await?, Instant::now() + GRACE_PERIOD);
        let mut findings = find(&views);
        while !findings.is_empty() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            views = self.identity_versions().await?;
            let current = find(&views);
            findings.retain(|finding| current.contains(finding));
        }
        Ok((findings, views))
    }

    /// Returns each Region that has recorded a log loss, paired with each Region that it has not been compared with.
    pub async fn unreconciled_pairs(&self) -> Result<Vec<(Region, Region)>, Failure> {
        let views = self.identity_versions().await?;
        let pairs = views
            .into_iter()
            .flat_map(|(region, view)| view.unreconciled.into_iter().map(move |other| (region.clone(), other)));
        Ok(pairs.collect())
    }

    /// Returns the Regions that have lost part of their log, and have not yet been compared with every other reachable
    /// Region by `keyrum cluster reconcile`.
    pub async fn regions_awaiting_reconciliation(&self) -> Result<BTreeSet<Region>, Failure> {
        let find = |views: &IdentityViews| {
            let lost = views.iter().filter(|(_, view)| view.unreconciled.iter().any(|other| views.contains_key(other)));
            lost.map(|(region, _)| region.clone()).collect()
        };
        Ok(self.persistent_findings(find).await?.0)
    }

    /// Returns a difference if the home Region rejects changes to identities because of a log loss. `first` is the cluster's
    /// first Region.
    pub(in crate::recovery) async fn frozen_iam_writes(&self, first: &Region) -> Result<Option<Difference>, Failure> {
        let views = self.identity_versions().await?;
        let home = current_home(&views, &self.removed).unwrap_or(first);
        let Some(view) = views.get(home).filter(|view| !view.unreconciled.is_empty()) else {
            return Ok(None);
        };
        let region: RegionView = self.request(home, &RecoveryRequest::Region).await?;
        let others = super::abridge(view.unreconciled.iter().map(Region::to_string));
        Ok(Feature::SingleIdentityHistory.applies_at(region.level).then(|| Difference {
            text: format!(
                "IAM writes are frozen, so no access can be granted or revoked: {home} has lost part of its log, and has \
                 not compared its identities with {others}"
            ),
            advice: Some(format!(
                "Run `keyrum cluster reconcile {home}`, or remove a lost Region with `keyrum cluster remove-region REGION \
                 --lost`"
            )),
        }))
    }

    /// Returns a description of each Region whose identities differ from those of their home.
    pub(in crate::recovery) async fn identity_differences(&self) -> Result<Vec<Difference>, Failure> {
        let reachable_home =
            |views: &IdentityViews| current_home(views, &self.removed).filter(|home| views.contains_key(home)).cloned();
        // A finding pairs a Region with an identity that differs from the home's, or with `None` if the Region has the
        // wrong home.
        let find = |views: &IdentityViews| {
            let mut found = BTreeSet::new();
            let Some(home) = reachable_home(views) else {
                return found;
            };
            for (region, view) in views {
                // A Region that has a different home would ignore the real home's changes.
                if let Some((claimed_home, _)) = &view.home
                    && *claimed_home != home
                {
                    found.insert((region.clone(), None));
                }
                // Include the revision, so that an identity that keeps changing is not reported as a lasting
                // difference.
                let revision = |name: &IdentityName| view.versions.get(name).map(|version| version.revision);
                let names = differing_identities(&views[&home], view).into_iter();
                found.extend(names.map(|name| (region.clone(), Some((revision(&name), name)))));
            }
            found
        };

        let (found, views) = self.persistent_findings(find).await?;
        let Some(home) = reachable_home(&views) else {
            return Ok(Vec::new());
        };

        let mut by_region = BTreeMap::<Region, Vec<String>>::new();
        for (region, identity) in found {
            let name = identity.map_or_else(|| "their first Region".to_owned(), |(_, name)| name.to_string());
            by_region.entry(region).or_default().push(name);
        }
        let describe = |(region, names): (Region, Vec<String>)| {
            let text = format!(
                "the identities of {region} differ from those of {home}, so revoked access may still work: {}",
                super::abridge(names.into_iter())
            );
            if views[&home].sending_to.contains(&region) {
                return format!("{text}. Changes from {home} are waiting for delivery").into();
            }
            Difference { text, advice: Some(RECONCILE_ANY.to_owned()) }
        };
        Ok(by_region.into_iter().map(describe).collect())
    }

    /// Returns the Region that manages the identities, or `first` if that Region was removed. Returns `None` if no
    /// Region has any identities.
    pub async fn identity_home(&self, first: &Region) -> Result<Option<Region>, Failure> {
        let views = self.identity_versions().await?;
        let home = current_home(&views, &self.removed).unwrap_or(first);
        Ok(views.values().any(|view| view.home.is_some()).then(|| home.clone()))
    }

    /// Merges every other Region's identities into `home`. Returns a message for each identity that changed there.
    pub async fn merge_identities(&self, home: &Region) -> Result<Vec<String>, Failure> {
        let before = self.identity_versions().await?;
        let home_view =
            before.get(home).ok_or_else(|| format!("{home}, which manages the identities, is unreachable"))?;
        let mut merged = BTreeSet::new();

        // First commit the deletions for which no tombstone exists.
        for versions in implied_deletions(&before).chunks(MERGE_BATCH) {
            merged.extend(versions.iter().map(|deletion| deletion.name.clone()));
            let from = home.clone();
            let versions = versions.to_vec();
            self.commit_step(home, RecoveryStep::MergeIdentities { from, versions }).await?;
        }

        // Then export from each Region the identities whose version differs from the home's, and merge them.
        for (region, view) in &before {
            let mut differs = Vec::from_iter(&view.versions);
            differs.retain(|(name, version)| home_view.versions.get(name) != Some(version));
            // Oldest first, so that an interrupted merge leaves no gap in the history.
            differs.sort_by_key(|(_, version)| version.revision);
            let names: Vec<IdentityName> = differs.into_iter().map(|(name, _)| name.clone()).collect();
            merged.extend(self.merge_from(region, home, &names).await?);
        }

        // Report only the merged identities whose contents changed in the home.
        let after: IdentityVersions = self.request(home, &RecoveryRequest::IdentityVersions).await?;
        let changed = differing_identities(home_view, &after);
        let describe = |name: &IdentityName| {
            let lowercase_name = changed.get(&name.lowercased())?;
            let is_deleted = after.versions.get(lowercase_name).is_none_or(|version| version.contents.is_none());
            Some(format!(
                "{name}: {} in {home}, to match another Region",
                if is_deleted { "deleted" } else { "updated" }
            ))
        };
        Ok(merged.iter().filter_map(describe).collect())
    }

    /// Merges one Region's versions of these identities into `home`, where they take effect at once if its feature level
    /// allows that. Returns the names of those that may have changed.
    async fn merge_from(
        &self,
        source: &Region,
        home: &Region,
        names: &[IdentityName],
    ) -> Result<Vec<IdentityName>, Failure> {
        let is_staged = names.len() > MERGE_BATCH && {
            let view: RegionView = self.request(home, &RecoveryRequest::Region).await?;
            Feature::AtomicIdentities.applies_at(view.level)
        };

        let mut stored = Vec::new();
        let mut revisions = Vec::new();
        for (batch_number, names) in names.chunks(MERGE_BATCH).enumerate() {
            let export = RecoveryRequest::ExportIdentities(home.clone(), names.to_vec());
            let exported: Vec<(u64, Message)> = self.request(source, &export).await?;
            revisions.extend(exported.iter().filter_map(|(_, message)| match message {
                Message::Identity(update) => Some(update.revision),
                _ => None,
            }));

            let from = source.clone();
            let is_first = batch_number == 0;
            let request = if is_staged {
                RecoveryRequest::StageIdentities { from, exported, is_first }
            } else {
                RecoveryRequest::MergeIdentities(from, exported)
            };
            stored.extend(self.request::<Vec<IdentityName>>(home, &request).await?);
        }

        if is_staged {
            let from = source.clone();
            let checksum = revisions_checksum(revisions);
            self.commit_step(home, RecoveryStep::MergeStagedIdentities { from, checksum }).await?;
        }
        Ok(stored)
    }

    /// Makes `home` the identities' home in every Region, and waits until the others have received its identities.
    pub async fn resend_identities(&self, home: &Region) -> Result<(), Failure> {
        let others: BTreeSet<Region> = self.regions.keys().filter(|region| *region != home).cloned().collect();
        // Update the home last, because the other Regions ignore its messages until they know that it is the home.
        for region in others.iter().chain([home]) {
            let step = RecoveryStep::MoveIdentities { home: home.clone(), others: others.clone(), forget: Vec::new() };
            self.commit_step(region, step).await?;
        }
        self.drain(|sender| sender == home).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a user who reappears after being deleted before the upgrade to level 11, and a user who is deleted only
    /// because a Region has not received them yet.
    #[test]
    fn a_region_without_tombstones_still_proves_a_deletion() {
        let [stale, other] = ["us-east-1", "eu-west-1"].map(|name| name.parse::<Region>().unwrap());
        let bob = IdentityName::User("111122223333".parse().unwrap(), "bob".to_owned());
        // Returns the view of a Region that has received changes up to `latest_revision`, and may have Bob.
        let view = |latest_revision: u64, bob_revision: Option<u64>| IdentityVersions {
            home: Some((stale.clone(), latest_revision)),
            versions: bob_revision
                .iter()
                .map(|&revision| (bob.clone(), IdentityVersion { revision, contents: Some(1) }))
                .collect(),
            sending_to: BTreeSet::new(),
            unreconciled: BTreeSet::new(),
            is_joining: false,
        };
        let deleted = |stale_view: &IdentityVersions, other_view: IdentityVersions| {
            let views = [(stale.clone(), stale_view.clone()), (other.clone(), other_view)];
            let deletions = implied_deletions(&views.into());
            deletions.into_iter().map(|deletion| (deletion.name, deletion.revision)).collect::<Vec<_>>()
        };
        // The stale Region has Bob at revision 5. A Region at revision 6 that lacks him proves his deletion.
        let mut stale_view = view(5, Some(5));
        assert_eq!(deleted(&stale_view, view(6, None)), [(bob.clone(), 6)]);

        // There is no proof if the other Region is behind, still has Bob, has a revision from after a log loss, or is
        // joining.
        assert_eq!(deleted(&stale_view, view(4, None)), []);
        assert_eq!(deleted(&stale_view, view(6, Some(5))), []);
        assert_eq!(deleted(&stale_view, view(REVISIONS_SKIPPED + 4, None)), []);
        assert_eq!(deleted(&stale_view, IdentityVersions { is_joining: true, ..view(6, None) }), []);
        // Nor is there proof while updates are queued for it, unless their sender has lost part of its log.
        stale_view.sending_to.insert(other.clone());
        assert_eq!(deleted(&stale_view, view(6, None)), []);
        stale_view.unreconciled.insert(other.clone());
        assert_eq!(deleted(&stale_view, view(6, None)), [(bob.clone(), 6)]);
    }
}
