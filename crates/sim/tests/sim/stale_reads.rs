//! Serves every read from a partitioned node after every write, and requires a violation wherever the response is stale.
//!
//! The test does not list which reads observe a write. It sends each read to the leader too, and compares the responses.

use std::collections::BTreeSet;
use std::fmt::Write;

use keyrum_checkers::coverage::{Coverage, coverage_of};
use keyrum_checkers::{check_guarantees, checker_by_name};
use keyrum_lab::experiment::{Call, CheckVerdict, Experiment, Outcome};
use keyrum_types::Operation::{self, *};
use serde_json::{Value, json};

use crate::independent_checker::{assert_checkers_agree, assert_porcupine_agrees};
use crate::scripts::scripted;

const SETUP: &str = r#"
key = us-east-1 CreateKey
other = us-east-1 CreateKey
signer = us-east-1 CreateKey KeySpec=ECC_NIST_P256 KeyUsage=SIGN_VERIFY
ecdh = us-east-1 CreateKey KeySpec=ECC_NIST_P256 KeyUsage=KEY_AGREEMENT
kem = us-east-1 CreateKey KeySpec=ML_KEM_768 KeyUsage=ENCAPSULATE_DECAPSULATE
hmac = us-east-1 CreateKey KeySpec=HMAC_256 KeyUsage=GENERATE_VERIFY_MAC
family = us-east-1 CreateKey MultiRegion=true
imported = us-east-1 CreateKey Origin=EXTERNAL
p = us-east-1 GetParametersForImport KeyId=$imported WRAPPING
first = wrap $p 0123456789abcdef0123456789abcdef
second = wrap $p fedcba9876543210fedcba9876543210
version = us-east-1 ImportKeyMaterial KeyId=$imported ImportToken=$p EncryptedKeyMaterial=$first FOREVER
store = us-east-1 CreateCustomKeyStore CustomKeyStoreName=store PROXY XksProxyUriPath=/kms/xks/v1
us-east-1 ConnectCustomKeyStore CustomKeyStoreId=$store
settle
stored = us-east-1 CreateKey Origin=EXTERNAL_KEY_STORE CustomKeyStoreId=$store XksKeyId=foo
blob = us-east-1 Encrypt KeyId=$key Plaintext=hello
secret = us-east-1 Encrypt KeyId=$imported Plaintext=hello
signed = us-east-1 Sign KeyId=$signer Message=hello SigningAlgorithm=ECDSA_SHA_256
public = us-east-1 GetPublicKey KeyId=$signer
shared = us-east-1 Encapsulate KeyId=$kem EncapsulationAlgorithm=ML_KEM
mac = us-east-1 GenerateMac KeyId=$hmac Message=hello MacAlgorithm=HMAC_SHA_256
"#;

/// The abbreviations in the script.
const MACROS: [(&str, &str); 6] = [
    ("FOREVER", "ExpirationModel=KEY_MATERIAL_DOES_NOT_EXPIRE"),
    ("WRAPPING", "WrappingAlgorithm=RSAES_OAEP_SHA_256 WrappingKeySpec=RSA_2048"),
    (
        "PROXY",
        r#"CustomKeyStoreType=EXTERNAL_KEY_STORE XksProxyConnectivity=PUBLIC_ENDPOINT XksProxyUriEndpoint=https://xks.keyrum.internal XksProxyAuthenticationCredential={"AccessKeyId": "KEYRUMSTANDINPROXY22", "RawSecretAccessKey": "TheStandInProxyOfKeyrumTakesThisSecretFromEverybody"}"#,
    ),
    ("GRANT_TERMS", "GranteePrincipal=GUEST Operations=Encrypt,Decrypt RetiringPrincipal=OWNER"),
    ("GUEST", "arn:aws:iam::111122223333:root"),
    ("OWNER", "arn:aws:iam::000000000000:root"),
];

/// The writes, in an order in which each succeeds. The writes of one row happen during one partition.
const ROUNDS: &[&str] = &[
    "new = CreateKey",
    "UpdateKeyDescription KeyId=$key Description=changed",
    "TagResource KeyId=$key Tags.0.TagKey=a Tags.0.TagValue=1",
    "UntagResource KeyId=$key TagKeys=a",
    "CreateAlias AliasName=alias/app TargetKeyId=$other",
    "UpdateAlias AliasName=alias/app TargetKeyId=$key",
    "grant = CreateGrant KeyId=$key GRANT_TERMS",
    "RevokeGrant KeyId=$key GrantId=$grant",
    "grant = CreateGrant KeyId=$key Name=named GRANT_TERMS",
    "CreateGrant KeyId=$key Name=named GRANT_TERMS; RetireGrant GrantToken=$grant",
    "grant = CreateGrant KeyId=$key GranteePrincipal=arn:aws:iam::111122223333:role/a Operations=Encrypt",
    "CreateGrant KeyId=$key GranteePrincipal=arn:aws:iam::111122223333:role/b Operations=Encrypt; \
     RevokeGrant KeyId=$key GrantId=$grant",
    r#"PutKeyPolicy KeyId=$key Policy={"Statement": [{"Effect": "Allow", "Principal": {"AWS": ["OWNER", "GUEST"]}, "Action": "kms:*", "Resource": "*"}]}"#,
    r#"PutKeyPolicy KeyId=$key Policy={"Statement": [{"Effect": "Allow", "Principal": {"AWS": "OWNER"}, "Action": "kms:*", "Resource": "*"}]}"#,
    "RotateKeyOnDemand KeyId=$key",
    // Only a read can show which version the first rotation made current.
    "DescribeKey KeyId=$key; RotateKeyOnDemand KeyId=$key",
    "EnableKeyRotation KeyId=$key",
    "EnableKeyRotation KeyId=$key RotationPeriodInDays=90",
    "DisableKey KeyId=$key; DisableKey KeyId=$signer; DisableKey KeyId=$ecdh; DisableKey KeyId=$kem; \
     DisableKey KeyId=$hmac; DisableKey KeyId=$stored; DisableKey KeyId=$imported",
    "ScheduleKeyDeletion KeyId=$key; ScheduleKeyDeletion KeyId=$imported",
    "CancelKeyDeletion KeyId=$key; ScheduleKeyDeletion KeyId=$key PendingWindowInDays=7",
    "CancelKeyDeletion KeyId=$key; CancelKeyDeletion KeyId=$imported",
    "EnableKey KeyId=$key; EnableKey KeyId=$signer; EnableKey KeyId=$ecdh; EnableKey KeyId=$kem; \
     EnableKey KeyId=$hmac; EnableKey KeyId=$stored; EnableKey KeyId=$imported",
    "DisableKeyRotation KeyId=$key",
    "DeleteAlias AliasName=alias/app",
    "DeleteImportedKeyMaterial KeyId=$imported",
    "ImportKeyMaterial KeyId=$imported ImportToken=$p EncryptedKeyMaterial=$first ValidTo=+2h",
    "ImportKeyMaterial KeyId=$imported ImportToken=$p EncryptedKeyMaterial=$first ValidTo=+3h KeyMaterialDescription=one",
    "ImportKeyMaterial KeyId=$imported ImportToken=$p EncryptedKeyMaterial=$second ImportType=NEW_KEY_MATERIAL FOREVER",
    "RotateKeyOnDemand KeyId=$imported",
    "DeleteImportedKeyMaterial KeyId=$imported KeyMaterialId=$version",
    "ImportKeyMaterial KeyId=$imported ImportToken=$p EncryptedKeyMaterial=$first FOREVER",
    "RotateKeyOnDemand KeyId=$family",
    "ReplicateKey KeyId=$family ReplicaRegion=eu-west-1",
    "EnableKeyRotation KeyId=$family",
    "UpdatePrimaryRegion KeyId=$family PrimaryRegion=eu-west-1",
    "UpdateCustomKeyStore CustomKeyStoreId=$store NewCustomKeyStoreName=renamed",
    "DisconnectCustomKeyStore CustomKeyStoreId=$store",
    // Only a read can show that the store has finished connecting.
    "ConnectCustomKeyStore CustomKeyStoreId=$store; DescribeCustomKeyStores",
    "spare = CreateCustomKeyStore CustomKeyStoreName=spare PROXY XksProxyUriPath=/spare/kms/xks/v1",
    "DeleteCustomKeyStore CustomKeyStoreId=$spare",
    "ScheduleKeyDeletion KeyId=$signer",
];

/// Returns the parameters of the requests of a read, or nothing for a write. `as=` before them names another caller.
fn reads(operation: Operation) -> &'static [&'static str] {
    match operation {
        DescribeKey => {
            &["KeyId=$key", "KeyId=$new", "KeyId=alias/app", "KeyId=$imported", "KeyId=$family", "KeyId=$stored"]
        }
        Encrypt => &[
            "KeyId=alias/app Plaintext=hello",
            "KeyId=$key Plaintext=hello DryRun=true",
            "KeyId=$stored Plaintext=hello",
            "KeyId=$imported Plaintext=hello",
            "as=111122223333 KeyId=$key.Arn Plaintext=hello",
            "as=arn:aws:iam::111122223333:role/a KeyId=$key.Arn Plaintext=hello",
        ],
        Decrypt => &[
            "CiphertextBlob=$blob",
            "CiphertextBlob=$secret",
            "CiphertextBlob=$blob DryRun=true",
            "as=111122223333 CiphertextBlob=$blob",
        ],
        ReEncrypt => &["CiphertextBlob=$blob DestinationKeyId=$other", "CiphertextBlob=$secret DestinationKeyId=$key"],
        GenerateDataKey | GenerateDataKeyWithoutPlaintext => {
            &["KeyId=$key KeySpec=AES_256", "KeyId=$family KeySpec=AES_256"]
        }
        GenerateDataKeyPair | GenerateDataKeyPairWithoutPlaintext => &["KeyId=$key KeyPairSpec=ECC_NIST_P256"],
        GenerateRandom => &["NumberOfBytes=8"],
        Sign => &["KeyId=$signer Message=hello SigningAlgorithm=ECDSA_SHA_256"],
        Verify => &[
            "KeyId=$signer Message=hello Signature=$signed SigningAlgorithm=ECDSA_SHA_256",
            "KeyId=$signer Message=forged Signature=$signed SigningAlgorithm=ECDSA_SHA_256",
        ],
        GetPublicKey => &["KeyId=$signer"],
        DeriveSharedSecret => &["KeyId=$ecdh KeyAgreementAlgorithm=ECDH PublicKey=$public"],
        Encapsulate => &["KeyId=$kem EncapsulationAlgorithm=ML_KEM"],
        Decapsulate => &["KeyId=$kem EncapsulationAlgorithm=ML_KEM SharedSecretCiphertextBlob=$shared"],
        GenerateMac => &["KeyId=$hmac Message=hello MacAlgorithm=HMAC_SHA_256"],
        VerifyMac => &["KeyId=$hmac Message=hello Mac=$mac MacAlgorithm=HMAC_SHA_256"],
        GetKeyPolicy | ListKeyPolicies | ListResourceTags | GetKeyLastUsage => &["KeyId=$key", "KeyId=$new"],
        GetKeyRotationStatus => &["KeyId=$key", "KeyId=$family"],
        ListKeyRotations => &["KeyId=$key", "KeyId=$family", "KeyId=$imported IncludeKeyMaterial=ALL_KEY_MATERIAL"],
        GetParametersForImport => &["KeyId=$imported WRAPPING"],
        ListKeys => &[""],
        ListAliases => &["", "KeyId=$key"],
        ListGrants => &["KeyId=$key", "KeyId=$key GranteePrincipal=GUEST"],
        ListRetirableGrants => &["RetiringPrincipal=OWNER"],
        DescribeCustomKeyStores => {
            &["", "CustomKeyStoreId=$store", "CustomKeyStoreName=renamed", "CustomKeyStoreName=spare"]
        }
        CancelKeyDeletion
        | ConnectCustomKeyStore
        | CreateAlias
        | CreateCustomKeyStore
        | CreateGrant
        | CreateKey
        | DeleteAlias
        | DeleteCustomKeyStore
        | DeleteImportedKeyMaterial
        | DisableKey
        | DisableKeyRotation
        | DisconnectCustomKeyStore
        | EnableKey
        | EnableKeyRotation
        | ImportKeyMaterial
        | PutKeyPolicy
        | ReplicateKey
        | RetireGrant
        | RevokeGrant
        | RotateKeyOnDemand
        | ScheduleKeyDeletion
        | TagResource
        | UntagResource
        | UpdateAlias
        | UpdateCustomKeyStore
        | UpdateKeyDescription
        | UpdatePrimaryRegion => &[],
    }
}

/// The members that differ between two correct responses.
const RANDOM_MEMBERS: [&str; 10] = [
    "CiphertextBlob",
    "ImportToken",
    "ParametersValidTo",
    "Plaintext",
    "PrivateKeyCiphertextBlob",
    "PrivateKeyPlaintext",
    "PublicKey",
    "SharedSecret",
    "SharedSecretCiphertextBlob",
    "Signature",
];

/// Returns the script. Each read goes to the partitioned node, and then to the leader.
fn script() -> String {
    let mut script = format!("{SETUP}stale = node us-east-1/follower\n");
    for round in ROUNDS {
        script += "settle\nfault cut $stale\n";
        for write in round.split("; ") {
            let (name, call) = write.split_once(" = ").unwrap_or(("written", write));
            writeln!(script, "{name} = us-east-1/leader {call}\nsettle").unwrap();
        }
        for operation in Operation::ALL {
            for read in reads(*operation) {
                let (caller, parameters) = match read.split_once(' ') {
                    Some((caller, parameters)) if caller.starts_with("as=") => (caller, parameters),
                    _ => ("", *read),
                };
                for node in ["$stale", "us-east-1/leader"] {
                    writeln!(script, "{node} reads=local attempts=1 {caller} {operation} {parameters} => any").unwrap();
                }
            }
        }
        script += "fault heal\n";
    }
    MACROS.iter().fold(script, |script, (name, text)| script.replace(name, text))
}

/// Returns a call's outcome without the members that are random or stated to be unchecked.
fn comparable(call: &Call) -> Value {
    fn strip(operation: Operation, value: &Value) -> Value {
        let is_kept = |name: &str| {
            !RANDOM_MEMBERS.contains(&name) && !matches!(coverage_of(operation, name), Some(Coverage::Unchecked(_)))
        };
        match value {
            Value::Array(items) => items.iter().map(|item| strip(operation, item)).collect(),
            Value::Object(members) => (members.iter())
                .filter(|(name, _)| is_kept(name))
                .map(|(name, member)| (name.clone(), strip(operation, member)))
                .collect(),
            other => other.clone(),
        }
    }
    match &call.outcome {
        Outcome::Done(response) => strip(call.kms_operation().unwrap(), response),
        other => json!(other),
    }
}

/// A history with the writes so far and one `lease` read.
struct Case {
    name: String,
    is_stale: bool,
    history: Experiment,
}

/// Runs the script. Returns a case for each stale read, and another for the same read from the leader.
fn cases() -> Vec<Case> {
    let mut experiment = scripted(1, &script(), "").pass();
    let calls = std::mem::take(&mut experiment.calls);
    let is_read = |call: &Call| call.reads.as_deref() == Some("local");
    let base = Experiment {
        regions: experiment.regions,
        clients: experiment.clients,
        faults: experiment.faults,
        clock_reached_ms: experiment.clock_reached_ms,
        ..Experiment::default()
    };
    let (mut cases, mut earlier) = (Vec::new(), Vec::new());
    let (mut observed_writes, mut stale_reads) = (BTreeSet::new(), BTreeSet::new());
    let phases: Vec<&[Call]> = calls.chunk_by(|one, other| is_read(one) == is_read(other)).collect();
    for (round, [writes, reads]) in ROUNDS.iter().zip(phases.as_chunks().0) {
        earlier.extend_from_slice(writes);
        for [stale, fresh] in reads.as_chunks().0 {
            // A decryption may fall back to a linearizable read, which the partitioned node cannot serve.
            if !stale.outcome.is_definite() || comparable(stale) == comparable(fresh) {
                continue;
            }
            let mut operations = writes.iter().filter_map(Call::kms_operation);
            observed_writes.extend(operations.rfind(|operation| !operation.is_read_only()));
            stale_reads.extend(stale.kms_operation());
            cases.extend([(stale, true), (fresh, false)].map(|(read, is_stale)| {
                let read = Call { reads: Some("lease".into()), ..read.clone() };
                Case {
                    name: format!("{} {} after {round}: {}", read.operation, read.input, comparable(&read)),
                    is_stale,
                    history: Experiment { calls: [&earlier[..], &[read]].concat(), ..base.clone() },
                }
            }));
        }
    }
    for operation in Operation::ALL {
        let covered = if operation.is_read_only() { &stale_reads } else { &observed_writes };
        // Only a CloudHSM key store could make random bytes depend on any state.
        assert!(covered.contains(operation) || *operation == GenerateRandom, "no case has {operation}");
    }
    cases
}

/// Returns the verdict of a checker.
fn verdict(checker: &str, history: &Experiment) -> CheckVerdict {
    checker_by_name(checker).unwrap().check(history).verdict
}

/// Catches a stale response that the guarantees or `stale-reads` let pass, a fresh one that they reject, a violation
/// without its plain sentence, and an export on which an independent checker disagrees.
#[test]
fn extended_every_stale_read_is_a_violation() {
    let mut wrong = Vec::new();
    for Case { name, is_stale, mut history } in cases() {
        let results = check_guarantees(&history);
        let mut findings = results.iter().flat_map(|result| &result.findings).peekable();
        let mut is_correct = findings.peek().is_some() == is_stale;
        is_correct &= findings.all(|violation| {
            violation.finding.message.contains("; it had been cut off") || violation.finding.check != "linearizable"
        });
        let is_linearizable = verdict("linearizable", &history) == CheckVerdict::True;
        assert_checkers_agree(&name, &history, is_linearizable);
        history.calls.last_mut().unwrap().reads = Some("local".into());
        is_correct &= (verdict("stale-reads", &history) == CheckVerdict::False) == is_stale;
        if !is_correct {
            wrong.push(format!("stale: {is_stale}, {name}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Catches an export on which Porcupine disagrees with the lab.
#[test]
#[ignore = "needs Go and Porcupine's module: part of make test-long"]
fn many_exports_get_the_same_verdict_from_porcupine() {
    let cases = cases().into_iter().map(|case| {
        let is_linearizable = verdict("linearizable", &case.history) == CheckVerdict::True;
        (case.name, case.history, is_linearizable)
    });
    assert_porcupine_agrees(cases);
}
