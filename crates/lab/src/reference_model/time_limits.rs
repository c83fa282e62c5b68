//! Checks the times that the manual states for a response or a report.

use std::ops::RangeInclusive;
use std::time::Duration;

use keyrum_types::Operation::{self, *};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::access::Caller;
use super::expectation::{Errors, text};
use super::indexes::RegionIndex;
use super::key::NOT_FOUND;
use super::requests::Action;
use super::{LagRequest, Model, Step};
use crate::state_checks::Finding;

/// How long a request waits for a Region that does not respond.
const REGION_WAIT: Duration = Duration::from_secs(3);

/// How long a courier waits for one silent node of a Region, before it turns to another.
const NODE_WAIT: Duration = Duration::from_millis(250);

/// The time for a call's own round trips and commits, in a cluster without latency.
const CALL_TIME: Duration = Duration::from_millis(250);

/// The name of an IAM group that exists only during a check.
const GROUP: &str = "timed";

impl Model {
    /// Checks the limit whose round this is. The checks leave nothing behind in the model's account.
    pub(super) async fn check_time_limit(&mut self) -> Step {
        self.release_follower();
        match self.rounds {
            1 => self.check_rotation_report().await,
            _ if self.region_count() == 1 => Ok(()),
            2 => self.check_silent_region().await,
            3 if self.has_followers() => self.check_silent_nodes().await,
            _ => Ok(()),
        }
    }

    /// A rotation without replicas has happened when its response arrives, and is not reported as in progress.
    async fn check_rotation_report(&mut self) -> Step {
        let created = self.call_as_guest(RegionIndex::FIRST, CreateKey, json!({}), Errors::default()).await?;
        let key = json!({ "KeyId": created["KeyMetadata"]["KeyId"] });
        self.call_as_guest(RegionIndex::FIRST, RotateKeyOnDemand, key.clone(), Errors::default()).await?;

        let described = self.call_as_guest(RegionIndex::FIRST, DescribeKey, key.clone(), Errors::default()).await?;
        let [old, new] = [created, described].map(|response| text(&response["KeyMetadata"]["CurrentKeyMaterialId"]));
        self.require(old != new, "the key has not been rotated")?;

        let status = self.call_as_guest(RegionIndex::FIRST, GetKeyRotationStatus, key, Errors::default()).await?;
        self.require(status["OnDemandRotationStartDate"].is_null(), "the finished rotation is reported as in progress")
    }

    /// After 3 seconds without an answer from a Region, an IAM write succeeds, and a change of a family fails without any
    /// effect.
    async fn check_silent_region(&mut self) -> Step {
        let (home, silent) = (RegionIndex::FIRST, RegionIndex(1));
        let created = self.call_as_guest(home, CreateKey, json!({ "MultiRegion": true }), Errors::default()).await?;
        let id = &created["KeyMetadata"]["KeyId"];
        let replicate = json!({ "KeyId": id, "ReplicaRegion": self.region_name(silent).as_str() });
        let move_primary = json!({ "KeyId": id, "PrimaryRegion": self.region_name(silent).as_str() });

        // A seed tries only one of the two, because each wait costs as much as many steps.
        let is_move = self.rng.percent(50);
        if is_move {
            self.call_as_guest(home, ReplicateKey, replicate.clone(), Errors::default()).await?;
        }
        let nodes = self.nodes_of(silent);
        self.lag_control.complete(|reply| LagRequest::HoldRemoteTraffic(nodes, reply)).await;

        let sent = Instant::now();
        let (operation, input) = if is_move { (UpdatePrimaryRegion, move_primary) } else { (ReplicateKey, replicate) };
        self.call_as_guest(home, operation, input, Errors::only("DependencyTimeoutException")).await?;
        self.require_duration(sent, REGION_WAIT..=REGION_WAIT + CALL_TIME)?;
        self.create_group_within(REGION_WAIT..=REGION_WAIT + CALL_TIME).await?;

        let mut errors = Errors::default();
        errors.when(!is_move, NOT_FOUND);
        let replica = self.call_as_guest(silent, DescribeKey, json!({ "KeyId": id }), errors).await?;
        let role = &replica["KeyMetadata"]["MultiRegionConfiguration"]["MultiRegionKeyType"];
        self.require(!is_move || role == "REPLICA", "the primary has moved, although the request failed")
    }

    /// One silent node delays a delivery to its Region by 250 ms. Each takes its turn, since any may be the preferred one.
    async fn check_silent_nodes(&mut self) -> Step {
        for node in self.nodes_of(RegionIndex(1)) {
            self.lag_control.complete(|reply| LagRequest::HoldRemoteTraffic(vec![node], reply)).await;
            self.create_group_within(Duration::ZERO..=NODE_WAIT + CALL_TIME).await?;
        }
        Ok(())
    }

    /// Times an IAM write, ends the hold, and undoes the write.
    async fn create_group_within(&mut self, allowed: RangeInclusive<Duration>) -> Step {
        let input = json!({ "GroupName": GROUP });
        let [create, delete] = ["CreateGroup", "DeleteGroup"].map(|name| Action::Iam(name.to_owned()));
        let sent = Instant::now();
        self.call(RegionIndex::FIRST, &Caller::Root, &create, &input, &Errors::default()).await?;
        self.require_duration(sent, allowed)?;

        self.lag_control.complete(LagRequest::ReleaseAndDeliver).await;
        self.call(RegionIndex::FIRST, &Caller::Root, &delete, &input, &Errors::default()).await.map(drop)
    }

    /// Makes a call in the account whose keys the model does not list. Returns null for an allowed error.
    async fn call_as_guest(
        &mut self,
        region: RegionIndex,
        operation: Operation,
        input: Value,
        errors: Errors,
    ) -> Result<Value, Finding> {
        Ok(self.call(region, &Caller::Guest, &Action::Kms(operation), &input, &errors).await?.unwrap_or_default())
    }

    fn require_duration(&self, sent: Instant, allowed: RangeInclusive<Duration>) -> Step {
        let took = sent.elapsed();
        self.require(allowed.contains(&took), &format!("the response took {took:?}, which is outside {allowed:?}"))
    }
}
