//! The JSON request of each KMS operation, and the kind of key that it needs. The conformance, authorization and audit
//! tests call every operation from this list. Operations on custom key stores are not in it.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use crate::import::wrap;

/// Returns the request for an operation on a key. The members of `overrides` are added to the request or replace its
/// own, and a null member removes one.
///
/// The caller supplies the members that depend on its setup: alias names, principals, grant IDs, policies, Regions,
/// ReEncrypt's destination key, and the input that [`input_source`] names.
pub fn request(operation: &str, key: &str, overrides: Value) -> Value {
    let dummy = blob("x");
    let mut body = match operation {
        "CreateKey" | "DeleteAlias" | "ListKeys" | "ListRetirableGrants" => json!({}),
        "CreateAlias" | "UpdateAlias" => json!({"TargetKeyId": key}),
        "Decapsulate" | "Encapsulate" => json!({"KeyId": key, "EncapsulationAlgorithm": "ML_KEM"}),
        "DeriveSharedSecret" => json!({"KeyId": key, "KeyAgreementAlgorithm": "ECDH"}),
        "Encrypt" => json!({"KeyId": key, "Plaintext": dummy}),
        "GenerateDataKey" | "GenerateDataKeyWithoutPlaintext" => {
            json!({"KeyId": key, "NumberOfBytes": 8})
        }
        "GenerateDataKeyPair" | "GenerateDataKeyPairWithoutPlaintext" => {
            json!({"KeyId": key, "KeyPairSpec": "ECC_NIST_P256"})
        }
        "GenerateMac" | "VerifyMac" => {
            json!({"KeyId": key, "Message": dummy, "MacAlgorithm": "HMAC_SHA_256"})
        }
        "GenerateRandom" => json!({"NumberOfBytes": 8}),
        "GetParametersForImport" => {
            json!({"KeyId": key, "WrappingAlgorithm": WRAPPING_ALGORITHM, "WrappingKeySpec": "RSA_2048"})
        }
        // Only well-formed. `import_request` returns a request that succeeds.
        "ImportKeyMaterial" => json!({
            "KeyId": key,
            "ImportToken": dummy,
            "EncryptedKeyMaterial": dummy,
            "ExpirationModel": "KEY_MATERIAL_DOES_NOT_EXPIRE",
        }),
        "ReEncrypt" => json!({"SourceKeyId": key}),
        "Sign" | "Verify" => {
            json!({"KeyId": key, "Message": dummy, "SigningAlgorithm": "ECDSA_SHA_256"})
        }
        "TagResource" => json!({"KeyId": key, "Tags": [{"TagKey": "a", "TagValue": "b"}]}),
        "UntagResource" => json!({"KeyId": key, "TagKeys": ["a"]}),
        "UpdateKeyDescription" => json!({"KeyId": key, "Description": "new"}),
        _ => json!({"KeyId": key}),
    };
    let members = body.as_object_mut().expect("a request is an object");
    members.extend(overrides.as_object().cloned().unwrap_or_default());
    members.retain(|_, value| !value.is_null());
    body
}

/// If an operation needs an earlier output of its key, returns the operation that yields it, and the name of the member
/// in both that response and this request.
pub fn input_source(operation: &str) -> Option<(&'static str, &'static str)> {
    let needs_input =
        matches!(operation, "Decapsulate" | "Decrypt" | "DeriveSharedSecret" | "ReEncrypt" | "Verify" | "VerifyMac");
    needs_input.then(|| KeyKind::for_operation(operation).output())
}

/// The wrapping algorithm of the GetParametersForImport request.
pub const WRAPPING_ALGORITHM: &str = "RSAES_OAEP_SHA_256";

/// Returns an ImportKeyMaterial request that imports `material` without an expiration date. `parameters` is the
/// response of GetParametersForImport for this wrapping algorithm.
pub fn import_request(key: &str, parameters: &Value, algorithm: &str, material: &[u8]) -> Value {
    let wrapped = wrap(algorithm, &decode_blob(&parameters["PublicKey"]), material);
    let members = json!({"ImportToken": parameters["ImportToken"], "EncryptedKeyMaterial": blob(wrapped)});
    request("ImportKeyMaterial", key, members)
}

/// A combination of key spec, usage and origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyKind {
    /// The value of `KeySpec`.
    pub spec: &'static str,
    /// The value of `KeyUsage`.
    pub usage: &'static str,
    /// Whether the origin is EXTERNAL.
    pub imported: bool,
}

const fn kind(spec: &'static str, usage: &'static str) -> KeyKind {
    let imported = false;
    KeyKind { spec, usage, imported }
}

/// A symmetric encryption key.
pub const SYMMETRIC: KeyKind = kind("SYMMETRIC_DEFAULT", "ENCRYPT_DECRYPT");
/// An HMAC key.
pub const MAC: KeyKind = kind("HMAC_256", "GENERATE_VERIFY_MAC");

const SIGNING: KeyKind = kind("ECC_NIST_P256", "SIGN_VERIFY");
const KEY_AGREEMENT: KeyKind = kind("ECC_NIST_P256", "KEY_AGREEMENT");
const ML_KEM: KeyKind = kind("ML_KEM_512", "ENCAPSULATE_DECAPSULATE");

/// A kind for each key usage, followed by their imported variants. ML-KEM keys cannot be imported.
///
/// Tests select entries by index: 0 is symmetric, 1 is RSA encryption, 2 is signing, 3 is key agreement, 4 is ML-KEM
/// and 5 is HMAC. Entries 6 to 10 are the imported variants, in the same order.
pub const KINDS: [KeyKind; 11] = [
    SYMMETRIC,
    kind("RSA_2048", "ENCRYPT_DECRYPT"),
    SIGNING,
    KEY_AGREEMENT,
    ML_KEM,
    MAC,
    SYMMETRIC.imported(),
    kind("RSA_2048", "ENCRYPT_DECRYPT").imported(),
    SIGNING.imported(),
    KEY_AGREEMENT.imported(),
    MAC.imported(),
];

impl KeyKind {
    /// Returns the kind of key on which an operation succeeds.
    pub fn for_operation(operation: &str) -> Self {
        match operation {
            "GetPublicKey" | "Sign" | "Verify" => SIGNING,
            "DeriveSharedSecret" => KEY_AGREEMENT,
            "Encapsulate" | "Decapsulate" => ML_KEM,
            "GenerateMac" | "VerifyMac" => MAC,
            "DeleteImportedKeyMaterial" | "GetParametersForImport" | "ImportKeyMaterial" => SYMMETRIC.imported(),
            _ => SYMMETRIC,
        }
    }

    /// Returns this kind with origin EXTERNAL.
    pub const fn imported(self) -> Self {
        Self { imported: true, ..self }
    }

    /// Returns this kind with origin AWS_KMS.
    pub fn not_imported(self) -> Self {
        kind(self.spec, self.usage)
    }

    /// Returns whether this is a symmetric encryption key.
    pub fn is_symmetric(self) -> bool {
        self.spec == "SYMMETRIC_DEFAULT"
    }

    /// Returns the encryption algorithm to request. Kinds that cannot encrypt get the symmetric default.
    pub fn encryption_algorithm(self) -> &'static str {
        match self.spec {
            "RSA_2048" => "RSAES_OAEP_SHA_256",
            _ => "SYMMETRIC_DEFAULT",
        }
    }

    /// Returns a CreateKey request for a key of this kind.
    pub fn create_request(self, multi_region: bool) -> Value {
        let origin = if self.imported { "EXTERNAL" } else { "AWS_KMS" };
        json!({"KeySpec": self.spec, "KeyUsage": self.usage, "MultiRegion": multi_region, "Origin": origin})
    }

    /// Returns the operation and response member that yield an input for another operation on this kind of key, such
    /// as a ciphertext for Decrypt.
    pub fn output(self) -> (&'static str, &'static str) {
        match self.usage {
            "ENCRYPT_DECRYPT" => ("Encrypt", "CiphertextBlob"),
            "SIGN_VERIFY" => ("Sign", "Signature"),
            "GENERATE_VERIFY_MAC" => ("GenerateMac", "Mac"),
            "KEY_AGREEMENT" => ("GetPublicKey", "PublicKey"),
            _ => ("Encapsulate", "SharedSecretCiphertextBlob"),
        }
    }
}

/// Encodes bytes in base64, as the API requires for binary members.
pub fn blob(bytes: impl AsRef<[u8]>) -> Value {
    BASE64_STANDARD.encode(bytes).into()
}

/// Decodes a binary member of a response.
pub fn decode_blob(blob: &Value) -> Vec<u8> {
    let text = blob.as_str().expect("a binary member is a string");
    BASE64_STANDARD.decode(text).expect("a binary member is base64")
}
