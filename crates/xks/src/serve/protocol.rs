//! Routes and validates the requests of the external key store (XKS) proxy API, and executes them on a key backend. For
//! an HSM, it also serves Keyrum's additional requests: login, password change, key creation, key destruction and
//! random bytes.

use keyrum_sigv4::url_decode;
use zeroize::Zeroizing;

use crate::error::ProxyError;
use crate::types::{ExternalCiphertext, KeyMetadata, ManagerHealth};
use crate::wire::{
    ALGORITHM, FleetDetail, INTEGRITY_ALGORITHM, METADATA_MAX, RequestMetadata, SecretText, XksRequest, XksResponse,
    integrity_value, to_json,
};

/// The maximum size of a plaintext, in bytes. Source: external key store proxy API, Encrypt.
const PLAINTEXT_MAX: usize = 4300;

/// The maximum size of the additional data, in bytes. Source: external key store proxy API, Encrypt.
const ADDITIONAL_DATA_MAX: usize = 8192;

/// The maximum number of random bytes per request. Source: AWS KMS API Reference, GenerateRandom.
const RANDOM_MAX: usize = 1024;

/// The buffer space that [`to_json`] reserves for secrets in a response that has none.
const NO_SECRETS: usize = 0;

/// A serialized response body.
type Json = Zeroizing<Vec<u8>>;

/// An error response.
#[derive(Debug, Clone)]
pub(crate) struct Rejection {
    pub(crate) error: ProxyError,
    /// The `errorMessage`, which is meant for the client's log.
    pub(crate) message: String,
}

impl Rejection {
    pub(crate) fn new(error: ProxyError, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { error, message }
    }
}

impl From<ProxyError> for Rejection {
    fn from(error: ProxyError) -> Self {
        Self::new(error, error.to_string())
    }
}

fn validation_error(message: impl Into<String>) -> Rejection {
    Rejection::new(ProxyError::Validation, message)
}

/// Holds keys and performs operations with them. The implementations are a PKCS#11 token and a session of the mock.
/// `key` is a key's name, and `data` is the additional authenticated data.
pub(crate) trait KeyBackend: Send + Sync + 'static {
    /// Returns the backend's vendor and product name.
    fn vendor_and_model(&self) -> (String, String);

    /// Returns the health of each of the backend's one to ten key managers or HSMs.
    fn managers(&self) -> Vec<ManagerHealth>;

    /// Returns whether the backend is an HSM, which supports more requests than a proxy.
    fn is_hsm(&self) -> bool;

    fn metadata(&self, key: &str) -> Result<KeyMetadata, Rejection>;

    fn encrypt(&self, key: &str, plaintext: &[u8], data: &[u8]) -> Result<ExternalCiphertext, Rejection>;

    fn decrypt(&self, key: &str, encrypted: &ExternalCiphertext, data: &[u8]) -> Result<Zeroizing<Vec<u8>>, Rejection>;

    fn log_in(&self, password: &str) -> Result<(), Rejection>;

    fn change_password(&self, password: &str, new_password: &str) -> Result<(), Rejection>;

    fn create_key(&self, key: &str) -> Result<(), Rejection>;

    fn destroy_key(&self, key: &str) -> Result<(), Rejection>;

    fn random(&self, count: usize) -> Result<Zeroizing<Vec<u8>>, Rejection>;
}

/// Returns the additional authenticated data for AES-GCM: the caller's data and the backend's metadata. Both have a
/// length prefix, so the encoding is unambiguous and never empty.
///
/// Source: external key store proxy API, Encrypt, `ciphertextMetadata`.
pub(crate) fn encode_aad(data: &[u8], metadata: &[u8]) -> Vec<u8> {
    let data_len = u16::try_from(data.len()).expect("check_encryption limits the length of the additional data");
    let metadata_len = u8::try_from(metadata.len()).expect("the metadata has at most METADATA_MAX bytes");
    let mut aad = data_len.to_be_bytes().to_vec();
    aad.extend_from_slice(data);
    aad.push(metadata_len);
    aad.extend_from_slice(metadata);
    aad
}

/// Executes a request, and returns the response's body. `path` is the part of the URI path after `/kms/xks/v1`.
pub(crate) fn respond(backend: &dyn KeyBackend, path: &str, body: &[u8]) -> Result<Zeroizing<Vec<u8>>, Rejection> {
    let unknown_path = || Rejection::new(ProxyError::InvalidUriPath, "the XKS proxy API has no such path");
    let mut segments = path.strip_prefix('/').ok_or_else(unknown_path)?.split('/');
    // The longest path has three segments. Reading a fourth lets the match below reject longer paths.
    let segments = [segments.next(), segments.next(), segments.next(), segments.next()];
    let request = || {
        let request: XksRequest<'_> = serde_json::from_slice(body).map_err(|error| {
            let (line, column) = (error.line(), error.column());
            validation_error(format!("the body is not a valid JSON request (line {line}, column {column})"))
        })?;
        Ok::<_, Rejection>(request)
    };

    match segments {
        [Some("health"), None, None, None] => {
            check_request_metadata(&request()?, &[])?;
            Ok(health_response(backend))
        }
        [Some("keys"), Some(key), Some(operation), None] => {
            let key = String::from_utf8(url_decode(key)).map_err(|_| ProxyError::KeyNotFound)?;
            match operation {
                "metadata" => {
                    check_request_metadata(&request()?, &[PRINCIPAL])?;
                    Ok(metadata_response(&backend.metadata(&key)?))
                }
                "encrypt" => encrypt(backend, &key, &request()?),
                "decrypt" => decrypt(backend, &key, &request()?),
                "create" if backend.is_hsm() => empty_response(backend.create_key(&key)),
                "destroy" if backend.is_hsm() => empty_response(backend.destroy_key(&key)),
                _ => Err(unknown_path()),
            }
        }
        [Some("user"), Some(operation), None, None] if backend.is_hsm() => {
            let request = request()?;
            let password = require(request.password.as_ref(), "password")?.as_str();
            match operation {
                "log-in" => empty_response(backend.log_in(password)),
                "change-password" => {
                    let new = require(request.new_password.as_ref(), "newPassword")?;
                    empty_response(backend.change_password(password, new.as_str()))
                }
                _ => Err(unknown_path()),
            }
        }
        [Some("random"), None, None, None] if backend.is_hsm() => {
            let count = require(request()?.number_of_bytes, "numberOfBytes")?;
            if !(1..=RANDOM_MAX).contains(&count) {
                return Err(validation_error(format!("numberOfBytes must be 1 to {RANDOM_MAX}")));
            }
            Ok(plaintext_response(&backend.random(count)?))
        }
        _ => Err(unknown_path()),
    }
}

/// A member of `requestMetadata`, as its name and its accessor.
type MetadataField = (&'static str, for<'r, 'a> fn(&'r RequestMetadata<'a>) -> Option<&'r SecretText<'a>>);

const PRINCIPAL: MetadataField = ("awsPrincipalArn", |metadata| metadata.aws_principal_arn.as_ref());
const KEY_ARN: MetadataField = ("kmsKeyArn", |metadata| metadata.kms_key_arn.as_ref());

/// Checks that `requestMetadata` identifies the KMS request, and that it also has the members in `extra_members`.
fn check_request_metadata(request: &XksRequest<'_>, extra_members: &[MetadataField]) -> Result<(), Rejection> {
    let metadata = require(request.request_metadata.as_ref(), "requestMetadata")?;
    require(metadata.kms_request_id.as_ref(), "requestMetadata.kmsRequestId")?;
    require(metadata.kms_operation.as_ref(), "requestMetadata.kmsOperation")?;
    for (name, member) in extra_members {
        let name = format!("requestMetadata.{name}");
        require(member(metadata), &name)?;
    }
    Ok(())
}

fn require<T>(member: Option<T>, name: &str) -> Result<T, Rejection> {
    member.ok_or_else(|| validation_error(format!("{name} is missing")))
}

fn require_base64(text: Option<&SecretText<'_>>, name: &str) -> Result<Zeroizing<Vec<u8>>, Rejection> {
    let decoded = require(text, name)?.decoded();
    decoded.ok_or_else(|| validation_error(format!("{name} is not Base64")))
}

fn optional_base64(text: Option<&SecretText<'_>>, name: &str) -> Result<Zeroizing<Vec<u8>>, Rejection> {
    text.map_or_else(|| Ok(Zeroizing::default()), |text| require_base64(Some(text), name))
}

/// Validates the members that encryption and decryption have in common, and returns the additional data.
fn check_encryption(request: &XksRequest<'_>) -> Result<Zeroizing<Vec<u8>>, Rejection> {
    check_request_metadata(request, &[PRINCIPAL, KEY_ARN])?;
    let name = "encryptionAlgorithm";
    if require(request.encryption_algorithm.as_ref(), name)?.as_str() != ALGORITHM {
        return Err(validation_error(format!("{name} must be {ALGORITHM}")));
    }
    let name = "additionalAuthenticatedData";
    let data = optional_base64(request.additional_authenticated_data.as_ref(), name)?;
    check_length(&data, ADDITIONAL_DATA_MAX, name)?;
    Ok(data)
}

fn check_length(bytes: &[u8], max: usize, name: &str) -> Result<(), Rejection> {
    if bytes.len() <= max {
        Ok(())
    } else {
        Err(Rejection::new(ProxyError::UnsupportedOperation, format!("{name} has more than {max} bytes")))
    }
}

/// Executes an Encrypt request, and adds an integrity value if the request asks for one.
fn encrypt(backend: &dyn KeyBackend, key: &str, request: &XksRequest<'_>) -> Result<Json, Rejection> {
    let data = check_encryption(request)?;
    let plaintext = require_base64(request.plaintext.as_ref(), "plaintext")?;
    check_length(&plaintext, PLAINTEXT_MAX, "plaintext")?;
    let with_integrity = match &request.ciphertext_data_integrity_value_algorithm {
        None => false,
        Some(name) if name.as_str() == INTEGRITY_ALGORITHM => true,
        Some(_) => {
            let requirement = "ciphertextDataIntegrityValueAlgorithm must be SHA_256";
            return Err(validation_error(requirement));
        }
    };

    // The integrity value is a promise that the ciphertext can be decrypted.
    if with_integrity && !backend.metadata(key)?.can_decrypt {
        let message = "the key does not support decryption, so no integrity value can be computed";
        return Err(Rejection::new(ProxyError::InvalidKeyUsage, message));
    }

    let encrypted = backend.encrypt(key, &plaintext, &data)?;
    let metadata = (!encrypted.metadata.is_empty()).then(|| SecretText::encoded(&encrypted.metadata));
    let response = XksResponse {
        ciphertext: Some(SecretText::encoded(&encrypted.ciphertext)),
        initialization_vector: Some(SecretText::encoded(&encrypted.initialization_vector)),
        authentication_tag: Some(SecretText::encoded(&encrypted.tag)),
        ciphertext_metadata: metadata,
        ciphertext_data_integrity_value: with_integrity
            .then(|| SecretText::encoded(&integrity_value(&data, &encrypted))),
        ..XksResponse::default()
    };
    Ok(to_json(&response, encrypted.ciphertext.len()))
}

fn decrypt(backend: &dyn KeyBackend, key: &str, request: &XksRequest<'_>) -> Result<Json, Rejection> {
    let data = check_encryption(request)?;
    let iv = require_base64(request.initialization_vector.as_ref(), "initializationVector")?;
    let tag = require_base64(request.authentication_tag.as_ref(), "authenticationTag")?;
    let ciphertext = require_base64(request.ciphertext.as_ref(), "ciphertext")?;
    let metadata = optional_base64(request.ciphertext_metadata.as_ref(), "ciphertextMetadata")?;
    if !matches!(iv.len(), 12 | 16) {
        return Err(validation_error("initializationVector must have 12 or 16 bytes"));
    }
    if metadata.len() > METADATA_MAX {
        return Err(validation_error("ciphertextMetadata has more than 20 bytes"));
    }
    let tag = tag.as_slice().try_into();
    let encrypted = ExternalCiphertext {
        ciphertext: ciphertext.to_vec(),
        initialization_vector: iv.to_vec(),
        tag: tag.map_err(|_| validation_error("authenticationTag must have 16 bytes"))?,
        metadata: metadata.to_vec(),
    };
    Ok(plaintext_response(&backend.decrypt(key, &encrypted, &data)?))
}

fn plaintext_response(bytes: &[u8]) -> Json {
    let response = XksResponse { plaintext: Some(SecretText::encoded(bytes)), ..XksResponse::default() };
    to_json(&response, bytes.len())
}

fn empty_response(result: Result<(), Rejection>) -> Result<Json, Rejection> {
    result.map(|()| to_json(&XksResponse::default(), NO_SECRETS))
}

fn metadata_response(key: &KeyMetadata) -> Json {
    let mut usage = Vec::new();
    if key.can_encrypt {
        usage.push(SecretText::borrowed("ENCRYPT"));
    }
    if key.can_decrypt {
        usage.push(SecretText::borrowed("DECRYPT"));
    }
    let response = XksResponse {
        key_spec: Some(SecretText::borrowed("AES_256")),
        key_usage: Some(usage),
        key_status: Some(SecretText::borrowed(if key.enabled { "ENABLED" } else { "DISABLED" })),
        ..XksResponse::default()
    };
    to_json(&response, NO_SECRETS)
}

fn health_response(backend: &dyn KeyBackend) -> Json {
    let (vendor, model) = backend.vendor_and_model();
    let fleet_detail = |(health, number): (&ManagerHealth, u8)| FleetDetail {
        id: Some(SecretText::owned(number.to_string())),
        model: Some(SecretText::borrowed(&model)),
        health_status: Some(SecretText::borrowed(match health {
            ManagerHealth::Active => "ACTIVE",
            ManagerHealth::Degraded => "DEGRADED",
            ManagerHealth::Unavailable => "UNAVAILABLE",
        })),
    };
    let managers = backend.managers();
    let response = XksResponse {
        xks_proxy_fleet_size: Some(1),
        xks_proxy_vendor: Some(SecretText::borrowed("Keyrum")),
        xks_proxy_model: Some(SecretText::borrowed(concat!("keyrum ", env!("CARGO_PKG_VERSION")))),
        ekm_vendor: Some(SecretText::borrowed(&vendor)),
        ekm_fleet_details: Some(managers.iter().zip(1..).map(fleet_detail).collect()),
        ..XksResponse::default()
    };
    to_json(&response, NO_SECRETS)
}
