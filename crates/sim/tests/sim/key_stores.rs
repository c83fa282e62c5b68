//! Tests the parts of a custom key store's state that no response shows.

use std::assert_matches;

use keyrum_state::KeyStoreBackend;

use crate::scripts::scripted;

const TRUST_ANCHOR: &str = include_str!("../../../lab/src/workload/kinds/anchor.pem");

/// Catches a connection that keeps the crypto user's password, because its node had not applied the store's creation.
#[test]
fn a_lagging_node_connects_a_cloudhsm_store_with_a_new_password() {
    let script = format!(
        "
        settle
        behind = node us-east-1/follower
        fault slow-disk 1s $behind
        store = us-east-1/leader CreateCustomKeyStore CustomKeyStoreName=hsm CloudHsmClusterId=cluster-keyrumstandin \
            TrustAnchorCertificate={TRUST_ANCHOR:?} KeyStorePassword=kmsPswd
        $behind reads=local DescribeCustomKeyStores => CustomKeyStores.length=0
        $behind ConnectCustomKeyStore CustomKeyStoreId=$store
        inspect connecting"
    );
    let seed = 1;
    let options = scripted(seed, &script, "hold_transient = '5s'").inspect("connecting", |nodes| {
        let store = nodes.leader("us-east-1").state.key_stores_in_region().next().unwrap();
        assert_matches!(&store.backend, KeyStoreBackend::Cluster(cluster) if cluster.next_password.is_some());
    });
    options.pass();
}
