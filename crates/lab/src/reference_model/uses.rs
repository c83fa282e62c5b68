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
use super::indexes::KeyIndex;
use super::key::{Context, KeyType, UNSUPPORTED};
use super::requests::Request;
use super::{Model, Step};
use crate::state_checks::Finding;

const INVALID_CIPHERTEXT: &str = "InvalidCiphertextException";
pub(super) const INVALID_USAGE: &str = "InvalidKeyUsageException";

/// The length of a P-256 point, with which a public key's encoding ends.
const POINT_BYTES: usize = 65;

#[derive(Clone)]
pub(super) struct Ciphertext {
    pub(super) key: KeyIndex,
    material_id: String,
    pub(super) context: Context,
    pub(super) blob: Value,
    /// The plaintext, unless no response has shown it.
    plaintext: Option<Value>,
    plaintext_bytes: Option<usize>,
}

#[derive(Clone, Copy)]
enum KeyUse {
    Decrypt,
    ReEncrypt,
    Describe,
    ByKeyType,
}

const USE_WEIGHTS: &[(KeyUse, u64)] =
    &[(KeyUse::Decrypt, 25), (KeyUse::ReEncrypt, 15), (KeyUse::Describe, 10), (KeyUse::ByKeyType, 50)];

#[derive(Clone, Copy)]
enum Payload {
    Aes128Key,
    Aes256Key,
    SizedKey,
    KeyPair,
    Message,
}

const PAYLOAD_WEIGHTS: &[(Payload, u64)] = &[
    (Payload::Aes128Key, 1),
    (Payload::Aes256Key, 1),
    (Payload::SizedKey, 2),
    (Payload::KeyPair, 1),
    (Payload::Message, 4),
];

#[derive(Clone, Copy)]
enum SourceKeyId {
    Wrong,
    Correct,
    Omitted,
}

const SOURCE_KEY_WEIGHTS: &[(SourceKeyId, u64)] =
    &[(SourceKeyId::Wrong, 10), (SourceKeyId::Correct, 40), (SourceKeyId::Omitted, 50)];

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
    fn draw_context_value(&mut self, context: &Context) -> Value {
        const OMIT_EMPTY_PERCENT: u64 = 70;

        if context.is_empty() && self.rng.percent(OMIT_EMPTY_PERCENT) { Value::Null } else { json!(context) }
    }

    /// Returns an access to a key, sometimes through one of its aliases.
    fn draw_access(&mut self, key: KeyIndex, action: &str, context: Context) -> Access<'static> {
        let aliases = self.aliases_of(key);
        let alias = aliases.get(self.rng.index(2 * aliases.len() + 1)).cloned();
        Access { alias, context, ..Access::to_key(key, action) }
    }

    /// Returns a request by any caller that needs an enabled key of one type.
    fn use_request(
        &mut self,
        key: KeyIndex,
        needed: KeyType,
        operation: Operation,
        mut input: Value,
        context: Context,
    ) -> Request {
        const GRANT_TOKEN_PERCENT: u64 = 20;
        const ROOT_PERCENT: u64 = 35;

        if !context.is_empty() || needed == KeyType::Symmetric {
            input["EncryptionContext"] = self.draw_context_value(&context);
        }
        if let Some(grant) = self.grants.iter().rfind(|grant| grant.key == key)
            && self.rng.percent(GRANT_TOKEN_PERCENT)
        {
            input["GrantTokens"] = json!([grant.token]);
        }

        let caller = self.draw_caller(Some(key), ROOT_PERCENT);
        let access = self.draw_access(key, operation.name(), context);
        let mut request = self.request(caller, &access, operation, input);
        self.keys[key].require_enabled(request.errors.when(self.keys[key].key_type != needed, INVALID_USAGE));
        request
    }

    /// Sends a request of [`Self::use_request`] without a context, and checks the key in its response.
    async fn use_as(
        &mut self,
        key: KeyIndex,
        needed: KeyType,
        operation: Operation,
        input: Value,
    ) -> Result<Option<Value>, Finding> {
        let request = self.use_request(key, needed, operation, input, Context::new());
        let response = self.send_or_dry_run(request).await?;
        response.iter().try_for_each(|response| self.check(response, &json!({ "KeyId": self.keys[key].arn() })))?;
        Ok(response)
    }

    /// Makes one random use of a key, with the requests that verify its result.
    pub(super) async fn use_key(&mut self) -> Step {
        const ANY_AGE_CIPHERTEXT_PERCENT: u64 = 40;
        const FITTING_KEY_TYPE_PERCENT: u64 = 92;

        let ciphertext = if self.rng.percent(ANY_AGE_CIPHERTEXT_PERCENT) {
            self.ciphertexts.get(self.rng.index(self.ciphertexts.len() + 1)).cloned()
        } else {
            self.rng.pick_recent(&self.ciphertexts)
        };
        let key = self.pick_key(|key| key.state == Some(Enabled) || !key.policy[1..].is_empty());
        let other = self.pick_key(|_| true);
        let key_type = self.keys[if self.rng.percent(FITTING_KEY_TYPE_PERCENT) { key } else { other }].key_type;

        match (self.rng.weighted(USE_WEIGHTS), ciphertext) {
            (KeyUse::Decrypt, Some(ciphertext)) => self.decrypt(&ciphertext).await,
            (KeyUse::ReEncrypt, Some(ciphertext)) => self.re_encrypt(&ciphertext).await,
            (KeyUse::Describe, _) => self.describe_as_anyone(other).await,
            (KeyUse::ByKeyType, _) | (_, None) => match key_type {
                KeyType::Symmetric => self.encrypt(key).await,
                KeyType::Mac => self.compute_mac(key).await,
                KeyType::Signing => self.sign(key).await,
                KeyType::Agreement => self.agree(key).await,
                KeyType::Encapsulation => self.encapsulate(key).await,
            },
        }
    }

    async fn describe_as_anyone(&mut self, key: KeyIndex) -> Step {
        const ROOT_PERCENT: u64 = 20;

        let caller = self.draw_caller(Some(key), ROOT_PERCENT);
        let access = self.draw_access(key, "DescribeKey", Context::new());
        let request = self.request(caller, &access, DescribeKey, json!({}));
        let response = self.send(request).await?;
        response.map_or(Ok(()), |response| self.check(&response["KeyMetadata"], &self.metadata(key)))
    }

    fn draw_message(&mut self) -> Vec<u8> {
        let length = self.rng.pick(&[1, 2, 3, 32, 100, 4096]);
        self.rng.bytes(length)
    }

    async fn encrypt(&mut self, key: KeyIndex) -> Step {
        let message = self.draw_message();
        let bytes = self.rng.pick(&[1, 31, 1024]);
        let data_key = self.rng.pick(&[GenerateDataKey, GenerateDataKeyWithoutPlaintext]);
        let pair = self.rng.pick(&[GenerateDataKeyPair, GenerateDataKeyPairWithoutPlaintext]);
        let (operation, input, plaintext_bytes) = match self.rng.weighted(PAYLOAD_WEIGHTS) {
            Payload::Aes128Key => (data_key, json!({ "KeySpec": "AES_128" }), Some(16)),
            Payload::Aes256Key => (data_key, json!({ "KeySpec": "AES_256" }), Some(32)),
            Payload::SizedKey => (data_key, json!({ "NumberOfBytes": bytes }), Some(bytes)),
            Payload::KeyPair => (pair, json!({ "KeyPairSpec": "ECC_NIST_P256" }), None),
            Payload::Message => (Encrypt, json!({ "Plaintext": STANDARD.encode(&message) }), Some(message.len())),
        };

        let given = input.get("Plaintext").cloned();
        let context = self.draw_context();
        let request = self.use_request(key, KeyType::Symmetric, operation, input, context.clone());
        let Some(response) = self.send_or_dry_run(request).await? else { return Ok(()) };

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

    fn current_material(&self, key: KeyIndex) -> String {
        self.keys[key].versions.last().map_or_default(|version| version.id.clone())
    }

    /// Keeps a new ciphertext for later requests, and makes the first of them.
    async fn keep(&mut self, ciphertext: Ciphertext) -> Step {
        self.ciphertexts.push(ciphertext.clone());
        self.decrypt(&ciphertext).await
    }

    /// Returns a request that decrypts a ciphertext with some member of its key, and that member. The request is
    /// sometimes wrong.
    fn decryption(&mut self, ciphertext: &Ciphertext, operation: Operation) -> (Request, KeyIndex) {
        const OTHER_CONTEXT_PERCENT: u64 = 15;
        const ROOT_PERCENT: u64 = 45;

        let key_member = if operation == Decrypt { "KeyId" } else { "SourceKeyId" };
        let context_member = if operation == Decrypt { "EncryptionContext" } else { "SourceEncryptionContext" };

        let key = self.any_member(ciphertext.key);
        let context =
            if self.rng.percent(OTHER_CONTEXT_PERCENT) { self.draw_context() } else { ciphertext.context.clone() };
        let mut blob = decode(&ciphertext.blob);
        let is_corrupt = self.rng.percent(5);
        if is_corrupt && let Some(last) = blob.last_mut() {
            *last ^= 1;
        }

        let input =
            json!({ "CiphertextBlob": STANDARD.encode(blob), context_member: self.draw_context_value(&context) });
        let mut request = Request::new(self.keys[key].region, operation, input);
        request.caller = self.draw_caller(Some(key), ROOT_PERCENT);
        self.keys[key]
            .require_enabled(request.errors.when(is_corrupt || context != ciphertext.context, INVALID_CIPHERTEXT));

        let mut access = self.draw_access(key, if operation == Decrypt { "Decrypt" } else { "ReEncryptFrom" }, context);
        let others =
            self.keys_where(|other| other.exists() && other.region == request.region && other.id != self.keys[key].id);
        let key_id = self.rng.weighted(SOURCE_KEY_WEIGHTS);
        let other = self.rng.pick_recent(&others);
        match (key_id, other, &request.caller) {
            (SourceKeyId::Wrong, Some(other), Caller::Root) => {
                request.input[key_member] = json!(self.keys[other].id);
                request.errors.when(true, "IncorrectKeyException");
                self.keys[other].require_enabled(&mut request.errors);
            }
            (SourceKeyId::Wrong | SourceKeyId::Correct, ..) => {
                request.input[key_member] = json!(self.key_name(&request.caller, &access))
            }
            (SourceKeyId::Omitted, ..) => access.alias = None,
        }
        self.authorize(&request.caller, &access, &mut request.errors);
        (request, key)
    }

    async fn decrypt(&mut self, ciphertext: &Ciphertext) -> Step {
        let (request, key) = self.decryption(ciphertext, Decrypt);
        let Some(response) = self.send_or_dry_run(request).await? else { return Ok(()) };

        let plaintext = ciphertext.plaintext.as_ref().unwrap_or(&response["Plaintext"]);
        let expected =
            json!({ "KeyId": self.keys[key].arn(), "KeyMaterialId": ciphertext.material_id, "Plaintext": plaintext });
        self.check(&response, &expected)?;
        let length = decode(plaintext).len();
        let has_length = ciphertext.plaintext_bytes.map_or(length > 0, |bytes| bytes == length);
        self.require(has_length, "the plaintext does not have the length that was requested")
    }

    async fn re_encrypt(&mut self, ciphertext: &Ciphertext) -> Step {
        let (mut request, source) = self.decryption(ciphertext, ReEncrypt);
        let key = self.pick_key(|key| key.region == request.region && key.is_symmetric());
        let key = if self.keys[key].region == request.region { key } else { source };
        let context = self.draw_context();
        let access = self.draw_access(key, "ReEncryptTo", context.clone());
        request.input["DestinationKeyId"] = json!(self.key_name(&request.caller, &access));
        request.input["DestinationEncryptionContext"] = self.draw_context_value(&context);

        self.authorize(&request.caller, &access, &mut request.errors);
        self.keys[key].require_enabled(request.errors.when(!self.keys[key].is_symmetric(), INVALID_USAGE));
        let Some(response) = self.send_or_dry_run(request).await? else { return Ok(()) };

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
    fn any_member(&mut self, key: KeyIndex) -> KeyIndex {
        let family = self.family(key);
        self.rng.pick_recent(&family).unwrap_or(key)
    }

    /// Sends Verify or VerifyMac, sometimes for a corrupt `proof`, which is the name of the signature's member.
    async fn verify(&mut self, key: KeyIndex, operation: Operation, mut input: Value, proof: &str) -> Step {
        const TRUNCATED_MAC_PERCENT: u64 = 30;

        let mut bytes = decode(&input[proof]);
        let is_corrupt = self.rng.percent(35);
        if is_corrupt && operation == VerifyMac && self.rng.percent(TRUNCATED_MAC_PERCENT) {
            bytes.pop();
        } else if is_corrupt && let Some(last) = bytes.last_mut() {
            *last ^= 1;
        }
        input[proof] = json!(STANDARD.encode(bytes));

        let key = self.any_member(key);
        let mut request = self.use_request(key, self.keys[key].key_type, operation, input, Context::new());
        let error = if operation == Verify { "KMSInvalidSignatureException" } else { "KMSInvalidMacException" };
        request.errors.when(is_corrupt, error);
        let response = self.send_or_dry_run(request).await?;
        response.map_or(Ok(()), |response| self.check(&response, &json!({ format!("{proof}Valid"): true })))
    }

    async fn compute_mac(&mut self, key: KeyIndex) -> Step {
        let mut input = json!({ "Message": STANDARD.encode(self.draw_message()), "MacAlgorithm": "HMAC_SHA_384" });
        let Some(response) = self.use_as(key, KeyType::Mac, GenerateMac, input.clone()).await? else { return Ok(()) };
        input["Mac"] = response["Mac"].clone();
        self.verify(key, VerifyMac, input, "Mac").await
    }

    /// Returns an asymmetric key's public key, which a disabled key shows too.
    async fn public_key(&mut self, key: KeyIndex) -> Result<Option<Value>, Finding> {
        let mut request = self.root_request(key, GetPublicKey, json!({}));
        let target = &self.keys[key];
        request.errors.when(matches!(target.key_type, KeyType::Symmetric | KeyType::Mac), UNSUPPORTED);
        if target.state != Some(Disabled) {
            target.require_enabled(&mut request.errors);
        }
        Ok(self.send(request).await?.map(|response| response["PublicKey"].clone()))
    }

    fn draw_signing_input(&mut self, message: &[u8]) -> Value {
        let message_type = self.rng.pick(&[None, Some("RAW"), Some("DIGEST")]);
        let encoded = match message_type {
            Some("DIGEST") => STANDARD.encode(digest(&SHA256, message)),
            _ => STANDARD.encode(message),
        };
        json!({ "Message": encoded, "MessageType": message_type, "SigningAlgorithm": "ECDSA_SHA_256" })
    }

    /// Signs a message or its digest, and verifies the signature both here and in KMS, again in either form.
    async fn sign(&mut self, key: KeyIndex) -> Step {
        let message = self.draw_message();
        let input = self.draw_signing_input(&message);
        let mut verification = self.draw_signing_input(&message);
        let Some(response) = self.use_as(key, KeyType::Signing, Sign, input).await? else { return Ok(()) };

        let public_key = decode(&self.public_key(key).await?.unwrap_or_default());
        let point = &public_key[public_key.len().saturating_sub(POINT_BYTES)..];
        let verified =
            UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, point).verify(&message, &decode(&response["Signature"]));
        self.require(verified.is_ok(), "the signature does not fit the public key")?;

        verification["Signature"] = response["Signature"].clone();
        self.verify(key, Verify, verification, "Signature").await
    }

    /// Lets two keys derive a secret from each other's public key.
    async fn agree(&mut self, key: KeyIndex) -> Step {
        let peers = self.keys_where(|peer| peer.key_type == KeyType::Agreement);
        let peer = self.rng.pick_recent(&peers).expect("the type was drawn from a key");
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

    async fn encapsulate(&mut self, key: KeyIndex) -> Step {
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
