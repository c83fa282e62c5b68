//! Multi-Region keys with imported material, which each member imports separately.

use aws_sdk_kms::operation::import_key_material::builders::ImportKeyMaterialFluentBuilder;
use aws_sdk_kms::primitives::Blob;
use aws_sdk_kms::types::{
    AlgorithmSpec, ExpirationModelType, ImportState, ImportType, IncludeKeyMaterial, KeyState,
    OriginType, WrappingKeySpec,
};
use keyrum_tests::import::wrap;
use keyrum_tests::sdk::assert_api_error;
use keyrum_tests::wait;

use crate::regions::clients::{REGIONS, RegionClients, start_dev};

/// The bytes that fill two different key materials.
const FIRST_MATERIAL: u8 = 1;
const SECOND_MATERIAL: u8 = 2;

impl RegionClients {
    /// Returns an unsent ImportKeyMaterial request with an import token from `region`. The material is 32 times `byte`,
    /// and never expires.
    async fn import_request(
        &self,
        region: &str,
        key: &str,
        byte: u8,
    ) -> ImportKeyMaterialFluentBuilder {
        // On a busy machine, the RSA wrapping key may not be generated in time, so retry.
        let parameters = wait::until("the import parameters", wait::LONG, async || {
            let call = self.kms(region).get_parameters_for_import().key_id(key);
            let call = call.wrapping_algorithm(AlgorithmSpec::RsaesOaepSha256);
            let call = call.wrapping_key_spec(WrappingKeySpec::Rsa2048);
            call.send().await.ok()
        })
        .await;
        let public = parameters.public_key().unwrap();
        let wrapped = wrap("RSAES_OAEP_SHA_256", public.as_ref(), &[byte; 32]);
        let call = self.kms(region).import_key_material().key_id(key);
        call.import_token(parameters.import_token().unwrap().clone())
            .encrypted_key_material(Blob::new(wrapped))
            .expiration_model(ExpirationModelType::KeyMaterialDoesNotExpire)
    }

    /// Returns the state of each version of the key material, and whether that version is imported in `region`.
    async fn versions(&self, region: &str, key: &str) -> Vec<(String, bool)> {
        let call = self.kms(region).list_key_rotations().key_id(key);
        let call = call.include_key_material(IncludeKeyMaterial::AllKeyMaterial);
        let list = call.send().await.expect("ListKeyRotations succeeds");
        let versions = list.rotations().iter().map(|version| {
            let state = version.key_material_state().unwrap().as_str();
            let is_imported = version.import_state() == Some(&ImportState::Imported);
            (state.to_owned(), is_imported)
        });
        versions.collect()
    }
}

/// Catches a replica that is usable without its material, accepts different material than the primary's, loses its
/// material when another member does, or cannot decrypt the primary's ciphertexts. Also catches a rotation to material
/// that a member lacks.
#[tokio::test]
#[ignore = "part of make test-long; the script imported-rotation and the transcript regions-import cover its rules"]
async fn every_member_imports_the_same_bytes() {
    let dev = start_dev().await;
    let clients = RegionClients::new(&dev.ready.endpoint, "imports");
    let [east, ireland, _] = REGIONS;
    let call = clients.kms(east).create_key().multi_region(true);
    let created = call.origin(OriginType::External).send().await.unwrap();
    let key = created.key_metadata.unwrap().key_id;
    let replicate = || {
        clients
            .kms(east)
            .replicate_key()
            .key_id(&key)
            .replica_region(ireland)
    };
    // A key can be replicated only once it has material. The replica then waits for its own import.
    let arn = clients.describe(east, &key).await.arn.unwrap();
    let invalid_state = "KMSInvalidStateException";
    assert_api_error(
        replicate().send().await,
        invalid_state,
        &format!("{arn} is pending import."),
    );
    let first = clients
        .import_request(east, &key, FIRST_MATERIAL)
        .await
        .send()
        .await
        .unwrap();
    let first = first.key_material_id.unwrap();
    let replica = replicate()
        .send()
        .await
        .unwrap()
        .replica_key_metadata
        .unwrap();
    assert_eq!(replica.key_state(), Some(&KeyState::Creating));
    let model = Some(&ExpirationModelType::KeyMaterialDoesNotExpire);
    assert_eq!(replica.expiration_model(), model);
    let pending = async || {
        let call = clients
            .kms(ireland)
            .describe_key()
            .key_id(&key)
            .send()
            .await;
        let key = call.ok().and_then(|response| response.key_metadata);
        key.is_some_and(|key| key.key_state() == Some(&KeyState::PendingImport))
    };
    wait::until_true("the replica to be PendingImport", wait::LONG, pending).await;
    let replica_metadata = clients.describe(ireland, &key).await;
    assert_eq!(
        replica_metadata.current_key_material_id(),
        Some(first.as_str())
    );
    assert_eq!(replica_metadata.expiration_model(), None);
    assert_eq!(
        clients.versions(ireland, &key).await,
        [("CURRENT".to_owned(), false)]
    );

    // The replica accepts only the primary's material, and none of the parameters that are reserved for primaries.
    let wrong_material = clients
        .import_request(ireland, &key, SECOND_MATERIAL)
        .await
        .send()
        .await;
    let expected =
        format!("Imported key material does not have the expected identifier ({first}).");
    assert_api_error(wrong_material, "IncorrectKeyMaterialException", &expected);
    let as_new_material = clients.import_request(ireland, &key, FIRST_MATERIAL).await;
    let validation = "ValidationException";
    assert_api_error(
        as_new_material
            .import_type(ImportType::NewKeyMaterial)
            .send()
            .await,
        validation,
        "Input parameter ImportType NEW_KEY_MATERIAL cannot be used on replica Multi-Region keys",
    );
    let with_description = clients.import_request(ireland, &key, FIRST_MATERIAL).await;
    assert_api_error(
        with_description
            .key_material_description("mine")
            .send()
            .await,
        validation,
        "Key material description can only be specified on primary Multi-Region keys",
    );
    let imported = clients
        .import_request(ireland, &key, FIRST_MATERIAL)
        .await
        .send()
        .await
        .unwrap();
    assert_eq!(imported.key_material_id(), Some(first.as_str()));
    clients.assert_interoperable(&key, &[east, ireland]).await;

    // Deleting one member's material does not affect the other members.
    let call = clients
        .kms(east)
        .delete_imported_key_material()
        .key_id(&key);
    call.send().await.unwrap();
    let (primary_metadata, replica_metadata) = (
        clients.describe(east, &key).await,
        clients.describe(ireland, &key).await,
    );
    assert_eq!(primary_metadata.key_state(), Some(&KeyState::PendingImport));
    assert_eq!(replica_metadata.key_state(), Some(&KeyState::Enabled));
    clients
        .import_request(east, &key, FIRST_MATERIAL)
        .await
        .send()
        .await
        .unwrap();

    // The primary cannot rotate to new material that the replica lacks.
    let second = clients.import_request(east, &key, SECOND_MATERIAL).await;
    let second = second.import_type(ImportType::NewKeyMaterial).send().await;
    second.unwrap();
    let pending_state = "PENDING_MULTI_REGION_IMPORT_AND_ROTATION".to_owned();
    let versions = clients.versions(east, &key).await;
    assert_eq!(
        versions,
        [("CURRENT".to_owned(), true), (pending_state, true)]
    );
    let rotate = clients.kms(east).rotate_key_on_demand().key_id(&key);
    assert_api_error(
        rotate.send().await,
        invalid_state,
        "Cannot perform key material rotation: Key material has not been imported for replicas of the \
         Multi-Region key.",
    );
    clients.assert_interoperable(&key, &[east, ireland]).await;
}
