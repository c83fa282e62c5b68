//! Tests the removal of a node, against mock admin APIs.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use keyrum_runtime::{World, lock, spawn};
use keyrum_types::NodeId;
use serde_json::{Value, json};

use super::guard::tests::status;
use super::*;

/// The removal requests so far: the node that received each one, and its body.
type Removals = Arc<Mutex<Vec<(NodeId, Value)>>>;

/// Responds as a node of a Region whose leader, node 1, is replaced by node 3 as soon as it receives a removal. Node 1
/// never learns of that, so it still claims to lead and never responds to the removal.
async fn respond(node: NodeId, removals: Removals, request: Request<Incoming>) -> Value {
    if request.uri().path() == "/members/remove" {
        let body = request.into_body().collect().await.unwrap().to_bytes();
        lock(&removals).push((node, serde_json::from_slice(&body).unwrap()));
        if node == 1 {
            std::future::pending::<()>().await;
        }
        return json!({});
    }
    let (leader, term) = if node == 1 || lock(&removals).is_empty() { (1, 1) } else { (3, 2) };
    let role = if node == leader { "leader" } else { "follower" };
    json!(NodeStatus { term, leader: Some(leader), ..status(node, role, &[1, 2, 3]) })
}

async fn mock_node<F>(world: &World, respond: impl Fn(Request<Incoming>) -> F + Clone + Send + 'static) -> AdminClient
where
    F: Future<Output = Value> + Send + 'static,
{
    let mut listener = world.network.listen("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let service = service_fn(move |request| {
        let body = respond(request);
        async move {
            let body = Bytes::from(body.await.to_string());
            Ok::<_, !>(Response::new(Full::new(body)))
        }
    });
    spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone()));
        }
    });
    AdminClient::with_token(world, addr, "token".to_owned())
}

/// Catches a removal that times out because the leader that removes itself is deposed before it learns the outcome, and
/// a removal that is repeated on a node other than the new leader.
#[tokio::test(start_paused = true)]
async fn the_removal_of_a_deposed_leader_is_repeated_on_its_successor() {
    let (region, removals): (Region, Removals) = ("us-east-1".parse().unwrap(), Arc::default());
    let world = keyrum_http_fixtures::world();
    let start = |node| {
        let removals = removals.clone();
        mock_node(&world, move |request| respond(node, removals.clone(), request))
    };
    let admins = join_all([1, 2, 3].map(start)).await;
    let group = GroupStatus::query(&region, admins).await;
    let leader = NodeName { region, id: 1 };
    let removed = tokio::time::timeout(Duration::from_secs(20), group.remove(&leader)).await;
    removed.expect("the removal finishes without a response from the deposed leader").unwrap();
    let body = json!({ "id": 1 });
    assert_eq!(*lock(&removals), [(1, body.clone()), (3, body)]);
}

/// Catches the advice to start a node that another host has removed during the probe, and a check that then
/// has no time left for an election.
#[tokio::test(start_paused = true)]
async fn a_rejection_describes_the_current_voters() {
    static POLLS_SINCE_REMOVAL: AtomicUsize = AtomicUsize::new(0);
    let is_electing = || POLLS_SINCE_REMOVAL.fetch_add(1, Ordering::Relaxed) < 2;
    let removed_at = Instant::now() + MAJORITY_WAIT + Duration::from_secs(1);
    let respond = move |node, request: Request<Incoming>| async move {
        if node == 2 && request.uri().query() == Some("probe") {
            tokio::time::sleep_until(removed_at).await;
        }
        let role = if node == 1 { "leader" } else { "follower" };
        match node {
            _ if Instant::now() < removed_at => json!(status(node, role, &[1, 2, 3, 4])),
            1 if is_electing() => json!(status(node, "candidate", &[1, 3, 4])),
            2 => std::future::pending().await,
            _ => json!(status(node, role, &[1, 3, 4])),
        }
    };
    let world = keyrum_http_fixtures::world();
    let admins = join_all([1, 2, 3].map(|node| mock_node(&world, move |request| respond(node, request)))).await;

    let leaving = NodeName { region: "us-east-1".parse().unwrap(), id: 3 };
    let error = GroupStatus::with_quorum(&leaving.region, || admins.clone(), Some(&leaving)).await.err().unwrap();
    assert!(matches!(&error, SupervisorError::WouldLoseQuorum { down, .. } if *down == [4]), "{error}");
}

/// Catches a check that never ends, because each probe seems outdated by the following statuses.
#[tokio::test(start_paused = true)]
async fn a_rejection_is_checked_again_only_a_few_times() {
    let respond = |node, request: Request<Incoming>| async move {
        let voters: &[NodeId] = if request.uri().query() == Some("probe") { &[1, 2, 3, 4, 5] } else { &[1, 2, 3] };
        json!(status(node, if node == 1 { "leader" } else { "follower" }, voters))
    };
    let world = keyrum_http_fixtures::world();
    let admins = join_all([1, 2, 3].map(|node| mock_node(&world, move |request| respond(node, request)))).await;

    let leaving = NodeName { region: "us-east-1".parse().unwrap(), id: 3 };
    let check = GroupStatus::with_quorum(&leaving.region, || admins.clone(), Some(&leaving));
    let error = tokio::time::timeout(MAJORITY_WAIT * 20, check).await.expect("the check did not end").err().unwrap();
    assert!(matches!(&error, SupervisorError::WouldLoseQuorum { .. }), "{error}");
}
