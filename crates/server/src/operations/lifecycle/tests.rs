//! Tests the wire format of `KeyMetadata`.

use keyrum_types::{KeyId, KeyState, MaterialId, MultiRegionRole, UnixMillis};

use super::*;

fn metadata_json(key: &KeyMetadata) -> String {
    let mut response = ObjectWriter::new();
    response.object("KeyMetadata", |response| write_metadata(response, key));
    String::from_utf8(response.finish()).unwrap()
}

/// Catches metadata whose members or member order differ from those of AWS KMS.
#[test]
fn metadata_matches_aws() {
    let arn = "arn:aws:kms:us-east-1:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ab";
    let mut key = KeyMetadata {
        account: "111122223333".parse().unwrap(),
        key_id: "1234abcd-12ab-34cd-56ef-1234567890ab".parse::<KeyId>().unwrap(),
        arn: arn.to_owned(),
        created: UnixMillis(1_789_212_697_616),
        enabled: true,
        description: String::new(),
        usage: KeyUsage::EncryptDecrypt,
        state: KeyState::Enabled,
        deletion_date: None,
        pending_deletion_window_days: None,
        origin: Origin::AwsKms,
        aws_managed: false,
        spec: KeySpec::SymmetricDefault,
        algorithms: Algorithms::of(KeySpec::SymmetricDefault, KeyUsage::EncryptDecrypt),
        multi_region: None,
        current_material: Some(MaterialId([0xa1; 32])),
        expiration: None,
        key_store: None,
    };
    assert_eq!(
        metadata_json(&key),
        r#"{"KeyMetadata":{"AWSAccountId":"111122223333","KeyId":"1234abcd-12ab-34cd-56ef-1234567890ab","Arn":"arn:aws:kms:us-east-1:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ab","CreationDate":1789212697.616,"Enabled":true,"Description":"","KeyUsage":"ENCRYPT_DECRYPT","KeyState":"Enabled","Origin":"AWS_KMS","KeyManager":"CUSTOMER","CustomerMasterKeySpec":"SYMMETRIC_DEFAULT","KeySpec":"SYMMETRIC_DEFAULT","EncryptionAlgorithms":["SYMMETRIC_DEFAULT"],"MultiRegion":false,"CurrentKeyMaterialId":"a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1"}}"#
    );
    // An AWS managed key.
    key.aws_managed = true;
    let fragment = r#""Origin":"AWS_KMS","KeyManager":"AWS","CustomerMasterKeySpec""#;
    assert!(metadata_json(&key).contains(fragment), "{}", metadata_json(&key));
    // A key with imported material, for each kind of expiration.
    key.aws_managed = false;
    key.origin = Origin::External;
    for (expiration, fragment) in [
        (None, r#""KeyState":"Enabled","Origin":"EXTERNAL","KeyManager""#),
        (
            Some(Expiration::Never),
            r#""KeyState":"Enabled","Origin":"EXTERNAL","ExpirationModel":"KEY_MATERIAL_DOES_NOT_EXPIRE","KeyManager""#,
        ),
        (
            Some(Expiration::At(UnixMillis(1_789_299_097_616))),
            r#""KeyState":"Enabled","ValidTo":1789299097.616,"Origin":"EXTERNAL","ExpirationModel":"KEY_MATERIAL_EXPIRES","KeyManager""#,
        ),
    ] {
        key.expiration = expiration;
        assert!(metadata_json(&key).contains(fragment), "{} lacks {fragment}", metadata_json(&key));
    }
    // A multi-Region key that is pending deletion.
    key.expiration = None;
    key.state = KeyState::PendingDeletion;
    key.enabled = false;
    key.deletion_date = Some(UnixMillis(1_789_817_497_616));
    key.multi_region = Some(MultiRegionConfiguration {
        role: MultiRegionRole::Primary,
        primary: RelatedKey { arn: arn.to_owned(), region: "us-east-1".parse().unwrap() },
        replicas: Vec::new(),
    });
    let json = metadata_json(&key);
    for fragment in [
        r#""KeyState":"PendingDeletion","DeletionDate":1789817497.616,"Origin""#,
        r#""MultiRegion":true,"MultiRegionConfiguration":{"MultiRegionKeyType":"PRIMARY","PrimaryKey":{"Arn":"arn:aws:kms:us-east-1:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ab","Region":"us-east-1"},"ReplicaKeys":[]},"CurrentKeyMaterialId""#,
    ] {
        assert!(json.contains(fragment), "{json} lacks {fragment}");
    }
    // The other key specs. `MacAlgorithms` is the last member, and any other algorithm list follows `KeySpec`.
    key.current_material = None;
    key.pending_deletion_window_days = Some(7);
    for (spec, usage, after_key_spec, at_end) in [
        (
            KeySpec::Rsa2048,
            KeyUsage::EncryptDecrypt,
            r#""EncryptionAlgorithms":["RSAES_OAEP_SHA_1","RSAES_OAEP_SHA_256"],"#,
            "",
        ),
        (
            KeySpec::EccNistEdwards25519,
            KeyUsage::SignVerify,
            r#""SigningAlgorithms":["ED25519_PH_SHA_512","ED25519_SHA_512"],"#,
            "",
        ),
        (KeySpec::EccNistP384, KeyUsage::KeyAgreement, r#""KeyAgreementAlgorithms":["ECDH"],"#, ""),
        (KeySpec::MlKem768, KeyUsage::EncapsulateDecapsulate, r#""EncapsulationAlgorithms":["ML_KEM"],"#, ""),
        (KeySpec::Hmac224, KeyUsage::GenerateVerifyMac, "", r#","MacAlgorithms":["HMAC_SHA_224"]"#),
        // Only an earlier version of Keyrum could create a key with this combination.
        (KeySpec::Rsa2048, KeyUsage::GenerateVerifyMac, "", ""),
    ] {
        (key.spec, key.usage) = (spec, usage);
        key.algorithms = Algorithms::of(spec, usage);
        let json = metadata_json(&key);
        let middle = format!(r#""KeySpec":"{spec}",{after_key_spec}"MultiRegion":true"#);
        let end = format!(r#""PendingDeletionWindowInDays":7{at_end}}}}}"#);
        assert!(json.contains(&middle) && json.ends_with(&end), "{json}");
    }
}
