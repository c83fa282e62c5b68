//! Tests the preference for the leader, in a Region of three fake nodes. The one with number 1, and so ID 2, leads.

use std::collections::BTreeSet;

use keyrum_http_fixtures::authorization;
use tokio::time::sleep;

use super::*;

const ELECTION_TIMEOUT: Duration = Duration::from_millis(700);

/// How many of three requests each node gets.
const TO_LEADER: [u64; 3] = [0, 3, 0];
const IN_TURN: [u64; 3] = [1, 1, 1];

/// Starts a proxy that prefers the leader, after `configure` has changed its other settings.
async fn preferring(configure: impl FnOnce(Proxy) -> Proxy) -> (Fixture, Arc<LeaderPreference>) {
    let preference = Arc::new(LeaderPreference::new(ELECTION_TIMEOUT));
    let fixture = fixture_with(|proxy| {
        configure(proxy.with_default_read_mode(ReadMode::Linearizable).with_leader_preference(Some(preference.clone())))
    })
    .await;

    let targets = (1..).zip(NODES).map(|(id, addr)| ProxyTarget { id: Some(id), ..target(addr) });
    fixture.targets.set(vec![("us-east-1".parse().unwrap(), targets.collect())]);
    report_leaders(&fixture.nodes, [2, 2, 2]);
    fixture.targets.refresh().await;
    (fixture, preference)
}

/// Sets the ID of the leader that each node reports, or 0 for none.
fn report_leaders(nodes: &[FakeNode], leaders: [u64; 3]) {
    for (node, leader) in nodes.iter().zip(leaders) {
        node.leader.store(leader, Ordering::Relaxed);
    }
}

impl Fixture {
    /// Sends three requests, with a read mode in their header if one is given. Returns how many each node got.
    async fn distribution(&mut self, operation: &str, mode: Option<&'static str>) -> [u64; 3] {
        for _ in 0..3 {
            let mut request = request(operation, Some("test/us-east-1"), "{}");
            if let Some(mode) = mode {
                request.headers_mut().insert("x-keyrum-consistency", HeaderValue::from_static(mode));
            }
            assert_eq!(self.client.send(request).await.status, 200);
        }
        self.take_request_counts()
    }

    /// Returns how many requests each node got since the last call.
    fn take_request_counts(&self) -> [u64; 3] {
        [0, 1, 2].map(|number| self.nodes[number].take_request_count())
    }
}

/// Catches a declined write that fails or goes to another follower, and a write that is repeated after any other error.
#[tokio::test(start_paused = true)]
async fn only_a_declined_write_is_sent_again() {
    let (mut fixture, preference) = preferring(|proxy| proxy).await;
    preference.set_faulted_regions(BTreeSet::from(["us-east-1".parse().unwrap()]));
    fixture.nodes[0].set_behavior(Behavior::IsBehind);
    fixture.nodes[2].set_behavior(Behavior::IsBehind);
    assert_eq!(fixture.distribution("CreateKey", None).await, [1, 3, 1]);

    fixture.nodes.iter().for_each(|node| node.set_behavior(Behavior::Fails));
    assert_eq!(fixture.client.send(request("CreateKey", Some("test/us-east-1"), "{}")).await.status, 500);
    assert_eq!(fixture.take_request_counts().iter().sum::<u64>(), 1);
}

/// Catches a request that needs the leader and goes to a follower, and a read or write that always meets the same node's
/// stale state, whether the header or the default selects its mode.
#[tokio::test(start_paused = true)]
async fn only_requests_that_the_leader_decides_prefer_it() {
    let modes = [
        (ReadMode::Linearizable, "linearizable", TO_LEADER, TO_LEADER),
        (ReadMode::Lease, "lease", TO_LEADER, TO_LEADER),
        (ReadMode::Local, "local", IN_TURN, TO_LEADER),
        (ReadMode::Eventual, "eventual", IN_TURN, IN_TURN),
    ];
    for (default, _, reads, writes) in modes {
        let (mut fixture, _) = preferring(|proxy| proxy.with_default_read_mode(default)).await;
        assert_eq!(fixture.distribution("Encrypt", None).await, reads, "{default:?}");
        assert_eq!(fixture.distribution("CreateKey", None).await, writes, "{default:?}");

        for (_, header, reads, writes) in modes {
            assert_eq!(fixture.distribution("Encrypt", Some(header)).await, reads, "{header}, {default:?}");
            assert_eq!(fixture.distribution("CreateKey", Some(header)).await, writes, "{header}, {default:?}");
        }
    }
}

/// Catches an IAM write that goes to a follower, and an IAM or STS read that never meets a follower's own read mode.
#[tokio::test(start_paused = true)]
async fn iam_and_sts_prefer_the_leader_only_for_writes() {
    let (mut fixture, _) = preferring(|proxy| proxy).await;
    for (service, action, expected) in
        [("iam", "CreateUser", TO_LEADER), ("iam", "ListUsers", IN_TURN), ("sts", "AssumeRole", IN_TURN)]
    {
        for _ in 0..3 {
            let request = hyper::Request::post("http://kms.example/")
                .header("content-type", "application/x-www-form-urlencoded")
                .header("authorization", authorization("test/us-east-1", service))
                .body(format!("Action={action}").into());
            assert_eq!(fixture.client.send(request.unwrap()).await.status, 200);
        }
        assert_eq!(fixture.take_request_counts(), expected, "{action}");
    }
}

/// Catches request quotas that start afresh because their requests follow the leader.
#[tokio::test(start_paused = true)]
async fn single_node_routing_ignores_the_leader() {
    let (mut fixture, _) = preferring(Proxy::with_single_node_routing).await;
    assert_eq!(fixture.distribution("CreateKey", None).await, [3, 0, 0]);
    assert_eq!(fixture.distribution("Encrypt", None).await, [3, 0, 0]);
}

/// Catches a preference for a node that is not ready, or that only believes that it leads, and one that does not move
/// to a new leader.
#[tokio::test(start_paused = true)]
async fn only_a_confirmed_leader_is_preferred() {
    let (mut fixture, _) = preferring(|proxy| proxy).await;
    for (leaders, expected) in
        [([0, 2, 0], IN_TURN), ([2, 0, 2], IN_TURN), ([3, 2, 3], [0, 0, 3]), ([0, 2, 2], TO_LEADER)]
    {
        report_leaders(&fixture.nodes, leaders);
        sleep(Duration::from_millis(1100)).await;
        assert_eq!(fixture.distribution("Encrypt", None).await, expected, "{leaders:?}");
    }

    report_leaders(&fixture.nodes, [2, 2, 2]);
    fixture.nodes[1].set_behavior(Behavior::NotReady);
    fixture.targets.refresh().await;
    assert_eq!(fixture.distribution("CreateKey", None).await[1], 0);
}

/// Catches an injected fault that meets all requests or none, and a preference that does not return afterwards.
#[tokio::test(start_paused = true)]
async fn nodes_take_turns_under_a_fault() {
    let (mut fixture, preference) = preferring(|proxy| proxy).await;
    preference.suspend(Duration::from_secs(2)).await;
    assert_eq!(fixture.distribution("CreateKey", None).await, IN_TURN);
    sleep(Duration::from_secs(2)).await;
    assert_eq!(fixture.distribution("CreateKey", None).await, TO_LEADER);

    for (faulted, expected) in [("us-east-1", IN_TURN), ("eu-west-1", TO_LEADER)] {
        preference.set_faulted_regions(BTreeSet::from([faulted.parse().unwrap()]));
        assert_eq!(fixture.distribution("CreateKey", None).await, expected, "{faulted}");
    }
}

/// Catches a fault that is injected while the leader still holds the preferred requests, and one that a slow request
/// delays for long.
#[tokio::test(start_paused = true)]
async fn a_suspension_waits_briefly_for_requests_to_the_leader() {
    let (mut fixture, preference) = preferring(|proxy| proxy).await;
    fixture.nodes[1].set_behavior(Behavior::GeneratesKeyPair);
    let suspend = async || {
        sleep(Duration::from_secs(3)).await;
        let begin = Instant::now();
        preference.suspend(Duration::ZERO).await;
        begin.elapsed()
    };

    let (_, waited) = tokio::join!(fixture.send("CreateKey", "us-east-1"), suspend());
    assert_eq!(waited, ELECTION_TIMEOUT / 4);
    assert_eq!(suspend().await, Duration::ZERO);
}

/// Catches a read that waits for a frozen leader beyond the election, which a follower would have served it after.
#[tokio::test(start_paused = true)]
async fn a_read_leaves_a_silent_leader_before_the_election() {
    let (mut fixture, _) = preferring(|proxy| proxy).await;
    fixture.nodes[1].set_behavior(Behavior::Hangs);

    let begin = Instant::now();
    assert_eq!(fixture.send("Encrypt", "us-east-1").await.status, 200);
    assert_eq!((fixture.nodes[1].take_request_count(), begin.elapsed()), (1, ELECTION_TIMEOUT / 2));
}

/// Catches a write that waits for a deposed leader until its deadline, or that is given up before the election or sent
/// twice.
#[tokio::test(start_paused = true)]
async fn a_write_fails_soon_after_its_leader_is_deposed() {
    for (behavior, delay_ms_max) in [(Behavior::Hangs, 30), (Behavior::Partitioned, 525)] {
        let (mut fixture, _) = preferring(|proxy| proxy).await;
        let nodes = fixture.nodes.clone();
        nodes[1].set_behavior(behavior);

        let begin = Instant::now();
        let (response, ()) = tokio::join!(fixture.send("CreateKey", "us-east-1"), async {
            sleep(ELECTION_TIMEOUT).await;
            report_leaders(&nodes, [3, 2, 3]);
        });
        assert_eq!((response.status, response.header("x-keyrum-outcome")), (500, "unknown"));
        let expected = ELECTION_TIMEOUT..=ELECTION_TIMEOUT + Duration::from_millis(delay_ms_max);
        assert!(expected.contains(&begin.elapsed()), "{:?}", begin.elapsed());
        assert_eq!(nodes.iter().map(FakeNode::take_request_count).collect::<Vec<_>>(), [0, 1, 0]);
        assert_eq!(fixture.distribution("CreateKey", None).await, [0, 0, 3]);
    }
}

/// Catches new requests that all queue at a leader which leaves them waiting, and a preference that does not return.
#[tokio::test(start_paused = true)]
async fn nodes_take_turns_while_the_leader_stalls() {
    let (mut fixture, _) = preferring(|proxy| proxy).await;
    fixture.nodes[1].set_behavior(Behavior::Partitioned);
    assert_eq!(fixture.send("EnableKey", "us-east-1").await.status, 500);
    assert_eq!(fixture.nodes[1].take_request_count(), 1);

    // The first request took the first node's turn. Skip the leader's, which would end the stall.
    fixture.nodes[1].set_behavior(Behavior::Fails);
    fixture.send("EnableKey", "us-east-1").await;
    assert_eq!(fixture.send("EnableKey", "us-east-1").await.body, "2 kms.example 13");

    fixture.nodes[1].set_behavior(Behavior::Responds);
    fixture.distribution("EnableKey", None).await;
    assert_eq!(fixture.distribution("EnableKey", None).await, TO_LEADER);
}

/// Catches a slow request that is given up or repeated although its node responds, also if that node hands over its
/// leadership meanwhile.
#[tokio::test(start_paused = true)]
async fn a_busy_leader_keeps_its_requests() {
    for (operation, next_leader) in [("CreateKey", 2), ("CreateKey", 3), ("GenerateDataKeyPair", 2)] {
        let (mut fixture, _) = preferring(|proxy| proxy).await;
        let nodes = fixture.nodes.clone();
        nodes[1].set_behavior(Behavior::GeneratesKeyPair);

        let (response, ()) = tokio::join!(fixture.send(operation, "us-east-1"), async {
            sleep(Duration::from_secs(1)).await;
            report_leaders(&nodes, [next_leader; 3]);
        });
        assert_eq!(response.body, "1 kms.example 13", "{operation}");
        assert_eq!(nodes.iter().map(FakeNode::take_request_count).sum::<u64>(), 1, "{operation}");
    }
}

/// Catches a write that fails because its leader was killed before the write was sent, and one that is given up on a
/// follower when the next leader is elected.
#[tokio::test(start_paused = true)]
async fn a_write_moves_on_from_a_dead_leader() {
    let (mut fixture, _) = preferring(|proxy| proxy).await;
    let nodes = fixture.nodes.clone();
    nodes.iter().for_each(|node| node.set_behavior(Behavior::GeneratesKeyPair));
    fixture.kill(1);

    let (response, ()) = tokio::join!(fixture.send("CreateKey", "us-east-1"), async {
        sleep(ELECTION_TIMEOUT).await;
        report_leaders(&nodes, [3, 0, 3]);
    });
    assert_eq!(response.status, 200, "{}", response.body);
}
