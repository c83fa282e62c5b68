//! Finds and repairs multi-Region keys whose primary and replicas in different Regions disagree.
//!
//! A *view* is one Region's summary of its state or of one key. The planner in `keyrum_state::recovery` compares the
//! Regions' views of a key's [`Family`](keyrum_state::Family) and chooses repair steps. This module reads those views
//! and commits the steps, until the key is consistent. The `identities` module reconciles users, roles and accounts.
//! `keyrum cluster status`, `reconcile` and `remove-region` use both.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::try_join_all;
use keyrum_server::RecoveryRequest;
use keyrum_state::KeyRef;
use keyrum_state::recovery::{
    FAMILY_STEPS_MAX, FamilyProblem, FamilyStep, KEY_VIEWS_MAX, KeyQuery, KeyView, RecoveryStep, RegionView,
    RepairPlan, RepairPlanner,
};
use keyrum_terminal::progress::Progress;
use keyrum_types::Region;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use crate::Failure;
use crate::admin_client::AdminClient;
use crate::region_client::{RegionClient, RegionError};

mod drain;
mod identities;

/// How long to wait while no message is delivered and no key makes progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The maximum number of repair rounds for one key. A repair normally takes three, so a key that needs more than this
/// is being changed concurrently.
const ROUNDS_MAX: usize = 30;

/// The maximum number of keys that are repaired together.
const REPAIR_BATCH: usize = KEY_VIEWS_MAX / 4;

/// The views of several keys, by key and Region.
type KeyViews = BTreeMap<KeyRef, BTreeMap<Region, KeyView>>;

/// Compares and repairs the state of a set of Regions.
#[derive(Default)]
pub struct Reconciler {
    /// A client for each reachable Region.
    pub regions: BTreeMap<Region, RegionClient>,
    /// The removed Regions. All remaining Regions have *fenced* them, and so exchange no more messages with them.
    pub removed: BTreeSet<Region>,
    /// The Region whose replica becomes the primary if a key has lost its primary.
    pub preferred: Option<Region>,
    /// Whether to log progress instead of printing it.
    pub is_quiet: bool,
}

/// The outcome of a reconciliation.
#[derive(Debug, Default)]
pub struct ReconcileOutcome {
    /// The keys that were repaired.
    pub repaired: BTreeSet<KeyRef>,
    /// The keys that still need repair, because their primary's Region is unreachable or their messages do not arrive.
    pub unfinished: BTreeSet<KeyRef>,
}

impl Reconciler {
    /// Reports a completed step to the operator.
    pub fn report(&self, line: impl std::fmt::Display) -> std::io::Result<()> {
        if self.is_quiet {
            tracing::info!("{line}");
            return Ok(());
        }
        keyrum_terminal::output::print(&format!("{line}\n"))
    }

    /// Sends a request to every Region, and fails if any Region fails.
    async fn request_all<T: DeserializeOwned>(&self, request: &RecoveryRequest) -> Result<Vec<(Region, T)>, Failure> {
        let responses = self
            .regions
            .keys()
            .map(|region| async move { Ok::<_, Failure>((region.clone(), self.request(region, request).await?)) });
        try_join_all(responses).await
    }

    /// Returns the view of each Region.
    pub async fn views(&self) -> Result<BTreeMap<Region, RegionView>, Failure> {
        Ok(self.request_all(&RecoveryRequest::Region).await?.into_iter().collect())
    }

    async fn request<T: DeserializeOwned>(&self, region: &Region, request: &RecoveryRequest) -> Result<T, Failure> {
        let client = self.regions.get(region).ok_or_else(|| format!("{region} is unreachable"))?;
        let send = |node: AdminClient| async move { node.recovery(request).await };
        let response = if request.is_read() { client.read(send).await } else { client.write(send).await };
        Ok(response.map_err(|error| format!("{region}: {error}"))?)
    }

    /// Returns those of `keys` that lack some of their material in `region`.
    pub async fn keys_lacking_material(&self, region: &Region, keys: &[KeyRef]) -> Result<Vec<KeyRef>, Failure> {
        self.request(region, &RecoveryRequest::KeysLackingMaterial(keys.to_vec())).await
    }

    /// Commits a step in one Region.
    pub async fn commit_step(&self, region: &Region, step: RecoveryStep) -> Result<(), Failure> {
        self.request(region, &RecoveryRequest::Step(step)).await
    }

    /// Makes every remaining Region commit a fence against every removed Region. `first` is the cluster's first Region
    /// after the removal.
    pub async fn fence(&self, first: &Region) -> Result<(), Failure> {
        for remaining in self.regions.keys() {
            for region in &self.removed {
                let step = RecoveryStep::RemoveRegion { region: region.clone(), first: first.clone() };
                self.commit_step(remaining, step).await?;
            }
        }
        Ok(())
    }

    /// Renumbers the messages between two Regions, so that they accept each other's messages again after one has lost
    /// part of its log. With `resend`, `other` then resends the definitions of the keys that both Regions have.
    pub async fn reconnect(&self, region: &Region, other: &Region, resend: bool) -> Result<(), RegionError> {
        // The modes of `AdminClient::resume_channel`.
        const RENUMBER: bool = false;
        const RESEND: bool = true;

        self.regions[region].write(|node| async move { node.resume_channel(other, RENUMBER).await }).await?;
        self.regions[other].write(|node| async move { node.resume_channel(region, RENUMBER).await }).await?;
        if resend {
            self.regions[other].write(|node| async move { node.resume_channel(region, RESEND).await }).await?;
        }
        Ok(())
    }

    /// Reads a page of key views from every Region. If more keys remain, also returns the last key that all Regions'
    /// pages cover.
    async fn read_key_views(&self, query: KeyQuery) -> Result<(KeyViews, Option<KeyRef>), Failure> {
        let query = &query;
        let requests = self.regions.iter().map(|(region, client)| async move {
            let page = client.read(|node| async move { node.key_views(query).await }).await;
            Ok::<_, Failure>((region.clone(), page.map_err(|error| format!("{region}: {error}"))?))
        });
        let pages = try_join_all(requests).await?;

        // A full page may be followed by more keys, so the combined result is complete only up to the earliest end of
        // such a page.
        let full = pages.iter().filter(|(_, page)| page.len() == KEY_VIEWS_MAX);
        let end = full.filter_map(|(_, page)| page.keys().next_back().copied()).min();
        // A Region that does not list a key gets an empty view of it.
        let empty_views = || self.regions.keys().map(|region| (region.clone(), KeyView::default())).collect();
        let mut views = KeyViews::new();
        for (region, page) in pages {
            for (key, view) in page.into_iter().filter(|(key, _)| end.is_none_or(|end| *key <= end)) {
                views.entry(key).or_insert_with(empty_views).insert(region.clone(), view);
            }
        }
        Ok((views, end))
    }

    /// Returns the planner's verdict on one key. `is_steady` is whether two successive readings of its views were
    /// equal.
    fn plan(&self, views: &BTreeMap<Region, KeyView>, is_steady: bool) -> RepairPlan {
        RepairPlanner { views, removed: &self.removed, preferred: self.preferred.as_ref(), is_steady }.plan()
    }

    /// Returns the multi-Region keys whose views satisfy `is_selected`, with those views.
    pub async fn find_keys(
        &self,
        is_selected: impl Fn(&BTreeMap<Region, KeyView>) -> bool,
    ) -> Result<KeyViews, Failure> {
        let (mut found, mut after) = (KeyViews::new(), None);
        loop {
            let (listed, end) = self.read_key_views(KeyQuery::After(after)).await?;
            // A Region does not list a primary key that has no known replica, so query every Region for all listed
            // keys.
            for keys in listed.into_keys().collect::<Vec<_>>().chunks(KEY_VIEWS_MAX) {
                let (views, _) = self.read_key_views(KeyQuery::These(keys.to_vec())).await?;
                found.extend(views.into_iter().filter(|(_, views)| is_selected(views)));
            }
            match end {
                None => return Ok(found),
                end => after = end,
            }
        }
    }

    /// Reads the keys twice, and returns the plan for each. `is_diverged` means that queued messages will never be
    /// delivered.
    async fn plans(&self, keys: &[KeyRef], is_diverged: bool) -> Result<Vec<(KeyRef, RepairPlan)>, Failure> {
        let (first, _) = self.read_key_views(KeyQuery::These(keys.to_vec())).await?;
        let (second, _) = self.read_key_views(KeyQuery::These(keys.to_vec())).await?;
        let plans = second.into_iter().map(|(key, mut views)| {
            let is_steady = first.get(&key) == Some(&views);
            if is_diverged {
                for view in views.values_mut() {
                    view.sending_to.clear();
                }
            }
            (key, self.plan(&views, is_steady))
        });
        Ok(plans.collect())
    }

    /// Returns the keys that appear inconsistent. Most of them usually just have a message in flight.
    async fn suspect_keys(&self) -> Result<Vec<KeyRef>, Failure> {
        // One reading cannot show that the views are steady.
        let is_steady = false;
        let suspects = self.find_keys(|views| self.plan(views, is_steady) != RepairPlan::Consistent).await?;
        Ok(suspects.into_keys().collect())
    }

    /// Returns the keys that need repair, and changes nothing. `is_diverged` means that queued messages will never be
    /// delivered.
    pub async fn inspect(&self, is_diverged: bool) -> Result<Vec<(KeyRef, FamilyProblem)>, Failure> {
        let mut needing_repair = Vec::new();
        for keys in self.suspect_keys().await?.chunks(KEY_VIEWS_MAX) {
            for (key, plan) in self.plans(keys, is_diverged).await? {
                if let RepairPlan::Repair(problem, _) = plan {
                    needing_repair.push((key, problem));
                }
            }
        }
        Ok(needing_repair)
    }

    /// Repairs every key that needs it. Keys are repaired in batches, so that only a few lack a primary at any time.
    pub async fn reconcile(&self) -> Result<ReconcileOutcome, Failure> {
        let (suspects, mut outcome) = (self.suspect_keys().await?, ReconcileOutcome::default());
        let progress = Progress::new(suspects.len(), "multi-Region keys reconciled".to_owned());
        let all = async {
            for batch in suspects.chunks(REPAIR_BATCH) {
                self.reconcile_batch(batch.to_vec(), &mut outcome, &progress).await?;
            }
            Ok::<_, Failure>(())
        };
        if self.is_quiet {
            all.await?
        } else {
            progress.report_during(all).await?
        }
        outcome.repaired = &outcome.repaired - &outcome.unfinished;
        Ok(outcome)
    }

    /// Plans and commits repair steps for `keys` until each is consistent or blocked, or until progress stalls.
    async fn reconcile_batch(
        &self,
        mut keys: Vec<KeyRef>,
        outcome: &mut ReconcileOutcome,
        progress: &Progress,
    ) -> Result<(), Failure> {
        let mut rounds = BTreeMap::<KeyRef, usize>::new();
        let mut last_progress = Instant::now();
        while !keys.is_empty() && last_progress.elapsed() < STALL_TIMEOUT {
            // Plan one round. A key that needs another round is put back into `keys`.
            let mut steps: BTreeMap<Region, Vec<(KeyRef, FamilyStep)>> = BTreeMap::new();
            let is_diverged = false;
            for (key, plan) in self.plans(&std::mem::take(&mut keys), is_diverged).await? {
                let rounds_done = rounds.entry(key).or_default();
                match plan {
                    RepairPlan::InFlight => {
                        keys.push(key);
                        continue;
                    }
                    RepairPlan::Consistent => progress.step(),
                    RepairPlan::Repair(_, next) if *rounds_done < ROUNDS_MAX => {
                        *rounds_done += 1;
                        for (region, step) in next {
                            steps.entry(region).or_default().push((key, step));
                        }
                        outcome.repaired.insert(key);
                        keys.push(key);
                    }
                    RepairPlan::Repair(..) | RepairPlan::Blocked => {
                        outcome.unfinished.insert(key);
                    }
                }
                last_progress = Instant::now();
            }

            // Commit the round's steps in all Regions concurrently.
            let commits = steps.iter().map(|(region, steps)| async move {
                for chunk in steps.chunks(FAMILY_STEPS_MAX) {
                    let step = RecoveryStep::Families(chunk.iter().cloned().collect());
                    self.commit_step(region, step).await?;
                }
                Ok::<_, Failure>(())
            });
            try_join_all(commits).await?;
            sleep(POLL_INTERVAL).await;
        }

        outcome.unfinished.extend(keys);
        Ok(())
    }
}

/// Formats the IDs of the first few keys, and the number of remaining keys.
pub fn list_keys(keys: &BTreeSet<KeyRef>) -> String {
    abridge(keys.iter().map(|key| key.id.to_string()))
}

/// Joins the first ten items with commas, and appends the number of remaining items.
fn abridge(items: impl ExactSizeIterator<Item = String>) -> String {
    const SHOWN: usize = 10;
    let more = (items.len() > SHOWN).then(|| format!("and {} more", items.len() - SHOWN));
    items.take(SHOWN).chain(more).collect::<Vec<_>>().join(", ")
}
