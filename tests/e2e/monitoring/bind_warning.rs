//! Tests the startup warning of an endpoint that other machines can reach.

use keyrum_tests::{Cluster, ClusterSpec, Dev, wait};

/// Catches a startup banner that shows only a loopback address although the endpoint listens on all interfaces, or that
/// lacks the warning.
#[tokio::test(flavor = "multi_thread")]
async fn an_open_bind_is_reported() {
    let dev = Dev::start(&["--ephemeral", "--nodes", "1", "--bind", "0.0.0.0"]).await;
    let mut spec = ClusterSpec::one_region(1);
    spec.arguments = vec!["--bind=0.0.0.0".to_owned()];
    let cluster = Cluster::up(&spec).await;
    let outputs = wait::until("banners", wait::LONG, async || {
        let outputs = [dev.output(), cluster.output()];
        outputs.iter().all(|text| text.contains("Ctrl-C")).then_some(outputs)
    })
    .await;
    // Only `keyrum dev` has a reset route to warn about.
    for (output, has_reset) in outputs.iter().zip([true, false]) {
        for text in ["bound to 0.0.0.0:", "delete every key"] {
            assert!(output.contains(text), "{text}: {output}");
        }
        assert_eq!(output.contains("/_keyrum/reset"), has_reset, "{output}");
    }
}
