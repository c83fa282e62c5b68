//! Tests of attestation with a mock enclave: valid documents, and each kind of invalid document.
//!
//! A document is a COSE_Sign1 message in CBOR. Its *PCRs* are the enclave's measurements, of 48 bytes each.

use std::assert_matches;
use std::fs;
use std::process::Command;
use std::sync::LazyLock;

use aws_lc_rs::rsa::KeySize;
use proptest::prelude::*;
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData};

use super::testing::{
    ALWAYS_VALID, CBOR_ARRAY, CBOR_BYTES, CBOR_MAP, CBOR_NULL, CBOR_TEXT, CBOR_UNSIGNED, Enclave, Fields, Hypervisor,
    bytes, cbor_header, text,
};
use keyrum_types::pem::PemError;

use super::*;
use crate::testing::CountingEntropy;

/// The CBOR major type of a tag.
const CBOR_TAG: u8 = 6;

/// The optional tag that marks a COSE_Sign1 message.
const SIGN1_TAG: u64 = 18;

/// 2026-01-01.
const NOW: UnixMillis = UnixMillis(1_767_225_600_000);

/// Shared between tests, because key generation is slow.
static HYPERVISOR: LazyLock<Hypervisor> = LazyLock::new(Hypervisor::generate);
static ENCLAVE: LazyLock<Enclave> = LazyLock::new(|| Enclave::new(KeySize::Rsa2048));

fn roots(hypervisor: &Hypervisor) -> AttestationRoots {
    AttestationRoots::from_pem(hypervisor.root_pem.as_bytes()).ok().unwrap()
}

fn fields() -> Fields {
    HYPERVISOR.fields(NOW.0, &ENCLAVE.public_key)
}

fn document() -> Vec<u8> {
    HYPERVISOR.document(&fields())
}

/// Verifies a document against the mock hypervisor's root, and returns the error, if any.
fn verify_error(document: &[u8]) -> Option<AttestationError> {
    roots(&HYPERVISOR).verify(document, NOW).err()
}

/// Returns the verification error of a document in which the field `name` is set to `value`, or is omitted if `value`
/// is `None`.
fn verify_error_with(name: &'static str, value: Option<Vec<u8>>) -> Option<AttestationError> {
    let mut fields = fields();
    let position = fields.iter().position(|field| field.0 == name).unwrap();
    match value {
        Some(value) => fields[position].1 = value,
        None => drop(fields.remove(position)),
    }
    verify_error(&HYPERVISOR.document(&fields))
}

fn is_malformed(error: Option<AttestationError>) -> bool {
    matches!(error, Some(AttestationError::Malformed { .. }))
}

/// Catches a trusted enclave's document, with or without the CBOR tag, that is rejected or parsed incorrectly, and a
/// response that the enclave cannot decrypt.
#[test]
fn trusted_enclave_can_decrypt_the_response() {
    let entropy = CountingEntropy(1.into());
    let untagged = document();
    let tagged = [&cbor_header(CBOR_TAG, SIGN1_TAG)[..], &untagged].concat();
    for document in [untagged, tagged] {
        let attested = roots(&HYPERVISOR).verify(&document, NOW).ok().unwrap();
        let Pcrs::Enclave(pcrs) = &attested.pcrs else {
            panic!("an enclave's measurements were parsed as NitroTPM measurements")
        };
        let expected: Vec<_> = (0..16).map(|index| (index, [index; 48])).collect();
        assert_eq!(pcrs.clone().into_iter().collect::<Vec<_>>(), expected);
        for length in [0, 1, 15, 16, 17, 32, 1024, 2400] {
            let secret = vec![7; length];
            let envelope = attested.encrypt_for_recipient(&secret, &entropy).unwrap();
            assert_eq!(ENCLAVE.decrypt(&envelope), secret);
        }
        // A recorded response from AWS KMS with a 28-byte secret has this length.
        assert_eq!(attested.encrypt_for_recipient(&[7; 28], &entropy).unwrap().len(), 477);
        let [one, other] = [0, 1].map(|_| attested.encrypt_for_recipient(b"secret", &entropy).unwrap());
        assert_ne!(one, other);
    }
}

/// Catches a failure to encrypt to an RSA key size that the enclave SDK generates.
#[test]
fn every_rsa_key_size_is_supported() {
    let entropy = CountingEntropy(1.into());
    for size in [KeySize::Rsa3072, KeySize::Rsa4096] {
        let enclave = Enclave::new(size);
        let document = HYPERVISOR.attest(NOW.0, &enclave);
        let attested = roots(&HYPERVISOR).verify(&document, NOW).ok().unwrap();
        let envelope = attested.encrypt_for_recipient(b"secret", &entropy).unwrap();
        assert_eq!(enclave.decrypt(&envelope), b"secret");
    }
}

/// Catches NitroTPM measurements that are mistaken for enclave measurements.
#[test]
fn tpm_pcrs_are_distinguished_from_enclave_pcrs() {
    let mut fields = fields();
    let position = fields.iter().position(|field| field.0 == "pcrs").unwrap();
    fields[position].0 = "nitrotpm_pcrs";
    let document = HYPERVISOR.document(&fields);
    let attested = roots(&HYPERVISOR).verify(&document, NOW).ok().unwrap();
    assert_matches!(&attested.pcrs, Pcrs::NitroTpm(pcrs) if pcrs.len() == 16);
    // A document cannot have both kinds.
    fields.push(("pcrs", fields[position].1.clone()));
    assert!(is_malformed(verify_error(&HYPERVISOR.document(&fields))));
}

/// Catches checks so strict that they reject real enclaves. The document comes from an enclave in Frankfurt, through
/// the test fixtures of the crate `nitro_attest` 0.2.0 (MIT).
#[test]
fn real_document_verifies_at_its_creation_time() {
    let document = include_bytes!("../../golden/nitro-attestation.cose");
    let created_at = UnixMillis(1_736_179_625_000);
    let at = |now: UnixMillis| AttestationRoots::default().verify(document, now);
    let attested = at(created_at).ok().unwrap();
    assert_matches!(&attested.pcrs, Pcrs::Enclave(pcrs) if pcrs.len() == 16);
    assert!(attested.encrypt_for_recipient(b"secret", &CountingEntropy(1.into())).is_ok());
    let hours_later = created_at.plus_ms(2 * 60 * 60 * 1000);
    assert_eq!(at(hours_later).err(), Some(AttestationError::NotFresh));
    assert_eq!(at(NOW).err(), Some(AttestationError::Expired));
}

/// Catches a built-in root that differs from the one AWS publishes, and default roots that trust a mock hypervisor.
#[test]
fn built_in_root_matches_the_published_fingerprint() {
    let real = AttestationRoots::default();
    let fingerprint = digest(&SHA256, &real.certificates[0]);
    let hex: String = fingerprint.as_ref().iter().map(|b| format!("{b:02x}")).collect();
    let published = "641a0321a3e244efe456463195d606317ed7cdcc3c1756e09893f3c68f79bb5b";
    assert_eq!((&*hex, real.anchors.len()), (published, 1));
    assert_eq!(real.verify(&document(), NOW).err(), Some(AttestationError::Untrusted));
}

/// Catches a file with several roots of which only one is trusted, and an unusable file that is accepted without an
/// error.
#[test]
fn root_files_are_parsed_or_rejected() {
    let other = Hypervisor::generate();
    let both = format!("{}\n{}", other.root_pem, HYPERVISOR.root_pem);
    let both = AttestationRoots::from_pem(both.as_bytes()).ok().unwrap();
    for hypervisor in [&other, &*HYPERVISOR] {
        let document = hypervisor.attest(NOW.0, &ENCLAVE);
        assert!(both.verify(&document, NOW).is_ok());
    }
    // Windows editors add a byte order mark, which hides the first certificate from PEM parsers.
    let saved = format!("\u{feff}{}{}", other.root_pem, HYPERVISOR.root_pem);
    let saved = AttestationRoots::from_pem(saved.replace('\n', "\r\n").as_bytes());
    assert_eq!(saved.ok().unwrap().anchors.len(), 2);

    // Unusable files: without a certificate, with broken PEM, with a corrupt certificate, and with another curve.
    let error_for = |pem: &str| AttestationRoots::from_pem(pem.as_bytes()).err().unwrap();
    assert_eq!(error_for(""), PemError::NoCertificate.into());
    assert_eq!(error_for("text"), PemError::NoCertificate.into());
    let truncated = &HYPERVISOR.root_pem[..200];
    let not_pem = |error| matches!(error, InvalidAttestationRoots::NotPem(PemError::MalformedCertificate));
    assert!(not_pem(error_for(truncated)));
    let corrupt = HYPERVISOR.root_pem.replace("-----BEGIN", "-----");
    assert!(not_pem(error_for(&format!("{}{corrupt}", other.root_pem))));
    let no_certificate = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    let pem = format!("{}{no_certificate}", HYPERVISOR.root_pem);
    let not_a_root = |error| matches!(error, InvalidAttestationRoots::NotARoot { number: 2, .. });
    assert!(not_a_root(error_for(&pem)));
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let p256 = CertificateParams::default().self_signed(&key).unwrap();
    let other_curve = InvalidAttestationRoots::UnsupportedCurve { number: 1 };
    assert_eq!(error_for(&p256.pem()), other_curve);
}

/// Catches the acceptance of a chain that leads to another root, lacks an intermediate or is outside its validity
/// period, and of a signature by a key other than the certificate's.
#[test]
fn untrusted_documents_are_rejected() {
    let other = Hypervisor::generate();
    let untrusted = Some(AttestationError::Untrusted);
    assert_eq!(verify_error(&other.attest(NOW.0, &ENCLAVE)), untrusted);
    // A hypervisor's bundle is [root, intermediate]. The document needs the right intermediate, but not the root.
    let bundle = |ders: &[&Vec<u8>]| {
        let items = ders.iter().flat_map(|der| bytes(der));
        [cbor_header(CBOR_ARRAY, ders.len()), items.collect()].concat()
    };
    let mixed = bundle(&[&HYPERVISOR.bundle[0], &other.bundle[1]]);
    assert_eq!(verify_error_with("cabundle", Some(mixed)), untrusted);
    let without_intermediate = bundle(&[&HYPERVISOR.bundle[0]]);
    assert_eq!(verify_error_with("cabundle", Some(without_intermediate)), untrusted);
    let without_root = bundle(&[&HYPERVISOR.bundle[1]]);
    assert_eq!(verify_error_with("cabundle", Some(without_root)), None);
    // A CA certificate cannot act as the signing certificate.
    let authority = bytes(&HYPERVISOR.bundle[1]);
    assert_eq!(verify_error_with("certificate", Some(authority)), untrusted);

    // An intermediate or a signer that is outside its validity period.
    let past = [(2020, 1, 1), (2025, 12, 31)];
    let future = [(2026, 1, 2), (2090, 1, 1)];
    for (days, error) in [(past, AttestationError::Expired), (future, AttestationError::NotYetValid)] {
        for (authority, signer) in [(days, ALWAYS_VALID), (ALWAYS_VALID, days)] {
            let dated = Hypervisor::with_validity(authority, signer);
            let document = dated.attest(NOW.0, &ENCLAVE);
            assert_eq!(roots(&dated).verify(&document, NOW).err(), Some(error));
        }
    }

    // A corrupt signature, and a signature by another key.
    let wrong_signature = Some(AttestationError::WrongSignature);
    let mut document = document();
    *document.last_mut().unwrap() ^= 1;
    assert_eq!(verify_error(&document), wrong_signature);
    let foreign = other.document(&fields());
    assert_eq!(verify_error(&foreign), wrong_signature, "a signature by another key was not rejected");
}

/// Catches the acceptance of old or postdated documents, which could be replayed later.
#[test]
fn stale_and_future_documents_are_rejected() {
    let at = |now: u64| roots(&HYPERVISOR).verify(&document(), UnixMillis(now)).err();
    let stale = Some(AttestationError::NotFresh);
    assert_eq!(at(NOW.0 + 300_000), None);
    assert_eq!(at(NOW.0 + 300_000 + 1), stale);
    assert_eq!(at(NOW.0 - 150_000), None);
    assert_eq!(at(NOW.0 - 150_000 - 1), stale);
    let age = |now: u64| roots(&HYPERVISOR).verify(&document(), UnixMillis(now)).ok().unwrap().age_seconds;
    assert_eq!([NOW.0 - 5_000, NOW.0 + 999, NOW.0 + 120_999].map(age), [0, 0, 120]);
    let far_future = Some(cbor_header(CBOR_UNSIGNED, u64::MAX));
    assert_eq!(verify_error_with("timestamp", far_future), stale);
}

/// Catches the acceptance of a document whose public key is missing, malformed or unsupported.
#[test]
fn only_rsa_keys_of_known_sizes_are_encrypted_to() {
    let error_for = |key: &[u8]| verify_error_with("public_key", Some(bytes(key)));
    let none = Some(AttestationError::NoPublicKey);
    assert_eq!(verify_error_with("public_key", None), none);
    assert_eq!(verify_error_with("public_key", Some(vec![CBOR_NULL])), none);
    let invalid = Some(AttestationError::InvalidPublicKey);
    let curve = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    assert_eq!(error_for(&curve.subject_public_key_info()), invalid);
    assert_eq!(error_for(b""), invalid);
    let valid_key = &ENCLAVE.public_key;
    assert_eq!(error_for(&[valid_key, &b"\0"[..]].concat()), invalid);
    assert_eq!(error_for(&valid_key[..valid_key.len() - 1]), invalid);
    // A 1024-bit key, generated with OpenSSL.
    let small = include_bytes!("../../golden/rsa-1024.spki");
    assert_eq!(error_for(small), invalid);
}

/// Catches the acceptance of a document that deviates from the expected encoding.
#[test]
fn malformed_documents_are_rejected() {
    let document = document();
    // Truncated documents, and one with a trailing byte.
    for end in 0..document.len() {
        assert!(is_malformed(verify_error(&document[..end])), "{end}");
    }
    assert!(is_malformed(verify_error(&[&document[..], b"\0"].concat())));
    // A wrong tag, and the right tag twice.
    let tagged = |tag: u64| [&cbor_header(CBOR_TAG, tag)[..], &document].concat();
    assert!(is_malformed(verify_error(&tagged(17))));
    let tagged_twice = [cbor_header(CBOR_TAG, SIGN1_TAG), tagged(SIGN1_TAG)].concat();
    assert!(is_malformed(verify_error(&tagged_twice)));
    for (at, byte, case) in [
        (5, 0x23, "a different algorithm"),
        (6, 0xa1, "an entry in the unprotected header"),
        (0, 0x83, "an array of 3 items"),
        (0, 0x85, "an array of 5 items"),
        (0, 0x9f, "an array of indefinite length without its end"),
    ] {
        let mut other = document.clone();
        other[at] = byte;
        assert!(is_malformed(verify_error(&other)), "{case}");
    }

    // Each field in turn is omitted, has the wrong type, or appears twice.

    for (name, _) in fields() {
        let optional = ["user_data", "nonce"].contains(&name);
        let absent = verify_error_with(name, None);
        match name {
            "public_key" => assert_eq!(absent, Some(AttestationError::NoPublicKey)),
            _ => assert_eq!(is_malformed(absent), !optional, "{name}"),
        }
        // A map, an indefinite-length array, a float, and an indefinite-length byte string.
        for invalid_value in [vec![0xa0], vec![0x9f, 0xff], vec![0xfb; 9], vec![0x5f, 0xff]] {
            assert!(is_malformed(verify_error_with(name, Some(invalid_value))), "{name}");
        }
        let mut twice = fields();
        twice.push((name, fields().into_iter().find(|f| f.0 == name).unwrap().1));
        assert!(is_malformed(verify_error(&HYPERVISOR.document(&twice))), "{name}");
    }
    let mut unknown = fields();
    unknown.push(("unknown", vec![0]));
    assert!(is_malformed(verify_error(&HYPERVISOR.document(&unknown))));

    // Fields whose value, size or number of items is just outside the limits. A document may have 32 PCRs.
    let pcr = |index: u64, length| [cbor_header(CBOR_UNSIGNED, index), bytes(&vec![1; length])].concat();
    let pcrs = |pcrs: &[Vec<u8>]| [cbor_header(CBOR_MAP, pcrs.len()), pcrs.concat()].concat();
    let many: Vec<_> = (0..33).map(|index| pcr(index, 48)).collect();
    assert_eq!(verify_error_with("pcrs", Some(pcrs(&many[..32]))), None);
    for (name, value) in [
        ("module_id", text("")),
        ("module_id", text(&"m".repeat(1025))),
        ("digest", text("SHA256")),
        ("pcrs", pcrs(&many)),
        ("pcrs", pcrs(&[])),
        ("pcrs", pcrs(&[pcr(0, 32)])),
        ("pcrs", pcrs(&[pcr(32, 48)])),
        ("pcrs", pcrs(&[pcr(3, 48), pcr(3, 48)])),
        ("certificate", bytes(&[1; 4097])),
        ("cabundle", cbor_header(CBOR_ARRAY, 0_u64)),
        ("cabundle", [cbor_header(CBOR_ARRAY, 9_u64), bytes(b"x").repeat(9)].concat()),
        ("public_key", bytes(&[1; 1025])),
        ("user_data", bytes(&[1; 1025])),
        ("nonce", text("nonce")),
    ] {
        assert!(is_malformed(verify_error_with(name, Some(value))), "{name}");
    }
}

/// Catches the rejection of maps and arrays of indefinite length, which enclaves write, and limits that hold only for
/// definite lengths.
#[test]
fn maps_and_arrays_may_have_an_indefinite_length() {
    let map = |entries: &[u8]| [b"\xbf", entries, b"\xff"].concat();
    let array = |items: &[u8]| [b"\x9f", items, b"\xff"].concat();

    let entries = Vec::from_iter(fields().into_iter().flat_map(|(name, value)| [text(name), value].concat()));
    let payload = map(&entries);
    assert_eq!(verify_error(&HYPERVISOR.sign_payload(&payload)), None);
    let without_end = payload[..payload.len() - 1].to_vec();
    let two_ends = [&payload[..], b"\xff"].concat();
    let without_value = map(&[entries, text("nonce")].concat());
    for payload in [without_end, two_ends, without_value] {
        assert!(is_malformed(verify_error(&HYPERVISOR.sign_payload(&payload))));
    }

    // The signature covers neither the outer array, at byte 0, nor the unprotected header, at byte 6.
    let document = document();
    let items = [&document[1..6], &map(b""), &document[7..]].concat();
    assert_eq!(verify_error(&array(&items)), None);
    assert!(is_malformed(verify_error(&array(&[items, bytes(b"")].concat()))));

    let pcr = |index: u64| [cbor_header(CBOR_UNSIGNED, index), bytes(&[1; 48])].concat();
    let pcrs = |count| verify_error_with("pcrs", Some(map(&Vec::from_iter((0..count).flat_map(pcr)))));
    assert_eq!((pcrs(1), pcrs(32)), (None, None));
    assert!(is_malformed(pcrs(0)) && is_malformed(pcrs(33)));

    let bundle = |count| verify_error_with("cabundle", Some(array(&bytes(&HYPERVISOR.bundle[1]).repeat(count))));
    assert_eq!(bundle(1), None);
    assert!(is_malformed(bundle(0)) && is_malformed(bundle(9)));
}

/// Catches nesting that overflows the stack, and declared lengths that exhaust memory.
#[test]
fn deep_nesting_and_huge_lengths_are_rejected() {
    const DOCUMENT_BYTES_MAX: usize = 262_144;
    // The prefix opens a COSE_Sign1 array and holds its protected header. The unprotected header (0xa0) would be next.
    let with_cose_prefix = |inside: &[u8]| [b"\x84\x44\xa1\x01\x38\x22", inside].concat();
    // Each byte opens an array, a map, a tag or an indefinite-length string, so repeating it nests deeply.
    for byte in [0x81, 0x9f, 0xa1, 0xbf, 0xc1, 0xd2, 0x5f, 0x7f] {
        let nested = vec![byte; DOCUMENT_BYTES_MAX];
        assert!(is_malformed(verify_error(&nested)), "{byte:#x}");
        assert!(is_malformed(verify_error(&with_cose_prefix(&nested))), "{byte:#x}");
        assert!(is_malformed(verify_error(&HYPERVISOR.sign_payload(&nested))), "{byte:#x}");
        let error = verify_error_with("user_data", Some(nested));
        assert!(is_malformed(error), "{byte:#x}");
    }
    // A header that declares a huge length: as the document, as its payload, and in each field.
    for major_type in [CBOR_BYTES, CBOR_TEXT, CBOR_ARRAY, CBOR_MAP] {
        for length in [u64::from(u32::MAX), u64::MAX / 2, u64::MAX] {
            let long = cbor_header(major_type, length);
            assert!(is_malformed(verify_error(&long)));
            assert!(is_malformed(verify_error(&with_cose_prefix(&[&b"\xa0"[..], &long].concat()))));
            assert!(is_malformed(verify_error(&HYPERVISOR.sign_payload(&long))));
            for (name, _) in fields() {
                let error = verify_error_with(name, Some(long.clone()));
                assert!(is_malformed(error), "{name}");
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    /// Catches a panic on a document that was modified after signing, and the acceptance of such a document.
    #[test]
    fn altered_documents_are_rejected(
        at in any::<prop::sample::Index>(),
        bit in 0..8_u8,
        cut in any::<prop::sample::Index>(),
        inserted in prop::collection::vec(any::<u8>(), 1..9),
    ) {
        let document = document();
        let mut other = document.clone();
        other[at.index(document.len())] ^= 1 << bit;
        prop_assert!(verify_error(&other).is_some());
        let cut = cut.index(document.len());
        let mut other = document[..cut].to_vec();
        other.extend(&inserted);
        other.extend(&document[cut..]);
        prop_assert!(verify_error(&other).is_some());
    }

    /// Catches a panic on a malformed payload that has a valid signature.
    #[test]
    fn altered_payloads_never_panic(
        at in any::<prop::sample::Index>(),
        inserted in prop::collection::vec(any::<u8>(), 0..9),
        skip in 0..9_usize,
    ) {
        let fields = fields();
        let mut payload = cbor_header(CBOR_MAP, fields.len());
        for (name, value) in &fields {
            payload.extend([text(name), value.clone()].concat());
        }
        let at = at.index(payload.len());
        let end = (at + skip).min(payload.len());
        payload.splice(at..end, inserted);
        let verified = roots(&HYPERVISOR).verify(&HYPERVISOR.sign_payload(&payload), NOW);
        if let Ok(attested) = verified {
            let entropy = CountingEntropy(1.into());
            prop_assert!(attested.encrypt_for_recipient(b"secret", &entropy).is_ok());
        }
    }
}

/// Catches responses that an independent CMS implementation cannot decrypt.
#[test]
fn openssl_decrypts_responses() {
    if !keyrum_prerequisites::openssl() {
        return;
    }
    let dir = std::env::temp_dir().join(format!("keyrum-cms-{}", std::process::id()));
    fs::create_dir_all(&dir).unwrap();
    let attested = roots(&HYPERVISOR).verify(&document(), NOW).ok().unwrap();
    fs::write(dir.join("key"), &ENCLAVE.private_key).unwrap();
    for length in [1, 16, 32, 1024, 2400] {
        let secret = vec![length as u8; length];
        let envelope = attested.encrypt_for_recipient(&secret, &CountingEntropy(1.into()));
        fs::write(dir.join("answer"), envelope.unwrap()).unwrap();
        let arguments = "cms -decrypt -inform DER -in answer -keyform DER -inkey key -out secret";
        let output = Command::new("openssl")
            .args(arguments.split_whitespace())
            .current_dir(&dir)
            .output()
            .expect("the openssl program is installed");
        assert!(output.status.success(), "{output:?}");
        assert_eq!(fs::read(dir.join("secret")).unwrap(), secret);
    }
    fs::remove_dir_all(dir).unwrap();
}
