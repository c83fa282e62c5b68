//! Parses attestation documents. A document is a COSE_Sign1 message (RFC 9052, section 4.2) whose payload is a CBOR
//! map. Sources: AWS Nitro Enclaves User Guide, "Verifying the root of trust"; for NitroTPM, Amazon EC2 User Guide,
//! "NitroTPM Attestation Document contents".
//!
//! A document must be parsed completely before its signature can be verified, so the input is untrusted. The parser
//! works in place and without recursion. It accepts only the expected CBOR type at each position, so malicious nesting
//! fails at its first item. Fields that the sources do not list are rejected. Maps and arrays may have an indefinite
//! length (RFC 8949, section 3.2.2), as the payloads of enclaves have had since July 2025, but strings may not.

use std::collections::BTreeMap;
use std::str;

use ciborium_ll::{Decoder, Header};

use super::{AttestationError, Pcrs};

/// The optional CBOR tag that precedes a COSE_Sign1 message. Source: RFC 9052, section 2.
const SIGN1_TAG: u64 = 18;

/// The protected header: a map with the single entry algorithm (1) = ES384 (-35). Documents always use this exact
/// encoding.
const PROTECTED: &[u8] = b"\xa1\x01\x38\x22";

/// The bytes that precede the payload in the signed data (RFC 9052, section 4.4): the array header, the context string,
/// the protected header, and empty external data.
const SIGNED_BEFORE_PAYLOAD: &[u8] = b"\x84\x6aSignature1\x44\xa1\x01\x38\x22\x40";

/// CBOR's null.
const NULL: u8 = 22;

/// The byte that ends a map or an array of indefinite length.
const BREAK: u8 = 0xff;

/// The length of an ES384 signature: the integers r and s, each as long as the curve's order.
const SIGNATURE_BYTES: usize = 96;

/// The length of a measurement (PCR), which is always a SHA-384 digest.
const PCR_BYTES: usize = 48;

/// The maximum number of PCRs of an enclave. A TPM has fewer.
const PCRS_MAX: usize = 32;

/// The maximum length of a module ID. Nitro's module IDs have 39 bytes.
const MODULE_ID_BYTES_MAX: usize = 1024;

/// The maximum length of a certificate. Nitro's are shorter than 1 KiB, but custom certificates may have long names.
const CERTIFICATE_BYTES_MAX: usize = 4096;

/// The maximum number of certificates in `cabundle`. Nitro documents have four, and `webpki` accepts six intermediates
/// between the signer and the root.
const BUNDLE_MAX: usize = 8;

/// The maximum length of `public_key`, `user_data` and `nonce`.
const FIELD_BYTES_MAX: usize = 1024;

/// The parts of a COSE_Sign1 message. They have not been verified.
pub(super) struct Document<'a> {
    pub(super) payload: &'a [u8],
    pub(super) signature: &'a [u8],
}

/// The fields of a document's payload.
pub(super) struct Payload<'a> {
    /// The document's creation time, in milliseconds since the Unix epoch.
    pub(super) timestamp: u64,
    /// Identifies the enclave and its host.
    pub(super) module_id: &'a str,
    pub(super) pcrs: Pcrs,
    /// The signer's certificate, in DER.
    pub(super) certificate: &'a [u8],
    /// The CA certificates of the signer's chain, root first.
    pub(super) bundle: Vec<&'a [u8]>,
    pub(super) public_key: Option<&'a [u8]>,
}

impl<'a> Document<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, AttestationError> {
        let mut reader = Reader(bytes);
        let mut header = reader.read_header()?;
        if header == Header::Tag(SIGN1_TAG) {
            header = reader.read_header()?;
        }

        // The four items are the protected header, the unprotected header, the payload and the signature.
        let not_sign1 = || malformed("the data is not a COSE_Sign1 message");
        let Header::Array(length @ (Some(4) | None)) = header else {
            return Err(not_sign1());
        };
        if reader.bytes(PROTECTED.len())? != PROTECTED {
            return Err(malformed("the COSE signature algorithm is not ES384"));
        }
        let is_empty = match reader.read_header()? {
            Header::Map(mut entries) => !reader.has_next(&mut entries),
            _ => false,
        };
        if !is_empty {
            return Err(malformed("the unprotected COSE header is not empty"));
        }

        let payload = reader.bytes(usize::MAX)?;
        let signature = reader.bytes(SIGNATURE_BYTES)?;
        if signature.len() != SIGNATURE_BYTES {
            return Err(malformed("the COSE signature has the wrong length"));
        }
        if length.is_none() && !reader.skip_break() {
            return Err(not_sign1());
        }
        reader.expect_end()?;
        Ok(Self { payload, signature })
    }

    /// Returns the bytes that the signature covers. A valid payload has at least 24 bytes, so its length is never
    /// encoded inside the first byte of its CBOR header.
    pub(super) fn signed_data(&self) -> Vec<u8> {
        let payload = self.payload;
        let mut signed = SIGNED_BEFORE_PAYLOAD.to_vec();
        // 0x58, 0x59 and 0x5a start a CBOR byte string whose length follows in 1, 2 and 4 bytes.
        match payload.len() {
            length @ 0..=0xff => signed.extend([0x58, length as u8]),
            length @ 0x100..=0xffff => {
                signed.push(0x59);
                signed.extend((length as u16).to_be_bytes());
            }
            length => {
                signed.push(0x5a);
                signed.extend((length as u32).to_be_bytes());
            }
        }
        signed.extend(payload);
        signed
    }
}

impl<'a> Payload<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, AttestationError> {
        let mut reader = Reader(bytes);
        let Header::Map(mut fields) = reader.read_header()? else {
            return Err(malformed("the COSE payload is not a CBOR map"));
        };

        let (mut module_id, mut digest, mut timestamp) = (None, None, None);
        let (mut pcrs, mut certificate, mut bundle) = (None, None, None);
        let (mut public_key, mut user_data, mut nonce) = (None, None, None);
        while reader.has_next(&mut fields) {
            match reader.text(usize::MAX)? {
                "module_id" => set_once(&mut module_id, reader.text(MODULE_ID_BYTES_MAX)?)?,
                "digest" => set_once(&mut digest, reader.text(usize::MAX)?)?,
                "timestamp" => set_once(&mut timestamp, reader.number()?)?,
                "pcrs" => set_once(&mut pcrs, Pcrs::Enclave(reader.pcrs()?))?,
                "nitrotpm_pcrs" => set_once(&mut pcrs, Pcrs::NitroTpm(reader.pcrs()?))?,
                "certificate" => set_once(&mut certificate, reader.bytes(CERTIFICATE_BYTES_MAX)?)?,
                "cabundle" => set_once(&mut bundle, reader.bundle()?)?,
                "public_key" => set_once(&mut public_key, reader.optional_bytes()?)?,
                "user_data" => set_once(&mut user_data, reader.optional_bytes()?)?,
                "nonce" => set_once(&mut nonce, reader.optional_bytes()?)?,
                _ => return Err(malformed("the COSE payload has an unknown field")),
            }
        }
        reader.expect_end()?;

        let missing = || malformed("the COSE payload lacks a required field");
        let module_id = module_id.ok_or_else(missing)?;
        if module_id.is_empty() {
            return Err(malformed("the module_id field is empty"));
        }
        if digest.ok_or_else(missing)? != "SHA384" {
            return Err(malformed("the digest field is not SHA384"));
        }
        Ok(Self {
            timestamp: timestamp.ok_or_else(missing)?,
            module_id,
            pcrs: pcrs.ok_or_else(missing)?,
            certificate: certificate.ok_or_else(missing)?,
            bundle: bundle.ok_or_else(missing)?,
            public_key: public_key.flatten(),
        })
    }
}

fn malformed(what: &'static str) -> AttestationError {
    AttestationError::Malformed { what }
}

/// Stores a field's value, or fails if the field has already appeared.
fn set_once<T>(slot: &mut Option<T>, value: T) -> Result<(), AttestationError> {
    match slot.replace(value) {
        None => Ok(()),
        Some(_) => Err(malformed("the COSE payload has a duplicate field")),
    }
}

/// A CBOR reader, which holds the remaining input.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// Reads the header of the next CBOR item.
    fn read_header(&mut self) -> Result<Header, AttestationError> {
        let mut decoder = Decoder::from(self.0);
        let header = decoder.pull();
        let header = header.map_err(|_| malformed("the data is not valid CBOR, or is truncated"))?;
        self.0 = &self.0[decoder.offset()..];
        Ok(header)
    }

    /// Returns whether a map or an array has another entry. `remaining` is the length from its header, which this
    /// counts down. An indefinite length lasts until a break.
    fn has_next(&mut self, remaining: &mut Option<usize>) -> bool {
        match remaining {
            None => !self.skip_break(),
            Some(0) => false,
            Some(count) => {
                *count -= 1;
                true
            }
        }
    }

    /// Reads a break if one is next, and returns whether it was.
    fn skip_break(&mut self) -> bool {
        let Some(rest) = self.0.strip_prefix(&[BREAK]) else {
            return false;
        };
        self.0 = rest;
        true
    }

    /// Reads the `length` bytes of content that a header announced. Fails if `length` exceeds `bytes_max`.
    fn take(&mut self, length: usize, bytes_max: usize) -> Result<&'a [u8], AttestationError> {
        if length > bytes_max {
            return Err(malformed("a CBOR field is too long"));
        }
        let parts = self.0.split_at_checked(length);
        let (content, rest) = parts.ok_or_else(|| malformed("the CBOR data is truncated"))?;
        self.0 = rest;
        Ok(content)
    }

    fn bytes(&mut self, bytes_max: usize) -> Result<&'a [u8], AttestationError> {
        match self.read_header()? {
            Header::Bytes(Some(length)) => self.take(length, bytes_max),
            _ => Err(malformed("expected a CBOR byte string")),
        }
    }

    /// Reads a byte string, or returns `None` for a CBOR null.
    fn optional_bytes(&mut self) -> Result<Option<&'a [u8]>, AttestationError> {
        match self.read_header()? {
            Header::Bytes(Some(length)) => self.take(length, FIELD_BYTES_MAX).map(Some),
            Header::Simple(NULL) => Ok(None),
            _ => Err(malformed("expected a CBOR byte string or null")),
        }
    }

    fn text(&mut self, bytes_max: usize) -> Result<&'a str, AttestationError> {
        match self.read_header()? {
            Header::Text(Some(length)) => {
                str::from_utf8(self.take(length, bytes_max)?).map_err(|_| malformed("a CBOR text string is not UTF-8"))
            }
            _ => Err(malformed("expected a CBOR text string")),
        }
    }

    fn number(&mut self) -> Result<u64, AttestationError> {
        match self.read_header()? {
            Header::Positive(number) => Ok(number),
            _ => Err(malformed("expected a CBOR number")),
        }
    }

    /// Reads the map from index to measurement. Each index must be below `PCRS_MAX` and appear only once.
    fn pcrs(&mut self) -> Result<BTreeMap<u8, [u8; PCR_BYTES]>, AttestationError> {
        let wrong_size = || malformed("the measurements (PCRs) are not a map of 1 to 32 entries");
        let Header::Map(mut entries @ (Some(..=PCRS_MAX) | None)) = self.read_header()? else {
            return Err(wrong_size());
        };
        let mut pcrs = BTreeMap::new();
        while self.has_next(&mut entries) {
            let index = u8::try_from(self.number()?)
                .ok()
                .filter(|&index| usize::from(index) < PCRS_MAX)
                .ok_or_else(|| malformed("the index of a measurement (PCR) is above 31"))?;
            let value = self.bytes(PCR_BYTES)?.try_into();
            let value = value.map_err(|_| malformed("a measurement (PCR) has the wrong length"))?;
            if pcrs.insert(index, value).is_some() {
                return Err(malformed("a measurement (PCR) appears twice"));
            }
        }
        if pcrs.is_empty() { Err(wrong_size()) } else { Ok(pcrs) }
    }

    /// Reads `cabundle`, the array of CA certificates.
    fn bundle(&mut self) -> Result<Vec<&'a [u8]>, AttestationError> {
        let wrong_size = || malformed("the cabundle field is not a list of 1 to 8 certificates");
        let Header::Array(mut entries) = self.read_header()? else {
            return Err(wrong_size());
        };
        let mut bundle = Vec::new();
        while self.has_next(&mut entries) {
            if bundle.len() == BUNDLE_MAX {
                return Err(wrong_size());
            }
            bundle.push(self.bytes(CERTIFICATE_BYTES_MAX)?);
        }
        if bundle.is_empty() { Err(wrong_size()) } else { Ok(bundle) }
    }

    /// Fails if any input remains.
    fn expect_end(&self) -> Result<(), AttestationError> {
        match self.0 {
            [] => Ok(()),
            _ => Err(malformed("unexpected bytes follow the CBOR data")),
        }
    }
}
