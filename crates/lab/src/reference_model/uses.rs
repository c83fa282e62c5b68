//! The model's cryptographic requests, by every kind of caller and with keys in every state.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keyrum_types::KeyState::{Disabled, Enabled};
use keyrum_types::Operation::{self, *};
use ring::digest::{SHA256, digest};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use serde_json::{Value, json};

use super::access::{Access, Caller};
use super::expectation::text;
use super::key::{Context, KeyType, UNSUPPORTED};
use super::requests::Request;
use super::{Model, Step};
use crate::state_checks::Finding;

const INVALID_CIPHERTEXT: &str = "InvalidCiphertextException";
const INVALID_USAGE: &str = "InvalidKeyUsageException";

/// The length of a P-256 point, with which a public key's encoding ends.
const POINT_BYTES: usize = 65;

/// A ciphertext of the symmetric key with the index `key`.
#[derive(Clone)]
pub(super) struct Ciphertext {
    key: usize,
    material_id: String,
    context: Context,
    blob: Value,
    /// The plaintext, unless no response has shown it.
    plaintext: Option<Value>,
    plaintext_bytes: Option<usize>,
}

fn decode(blob: &Value) -> Vec<u8> {
    STANDARD.decode(text(blob)).unwrap_or_default()
}

impl Model {
    pub(super) fn draw_context(&mut self) -> Context {
        let tenant = self.rng.pick(&[None, None, Some("a"), Some("a"), Some("b")]).map(|tenant| ("tenant", tenant));
        let note = self.rng.pick(&[None, None, None, Some("x"), Some("\"é\\")]).map(|note| ("note", note));
        tenant.into_iter().chain(note).collect()
    }

    /// Returns a context as a request's member. An empty one is usually omitted.
    fn context_member(&mut self, context: &Context) -> Value {
        if context.is_empty() && self.rng.percent(70) { Value::Null } else { json!(context) }
    }

    /// Returns an access to a key, sometimes through one of its aliases.
    fn draw_access(&mut self, key: usize, action: &str, context: Context) -> Access<'static> {
        let aliases = self.aliases_of(key);
        let alias = aliases.get(self.rng.index(2 * aliases.len() + 1)).cloned();
        Access { alias, context, ..Access::to_key(key, action) }
    }

    /// Returns a request by any caller that needs an enabled key of one type.
    fn use_request(
        &mut self,
        key: usize,
        needed: KeyType,
        operation: Operation,
        mut input: Value,
        context: Context,
    ) -> Request {
        if !context.is_empty() || needed == KeyType::Symmetric {
            input["EncryptionContext"] = self.context_member(&context);
        }
        if let Some(grant) = self.grants.iter().rfind(|grant| grant.key == key).filter(|_| self.rng.percent(20)) {
            input["GrantTokens"] = json!([grant.token]);
        }

        let (caller, access) = (self.draw_caller(Some(key), 35), self.draw_access(key, operation.name(), context));
        let mut request = self.request(caller, &access, operation, input);
        self.keys[key].require_enabled(request.errors.when(self.keys[key].key_type != needed, INVALID_USAGE));
        request
    }

    /// Sends a request of [`Self::use_request`] without a context, and checks the key in its response.
    async fn use_as(
        &mut self,
        key: usize,
        needed: KeyType,
        operation: Operation,
        input: Value,
    ) -> Result<Option<Value>, Finding> {
        let request = self.use_request(key, needed, operation, input, Context::new());
        let response = self.send_or_rehearse(request).await?;
        response.iter().try_for_each(|response| self.check(response, &json!({ "KeyId": self.keys[key].arn() })))?;
        Ok(response)
    }

    /// Makes one random use of a key, with the requests that verify its result.
    pub(super) async fn use_key(&mut self) -> Step {
        let ciphertexts = Vec::from_iter(0..self.ciphertexts.len());
        let ciphertext = if self.rng.percent(40) {
            ciphertexts.get(self.rng.index(ciphertexts.len() + 1)).copied()
        } else {
            self.pick_recent(&ciphertexts)
        };
        let key = self.pick_key(|key| key.state == Some(Enabled) || !key.policy[1..].is_empty());
        let other = self.pick_key(|_| true);
        let key_type = self.keys[if self.rng.percent(92) { key } else { other }].key_type;

        match (self.rng.below(100), ciphertext.map(|index| self.ciphertexts[index].clone()), key_type) {
            (0..25, Some(ciphertext), _) => self.decrypt(&ciphertext).await,
            (25..40, Some(ciphertext), _) => self.re_encrypt(&ciphertext).await,
            (40..50, ..) => self.describe_as_anyone(other).await,
            (.., KeyType::Symmetric) => self.encrypt(key).await,
            (.., KeyType::Mac) => self.compute_mac(key).await,
            (.., KeyType::Signing) => self.sign(key).await,
            (.., KeyType::Agreement) => self.agree(key).await,
            (.., KeyType::Encapsulation) => self.encapsulate(key).await,
        }
    }

    async fn describe_as_anyone(&mut self, key: usize) -> Step {
        let (caller, access) = (self.draw_caller(Some(key), 20), self.draw_access(key, "DescribeKey", Context::new()));
        let request = self.request(caller, &access, DescribeKey, json!({}));
        let response = self.send(request).await?;
        response.map_or(Ok(()), |response| self.check(&response["KeyMetadata"], &self.metadata(key)))
    }

    fn draw_message(&mut self) -> Vec<u8> {
        let length = self.rng.pick(&[1, 2, 3, 32, 100, 4096]);
        self.rng.bytes(length)
    }

    async fn encrypt(&mut self, key: usize) -> Step {
        let (message, bytes) = (self.draw_message(), self.rng.pick(&[1, 31, 1024]));
        let data_key = self.rng.pick(&[GenerateDataKey, GenerateDataKeyWithoutPlaintext]);
        let pair = self.rng.pick(&[GenerateDataKeyPair, GenerateDataKeyPairWithoutPlaintext]);
        let (operation, input, plaintext_bytes) = match self.rng.below(9) {
            0 => (data_key, json!({ "KeySpec": "AES_128" }), Some(16)),
            1 => (data_key, json!({ "KeySpec": "AES_256" }), Some(32)),
            2 | 3 => (data_key, json!({ "NumberOfBytes": bytes }), Some(bytes)),
            4 => (pair, json!({ "KeyPairSpec": "ECC_NIST_P256" }), None),
            _ => (Encrypt, json!({ "Plaintext": STANDARD.encode(&message) }), Some(message.len())),
        };
        let (given, context) = (input.get("Plaintext").cloned(), self.draw_context());
        let request = self.use_request(key, KeyType::Symmetric, operation, input, context.clone());
        let Some(response) = self.send_or_rehearse(request).await? else { return Ok(()) };

        let material_id = self.current_material(key);
        let expected =
            json!({ "KeyId": self.keys[key].arn(), "KeyMaterialId": (operation != Encrypt).then_some(&material_id) });
        self.check(&response, &expected)?;
        let shown = response.get("Plaintext").or(response.get("PrivateKeyPlaintext")).cloned();
        let shows_plaintext = matches!(operation, GenerateDataKey | GenerateDataKeyPair);
        self.require(shown.is_some() == shows_plaintext, "the plaintext is missing, or must not be shown")?;

        let blob = response.get("CiphertextBlob").unwrap_or(&response["PrivateKeyCiphertextBlob"]).clone();
        self.keep(Ciphertext { key, material_id, context, blob, plaintext: given.or(shown), plaintext_bytes }).await
    }

    fn current_material(&self, key: usize) -> String {
        self.keys[key].versions.last().map(|version| version.id.clone()).unwrap_or_default()
    }

    /// Keeps a new ciphertext for later requests, and makes the first of them.
    async fn keep(&mut self, ciphertext: Ciphertext) -> Step {
        self.ciphertexts.push(ciphertext.clone());
        self.decrypt(&ciphertext).await
    }

    /// Returns a request that decrypts a ciphertext with some member of its key, and that member. The request is
    /// sometimes wrong. `members` are the names of its key and its context.
    fn decryption(&mut self, ciphertext: &Ciphertext, operation: Operation, members: [&str; 2]) -> (Request, usize) {
        let family = self.family(ciphertext.key);
        let key = self.pick_recent(&family).unwrap_or(ciphertext.key);
        let context = if self.rng.percent(15) { self.draw_context() } else { ciphertext.context.clone() };
        let mut blob = decode(&ciphertext.blob);
        let is_damaged = self.rng.percent(5);
        if let Some(last) = blob.last_mut().filter(|_| is_damaged) {
            *last ^= 1;
        }

        let input = json!({ "CiphertextBlob": STANDARD.encode(blob), members[1]: self.context_member(&context) });
        let mut request = Request::new(self.keys[key].region, operation, input);
        request.caller = self.draw_caller(Some(key), 45);
        self.keys[key]
            .require_enabled(request.errors.when(is_damaged || context != ciphertext.context, INVALID_CIPHERTEXT));

        let mut access = self.draw_access(key, if operation == Decrypt { "Decrypt" } else { "ReEncryptFrom" }, context);
        let others =
            self.keys_where(|other| other.exists() && other.region == request.region && other.id != self.keys[key].id);
        match (self.rng.below(100), self.pick_recent(&others), &request.caller) {
            (0..10, Some(other), Caller::Root) => {
                request.input[members[0]] = json!(self.keys[other].id);
                request.errors.when(true, "IncorrectKeyException");
                self.keys[other].require_enabled(&mut request.errors);
            }
            (0..50, ..) => request.input[members[0]] = json!(self.key_name(&request.caller, &access)),
            _ => access.alias = None,
        }
        self.authorize(&request.caller, &access, &mut request.errors);
        (request, key)
    }

    async fn decrypt(&mut self, ciphertext: &Ciphertext) -> Step {
        let (request, key) = self.decryption(ciphertext, Decrypt, ["KeyId", "EncryptionContext"]);
        let Some(response) = self.send_or_rehearse(request).await? else { return Ok(()) };

        let plaintext = ciphertext.plaintext.as_ref().unwrap_or(&response["Plaintext"]);
        let expected =
            json!({ "KeyId": self.keys[key].arn(), "KeyMaterialId": ciphertext.material_id, "Plaintext": plaintext });
        self.check(&response, &expected)?;
        let length = decode(plaintext).len();
        let has_length = ciphertext.plaintext_bytes.map_or(length > 0, |bytes| bytes == length);
        self.require(has_length, "the plaintext does not have the length that was requested")
    }

    async fn re_encrypt(&mut self, ciphertext: &Ciphertext) -> Step {
        let (mut request, source) = self.decryption(ciphertext, ReEncrypt, ["SourceKeyId", "SourceEncryptionContext"]);
        let key = self.pick_key(|key| key.region == request.region && key.is_symmetric());
        let key = if self.keys[key].region == request.region { key } else { source };
        let context = self.draw_context();
        let access = self.draw_access(key, "ReEncryptTo", context.clone());
        request.input["DestinationKeyId"] = json!(self.key_name(&request.caller, &access));
        request.input["DestinationEncryptionContext"] = self.context_member(&context);

        self.authorize(&request.caller, &access, &mut request.errors);
        self.keys[key].require_enabled(request.errors.when(!self.keys[key].is_symmetric(), INVALID_USAGE));
        let Some(response) = self.send_or_rehearse(request).await? else { return Ok(()) };

        let material_id = self.current_material(key);
        let expected = json!({
            "SourceKeyId": self.keys[source].arn(),
            "SourceKeyMaterialId": ciphertext.material_id,
            "KeyId": self.keys[key].arn(),
            "DestinationKeyMaterialId": material_id,
        });
        self.check(&response, &expected)?;
        let blob = response["CiphertextBlob"].clone();
        self.keep(Ciphertext { key, material_id, context, blob, ..ciphertext.clone() }).await
    }

    /// Returns any member of a key, because all of them must verify what one has produced.
    fn any_member(&mut self, key: usize) -> usize {
        let family = self.family(key);
        self.pick_recent(&family).unwrap_or(key)
    }

    /// Sends Verify or VerifyMac, sometimes for a damaged `proof`, which is the name of the signature's member.
    async fn verify(&mut self, key: usize, operation: Operation, mut input: Value, proof: &str) -> Step {
        let mut bytes = decode(&input[proof]);
        let is_damaged = self.rng.percent(35);
        if is_damaged && operation == VerifyMac && self.rng.percent(30) {
            bytes.pop();
        } else if let Some(last) = bytes.last_mut().filter(|_| is_damaged) {
            *last ^= 1;
        }
        input[proof] = json!(STANDARD.encode(bytes));

        let key = self.any_member(key);
        let mut request = self.use_request(key, self.keys[key].key_type, operation, input, Context::new());
        let error = if operation == Verify { "KMSInvalidSignatureException" } else { "KMSInvalidMacException" };
        request.errors.when(is_damaged, error);
        let response = self.send_or_rehearse(request).await?;
        response.map_or(Ok(()), |response| self.check(&response, &json!({ format!("{proof}Valid"): true })))
    }

    async fn compute_mac(&mut self, key: usize) -> Step {
        let mut input = json!({ "Message": STANDARD.encode(self.draw_message()), "MacAlgorithm": "HMAC_SHA_384" });
        let Some(response) = self.use_as(key, KeyType::Mac, GenerateMac, input.clone()).await? else { return Ok(()) };
        input["Mac"] = response["Mac"].clone();
        self.verify(key, VerifyMac, input, "Mac").await
    }

    /// Returns an asymmetric key's public key, which a disabled key shows too.
    async fn public_key(&mut self, key: usize) -> Result<Option<Value>, Finding> {
        let mut request = self.as_owner(key, GetPublicKey, json!({}));
        let target = &self.keys[key];
        request.errors.when(matches!(target.key_type, KeyType::Symmetric | KeyType::Mac), UNSUPPORTED);
        if target.state != Some(Disabled) {
            target.require_enabled(&mut request.errors);
        }
        Ok(self.send(request).await?.map(|response| response["PublicKey"].clone()))
    }

    /// Signs a message or its digest, and verifies the signature both here and in KMS, again in either form.
    async fn sign(&mut self, key: usize) -> Step {
        let (message, algorithm) = (self.draw_message(), "ECDSA_SHA_256");
        let [mut input, mut verification] =
            [(); 2].map(|()| match self.rng.pick(&[None, Some("RAW"), Some("DIGEST")]) {
                Some("DIGEST") => {
                    json!({ "Message": STANDARD.encode(digest(&SHA256, &message)), "MessageType": "DIGEST" })
                }
                message_type => json!({ "Message": STANDARD.encode(&message), "MessageType": message_type }),
            });
        input["SigningAlgorithm"] = json!(algorithm);
        let Some(response) = self.use_as(key, KeyType::Signing, Sign, input).await? else { return Ok(()) };

        let public_key = decode(&self.public_key(key).await?.unwrap_or_default());
        let point = &public_key[public_key.len().saturating_sub(POINT_BYTES)..];
        let verified =
            UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, point).verify(&message, &decode(&response["Signature"]));
        self.require(verified.is_ok(), "the signature does not fit the public key")?;

        verification["SigningAlgorithm"] = json!(algorithm);
        verification["Signature"] = response["Signature"].clone();
        self.verify(key, Verify, verification, "Signature").await
    }

    /// Lets two keys derive a secret from each other's public key.
    async fn agree(&mut self, key: usize) -> Step {
        let peers = self.keys_where(|peer| peer.key_type == KeyType::Agreement);
        let peer = self.pick_recent(&peers).expect("the type was drawn from a key");
        let mut secrets = Vec::new();
        for (own, other) in [(key, peer), (peer, key)] {
            let Some(public_key) = self.public_key(other).await? else { return Ok(()) };
            let input = json!({ "KeyAgreementAlgorithm": "ECDH", "PublicKey": public_key });
            let Some(response) = self.use_as(own, KeyType::Agreement, DeriveSharedSecret, input).await? else {
                return Ok(());
            };
            secrets.push(decode(&response["SharedSecret"]));
        }
        self.require(secrets[0] == secrets[1] && !secrets[0].is_empty(), "the two sides derive different secrets")
    }

    async fn encapsulate(&mut self, key: usize) -> Step {
        let mut input = json!({ "EncapsulationAlgorithm": "ML_KEM" });
        let Some(sent) = self.use_as(key, KeyType::Encapsulation, Encapsulate, input.clone()).await? else {
            return Ok(());
        };
        input["SharedSecretCiphertextBlob"] = sent["SharedSecretCiphertextBlob"].clone();

        let key = self.any_member(key);
        let received = self.use_as(key, KeyType::Encapsulation, Decapsulate, input).await?;
        self.require(
            received.is_none_or(|received| received["SharedSecret"] == sent["SharedSecret"]),
            "the secrets differ",
        )
    }
}
