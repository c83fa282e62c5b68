//! Tests certificate rotation while two Regions exchange messages.

use keyrum_tests::certificates::terms;
use keyrum_tests::steady_load::SteadyLoad;
use keyrum_tests::{Cluster, ClusterSpec, sdk};

use crate::regions::clients::{REGIONS, RegionClients};

/// Catches a rotation of the certificates or of the certificate authority that fails a request in either Region, causes
/// an election, or stops the messages between the Regions.
#[tokio::test(flavor = "multi_thread")]
async fn certificates_change_between_regions() {
    let [east, ireland, _] = REGIONS;
    let spec = ClusterSpec { regions: vec![(east, 3), (ireland, 3)], ..ClusterSpec::one_region(3) };
    let cluster = Cluster::up(&spec).await;
    let clients = RegionClients::new(cluster.endpoint(), "certs");
    let key = clients.create_primary().await;
    clients.replicate(&key, east, ireland).await;
    clients.wait_for_family(&key, east, &[east, ireland]).await;
    let terms_before = terms(&cluster.wait_for_agreement().await);
    let mut previous_fingerprints = cluster.served_fingerprints().await;
    let client = |region| sdk::client(cluster.endpoint(), region, "load");
    let load = SteadyLoad::start(vec![client(east), client(ireland)]);
    for args in [&["certs", "rotate"][..], &["certs", "rotate", "--authority"]] {
        load.wait_for_calls(30).await;
        cluster.command(args).await;
        // Every node serves a new certificate, which is also the one on its disk.
        let fingerprints = cluster.served_fingerprints().await;
        assert!(fingerprints.iter().all(|(node, new)| previous_fingerprints[node] != *new));
        assert_eq!(fingerprints, cluster.stored_fingerprints());
        previous_fingerprints = fingerprints;
        // Send messages in both directions: replicate a key, and then make the replica the primary.
        let new_key = clients.create_primary().await;
        clients.replicate(&new_key, east, ireland).await;
        clients.wait_for_family(&new_key, east, &[east, ireland]).await;
        let call = clients.kms(east).update_primary_region().key_id(&new_key);
        call.primary_region(ireland).send().await.unwrap();
        clients.wait_for_family(&new_key, ireland, &[east, ireland]).await;
        clients.assert_interoperable(&new_key, &[east, ireland]).await;
    }
    load.wait_for_calls(30).await;
    let (calls, failures) = load.stop().await;
    assert!(failures.is_empty(), "of {calls} calls: {failures:#?}");
    assert_eq!(terms(&cluster.wait_for_agreement().await), terms_before);
    // No connection still uses a previous certificate.
    for line in cluster.certificate_status().await["nodes"].as_array().unwrap() {
        assert_eq!(line["tls"]["former_links"], 0, "{line:#}");
    }
}
