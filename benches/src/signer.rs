//! Signs requests with SigV4. It is written from AWS's guide and does not use `keyrum-sigv4`, so that the client and
//! the server cannot share a bug.

use keyrum_types::hex;
use ring::{digest, hmac};

/// The credentials, scope and time of a signature.
pub(crate) struct Signer<'a> {
    pub(crate) access_key: &'a str,
    pub(crate) secret: &'a str,
    pub(crate) region: &'a str,
    /// The service name, such as `kms`.
    pub(crate) service: &'a str,
    /// The signing time, such as `20260912T113137Z`.
    pub(crate) date: &'a str,
}

impl Signer<'_> {
    /// Returns the Authorization header of a POST to `path`. The `signed` headers must be sorted by name.
    pub(crate) fn authorization(&self, path: &str, signed: &[(&str, &str)], body: &[u8]) -> String {
        let Self { access_key, secret, region, service, date } = self;
        let names = header_names(signed);
        let canonical = canonical_request(path, signed, body);
        let scope = format!("{}/{region}/{service}/aws4_request", &date[..8]);
        let string_to_sign = format!("AWS4-HMAC-SHA256\n{date}\n{scope}\n{}", sha256(canonical.as_bytes()));
        // The signing key is a chain of HMACs over the scope's day, Region, service and terminator.
        let initial_key = format!("AWS4{secret}").into_bytes();
        let key = scope.split('/').fold(initial_key, |key, element| mac(&key, element));
        let signature = hex(&mac(&key, &string_to_sign));
        format!("AWS4-HMAC-SHA256 Credential={access_key}/{scope}, SignedHeaders={names}, Signature={signature}")
    }
}

/// Returns the canonical request of a POST to `path`.
pub(crate) fn canonical_request(path: &str, signed: &[(&str, &str)], body: &[u8]) -> String {
    let lines: String = signed.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
    let names = header_names(signed);
    format!("POST\n{path}\n\n{lines}\n{names}\n{}", sha256(body))
}

fn header_names(headers: &[(&str, &str)]) -> String {
    let names: Vec<_> = headers.iter().map(|(name, _)| *name).collect();
    names.join(";")
}

fn sha256(bytes: &[u8]) -> String {
    hex(digest::digest(&digest::SHA256, bytes).as_ref())
}

fn mac(key: &[u8], text: &str) -> Vec<u8> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key);
    hmac::sign(&key, text.as_bytes()).as_ref().to_vec()
}
