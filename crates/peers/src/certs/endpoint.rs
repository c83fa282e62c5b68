//! Generates the self-signed certificate with which `keyrum dev` serves HTTPS unless it is given another. The
//! certificate is independent of the cluster's CA.

use std::path::{Path, PathBuf};

use keyrum_types::UnixMillis;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyPair, PublicKeyData};

use super::certificate::Certificate;
use super::error::CertsError;
use super::generate::{KEY_ALGORITHM, Validity, leaf_params, read_key, write_file};

/// The names under which clients usually reach an emulator.
const NAMES: [&str; 10] = [
    "localhost",
    "127.0.0.1",
    "::1",
    "keyrum",
    "kms",
    "localstack",
    "host.docker.internal",
    "localhost.localstack.cloud",
    "*.localhost.localstack.cloud",
    "*.s3.localhost.localstack.cloud",
];

const SUBJECT: &str = "keyrum";

const DAY: u64 = 86_400;

/// Apple's platforms reject server certificates that are valid for more than 825 days.
const VALID_DAYS: u64 = 820;

/// At startup, a certificate that expires within this many days is replaced.
const RENEW_DAYS: u64 = 30;

/// Returns the paths of the certificate and its key, after creating both unless a usable pair exists.
pub fn ensure_endpoint(dir: &Path, now: UnixMillis) -> Result<(PathBuf, PathBuf), CertsError> {
    let cert_path = dir.join("endpoint.pem");
    let key_path = dir.join("endpoint.key");
    let now = now.0 / 1000;

    // Keep a certificate that the user has put there, and Keyrum's own if it matches its key and does not expire soon.
    if cert_path.metadata().is_ok_and(|file| file.len() > 0) {
        let cert = &Certificate::read_all(&cert_path)?[0];
        let is_own = cert.subject == SUBJECT && cert.not_after == cert.not_before + (VALID_DAYS + 1) * DAY;
        let matches_key = read_key(&key_path).is_ok_and(|key| cert.public_key == key.subject_public_key_info());
        if !is_own || (matches_key && cert.not_after > now + RENEW_DAYS * DAY) {
            return Ok((cert_path, key_path));
        }
    }

    let generate_error = |error: rcgen::Error| CertsError::Generate(error.to_string());
    // Backdate by a day, for clients whose clocks are behind.
    let validity = Validity { from: now.saturating_sub(DAY), until: now + VALID_DAYS * DAY };
    let usages = [ExtendedKeyUsagePurpose::ServerAuth];
    let mut params = leaf_params(SUBJECT.to_owned(), &usages, Some(validity))?;
    let params_with_names = CertificateParams::new(NAMES.map(str::to_owned)).map_err(generate_error)?;
    params.subject_alt_names = params_with_names.subject_alt_names;
    params.is_ca = rcgen::IsCa::ExplicitNoCa;

    let key = KeyPair::generate_for(KEY_ALGORITHM).map_err(generate_error)?;
    let cert = params.self_signed(&key).map_err(generate_error)?;
    write_file(&key_path, &key.serialize_pem(), 0o600)?;
    write_file(&cert_path, &cert.pem(), 0o644)?;
    Ok((cert_path, key_path))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a certificate that is replaced although it is usable, or is kept although it expires soon or has lost
    /// its key.
    #[test]
    fn the_certificate_stays_while_it_is_usable() {
        let dir = tempfile::tempdir().unwrap();
        let on_day = |day: u64| {
            // Day 0 is an arbitrary date in 2024.
            let now = UnixMillis((20_000 + day) * DAY * 1000);
            std::fs::read(ensure_endpoint(dir.path(), now).unwrap().0).unwrap()
        };
        let first = on_day(0);
        assert_eq!(on_day(700), first);
        // On day 800, fewer than `RENEW_DAYS` days of validity remain.
        let second = on_day(800);
        assert_ne!(second, first);
        std::fs::write(dir.path().join("endpoint.key"), "damaged").unwrap();
        assert_ne!(on_day(800), second);

        let params = leaf_params(SUBJECT.to_owned(), &[], None).unwrap();
        let own = params.self_signed(&KeyPair::generate_for(KEY_ALGORITHM).unwrap()).unwrap().pem();
        std::fs::write(dir.path().join("endpoint.pem"), &own).unwrap();
        assert_eq!(on_day(800), own.as_bytes(), "the user's certificate was overwritten");
    }
}
