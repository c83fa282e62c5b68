//! States how each member of each response is checked, and counts the responses of a run that were not fully checked.
//!
//! A member that this module does not list counts as unchecked, and so does every response of an unknown operation.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::Operation::{self, *};
use serde_json::Value;

use super::History;
use super::checkers::authorization_order::Authorization;
use super::model::call_fields::is_complete_list;
use super::model::is_weak;
use crate::experiment::{Call, Unchecked};

/// How the checkers treat a member of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    /// The member reflects state that can change, and the checkers model it.
    Modeled,
    /// The member cannot be stale: it is random, or follows from the request and from properties that never change.
    Timeless,
    /// The member reflects state that can change, and cannot be checked for this reason.
    Unchecked(&'static str),
}

use Coverage::{Modeled, Timeless};

/// Groups of members with the same coverage. Spaces separate the names. A structure that is not listed stands for its
/// own members.
type Members = &'static [(Coverage, &'static str)];

const CLOCK: Coverage = Coverage::Unchecked("The dates follow the Region's clock, which no request reveals.");

const PAGE: (Coverage, &str) = (Modeled, "NextMarker Truncated");

const FIXED_METADATA: (Coverage, &str) = (
    Timeless,
    "AWSAccountId CreationDate KeyUsage Origin CustomKeyStoreId KeyManager CustomerMasterKeySpec KeySpec \
     EncryptionAlgorithms SigningAlgorithms KeyAgreementAlgorithms EncapsulationAlgorithms MacAlgorithms MultiRegion \
     XksKeyConfiguration",
);

/// Returns the coverage of every member of an operation's response.
pub fn members(operation: Operation) -> Members {
    match operation {
        CreateKey | DescribeKey => &[
            (
                Modeled,
                "KeyId Arn Enabled KeyState Description DeletionDate PendingDeletionWindowInDays ValidTo \
                 ExpirationModel MultiRegionConfiguration CurrentKeyMaterialId CloudHsmClusterId",
            ),
            FIXED_METADATA,
        ],
        ReplicateKey => &[
            (Modeled, "MultiRegionConfiguration"),
            FIXED_METADATA,
            (
                Timeless,
                "KeyId Arn Enabled KeyState Description DeletionDate PendingDeletionWindowInDays \
                 CurrentKeyMaterialId CloudHsmClusterId ReplicaPolicy ReplicaTags",
            ),
            (
                Coverage::Unchecked("It describes the primary's material, and not the replica's."),
                "ValidTo ExpirationModel",
            ),
        ],
        ListKeys => &[(Modeled, "Keys KeyCount"), PAGE],
        ScheduleKeyDeletion => &[(Modeled, "KeyState DeletionDate"), (Timeless, "KeyId PendingWindowInDays")],
        CancelKeyDeletion | RotateKeyOnDemand => &[(Timeless, "KeyId")],
        GetKeyPolicy => &[(Modeled, "Policy"), (Timeless, "PolicyName")],
        ListKeyPolicies => &[(Timeless, "PolicyNames NextMarker Truncated")],
        ListResourceTags => &[(Modeled, "Tags"), PAGE],
        ListAliases => {
            &[(Modeled, "AliasName AliasArn TargetKeyId AliasCount"), PAGE, (CLOCK, "CreationDate LastUpdatedDate")]
        }
        CreateGrant => &[(Modeled, "GrantId"), (Timeless, "GrantToken KeyOrigin")],
        ListGrants | ListRetirableGrants => &[
            (Modeled, "KeyId GrantId GrantCount"),
            PAGE,
            (
                Timeless,
                "Name CreationDate GranteePrincipal GranteeServicePrincipal RetiringPrincipal \
                 RetiringServicePrincipal IssuingAccount Operations Constraints",
            ),
        ],
        GetKeyRotationStatus => &[
            (Modeled, "KeyRotationEnabled RotationPeriodInDays"),
            (Timeless, "KeyId"),
            (CLOCK, "NextRotationDate OnDemandRotationStartDate"),
        ],
        ListKeyRotations => &[
            (
                Modeled,
                "KeyMaterialId KeyMaterialState KeyMaterialDescription ImportState ExpirationModel ValidTo \
                 RotationType",
            ),
            PAGE,
            (Timeless, "KeyId RotationDate"),
        ],
        GetParametersForImport => &[(Timeless, "KeyId ImportToken PublicKey ParametersValidTo")],
        ImportKeyMaterial | DeleteImportedKeyMaterial => &[(Modeled, "KeyMaterialId"), (Timeless, "KeyId")],
        GetKeyLastUsage => &[
            (Timeless, "KeyId TrackingStartDate KeyCreationDate"),
            (
                Coverage::Unchecked(
                    "A node commits its uses up to a minute late, and a crash loses them. The checkers find a stale \
                     use only after a node has reported a newer one that it did not serve.",
                ),
                "KeyLastUsage",
            ),
        ],
        CreateCustomKeyStore => &[(Modeled, "CustomKeyStoreId")],
        DescribeCustomKeyStores => &[
            (
                Modeled,
                "CustomKeyStoreId CustomKeyStoreName CloudHsmClusterId ConnectionState Connectivity AccessKeyId \
                 UriEndpoint UriPath VpcEndpointServiceName VpcEndpointServiceOwner",
            ),
            PAGE,
            (Timeless, "CreationDate CustomKeyStoreType TrustAnchorCertificate"),
            (
                Coverage::Unchecked("It depends on the HSM or proxy, which the history does not show."),
                "ConnectionErrorCode",
            ),
        ],
        Encrypt => &[(Modeled, "KeyId CiphertextBlob"), (Timeless, "EncryptionAlgorithm")],
        Decrypt => &[
            (Modeled, "KeyId"),
            (Timeless, "Plaintext CiphertextForRecipient EncryptionAlgorithm KeyMaterialId KeyOrigin"),
        ],
        ReEncrypt => &[
            (Modeled, "KeyId SourceKeyId CiphertextBlob DestinationKeyMaterialId"),
            (Timeless, "SourceEncryptionAlgorithm DestinationEncryptionAlgorithm SourceKeyMaterialId"),
            (Timeless, "SourceKeyOrigin DestinationKeyOrigin"),
        ],
        GenerateDataKey | GenerateDataKeyWithoutPlaintext => {
            &[(Modeled, "KeyId KeyMaterialId CiphertextBlob"), (Timeless, "Plaintext CiphertextForRecipient KeyOrigin")]
        }
        GenerateDataKeyPair | GenerateDataKeyPairWithoutPlaintext => &[
            (Modeled, "KeyId KeyMaterialId PrivateKeyCiphertextBlob"),
            (Timeless, "PrivateKeyPlaintext PublicKey KeyPairSpec CiphertextForRecipient KeyOrigin"),
        ],
        GenerateRandom => &[(Timeless, "Plaintext CiphertextForRecipient")],
        GetPublicKey => &[(Modeled, "KeyId"), (Timeless, "PublicKey KeyOrigin"), FIXED_METADATA],
        Sign | Verify => &[(Modeled, "KeyId"), (Timeless, "Signature SignatureValid SigningAlgorithm KeyOrigin")],
        GenerateMac | VerifyMac => &[(Modeled, "KeyId"), (Timeless, "Mac MacValid MacAlgorithm KeyOrigin")],
        DeriveSharedSecret => {
            &[(Modeled, "KeyId"), (Timeless, "SharedSecret CiphertextForRecipient KeyAgreementAlgorithm KeyOrigin")]
        }
        Encapsulate | Decapsulate => {
            &[(Modeled, "KeyId"), (Timeless, "SharedSecret SharedSecretCiphertextBlob EncapsulationAlgorithm")]
        }
        // These responses are empty.
        ConnectCustomKeyStore
        | CreateAlias
        | DeleteAlias
        | DeleteCustomKeyStore
        | DisableKey
        | DisableKeyRotation
        | DisconnectCustomKeyStore
        | EnableKey
        | EnableKeyRotation
        | PutKeyPolicy
        | RetireGrant
        | RevokeGrant
        | TagResource
        | UntagResource
        | UpdateAlias
        | UpdateCustomKeyStore
        | UpdateKeyDescription
        | UpdatePrimaryRegion => &[],
    }
}

/// Returns the coverage of a member of an operation's response, if it is listed.
pub fn coverage_of(operation: Operation, member: &str) -> Option<Coverage> {
    let mut groups = members(operation).iter();
    let (coverage, _) = groups.find(|(_, names)| names.split(' ').any(|name| name == member))?;
    Some(*coverage)
}

/// Adds the names of the members of a response that are unchecked or not listed.
fn add_unchecked_members(operation: Operation, value: &Value, aspects: &mut BTreeSet<String>) {
    for item in value.as_array().into_iter().flatten() {
        add_unchecked_members(operation, item, aspects);
    }
    for (name, member) in value.as_object().into_iter().flatten() {
        let is_structure =
            member.is_object() || member.as_array().is_some_and(|items| items.iter().all(Value::is_object));
        match coverage_of(operation, name) {
            Some(Modeled | Timeless) => {}
            None if is_structure => add_unchecked_members(operation, member, aspects),
            Some(Coverage::Unchecked(_)) | None => drop(aspects.insert(name.clone())),
        }
    }
}

/// Returns the parts of a successful call's response that no checker covers.
fn unchecked_aspects(call: &Call, response: &Value) -> BTreeSet<String> {
    let Some(operation) = call.kms_operation() else {
        return ["an unknown operation".to_owned()].into();
    };
    let mut aspects = BTreeSet::new();
    add_unchecked_members(operation, response, &mut aspects);
    // One page does not show what is absent. `lists` checks the pages of some listings together.
    let filters = ["GrantId", "GranteePrincipal", "GranteeServicePrincipal"];
    let is_listing_checked = !is_weak(call)
        && match operation {
            ListKeys => true,
            ListAliases => call.input["KeyId"].is_null(),
            ListGrants => filters.iter().all(|filter| call.input[*filter].is_null()),
            _ => false,
        };
    if !is_complete_list(call, response) && !is_listing_checked {
        aspects.insert("omitted items".to_owned());
    }
    aspects
}

/// Counts the responses that were not fully checked, by operation. `checks_weak_reads` tells whether the run has a
/// checker of weak reads that does not need to know their nodes.
pub(super) fn count_unchecked(history: &History<'_>, checks_weak_reads: bool) -> BTreeMap<String, Unchecked> {
    let mut counts: BTreeMap<String, Unchecked> = BTreeMap::new();
    for (number, call) in history.calls.iter().enumerate() {
        let response = call.outcome.response();
        let mut aspects = response.map_or_else(BTreeSet::new, |body| unchecked_aspects(call, body));
        let skipped = history.model().unchecked.get(&number);
        aspects.extend(skipped.into_iter().flatten().cloned());
        if let Some(Authorization::Unchecked) = history.authorizations().get(&number) {
            aspects.insert("authorization".to_owned());
        }
        if is_weak(call) && call.node.is_none() && call.outcome.is_definite() && !checks_weak_reads {
            aspects.insert("a weak read from an unknown node".to_owned());
        }
        if !aspects.is_empty() {
            let unchecked = counts.entry(call.operation.clone()).or_default();
            unchecked.responses += 1;
            unchecked.aspects.append(&mut aspects);
        }
    }
    counts
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns a value with every member of a shape of the service model.
    fn full_value(shapes: &Value, shape: &Value) -> Value {
        let shape = &shapes[shape["shape"].as_str().unwrap_or_default()];
        match shape["members"].as_object() {
            Some(members) => {
                (members.iter()).map(|(name, member)| (name.clone(), full_value(shapes, member))).collect()
            }
            None if shape["type"] == "list" => json!([full_value(shapes, &shape["member"])]),
            None => json!(1),
        }
    }

    /// Catches a member of the service model whose coverage is not stated, and an unknown member that passes as checked.
    #[test]
    fn every_member_of_every_response_is_listed() {
        let model = include_str!("../../server/model/kms-service-model.json");
        let model: Value = serde_json::from_str(model).unwrap();
        for operation in Operation::ALL {
            let output = &model["operations"][operation.name()]["output"];
            let mut aspects = BTreeSet::new();
            add_unchecked_members(*operation, &full_value(&model["shapes"], output), &mut aspects);
            aspects.retain(|member| coverage_of(*operation, member).is_none());
            assert!(aspects.is_empty(), "{operation}: {aspects:?}");
        }
        let mut aspects = BTreeSet::new();
        let response = json!({ "KeyMetadata": { "KeyState": "Enabled", "Color": "red" } });
        add_unchecked_members(DescribeKey, &response, &mut aspects);
        assert_eq!(Vec::from_iter(aspects), ["Color"]);
    }
}
