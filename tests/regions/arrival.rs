//! What ReplicateKey's answer promises of the other Region.

use crate::regions::relatives::{REGIONS, Relatives, dev};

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
