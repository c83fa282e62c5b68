//! Parses X.509 certificates from DER and PEM. Parsing does not verify a certificate.

use std::fs;
use std::io;
use std::path::Path;

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode, Reader, SliceReader, Tag, TagNumber, Tagged};
use keyrum_types::{UnixMillis, hex, pem, text};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};

use super::error::CertsError;

/// The attribute type `commonName`. Source: RFC 5280, appendix A.1, `id-at-commonName` (2.5.4.3).
const COMMON_NAME: &[u8] = &[0x55, 4, 3];

/// The fields of an X.509 certificate that Keyrum reports and compares.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// The common name of its subject; empty if it has none.
    pub subject: String,
    /// Its serial number, in hex.
    pub serial: String,
    /// The SHA-256 hash of the whole DER certificate, in hex.
    pub fingerprint: String,
    /// The start of its validity period, in seconds since 1970.
    pub not_before: u64,
    /// The end of its validity period, in seconds since 1970.
    pub not_after: u64,
    /// The subject's public key, as a DER `SubjectPublicKeyInfo`.
    #[serde(skip)]
    pub(super) public_key: Vec<u8>,
}

impl Certificate {
    /// Returns whether the validity period has ended.
    pub(crate) fn has_expired(&self, now: UnixMillis) -> bool {
        self.not_after < now.0 / 1000
    }

    /// Parses a DER certificate. The error describes what is wrong with it.
    pub fn from_der(der: &[u8]) -> Result<Self, String> {
        parse(der).map_err(|error| format!("the data is not a valid certificate ({error})"))
    }

    /// Parses the certificates in a PEM file, in order. Fails if there are none.
    pub fn read_all(path: &Path) -> Result<Vec<Self>, CertsError> {
        let from_der = |der: &CertificateDer<'_>| Self::from_der(der);
        let certificates = read_pem(path).and_then(|ders| ders.iter().map(from_der).collect());
        certificates.map_err(|reason| CertsError::Corrupt { path: path.to_owned(), reason })
    }
}

/// Reads the text of a PEM file, which another tool may have written.
pub(crate) fn pem_text(path: &Path) -> io::Result<String> {
    Ok(text::decode(&fs::read(path)?)?)
}

/// Returns the DER certificates in a PEM file, in order. Fails if there are none.
pub(crate) fn read_pem(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let file = fs::read(path).map_err(|error| error.to_string())?;
    pem::certificates(&file).map_err(|error| error.to_string())
}

/// Returns the private key in a PEM file.
pub(crate) fn read_private_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let file = fs::read(path).map_err(|error| error.to_string())?;
    pem::private_key(&file).map_err(|error| error.to_string())
}

/// Extracts the fields from a DER certificate. Source: RFC 5280, section 4.1.
fn parse(encoded: &[u8]) -> der::Result<Certificate> {
    let mut outer = SliceReader::new(encoded)?;
    let certificate = AnyRef::decode(&mut outer)?;
    let mut certificate = SliceReader::new(certificate.value())?;
    let to_be_signed = AnyRef::decode(&mut certificate)?;
    let mut fields = SliceReader::new(to_be_signed.value())?;

    // The fields come in a fixed order. Skip the first one, the version, which is optional.
    let version_tag = Tag::ContextSpecific { constructed: true, number: TagNumber(0) };
    if Tag::peek(&fields)? == version_tag {
        AnyRef::decode(&mut fields)?;
    }
    let serial = AnyRef::decode(&mut fields)?;
    let _algorithm = AnyRef::decode(&mut fields)?;
    let _issuer = AnyRef::decode(&mut fields)?;
    let validity = AnyRef::decode(&mut fields)?;
    let mut dates = SliceReader::new(validity.value())?;
    let not_before = read_date(&mut dates)?;
    let not_after = read_date(&mut dates)?;
    let subject = AnyRef::decode(&mut fields)?;
    let public_key = fields.tlv_bytes()?.to_vec();

    let digest = ring::digest::digest(&ring::digest::SHA256, encoded);
    // A leading zero byte only marks the serial number as positive, so it is stripped.
    let digits = hex(serial.value());
    Ok(Certificate {
        subject: common_name(subject.value())?,
        serial: digits.trim_prefix("00").to_owned(),
        fingerprint: hex(digest.as_ref()),
        not_before,
        not_after,
        public_key,
    })
}

/// Reads one date of the validity period, in seconds since 1970.
fn read_date<'a>(reader: &mut impl Reader<'a>) -> der::Result<u64> {
    let since_epoch = match Tag::peek(reader)? {
        Tag::UtcTime => UtcTime::decode(reader)?.to_unix_duration(),
        _ => GeneralizedTime::decode(reader)?.to_unix_duration(),
    };
    Ok(since_epoch.as_secs())
}

/// Returns the common name in a DER subject, which is a sequence of sets of attributes. Returns an empty string if
/// there is none.
fn common_name(subject: &[u8]) -> der::Result<String> {
    let mut sets = SliceReader::new(subject)?;
    while !sets.is_finished() {
        let set = AnyRef::decode(&mut sets)?;
        let mut attributes = SliceReader::new(set.value())?;
        while !attributes.is_finished() {
            let attribute = AnyRef::decode(&mut attributes)?;
            let mut fields = SliceReader::new(attribute.value())?;
            let attribute_type = AnyRef::decode(&mut fields)?;
            if attribute_type.tag() == Tag::ObjectIdentifier && attribute_type.value() == COMMON_NAME {
                let value = AnyRef::decode(&mut fields)?;
                return Ok(String::from_utf8_lossy(value.value()).into_owned());
            }
        }
    }
    Ok(String::new())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{CertificateParams, DnType, KeyPair, SerialNumber};

    use super::*;

    /// Catches a misread date, name or serial number, and a panic on a truncated certificate.
    #[test]
    fn parsing_returns_the_generated_fields() {
        let key = KeyPair::generate().unwrap();
        let epoch = rcgen::date_time_ymd(1970, 1, 1);
        // Dates before 2050 are encoded differently from later ones.
        for (from, until) in [(0, 1_700_000_000), (1_700_000_000, 2_524_608_000), (2_524_608_001, 67_090_000_000)] {
            let mut params = CertificateParams::new(vec!["a.test".to_owned()]).unwrap();
            params.distinguished_name.push(DnType::CommonName, "näme");
            params.serial_number = Some(SerialNumber::from_slice(&[0xf1, 2]));
            params.not_before = epoch + Duration::from_secs(from);
            params.not_after = epoch + Duration::from_secs(until);
            let generated = params.self_signed(&key).unwrap();
            let read = Certificate::from_der(generated.der()).unwrap();
            assert_eq!((read.not_before, read.not_after), (from, until));
            assert_eq!((&*read.subject, &*read.serial), ("näme", "f102"));
            assert_eq!(read.fingerprint.len(), 64);
            assert_eq!(read.public_key, rcgen::PublicKeyData::subject_public_key_info(&key));
            for length in 0..generated.der().len() {
                assert!(Certificate::from_der(&generated.der()[..length]).is_err(), "{length}");
            }
        }
    }
}
