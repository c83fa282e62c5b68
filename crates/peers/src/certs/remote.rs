//! Certificates for nodes on other machines than the one that signs.
//!
//! A machine makes its private keys itself. Their public halves go to the machine that signs, and certificates come
//! back. Whoever may ask for that is an operator, and operators are on every machine: so a machine takes only what an
//! authority that it trusts has signed, and trusts a new authority only if one of these vouches for it.

use std::path::{Path, PathBuf};

use keyrum_types::{NodeId, Region, UnixMillis};
use rcgen::{ExtendedKeyUsagePurpose, KeyPair, PublicKeyData, SignatureAlgorithm};
use serde::{Deserialize, Serialize};

use super::changes::Changes;
use super::error::CertsError;
use super::facts::{Certificate, ders, pem_text, read_pem};
use super::make::{
    NODE_USAGES, Validity, finish_former, in_file, leaf, lock, operator_leaf, read_key, remove,
    rename, signer, write_file,
};
use super::paths::{
    authority_path, next_authority_name, next_path, node_paths, operator_paths, server_name,
};
use crate::name::NodeName;
use crate::tls_credentials;

/// Whose certificate is meant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Whose {
    /// The node's that is asked.
    Node,
    /// That of operators on its machine.
    Operators,
}

/// What the machine that signs has another one do. Each can be repeated.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "lowercase")]
pub enum Errand {
    /// Make a new private key, and tell its public half.
    Key {
        /// For whom.
        whose: Whose,
    },
    /// Use a certificate with that key from now on.
    Take {
        /// For whom.
        whose: Whose,
        /// In PEM.
        certificate: String,
    },
    /// Trust these authorities and no other.
    Trust {
        /// In PEM.
        authorities: String,
        /// By which a trusted one vouches for another, in PEM.
        voucher: Option<String>,
    },
}

/// What comes of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// There is a new private key, and this is its public half.
    Key(Vec<u8>),
    /// It is done.
    Done,
}

/// A public key as it comes from another machine.
struct RemotePublicKey(Vec<u8>);

impl PublicKeyData for RemotePublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        // What every key is that this program makes.
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

impl Changes {
    /// Signs for a key that another machine has made: by the next authority if it is being replaced. An operator
    /// certificate names all of that machine's nodes, which are `hosted`.
    pub fn sign(
        &self,
        node: &NodeName,
        hosted: &[NodeName],
        whose: Whose,
        public_key: Vec<u8>,
        validity: Option<Validity>,
    ) -> Result<(Certificate, String), CertsError> {
        let issuer = match super::is_replacing_authority(&self.folder) {
            true => self.next_issuer()?,
            false => signer(&self.folder, &self.cluster_id)?,
        };
        let params = match whose {
            Whose::Node => leaf(
                server_name(&self.cluster_id, &node.region, node.id),
                NODE_USAGES,
                validity,
            )?,
            Whose::Operators => operator_leaf(&self.cluster_id, hosted)?,
        };
        let make = |error: rcgen::Error| CertsError::Make(error.to_string());
        let cert = params.signed_by(&RemotePublicKey(public_key), &issuer);
        let cert = cert.map_err(make)?;
        let made = Certificate::of(cert.der()).map_err(CertsError::Make)?;
        Ok((made, cert.pem()))
    }

    /// Has another machine trust whom this one does.
    pub fn trust(&self) -> Result<Errand, CertsError> {
        let path = authority_path(&self.folder);
        Ok(Errand::Trust {
            authorities: pem_text(&path).map_err(in_file(&path))?,
            voucher: match super::is_replacing_authority(&self.folder) {
                true => Some(self.vouch()?),
                false => None,
            },
        })
    }

    /// The present authority says which is the next one.
    fn vouch(&self) -> Result<String, CertsError> {
        let make = |error: rcgen::Error| CertsError::Make(error.to_string());
        let next = self.next_key()?;
        let name = next_authority_name(&self.cluster_id);
        let issuer = signer(&self.folder, &self.cluster_id)?;
        let voucher =
            leaf(name, &[ExtendedKeyUsagePurpose::ServerAuth], None)?.signed_by(&next, &issuer);
        Ok(voucher.map_err(make)?.pem())
    }
}

/// A machine whose node is asked.
pub struct Machine<'m> {
    /// Its folder of certificates.
    pub folder: &'m Path,
    /// Its cluster.
    pub cluster_id: &'m str,
    /// The node's Region.
    pub region: &'m Region,
    /// The node.
    pub node: NodeId,
}

impl Machine<'_> {
    /// Does what the machine that signs asks.
    pub fn run(&self, errand: &Errand, now: UnixMillis) -> Result<Outcome, CertsError> {
        let _lock = lock(self.folder)?;
        match errand {
            Errand::Key { whose } => {
                let (cert, key) = self.paths(*whose);
                finish_former(&cert, &key)?;
                let make = |error: rcgen::Error| CertsError::Make(error.to_string());
                let made = KeyPair::generate().map_err(make)?;
                write_file(&next_path(&key), &made.serialize_pem(), 0o600)?;
                Ok(Outcome::Key(made.der_bytes().to_vec()))
            }
            Errand::Take { whose, certificate } => {
                self.take(*whose, certificate, now)?;
                Ok(Outcome::Done)
            }
            Errand::Trust {
                authorities,
                voucher,
            } => {
                self.trust(authorities, voucher.as_deref(), now)?;
                Ok(Outcome::Done)
            }
        }
    }

    fn paths(&self, whose: Whose) -> (PathBuf, PathBuf) {
        match whose {
            Whose::Node => node_paths(self.folder, self.region, self.node),
            Whose::Operators => operator_paths(self.folder),
        }
    }

    fn take(&self, whose: Whose, certificate: &str, now: UnixMillis) -> Result<(), CertsError> {
        let (cert, key) = self.paths(whose);
        let (new, next) = (next_path(&cert), next_path(&key));
        write_file(&new, certificate, 0o644)?;
        let shown = Certificate::read_all(&new)?.remove(0);
        let fits = |key: &Path| {
            let key = read_key(key);
            key.is_ok_and(|key| key.subject_public_key_info() == shown.public_key)
        };
        // Told twice: it is in its place.
        if !next.exists() && fits(&key) {
            return rename(&new, &cert);
        }
        let authority = authority_path(self.folder);
        let good = fits(&next)
            && match whose {
                Whose::Node => {
                    let name = server_name(self.cluster_id, self.region, self.node);
                    tls_credentials::are_good(&new, &next, &authority, &name, now)
                }
                Whose::Operators => tls_credentials::are_operators(&new, &next, &authority, now),
            };
        if !good {
            remove(&new)?;
            return Err(CertsError::Strange {
                what: "a certificate",
                folder: self.folder.to_owned(),
            });
        }
        rename(&new, &cert)?;
        rename(&next, &key)
    }

    fn trust(
        &self,
        authorities: &str,
        voucher: Option<&str>,
        now: UnixMillis,
    ) -> Result<(), CertsError> {
        let path = authority_path(self.folder);
        let strange = || CertsError::Strange {
            what: "a CA certificate",
            folder: self.folder.to_owned(),
        };
        let trusted = Certificate::read_all(&path)?;
        let vouched = voucher.and_then(|voucher| {
            let name = next_authority_name(self.cluster_id);
            let voucher = ders(voucher).ok()?.remove(0);
            let by = read_pem(&path).ok()?;
            tls_credentials::check_server(&voucher, &[], &by, &name, now).ok()?;
            Some(Certificate::of(&voucher).ok()?.public_key)
        });
        for told in ders(authorities).map_err(|_| strange())? {
            let told = Certificate::of(&told).map_err(|_| strange())?;
            let mut known = trusted.iter().map(|known| &known.fingerprint);
            if !known.any(|known| *known == told.fingerprint)
                && vouched.as_ref() != Some(&told.public_key)
            {
                return Err(strange());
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

    /// Catches a machine whose nodes or operators keep their old keys, and one that whoever is an operator can have trust
    /// an authority of his own.
    #[test]
    fn a_machine_believes_its_authority_alone() {
        let parent = tempfile::tempdir().unwrap();
        let [home, away, stranger] =
            ["home", "away", "stranger"].map(|name| parent.path().join(name));
        let region: Region = "us-east-1".parse().unwrap();
        let names = [1, 2].map(|id| (region.clone(), id));
        for folder in [&home, &stranger] {
            ensure(folder, "c", &names).unwrap();
            ensure_operator(folder, "c").unwrap();
        }
        fs::create_dir(&away).unwrap();
        for file in files_for(&names[1..])
            .into_iter()
            .chain(<[PathBuf; 2]>::from(operator_paths(Path::new(""))))
        {
            fs::copy(home.join(&file), away.join(&file)).unwrap();
        }
        let machine = Machine {
            folder: &away,
            cluster_id: "c",
            region: &region,
            node: 2,
        };
        let renew = |by: &Path, whose| {
            let Outcome::Key(key) = machine.run(&Errand::Key { whose }, NOW).unwrap() else {
                panic!("no key")
            };
            let changes = Changes::begin(by, "c").unwrap();
            let (_, certificate) = changes
                .sign(&"us-east-1/2".parse().unwrap(), &[], whose, key, None)
                .unwrap();
            machine.run(&Errand::Take { whose, certificate }, NOW)
        };
        for whose in [Whose::Node, Whose::Operators] {
            let (cert, key) = machine.paths(whose);
            let read = || [&cert, &key].map(|path| fs::read(path).unwrap());
            let before = read();
            assert!(renew(&stranger, whose).is_err(), "{whose:?}");
            assert!(read() == before, "{whose:?}");
            assert_eq!(renew(&home, whose).unwrap(), Outcome::Done);
            let now = read();
            assert!(now[0] != before[0] && now[1] != before[1], "{whose:?}");
        }
        for (folder, trusted) in [(&stranger, 1), (&home, 2)] {
            let changes = Changes::begin(folder, "c").unwrap();
            changes.next_authority().unwrap();
            changes.trust_next_too().unwrap();
            let told = changes.trust().unwrap();
            let Errand::Trust {
                authorities: text, ..
            } = told.clone()
            else {
                panic!("{told:?}")
            };
            let unvouched = Errand::Trust {
                authorities: text,
                voucher: None,
            };
            assert!(machine.run(&unvouched, NOW).is_err());
            assert_eq!(machine.run(&told, NOW).is_ok(), trusted == 2);
            assert_eq!(authorities(&away).unwrap().len(), trusted);
        }
    }
}
