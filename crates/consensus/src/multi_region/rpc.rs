//! Sends and serves the RPCs between Regions.
//!
//! A *courier* is the task on a Region's leader that sends *deliveries*, which are batches of messages, to a remote
//! Region. A node of another Region may only deliver messages, and make five queries: for the feature level, for the
//! family of a key ID, for why its request to move a primary key was denied, for whether the *identities* (accounts,
//! users, roles and managed policies) have been sent to it, and for the keys that deleting some of those would lock.
//! Every other RPC is rejected. This module does not interpret the messages. It passes them to the [`Receiver`] that the
//! service registers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;
use keyrum_peers::{RpcKind, codec};
use keyrum_runtime::lock;
use keyrum_state::{Caller, Feature, KeyRef, Stamp};
use keyrum_types::{NodeId, Region};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::ReadMode;
use crate::group::{Group, Inner};
use crate::multi_region::denied_moves::{DescribeDenial, MoveId};
use crate::multi_region::wire_types::{
    Delivery, DeliveryProgress, Extension, IdentityProgress, KeyLookup, LastManagers, ManagerQuery, Receipt, Receiver,
    Undelivered,
};
use crate::rpc::pacer::transmit_allowance;
use crate::rpc::query::{Query, QueryResponse};

/// The longest wait of [`KeyLookup::OncePresent`].
const KEY_WAIT_MAX: Duration = Duration::from_secs(3);

impl Group {
    /// Registers the receiver for deliveries from other Regions. Until then, deliveries fail and their couriers retry.
    pub fn set_receiver(&self, receiver: Arc<dyn Receiver>) {
        self.inner.remote_regions.set_receiver(receiver);
    }

    /// Returns the other Regions of the cluster, except those that were removed.
    pub fn remote_regions(&self) -> Vec<Region> {
        let state = self.state();
        let mut regions = self.inner.remote_regions.names();
        regions.retain(|region| !state.is_removed(region));
        regions
    }

    /// Returns the known nodes of another Region. A removed Region has none.
    pub fn nodes_of(&self, region: &Region) -> Vec<NodeId> {
        if self.state().is_removed(region) {
            return Vec::new();
        }
        self.inner.remote_regions.nodes_of(region)
    }

    /// Returns the round-trip time to a node of another Region, if there is a connection.
    pub fn round_trip_to(&self, region: &Region, node: NodeId) -> Option<Duration> {
        self.inner.remote_regions.client(region, node)?.round_trip()
    }

    /// Updates the peer addresses of the nodes of the given Regions. A node whose address is unchanged keeps its
    /// connection.
    pub fn set_remote_regions(&self, addresses: &BTreeMap<Region, BTreeMap<NodeId, String>>) {
        self.inner.remote_regions.update(addresses, &self.inner.directory);
    }

    /// Closes the connections to another Region's nodes, once their calls have ended.
    pub fn disconnect_from(&self, region: &Region) {
        self.inner.remote_regions.disconnect_from(region);
    }

    /// Sends a delivery to one node of another Region. The timeout is extended for the delivery's size and the latency.
    pub async fn deliver(
        &self,
        region: &Region,
        node: NodeId,
        delivery: &Delivery,
        timeout: Duration,
    ) -> Result<Receipt, Undelivered> {
        let timeout = timeout + transmit_allowance(codec::encode(delivery).len());
        // A delivery without messages only reads.
        let writes = u64::from(!delivery.messages.is_empty());

        if let Some(backlog) = delivery.backlog {
            let request = (delivery, Extension::Backlog(backlog));
            return self.call_region(region, node, RpcKind::Deliver, &request, writes, timeout).await;
        }

        self.call_region(region, node, RpcKind::Deliver, delivery, writes, timeout).await
    }

    /// Queries this Region's leader for [`Receiver::delivery_progress`]. Returns `None` if it cannot respond.
    pub async fn delivery_progress(
        &self,
        leader: NodeId,
        to: &Region,
        known: DeliveryProgress,
        timeout: Duration,
    ) -> Option<DeliveryProgress> {
        let peer = self.inner.directory.request_client(leader);
        match peer.call_with_slack(RpcKind::ReadIndex, &Query::DeliveryProgress(to.clone(), known), timeout).await {
            Ok(QueryResponse::DeliveryProgress(progress)) => Some(progress),
            _ => None,
        }
    }

    /// Queries one node of another Region for its progress in sending the identities to this Region.
    pub async fn identity_progress(
        &self,
        region: &Region,
        node: NodeId,
        timeout: Duration,
    ) -> Result<IdentityProgress, Undelivered> {
        let writes = 0;
        self.call_region(region, node, RpcKind::Identities, &(), writes, timeout).await
    }

    /// Queries one node of another Region for that Region's feature level.
    pub async fn feature_level_of(&self, region: &Region, node: NodeId, timeout: Duration) -> Result<u32, Undelivered> {
        let request = (Delivery::probe(None), Extension::LevelQuery);
        let writes = 0;
        self.call_region(region, node, RpcKind::Deliver, &request, writes, timeout).await
    }

    /// Queries one node of another Region for the family stamp of its key `key`, which is `None` if it has no such key.
    pub async fn family_stamp_in(
        &self,
        region: &Region,
        node: NodeId,
        key: KeyRef,
        lookup: KeyLookup,
    ) -> Result<Option<Stamp>, Undelivered> {
        let request = (Delivery::probe(None), Extension::KeyQuery(key, lookup));
        let writes = 0;
        self.call_region(region, node, RpcKind::Deliver, &request, writes, 2 * KEY_WAIT_MAX).await
    }

    /// Sends a [`ManagerQuery`] to one node of another Region.
    pub async fn last_managers_in(
        &self,
        region: &Region,
        node: NodeId,
        query: &ManagerQuery,
        timeout: Duration,
    ) -> Result<LastManagers, Undelivered> {
        let request = (Delivery::probe(None), Extension::ManagerQuery(query.clone()));
        let writes = 0;
        self.call_region(region, node, RpcKind::Deliver, &request, writes, timeout).await
    }

    /// Returns the response to an [`Extension::KeyQuery`].
    async fn look_up_key(&self, key: KeyRef, lookup: KeyLookup) -> Result<Option<Stamp>, String> {
        if lookup == KeyLookup::Now {
            let state = self.read(ReadMode::Linearizable).await.map_err(|error| error.to_string())?;
            return Ok(state.family_stamp(key));
        }

        let (mut applied, mut closing) = (self.applied(), self.inner.shutdown.watch_closing());
        let present = async { while self.state().key(key).is_none() && applied.changed().await.is_ok() {} };
        tokio::select! {
            biased;
            () = present => {}
            _ = closing.wait_for(|is_closing| *is_closing) => {}
            () = tokio::time::sleep(KEY_WAIT_MAX) => {}
        }
        Ok(self.state().family_stamp(key))
    }

    /// Lets other Regions query why this Region denied their primary moves.
    pub fn describe_denied_moves(&self, describe: DescribeDenial) {
        lock(&self.inner.shared.denied_moves).describe = Some(describe);
    }

    /// Queries another Region for its description of a move that it has just denied.
    pub async fn denial_of_move(
        &self,
        region: &Region,
        id: MoveId,
        caller: &Caller,
        timeout: Duration,
    ) -> Option<String> {
        let query = Extension::DenialQuery(id, Box::new((caller.clone(), caller.details.clone())));
        let request = (Delivery::probe(None), query);
        let writes = 0;

        // The node that sent the response has applied the request, but others may not have yet.
        let call = |node| Box::pin(self.call_region(region, node, RpcKind::Deliver, &request, writes, timeout));
        let calls = Vec::from_iter(self.nodes_of(region).into_iter().map(call));
        if calls.is_empty() {
            return None;
        }
        select_ok(calls).await.ok().map(|(description, _)| description)
    }

    /// Sends an RPC to one node of another Region, and returns its response. Until then, its `writes` count as
    /// unresolved.
    async fn call_region<Q: Serialize + Sync, A: DeserializeOwned>(
        &self,
        region: &Region,
        node: NodeId,
        kind: RpcKind,
        request: &Q,
        writes: u64,
        timeout: Duration,
    ) -> Result<A, Undelivered> {
        let undelivered = |reason, timed_out_after| Undelivered { timed_out_after, region: region.clone(), reason };
        let peer = self
            .inner
            .remote_regions
            .client(region, node)
            .ok_or_else(|| undelivered(format!("the Region has no node {node}"), None))?;

        self.inner.proposer.record_sent(writes);
        let response = peer.call_with_slack(kind, request, timeout).await;
        self.inner.proposer.record_result(writes, &response);
        response.map_err(|error| undelivered(error.to_string(), error.timed_out_after()))
    }

    /// Returns a receiver that changes whenever an applied entry may have queued a message for another Region.
    pub fn outbox_changed(&self) -> watch::Receiver<u64> {
        self.inner.shared.outbox.subscribe()
    }
}

/// Handles an RPC from a node of the Region `from`, and returns the encoded response.
pub(crate) async fn handle_cross_region_rpc(
    inner: Arc<Inner>,
    from: Region,
    kind: RpcKind,
    body: &[u8],
) -> Result<Vec<u8>, String> {
    if !matches!(kind, RpcKind::Deliver | RpcKind::Identities) {
        tracing::warn!(%from, "rejected a request from a node of another Region, which may only deliver replication \
            messages");
        return Err("a node of another Region may only deliver replication messages, and may not send other \
            requests"
            .to_owned());
    }

    let receiver = inner.remote_regions.receiver().ok_or("the node is still starting")?;
    if kind == RpcKind::Identities {
        return Ok(codec::encode(&receiver.identity_progress(from).await?));
    }

    // A delivery's extension either reports the sender's backlog, or turns the request into a query.
    let (mut delivery, extension) = Delivery::decode(body).map_err(|error| error.to_string())?;
    match extension {
        None => {}
        Some(Extension::Backlog(backlog)) => delivery.backlog = Some(backlog),
        Some(Extension::DenialQuery(id, caller)) => {
            let denied = lock(&inner.shared.denied_moves).take(&from, id);
            let (check, describe) = denied.ok_or("this node has no record of that denial")?;
            let (caller, details) = *caller;
            return Ok(codec::encode(&describe(check, &Caller { details, ..caller })));
        }
        Some(Extension::KeyQuery(key, lookup)) => {
            return Ok(codec::encode(&Group { inner }.look_up_key(key, lookup).await?));
        }
        Some(Extension::ManagerQuery(query)) => return Ok(codec::encode(&receiver.last_managers(query).await?)),
        Some(Extension::LevelQuery) => {
            let supported_level = inner.supported_feature_level();
            let state = Group { inner }.read(ReadMode::Linearizable).await.map_err(|error| error.to_string())?;
            // A Region that has just been created is about to raise its level.
            let is_new = !state.has(Feature::Authorization);
            let level = if is_new { supported_level } else { state.feature_level() };
            return Ok(codec::encode(&level));
        }
    }

    let receipt = receiver.receive(from, delivery).await?;
    Ok(codec::encode(&receipt))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::path::Path;
    use std::sync::Mutex;

    use keyrum_peers::{CallError, Links, NodeName, PeerClient, Purpose, certs};
    use keyrum_runtime::{BoxFuture, World};
    use keyrum_store::SimDisk;
    use keyrum_types::SealedMaterial;

    use super::*;
    use crate::GroupConfig;
    use crate::test_node::{CLUSTER_ID, config, open_store, world};

    const LOCAL_REGION: &str = "us-east-1";
    const REMOTE_REGION: &str = "eu-west-1";
    const TIMEOUT: Duration = Duration::from_secs(5);

    /// A receiver that records each delivery.
    #[derive(Default)]
    struct RecordingReceiver(Mutex<Vec<(Region, Delivery)>>);

    impl Receiver for RecordingReceiver {
        fn receive(self: Arc<Self>, from: Region, delivery: Delivery) -> BoxFuture<'static, Result<Receipt, String>> {
            self.0.lock().unwrap().push((from, delivery));
            Box::pin(async { Ok(Receipt::Committed(7)) })
        }

        fn identity_progress(self: Arc<Self>, _: Region) -> BoxFuture<'static, Result<IdentityProgress, String>> {
            Box::pin(async { Ok(IdentityProgress::NotSent) })
        }

        fn last_managers(self: Arc<Self>, _: ManagerQuery) -> BoxFuture<'static, Result<LastManagers, String>> {
            Box::pin(async { Ok(LastManagers::new()) })
        }

        fn delivery_progress(
            self: Arc<Self>,
            _: Region,
            _: DeliveryProgress,
        ) -> BoxFuture<'static, Option<DeliveryProgress>> {
            Box::pin(async { None })
        }

        fn domain_key(&self, version: u32) -> Option<SealedMaterial> {
            (version == 2).then(|| SealedMaterial([2; 9].into()))
        }
    }

    fn links(dir: &Path, region: &str) -> Links {
        let region = region.parse().unwrap();
        Links::mutual_tls(&dir.join("certs"), CLUSTER_ID, &region, 1, World::real().clock).unwrap()
    }

    /// Starts node 1, the only node of a Region. `remote` is another Region and the address of its node 1.
    async fn start(world: &World, dir: &Path, region: &str, remote: Option<(&str, String)>) -> Group {
        let remote = remote.map(|(region, addr)| (region.parse().unwrap(), BTreeMap::from([(1, addr)])));
        let config = GroupConfig {
            region: region.parse().unwrap(),
            listen: "127.0.0.1:0".to_owned(),
            remote_regions: remote.into_iter().collect(),
            ..config(1)
        };
        Group::start(config, world.clone(), open_store(&SimDisk::new()), links(dir, region)).await.unwrap()
    }

    /// Catches a node of another Region that can use the RPCs for Raft, proposals, reads, clocks or membership. Also
    /// catches a sending Region that is not read from the certificate, and a delivery from within the same Region.
    #[tokio::test(start_paused = true)]
    async fn a_node_of_another_region_may_only_deliver() {
        let dir = tempfile::tempdir().unwrap();
        let names = [LOCAL_REGION, REMOTE_REGION].map(|region| (region.parse().unwrap(), 1));
        certs::ensure(&dir.path().join("certs"), CLUSTER_ID, &names).unwrap();
        let world = world();
        let local = start(&world, dir.path(), LOCAL_REGION, None).await;
        local.ready().await.unwrap();
        let addr = local.peer_addr().to_string();
        let remote = start(&world, dir.path(), REMOTE_REGION, Some((LOCAL_REGION, addr.clone()))).await;
        let region: Region = LOCAL_REGION.parse().unwrap();

        let empty_delivery = Delivery::probe(Some(2));
        // A delivery fails until a receiver is registered, and then arrives with the sender's Region.
        let early = remote.deliver(&region, 1, &empty_delivery, TIMEOUT).await;
        assert!(early.unwrap_err().reason.contains("still starting"));
        let recorder = Arc::new(RecordingReceiver::default());
        local.set_receiver(recorder.clone());
        let receipt = remote.deliver(&region, 1, &empty_delivery, TIMEOUT).await;
        assert_eq!(receipt, Ok(Receipt::Committed(7)));
        let received = recorder.0.lock().unwrap().clone();
        assert_eq!(received, [(REMOTE_REGION.parse().unwrap(), empty_delivery.clone())]);
        let unknown_node = 2;
        assert!(remote.deliver(&region, unknown_node, &empty_delivery, TIMEOUT).await.is_err());

        // Once node 3 has replaced node 1 as the remote Region's node, a delivery to node 1 fails.
        let others = BTreeMap::from([(region.clone(), BTreeMap::from([(3, addr.clone())]))]);
        remote.set_remote_regions(&others);
        assert_eq!(remote.nodes_of(&region), [3]);
        assert!(remote.deliver(&region, 1, &empty_delivery, TIMEOUT).await.is_err());

        // Connects to the local node with a certificate of the Region `from`.
        let client = |from: &str, purpose| {
            let (region, addr) = (region.clone(), addr.clone());
            PeerClient::new(
                NodeName { region, id: 1 },
                move || Some(addr.clone()),
                purpose,
                links(dir.path(), from),
                world.clone(),
            )
        };

        // On a courier's connection, every other kind of RPC is rejected.
        let remote_courier = client(REMOTE_REGION, Purpose::Courier);
        let kinds: Vec<_> = (1..=u8::MAX).filter_map(RpcKind::from_byte).collect();
        assert_eq!(kinds.len(), 20, "the number of RPC kinds has changed");
        for kind in kinds.into_iter().filter(|kind| !matches!(kind, RpcKind::Deliver | RpcKind::Identities)) {
            let response: Result<(), _> = remote_courier.call(kind, &(), TIMEOUT).await;
            let Err(CallError::Failed { reason, .. }) = response else {
                panic!("{kind:?} was not rejected: {response:?}");
            };
            assert!(reason.contains("may only deliver"), "{kind:?}: {reason}");
        }

        // A node of another Region also cannot open a connection for any other purpose.
        let other_purpose_response: Result<(), _> =
            client(REMOTE_REGION, Purpose::Requests).call(RpcKind::Clock, &(), TIMEOUT).await;
        assert_matches!(other_purpose_response, Err(CallError::Unreachable { .. }));

        // A node of the same Region cannot deliver.
        let same_region_response: Result<Receipt, _> =
            client(LOCAL_REGION, Purpose::Requests).call(RpcKind::Deliver, &empty_delivery, TIMEOUT).await;
        assert_matches!(same_region_response, Err(CallError::Failed { .. }));
        assert_eq!(recorder.0.lock().unwrap().len(), 1);

        local.shutdown().await;
        remote.shutdown().await;
    }
}
