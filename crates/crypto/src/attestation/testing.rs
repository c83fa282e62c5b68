//! A mock Nitro hypervisor and enclave, for this crate's tests and for the API tests.

// The tests in `tests/` include this file too, and export its items publicly.
#![allow(unreachable_pub)]

use aws_lc_rs::cipher::{AES_256, DecryptionContext, PaddedBlockDecryptingKey, UnboundCipherKey};
use aws_lc_rs::encoding::{AsDer, PublicKeyX509Der};
use aws_lc_rs::iv::FixedLength;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::{KeySize, OAEP_SHA256_MGF1SHA256, OaepPrivateDecryptingKey, PrivateDecryptingKey};
use aws_lc_rs::signature::{ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P384_SHA384,
    date_time_ymd,
};

/// A document's fields in order, each as a name and a CBOR-encoded value.
pub type Fields = Vec<(&'static str, Vec<u8>)>;

/// The first and last day on which a certificate is valid, each as (year, month, day).
pub type ValidityPeriod = [(i32, u8, u8); 2];

/// A validity period that covers every test run.
pub const ALWAYS_VALID: ValidityPeriod = [(2020, 1, 1), (2090, 1, 1)];

// The major types of CBOR, the binary format of a document (RFC 8949, section 3.1).
pub(super) const CBOR_UNSIGNED: u8 = 0;
pub(super) const CBOR_BYTES: u8 = 2;
pub(super) const CBOR_TEXT: u8 = 3;
pub(super) const CBOR_ARRAY: u8 = 4;
pub(super) const CBOR_MAP: u8 = 5;

/// The encoding of CBOR's null.
pub(super) const CBOR_NULL: u8 = 0xf6;

// The DER tags in a `CiphertextForRecipient`.
const DER_OCTET_STRING: u8 = 0x04;
const DER_SEQUENCE: u8 = 0x30;
const DER_SET: u8 = 0x31;

/// A mock hypervisor that signs attestation documents. Its chain has a root CA, an intermediate CA and a signer.
pub struct Hypervisor {
    /// The root certificate, in PEM.
    pub root_pem: String,
    /// The CA certificates, root first, in DER.
    pub bundle: Vec<Vec<u8>>,
    /// The signer's certificate, in DER.
    pub certificate: Vec<u8>,
    signing_key: EcdsaKeyPair,
}

/// A mock enclave, with the RSA key pair that responses are encrypted to.
pub struct Enclave {
    decrypting_key: OaepPrivateDecryptingKey,
    /// The public key, as a SubjectPublicKeyInfo in DER.
    pub public_key: Vec<u8>,
    /// The private key, as PKCS#8 in DER.
    pub private_key: Vec<u8>,
}

/// Whether a certificate signs other certificates or documents.
#[derive(Clone, Copy)]
enum CertificateRole {
    Ca,
    Signer,
}

fn certificate_params(name: &str, role: CertificateRole, [from, to]: ValidityPeriod) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = date_time_ymd(from.0, from.1, from.2);
    params.not_after = date_time_ymd(to.0, to.1, to.2);
    (params.is_ca, params.key_usages) = match role {
        CertificateRole::Ca => (IsCa::Ca(BasicConstraints::Unconstrained), vec![KeyUsagePurpose::KeyCertSign]),
        CertificateRole::Signer => (IsCa::ExplicitNoCa, vec![KeyUsagePurpose::DigitalSignature]),
    };
    params
}

impl Hypervisor {
    /// Creates a hypervisor whose certificates are always valid.
    pub fn generate() -> Self {
        Self::with_validity(ALWAYS_VALID, ALWAYS_VALID)
    }

    /// Creates a hypervisor whose intermediate CA and signer certificates have the given validity periods.
    pub fn with_validity(intermediate: ValidityPeriod, signer: ValidityPeriod) -> Self {
        let key = || KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384).unwrap();
        let [root_key, intermediate_key, signer_key] = [key(), key(), key()];
        let root = certificate_params("test root", CertificateRole::Ca, ALWAYS_VALID);
        let root_certificate = root.self_signed(&root_key).unwrap();
        let root = Issuer::new(root, root_key);
        let intermediate = certificate_params("test authority", CertificateRole::Ca, intermediate);
        let intermediate_certificate = intermediate.signed_by(&intermediate_key, &root).unwrap();
        let intermediate = Issuer::new(intermediate, intermediate_key);
        let signer = certificate_params("test signer", CertificateRole::Signer, signer);
        let certificate = signer.signed_by(&signer_key, &intermediate).unwrap();
        let pkcs8 = signer_key.serialize_der();
        let signing = EcdsaKeyPair::from_pkcs8(&ECDSA_P384_SHA384_FIXED_SIGNING, &pkcs8);
        Self {
            root_pem: root_certificate.pem(),
            bundle: [root_certificate.der(), intermediate_certificate.der()].map(|der| der.to_vec()).to_vec(),
            certificate: certificate.der().to_vec(),
            signing_key: signing.unwrap(),
        }
    }

    /// Returns the fields of a valid document for `public_key`, created at `now_ms` (milliseconds since the Unix
    /// epoch). The document has 16 measurements (PCRs), each of which repeats its index 48 times.
    pub fn fields(&self, now_ms: u64, public_key: &[u8]) -> Fields {
        let mut pcrs = cbor_header(CBOR_MAP, 16);
        for index in 0..16 {
            pcrs.extend(cbor_header(CBOR_UNSIGNED, u64::from(index)));
            pcrs.extend(bytes(&[index; 48]));
        }
        let mut bundle = cbor_header(CBOR_ARRAY, self.bundle.len());
        bundle.extend(self.bundle.iter().flat_map(|der| bytes(der)));
        vec![
            ("module_id", text("i-0123456789abcdef0-enc0123456789abcdef")),
            ("digest", text("SHA384")),
            ("timestamp", cbor_header(CBOR_UNSIGNED, now_ms)),
            ("pcrs", pcrs),
            ("certificate", bytes(&self.certificate)),
            ("cabundle", bundle),
            ("public_key", bytes(public_key)),
            ("user_data", vec![CBOR_NULL]),
            ("nonce", bytes(b"nonce")),
        ]
    }

    /// Returns a signed document with these fields.
    pub fn document(&self, fields: &Fields) -> Vec<u8> {
        let mut payload = cbor_header(CBOR_MAP, fields.len());
        for (name, value) in fields {
            payload.extend([text(name), value.clone()].concat());
        }
        self.sign_payload(&payload)
    }

    /// Returns a COSE_Sign1 document with this raw payload. In CBOR, 0x84 starts an array of four items, 0xa0 is an
    /// empty map, and `a1 01 38 22` is the protected header that selects ES384.
    pub fn sign_payload(&self, payload: &[u8]) -> Vec<u8> {
        let protected = bytes(b"\xa1\x01\x38\x22");
        let signed = [&b"\x84"[..], &text("Signature1"), &protected, &bytes(b""), &bytes(payload)].concat();
        let signature = self.signing_key.sign(&SystemRandom::new(), &signed).unwrap();
        let parts = [b"\x84", &protected[..], b"\xa0", &bytes(payload), &bytes(signature.as_ref())];
        parts.concat()
    }

    /// Returns the document that `enclave` would receive at `now_ms`.
    pub fn attest(&self, now_ms: u64, enclave: &Enclave) -> Vec<u8> {
        self.document(&self.fields(now_ms, &enclave.public_key))
    }
}

impl Enclave {
    /// Creates an enclave with a new key pair.
    pub fn new(size: KeySize) -> Self {
        let key = PrivateDecryptingKey::generate(size).unwrap();
        let public: PublicKeyX509Der<'_> = key.public_key().as_der().unwrap();
        let private: aws_lc_rs::encoding::Pkcs8V1Der<'_> = key.as_der().unwrap();
        Self {
            public_key: public.as_ref().to_vec(),
            private_key: private.as_ref().to_vec(),
            decrypting_key: OaepPrivateDecryptingKey::new(key).unwrap(),
        }
    }

    /// Decrypts a `CiphertextForRecipient`, and panics if it is for another enclave. Like aws-nitro-enclaves-sdk-c, it
    /// requires exact versions and algorithms. It also checks the position of every byte.
    pub fn decrypt(&self, envelope: &[u8]) -> Vec<u8> {
        self.try_decrypt(envelope).expect("the ciphertext was encrypted to this enclave's key")
    }

    /// Decrypts a `CiphertextForRecipient`, or returns `None` if it is for another enclave. The hex strings are the
    /// fixed parts of the CMS EnvelopedData structure, which `enveloped_data.rs` explains.
    pub fn try_decrypt(&self, envelope: &[u8]) -> Option<Vec<u8>> {
        let mut rest = envelope;
        // The content type (enveloped data) and the version.
        expect_bytes(&mut rest, "308006092a864886f70d010703a0803080020102");

        // The only recipient: its version, its key ID, the algorithm (RSAES-OAEP) and the encrypted content key.
        let mut set = read_der_value(&mut rest, DER_SET);
        let mut recipient = read_der_value(&mut set, DER_SEQUENCE);
        expect_bytes(&mut recipient, "0201028020");
        let (_key_id, mut recipient) = recipient.split_at(32);
        expect_bytes(
            &mut recipient,
            "303c06092a864886f70d010107302fa00f300d06096086480165030402010500a11c301a06092a\
             864886f70d010108300d06096086480165030402010500",
        );
        let encrypted_key = read_der_value(&mut recipient, DER_OCTET_STRING);
        assert!(set.is_empty() && recipient.is_empty());

        // The content: its algorithm (AES-256-CBC), the IV, the ciphertext, and five end-of-contents markers.
        expect_bytes(&mut rest, "308006092a864886f70d010701301d060960864801650304012a0410");
        let (iv, mut rest) = rest.split_at(16);
        expect_bytes(&mut rest, "a080");
        let mut content = read_der_value(&mut rest, DER_OCTET_STRING).to_vec();
        assert_eq!(rest, [0; 10]);

        // Decrypt the content key, and with it the content.
        let mut buffer = vec![0; self.decrypting_key.min_output_size()];
        let oaep = &OAEP_SHA256_MGF1SHA256;
        let content_key = self.decrypting_key.decrypt(oaep, encrypted_key, &mut buffer, None);
        let aes = UnboundCipherKey::new(&AES_256, content_key.ok()?).unwrap();
        let aes = PaddedBlockDecryptingKey::cbc_pkcs7(aes).unwrap();
        let iv = FixedLength::from(<[u8; 16]>::try_from(iv).unwrap());
        let context = DecryptionContext::Iv128(iv);
        Some(aes.decrypt(&mut content, context).unwrap().to_vec())
    }
}

/// Asserts that `rest` starts with the bytes given in `hex`, and consumes them.
fn expect_bytes(rest: &mut &[u8], hex: &str) {
    let (head, tail) = rest.split_at(hex.len() / 2);
    let actual: String = head.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(actual, hex);
    *rest = tail;
}

/// Consumes a DER element with this tag, and returns its value.
fn read_der_value<'a>(rest: &mut &'a [u8], tag: u8) -> &'a [u8] {
    assert_eq!(rest[0], tag);
    // A length below 0x80 is stored directly. 0x81 and 0x82 announce a length of one and two bytes.
    let (start, length) = match rest[1] {
        short @ ..=0x7f => (2, usize::from(short)),
        0x81 => (3, usize::from(rest[2])),
        0x82 => (4, usize::from(u16::from_be_bytes([rest[2], rest[3]]))),
        other => panic!("unsupported DER length prefix {other:#x}"),
    };
    let (value, tail) = rest[start..].split_at(length);
    *rest = tail;
    value
}

/// Encodes a CBOR header from a major type and its numeric argument, such as a length.
pub fn cbor_header(major_type: u8, number: impl TryInto<u64>) -> Vec<u8> {
    let number = number.try_into().ok().unwrap();
    let bytes = number.to_be_bytes();
    // A number below 24 fits in the first byte. Otherwise, 24 to 27 announce that 1, 2, 4 or 8 bytes follow.
    let (additional_info, from) = match number {
        0..24 => return vec![major_type << 5 | bytes[7]],
        24..0x100 => (24, 7),
        0x100..0x1_0000 => (25, 6),
        0x1_0000..0x1_0000_0000 => (26, 4),
        _ => (27, 0),
    };
    [&[major_type << 5 | additional_info], &bytes[from..]].concat()
}

/// Encodes a CBOR byte string.
pub fn bytes(bytes: &[u8]) -> Vec<u8> {
    [&cbor_header(CBOR_BYTES, bytes.len())[..], bytes].concat()
}

/// Encodes a CBOR text string.
pub fn text(text: &str) -> Vec<u8> {
    [&cbor_header(CBOR_TEXT, text.len())[..], text.as_bytes()].concat()
}
