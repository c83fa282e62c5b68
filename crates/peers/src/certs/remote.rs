//! Rotates certificates on hosts other than the *signing host*, which has the private key of the certificate authority
//! (CA).
//!
//! Each host generates its own private keys. It sends the public keys to the signing host, and receives certificates.
//! Every host has an *operator certificate*, which authenticates its admin commands, so any host can send these
//! requests. A host therefore installs only certificates that a trusted CA has signed, and trusts a new CA only if a
//! trusted CA vouches for it.

use std::path::{Path, PathBuf};

use keyrum_types::{NodeId, Region, UnixMillis, pem};
use rcgen::{ExtendedKeyUsagePurpose, KeyPair, PublicKeyData, SignatureAlgorithm};
use serde::{Deserialize, Serialize};

use super::certificate::{Certificate, pem_text, read_pem};
use super::error::CertsError;
use super::generate::{
    KEY_ALGORITHM, NODE_USAGES, Validity, file_error, finish_interrupted_renewal, leaf_params, lock, operator_params,
    read_key, remove, rename, signer, write_file,
};
use super::paths::{authority_path, next_authority_name, next_path, node_paths, operator_paths, server_name};
use super::rotation::CertRotation;
use crate::node_name::NodeName;
use crate::tls_credentials;

/// Selects one of a host's certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CertOwner {
    /// The certificate of the node that receives the request.
    Node,
    /// The operator certificate of that node's host.
    Operators,
}

/// A request from the signing host to another host. Every request is safe to repeat.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "lowercase")]
pub enum CertRequest {
    /// Generate a new private key, and return its public key.
    Key {
        /// The certificate that the key is for.
        whose: CertOwner,
    },
    /// Install a certificate for the newly generated key.
    Take {
        /// The certificate to replace.
        whose: CertOwner,
        /// The new certificate, in PEM.
        certificate: String,
    },
    /// Trust exactly these CAs.
    Trust {
        /// The CAs' certificates, in PEM.
        authorities: String,
        /// A certificate for the new CA's public key, signed by a CA that the host already trusts, in PEM.
        voucher: Option<String>,
    },
}

/// The response to a [`CertRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CertResponse {
    /// The public key of the newly generated private key.
    Key(Vec<u8>),
    /// The request succeeded.
    Done,
}

/// A raw public key that another host has sent.
struct RemotePublicKey(Vec<u8>);

impl PublicKeyData for RemotePublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        KEY_ALGORITHM
    }
}

impl CertRotation {
    /// Signs a certificate for another host's public key, and returns it parsed and in PEM. During a CA rotation, the
    /// next CA signs. An operator certificate names all `nodes_on_host`.
    pub fn sign(
        &self,
        node: &NodeName,
        nodes_on_host: &[NodeName],
        whose: CertOwner,
        public_key: Vec<u8>,
        validity: Option<Validity>,
    ) -> Result<(Certificate, String), CertsError> {
        let issuer = if super::is_replacing_authority(&self.dir) {
            self.next_issuer()?
        } else {
            signer(&self.dir, &self.cluster_id)?
        };
        let params = match whose {
            CertOwner::Node => {
                leaf_params(server_name(&self.cluster_id, &node.region, node.id), NODE_USAGES, validity)?
            }
            CertOwner::Operators => operator_params(&self.cluster_id, nodes_on_host)?,
        };

        let generate_error = |error: rcgen::Error| CertsError::Generate(error.to_string());
        let cert = params.signed_by(&RemotePublicKey(public_key), &issuer).map_err(generate_error)?;
        let certificate = Certificate::from_der(cert.der()).map_err(CertsError::Generate)?;
        Ok((certificate, cert.pem()))
    }

    /// Returns the request that makes another host trust the same CAs as this host.
    pub fn trust_request(&self) -> Result<CertRequest, CertsError> {
        let path = authority_path(&self.dir);
        Ok(CertRequest::Trust {
            authorities: pem_text(&path).map_err(file_error(&path))?,
            voucher: if super::is_replacing_authority(&self.dir) { Some(self.vouch()?) } else { None },
        })
    }

    /// Returns a voucher in PEM: a certificate for the next CA's public key, signed by the current CA.
    fn vouch(&self) -> Result<String, CertsError> {
        let generate_error = |error: rcgen::Error| CertsError::Generate(error.to_string());
        let next = self.next_key()?;
        let name = next_authority_name(&self.cluster_id);
        let issuer = signer(&self.dir, &self.cluster_id)?;
        let voucher = leaf_params(name, &[ExtendedKeyUsagePurpose::ServerAuth], None)?.signed_by(&next, &issuer);
        Ok(voucher.map_err(generate_error)?.pem())
    }
}

/// Handles the certificate requests that one node receives from the signing host.
pub struct CertRequestHandler<'m> {
    /// The certificate directory of the node's host.
    pub dir: &'m Path,
    /// The cluster's ID.
    pub cluster_id: &'m str,
    /// The node's Region.
    pub region: &'m Region,
    /// The node's ID.
    pub node: NodeId,
}

impl CertRequestHandler<'_> {
    /// Executes a request while holding the lock on the certificate directory.
    pub fn handle(&self, request: &CertRequest, now: UnixMillis) -> Result<CertResponse, CertsError> {
        let _lock = lock(self.dir)?;
        match request {
            CertRequest::Key { whose } => {
                let (cert, key) = self.paths(*whose);
                finish_interrupted_renewal(&cert, &key)?;
                let generate_error = |error: rcgen::Error| CertsError::Generate(error.to_string());
                let key_pair = KeyPair::generate_for(KEY_ALGORITHM).map_err(generate_error)?;
                write_file(&next_path(&key), &key_pair.serialize_pem(), 0o600)?;
                Ok(CertResponse::Key(key_pair.der_bytes().to_vec()))
            }
            CertRequest::Take { whose, certificate } => {
                self.install(*whose, certificate, now)?;
                Ok(CertResponse::Done)
            }
            CertRequest::Trust { authorities, voucher } => {
                self.trust(authorities, voucher.as_deref(), now)?;
                Ok(CertResponse::Done)
            }
        }
    }

    fn paths(&self, whose: CertOwner) -> (PathBuf, PathBuf) {
        match whose {
            CertOwner::Node => node_paths(self.dir, self.region, self.node),
            CertOwner::Operators => operator_paths(self.dir),
        }
    }

    /// Installs a certificate and its staged key, if they match and a trusted CA has signed the certificate.
    fn install(&self, whose: CertOwner, certificate: &str, now: UnixMillis) -> Result<(), CertsError> {
        let (cert, key) = self.paths(whose);
        let (staged_cert, staged_key) = (next_path(&cert), next_path(&key));
        write_file(&staged_cert, certificate, 0o644)?;
        let received = Certificate::read_all(&staged_cert)?.remove(0);
        let key_matches =
            |key: &Path| read_key(key).is_ok_and(|key| key.subject_public_key_info() == received.public_key);

        // This is a repeated request, and the key is already in place.
        if !staged_key.exists() && key_matches(&key) {
            return rename(&staged_cert, &cert);
        }

        let authority = authority_path(self.dir);
        let is_valid = key_matches(&staged_key)
            && match whose {
                CertOwner::Node => {
                    let name = server_name(self.cluster_id, self.region, self.node);
                    tls_credentials::is_valid_node_cert(&staged_cert, &staged_key, &authority, &name, now)
                }
                CertOwner::Operators => {
                    tls_credentials::is_valid_operator_cert(&staged_cert, &staged_key, &authority, now)
                }
            };
        if !is_valid {
            remove(&staged_cert)?;
            return Err(CertsError::Untrusted { what: "a certificate", dir: self.dir.to_owned() });
        }

        rename(&staged_cert, &cert)?;
        rename(&staged_key, &key)
    }

    /// Replaces the trusted CAs, if each new CA is either already trusted or vouched for by a trusted CA.
    fn trust(&self, authorities: &str, voucher: Option<&str>, now: UnixMillis) -> Result<(), CertsError> {
        let path = authority_path(self.dir);
        let untrusted = || CertsError::Untrusted { what: "a CA certificate", dir: self.dir.to_owned() };
        let trusted = Certificate::read_all(&path)?;
        // The public key in the voucher, if a trusted CA has signed that voucher.
        let vouched_key = voucher.and_then(|voucher| {
            let name = next_authority_name(self.cluster_id);
            let voucher = pem::certificates(voucher.as_bytes()).ok()?.remove(0);
            let trusted_ders = read_pem(&path).ok()?;
            tls_credentials::check_server(&voucher, &[], &trusted_ders, &name, now).ok()?;
            Some(Certificate::from_der(&voucher).ok()?.public_key)
        });
        for offered in pem::certificates(authorities.as_bytes()).map_err(|_| untrusted())? {
            let offered = Certificate::from_der(&offered).map_err(|_| untrusted())?;
            let is_trusted = trusted.iter().any(|ca| ca.fingerprint == offered.fingerprint);
            let is_vouched_for = vouched_key.as_ref() == Some(&offered.public_key);
            if !is_trusted && !is_vouched_for {
                return Err(untrusted());
            }
        }
        write_file(&path, authorities, 0o644)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::{authorities, ensure, ensure_operator, files_for};
    use super::*;

    const NOW: UnixMillis = UnixMillis(1_700_000_000_000);

    /// Catches a host that keeps its old node or operator keys, and a host on which any operator can install an
    /// arbitrary CA.
    #[test]
    fn a_host_accepts_only_certificates_from_a_trusted_ca() {
        let parent = tempfile::tempdir().unwrap();
        let [signing_host, remote_host, untrusted_host] =
            ["signing", "remote", "untrusted"].map(|name| parent.path().join(name));
        let region: Region = "us-east-1".parse().unwrap();
        let names = [1, 2].map(|id| (region.clone(), id));
        // Two hosts have unrelated CAs. The remote host runs node 2, with files from the signing host.
        for dir in [&signing_host, &untrusted_host] {
            ensure(dir, "c", &names).unwrap();
            ensure_operator(dir, "c").unwrap();
        }
        fs::create_dir(&remote_host).unwrap();
        for file in files_for(&names[1..]).into_iter().chain(<[PathBuf; 2]>::from(operator_paths(Path::new("")))) {
            fs::copy(signing_host.join(&file), remote_host.join(&file)).unwrap();
        }
        let handler = CertRequestHandler { dir: &remote_host, cluster_id: "c", region: &region, node: 2 };
        let renew = |signer_dir: &Path, whose| {
            let CertResponse::Key(key) = handler.handle(&CertRequest::Key { whose }, NOW).unwrap() else {
                panic!("the response to a key request has no public key")
            };
            let rotation = CertRotation::begin(signer_dir, "c").unwrap();
            let (_, certificate) = rotation.sign(&"us-east-1/2".parse().unwrap(), &[], whose, key, None).unwrap();
            handler.handle(&CertRequest::Take { whose, certificate }, NOW)
        };
        // Only a renewal by the signing host replaces the certificate and its key.
        for whose in [CertOwner::Node, CertOwner::Operators] {
            let (cert, key) = handler.paths(whose);
            let read = || [&cert, &key].map(|path| fs::read(path).unwrap());
            let before = read();
            assert!(renew(&untrusted_host, whose).is_err(), "{whose:?}");
            assert!(read() == before, "{whose:?}");
            assert_eq!(renew(&signing_host, whose).unwrap(), CertResponse::Done);
            let after = read();
            assert!(after[0] != before[0] && after[1] != before[1], "{whose:?}");
        }
        // Each host offers a next CA. The remote host adds it as a second CA only with the signing host's voucher.
        for (dir, trusted_ca_count) in [(&untrusted_host, 1), (&signing_host, 2)] {
            let rotation = CertRotation::begin(dir, "c").unwrap();
            rotation.next_authority().unwrap();
            rotation.trust_next_too().unwrap();
            let request = rotation.trust_request().unwrap();
            let CertRequest::Trust { authorities: text, .. } = request.clone() else { panic!("{request:?}") };
            let unvouched = CertRequest::Trust { authorities: text, voucher: None };
            assert!(handler.handle(&unvouched, NOW).is_err());
            assert_eq!(handler.handle(&request, NOW).is_ok(), trusted_ca_count == 2);
            assert_eq!(authorities(&remote_host).unwrap().len(), trusted_ca_count);
        }
    }
}
