//! Tests multi-Region keys with asymmetric and HMAC key specs.

use aws_sdk_kms::primitives::Blob;
use keyrum_tests::sdk::retry_on_timeout;

use crate::regions::clients::{REGIONS, RegionClients, start_dev};

impl RegionClients {
    async fn sign(&self, region: &str, key: &str, algorithm: &str) -> Blob {
        let call = self.kms(region).sign().key_id(key);
        let call = call.message(Blob::new("message"));
        let signed = call.signing_algorithm(algorithm.into()).send().await;
        signed.expect("Sign succeeds").signature.unwrap()
    }

    async fn verify(&self, region: &str, key: &str, algorithm: &str, signature: &Blob) {
        let call = self.kms(region).verify().key_id(key);
        let call = call.message(Blob::new("message"));
        let call = call.signature(signature.clone());
        let verified = call.signing_algorithm(algorithm.into()).send().await;
        assert!(verified.expect("Verify succeeds").signature_valid());
    }

    async fn public_key(&self, region: &str, key: &str) -> Blob {
        let response = self.kms(region).get_public_key().key_id(key).send().await;
        response.expect("GetPublicKey succeeds").public_key.unwrap()
    }

    async fn mac(&self, region: &str, key: &str) -> Blob {
        let call = self.kms(region).generate_mac().key_id(key);
        let call = call.message(Blob::new("message"));
        let created = call.mac_algorithm("HMAC_SHA_512".into()).send().await;
        created.expect("GenerateMac succeeds").mac.unwrap()
    }
}

/// Catches key material that cannot be replicated because its length or format differs from a symmetric key's, and a
/// replica whose material differs from its primary's.
#[tokio::test]
async fn replicas_of_every_key_spec_share_the_material() {
    let dev = start_dev().await;
    let clients = RegionClients::new(&dev.ready.endpoint, "kinds");
    let [east, ireland, _] = REGIONS;
    for (spec, usage, algorithm) in [
        ("RSA_2048", "SIGN_VERIFY", "RSASSA_PSS_SHA_256"),
        ("ECC_NIST_P521", "SIGN_VERIFY", "ECDSA_SHA_512"),
        ("ML_DSA_65", "SIGN_VERIFY", "ML_DSA_SHAKE_256"),
        ("HMAC_512", "GENERATE_VERIFY_MAC", "HMAC_SHA_512"),
    ] {
        let call = clients.kms(east).create_key().multi_region(true);
        let call = call.key_spec(spec.into()).key_usage(usage.into());
        let created = retry_on_timeout(async || call.clone().send().await).await;
        let created = created.key_metadata.unwrap();
        let key = created.key_id();
        let call = clients.kms(east).replicate_key().key_id(key);
        let response = call.replica_region(ireland).send().await.unwrap();
        let replica = response.replica_key_metadata.unwrap();
        clients.wait_for_family(key, east, &[east, ireland]).await;
        let described_replica = clients.describe(ireland, key).await;
        for metadata in [&replica, &described_replica] {
            assert_eq!(metadata.key_spec(), created.key_spec());
            assert_eq!(metadata.key_usage(), created.key_usage());
            assert_eq!(metadata.signing_algorithms(), created.signing_algorithms());
            assert_eq!(metadata.mac_algorithms(), created.mac_algorithms());
            assert_eq!(metadata.current_key_material_id(), None);
        }
        if usage == "GENERATE_VERIFY_MAC" {
            assert_eq!(clients.mac(east, key).await, clients.mac(ireland, key).await);
            continue;
        }
        let public_key = clients.public_key(east, key).await;
        assert_eq!(clients.public_key(ireland, key).await, public_key);
        for (from, to) in [(east, ireland), (ireland, east)] {
            let signature = clients.sign(from, key, algorithm).await;
            clients.verify(to, key, algorithm, &signature).await;
        }
    }
}
