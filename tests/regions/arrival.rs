//! What ReplicateKey's answer promises of the other Region.

use keyrum_tests::sdk::{Failed, failed};
use keyrum_tests::{Cluster, Shape, wait};

use crate::regions::relatives::{REGIONS, Relatives, dev, family};

/// Catches a replica that its Region does not know yet when ReplicateKey has answered: programs ask there at
/// once, for its description or to tag it.
#[tokio::test]
async fn a_replica_is_there_when_it_is_answered() {
    let dev = dev().await;
    let kin = Relatives::at(&dev.ready.endpoint, "arrival");
    let [east, others @ ..] = REGIONS;
    for round in 0..20 {
        let key = kin.primary().await;
        for there in others {
            kin.replicate(&key, east, there).await;
            // Either may be the first to ask.
            if round % 2 == 0 {
                kin.described(there, &key).await;
            }
            let tag = aws_sdk_kms::types::Tag::builder();
            let tag = tag.tag_key("round").tag_value(round.to_string());
            let call = kin.kms(there).tag_resource().key_id(&key);
            call.tags(tag.build().unwrap()).send().await.unwrap();
        }
    }
}

/// Catches a replica that is called made, or not made, although nobody can tell: its Region was there when it was
/// asked, and is cut off before it has heard of the replica.
#[tokio::test]
async fn a_region_that_is_lost_on_the_way_leaves_the_outcome_unknown() {
    let [east, ireland, _] = REGIONS;
    let cluster = Cluster::up(&Shape {
        regions: vec![(east, 1), (ireland, 1)],
        ..Shape::one_region(1)
    })
    .await;
    let kin = Relatives::at(cluster.endpoint(), "lost on the way");
    let key = kin.primary().await;
    let fault = async |args: &[&str]| {
        let done = cluster.ask("fault", args).await;
        assert!(done.status.success(), "{args:?}: {done:?}");
    };
    // Long enough to cut the Regions apart while the news is on its way.
    fault(&["delay", "300ms", east, ireland]).await;
    let call = kin.kms(east).replicate_key().key_id(&key);
    let call = keyrum_runtime::spawn(call.replica_region(ireland).send());
    wait::until_true("a decision", wait::SHORT, async || {
        !family(&kin.described(east, &key).await).2.is_empty()
    })
    .await;
    fault(&["cut", east, ireland]).await;
    let error = call.await.unwrap().unwrap_err();
    let answer = error.raw_response().expect("an answer");
    assert_eq!(answer.headers().get("x-keyrum-outcome"), Some("unknown"));
    let Failed::Answer(code, _) = failed(error) else {
        panic!("no answer");
    };
    assert_eq!(code, "KMSInternalException");
    fault(&["heal"]).await;
    kin.settle(&key, east, &[east, ireland]).await;
}
