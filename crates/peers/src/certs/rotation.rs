//! Rotates node certificates and the certificate authority (CA).
//!
//! A CA rotation creates the next CA, adds it to the trusted CAs, reissues all certificates under it, stops trusting
//! the old CA, and finally promotes the next CA. Every node can start after every step, and every step is idempotent,
//! so an interrupted rotation is rerun from its first step.
//!
//! The CA is called `authority` in names. `next_path` returns where a file's replacement is staged.

use std::fs::File;
use std::path::{Path, PathBuf};

use keyrum_types::{NodeId, Region, UnixMillis};
use rcgen::{Issuer, PublicKeyData};

use super::certificate::{Certificate, pem_text};
use super::error::CertsError;
use super::generate::{
    Validity, authority_params, file_error, finish_interrupted_renewal, generate_authority, generate_node,
    generate_operator, lock, read_key, remove, rename, signer, write_file,
};
use super::paths::{authority_key_path, authority_path, next_path, node_paths, operator_paths, server_name};
use crate::tls_credentials;

/// Exclusive access to the certificate directory, for a process that rotates certificates. Dropping it releases the
/// lock.
#[derive(Debug)]
pub struct CertRotation {
    pub(super) dir: PathBuf,
    pub(super) cluster_id: String,
    _lock: File,
}

impl CertRotation {
    /// Locks the certificate directory. Fails if another process holds the lock.
    pub fn begin(dir: &Path, cluster_id: &str) -> Result<Self, CertsError> {
        Ok(Self { dir: dir.to_owned(), cluster_id: cluster_id.to_owned(), _lock: lock(dir)? })
    }

    /// Replaces a node's key and certificate with new ones that the current CA signs.
    pub fn renew(&self, region: &Region, node: NodeId, validity: Option<Validity>) -> Result<Certificate, CertsError> {
        let issuer = signer(&self.dir, &self.cluster_id)?;
        let name = (region.clone(), node);
        generate_node(&self.dir, &self.cluster_id, &name, &issuer, validity)
    }

    /// Returns the certificate of the next CA. Creates that CA, unless a rotation is already in progress.
    pub fn next_authority(&self) -> Result<Certificate, CertsError> {
        let path = next_path(&authority_path(&self.dir));
        if !path.exists() {
            let key = next_path(&authority_key_path(&self.dir));
            generate_authority(&self.cluster_id, &path, &key)?;
        }
        let mut certificates = Certificate::read_all(&path)?;
        Ok(certificates.remove(0))
    }

    /// Adds the next CA to the CAs that nodes trust.
    pub fn trust_next_too(&self) -> Result<(), CertsError> {
        let next = self.next_authority()?;
        let path = authority_path(&self.dir);
        let trusted = Certificate::read_all(&path)?;
        if trusted.iter().any(|t| t.fingerprint == next.fingerprint) {
            return Ok(());
        }
        let current = pem_text(&path).map_err(file_error(&path))?;
        let text = format!("{}\n{}", current.trim_end(), self.next_authority_pem()?);
        write_file(&path, &text, 0o644)
    }

    /// Replaces a node's key and certificate with new ones that the next CA signs, unless the node already has such a
    /// certificate that is valid at `now`.
    pub fn renew_with_next_authority(
        &self,
        region: &Region,
        node: NodeId,
        validity: Option<Validity>,
        now: UnixMillis,
    ) -> Result<Certificate, CertsError> {
        let (cert, key) = node_paths(&self.dir, region, node);
        let name = server_name(&self.cluster_id, region, node);
        let next = next_path(&authority_path(&self.dir));
        if tls_credentials::is_valid_node_cert(&cert, &key, &next, &name, now) {
            finish_interrupted_renewal(&cert, &key)?;
            let mut certificates = Certificate::read_all(&cert)?;
            return Ok(certificates.remove(0));
        }
        let name = (region.clone(), node);
        let issuer = self.next_issuer()?;
        generate_node(&self.dir, &self.cluster_id, &name, &issuer, validity)
    }

    /// Replaces the operator key and certificate, if they exist, with new ones that the next CA signs.
    pub fn renew_operator_with_next_authority(&self) -> Result<(), CertsError> {
        if !operator_paths(&self.dir).0.exists() {
            return Ok(());
        }
        generate_operator(&self.dir, &self.cluster_id, &self.next_issuer()?).map(drop)
    }

    /// Makes the next CA the only CA that nodes trust.
    pub fn trust_next_only(&self) -> Result<(), CertsError> {
        let path = authority_path(&self.dir);
        write_file(&path, &self.next_authority_pem()?, 0o644)
    }

    /// Finishes a CA rotation by making the next CA the current one.
    pub fn promote_next_authority(&self) -> Result<(), CertsError> {
        let key = authority_key_path(&self.dir);
        let next = next_path(&key);
        if next.exists() {
            rename(&next, &key)?;
        }
        remove(&next_path(&authority_path(&self.dir)))
    }

    fn next_authority_pem(&self) -> Result<String, CertsError> {
        let path = next_path(&authority_path(&self.dir));
        pem_text(&path).map_err(file_error(&path))
    }

    /// Returns an issuer that signs as the next CA.
    pub(super) fn next_issuer(&self) -> Result<Issuer<'static, rcgen::KeyPair>, CertsError> {
        Ok(Issuer::new(authority_params(&self.cluster_id), self.next_key()?))
    }

    /// Returns the next CA's private key. It is already in the current CA's key file if the rotation's last step was
    /// interrupted.
    pub(super) fn next_key(&self) -> Result<rcgen::KeyPair, CertsError> {
        let public_key = self.next_authority()?.public_key;
        let key_path = authority_key_path(&self.dir);
        for path in [next_path(&key_path), key_path.clone()] {
            match read_key(&path) {
                Ok(key) if key.subject_public_key_info() == public_key => return Ok(key),
                _ => {}
            }
        }
        let path = next_path(&authority_path(&self.dir));
        let reason = "its private key is missing; remove this file to start again".to_owned();
        Err(CertsError::Corrupt { path, reason })
    }
}

/// Reads a node's certificate from its file.
pub fn node_certificate(dir: &Path, region: &Region, node: NodeId) -> Result<Certificate, CertsError> {
    let (cert, _) = node_paths(dir, region, node);
    let mut certificates = Certificate::read_all(&cert)?;
    Ok(certificates.remove(0))
}

/// Reads the certificates of the CAs that nodes trust.
pub fn authorities(dir: &Path) -> Result<Vec<Certificate>, CertsError> {
    Certificate::read_all(&authority_path(dir))
}

/// Returns whether a CA rotation is in progress.
pub fn is_replacing_authority(dir: &Path) -> bool {
    next_path(&authority_path(dir)).exists()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::certs::ensure;

    const NOW: UnixMillis = UnixMillis(1_700_000_000_000);

    fn node(id: NodeId) -> (Region, NodeId) {
        ("us-east-1".parse().unwrap(), id)
    }

    /// Returns whether the CAs in `trusting_dir` accept the node's certificate and key in `dir`.
    fn is_trusted(dir: &Path, id: NodeId, trusting_dir: &Path) -> bool {
        let (region, id) = node(id);
        let (cert, key) = node_paths(dir, &region, id);
        let name = server_name("c", &region, id);
        tls_credentials::is_valid_node_cert(&cert, &key, &authority_path(trusting_dir), &name, NOW)
    }

    fn copy(from: &Path, to: &Path) {
        fs::create_dir_all(to).unwrap();
        for entry in fs::read_dir(from).unwrap() {
            let entry = entry.unwrap();
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }

    /// Catches a renewal that was interrupted between its two renames and is never completed. The certificate and key
    /// files would not match, and the next renewal would overwrite the only matching key.
    #[test]
    fn an_interrupted_renewal_moves_the_new_key_into_place() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("now");
        ensure(&dir, "c", &[node(1)]).unwrap();
        let (region, id) = node(1);
        let (cert, key) = node_paths(&dir, &region, id);
        let key_matches = || {
            let certificate = Certificate::read_all(&cert).unwrap().remove(0);
            read_key(&key).unwrap().subject_public_key_info() == certificate.public_key
        };
        let old_key = fs::read(&key).unwrap();
        let rotation = CertRotation::begin(&dir, "c").unwrap();
        rotation.next_authority().unwrap();
        let renewed = rotation.renew_with_next_authority(&region, id, None, NOW).unwrap();
        // Undo the renewal's last rename, which leaves the new certificate next to the old key.
        rename(&key, &next_path(&key)).unwrap();
        fs::write(&key, &old_key).unwrap();
        assert!(!key_matches());
        let again = rotation.renew_with_next_authority(&region, id, None, NOW).unwrap();
        assert_eq!(again, renewed, "a valid certificate was replaced");
        assert!(key_matches());
        assert!(!next_path(&key).exists());
    }

    /// Catches a CA rotation that, if interrupted after any step, leaves a node unable to start or rejected by its
    /// peers, or cannot be finished. Also catches an old CA that stays trusted, and an untrusted certificate for a node
    /// that is added meanwhile.
    #[test]
    fn a_ca_rotation_can_be_interrupted_after_every_step() {
        let (region, _) = node(1);
        let step = |rotation: &CertRotation, step_number: usize| match step_number {
            0 => drop(rotation.next_authority().unwrap()),
            1 => rotation.trust_next_too().unwrap(),
            // Renew nodes 1 and 2.
            2 | 3 => {
                let id = step_number as NodeId - 1;
                drop(rotation.renew_with_next_authority(&region, id, None, NOW).unwrap());
            }
            4 => rotation.trust_next_only().unwrap(),
            // Run only the first half of `promote_next_authority`.
            5 => {
                let key = authority_key_path(&rotation.dir);
                rename(&next_path(&key), &key).unwrap();
            }
            _ => rotation.promote_next_authority().unwrap(),
        };
        for stop_after in 0..7 {
            let parent = tempfile::tempdir().unwrap();
            let (dir, before) = (parent.path().join("now"), parent.path().join("before"));
            ensure(&dir, "c", &[node(1), node(2)]).unwrap();
            copy(&dir, &before);
            // Run the rotation through step `stop_after`. Its lock keeps other changes out.
            {
                let rotation = CertRotation::begin(&dir, "c").unwrap();
                (0..=stop_after).for_each(|step_number| step(&rotation, step_number));
                let busy = ensure(&dir, "c", &[node(3)]);
                assert_matches!(busy, Err(CertsError::Busy { .. }));
            }
            assert_eq!(is_replacing_authority(&dir), stop_after < 6, "{stop_after}");
            // After the interruption, every node is trusted, including one that is added now.
            ensure(&dir, "c", &[node(1), node(2), node(3)]).unwrap();
            for id in 1..=3 {
                assert!(is_trusted(&dir, id, &dir), "{stop_after}, node {id}");
            }
            // Rerun the whole rotation. Afterwards, only certificates from the new CA are trusted.
            let rotation = CertRotation::begin(&dir, "c").unwrap();
            let next = rotation.next_authority().unwrap();
            rotation.trust_next_too().unwrap();
            for id in 1..=3 {
                rotation.renew_with_next_authority(&region, id, None, NOW).unwrap();
            }
            rotation.trust_next_only().unwrap();
            rotation.promote_next_authority().unwrap();
            assert_eq!(authorities(&dir).unwrap(), [next], "{stop_after}");
            assert!(!is_replacing_authority(&dir));
            for id in 1..=2 {
                assert!(is_trusted(&dir, id, &dir), "{stop_after}, node {id}");
                assert!(!is_trusted(&before, id, &dir), "{stop_after}, node {id}");
            }
            drop(rotation);
            ensure(&dir, "c", &[node(4)]).unwrap();
            assert!(is_trusted(&dir, 4, &dir), "a node that was added after the rotation is not trusted");
            // Every key file is private, and no staged file remains.
            for entry in fs::read_dir(&dir).unwrap() {
                let path = entry.unwrap().path();
                let mode = fs::metadata(&path).unwrap().permissions().mode() & 0o777;
                let is_key = path.extension().is_some_and(|end| end == "key");
                assert!(!is_key || mode == 0o600, "{}", path.display());
                let is_leftover = path.to_string_lossy().contains(".next.");
                assert!(!is_leftover, "{}", path.display());
            }
        }
    }
}
