//! Generates the CA, node and operator certificates, and writes their files atomically and durably.
//!
//! The cluster's certificate authority (CA) is called `authority` in names. An *operator certificate* authenticates a
//! host's admin commands to nodes on other hosts. A file named `NAME.next.EXT` is the staged replacement of `NAME.EXT`.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use keyrum_runtime::files::{self, sync_parent_dir};
use keyrum_types::{NodeId, Region, UnixMillis};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PublicKeyData,
};

use super::certificate::{Certificate, read_private_key};
use super::error::CertsError;
use super::paths::{
    authority_key_path, authority_path, host_name, next_path, node_paths, operator_name, operator_paths, server_name,
};
use crate::node_name::NodeName;
use crate::tls_credentials::CredentialFiles;

/// The algorithm of every generated key. A host sends only the bytes of its public key for signing, so the hosts of all
/// versions must agree on it, whatever rcgen's default is.
pub(super) const KEY_ALGORITHM: &rcgen::SignatureAlgorithm = &rcgen::PKCS_ECDSA_P256_SHA256;

/// The start of a CA's common name, which the cluster ID follows.
const AUTHORITY_NAME_PREFIX: &str = "keyrum cluster ";

/// Returns whether the file with the trusted CAs is missing.
pub fn is_authority_missing(dir: &Path) -> bool {
    !authority_path(dir).exists()
}

/// Returns whether a node's certificate and key files exist.
pub fn has_node(dir: &Path, region: &Region, node: NodeId) -> bool {
    let (cert, key) = node_paths(dir, region, node);
    cert.exists() && key.exists()
}

/// Returns whether a node needs a new certificate, because it has none that matches its key and has not expired.
pub fn needs_renewal(dir: &Path, region: &Region, node: NodeId, now: UnixMillis) -> bool {
    let (cert, key) = node_paths(dir, region, node);
    let files = CredentialFiles { cert, key, authority: authority_path(dir), name: String::new() };
    files.read().is_err() || super::node_certificate(dir, region, node).is_ok_and(|cert| cert.has_expired(now))
}

/// Returns the names of the files that another host needs to run these nodes.
pub fn files_for(nodes: &[(Region, NodeId)]) -> Vec<PathBuf> {
    let no_dir = Path::new("");
    let pairs = nodes.iter().map(|(region, node)| node_paths(no_dir, region, *node));
    let files = pairs.flat_map(|(cert, key)| [cert, key]);
    files.chain([authority_path(no_dir)]).collect()
}

/// Returns whether the operator certificate and key files exist.
pub fn has_operator(dir: &Path) -> bool {
    let (cert, key) = operator_paths(dir);
    cert.exists() && key.exists()
}

/// Issues an operator certificate for another host, which is valid until all of `nodes` have been removed. Returns the
/// name and contents of the certificate file and of the key file.
pub fn issue_operator(dir: &Path, cluster_id: &str, nodes: &[NodeName]) -> Result<[(PathBuf, String); 2], CertsError> {
    let generate_error = |error: rcgen::Error| CertsError::Generate(error.to_string());
    let key = KeyPair::generate_for(KEY_ALGORITHM).map_err(generate_error)?;
    let cert = operator_params(cluster_id, nodes)?.signed_by(&key, &signer(dir, cluster_id)?);
    let (cert_path, key_path) = operator_paths(Path::new(""));
    Ok([(cert_path, cert.map_err(generate_error)?.pem()), (key_path, key.serialize_pem())])
}

/// Returns the parameters of an operator certificate that names `nodes`, the nodes of its host.
pub(super) fn operator_params(cluster_id: &str, nodes: &[NodeName]) -> Result<CertificateParams, CertsError> {
    let mut params = leaf_params(operator_name(cluster_id), OPERATOR_USAGES, None)?;
    for node in nodes {
        let name = host_name(cluster_id, node).try_into();
        let name = name.map_err(|error: rcgen::Error| CertsError::Generate(error.to_string()))?;
        params.subject_alt_names.push(rcgen::SanType::DnsName(name));
    }
    Ok(params)
}

/// Returns the names of the files that make a host the certificate authority.
pub fn authority_files() -> [PathBuf; 4] {
    let (cert, key) = (authority_path(Path::new("")), authority_key_path(Path::new("")));
    [next_path(&cert), next_path(&key), cert, key]
}

/// Returns whether the CA's private key in `dir` belongs to a CA that `dir` trusts.
pub fn is_trusted_signer(dir: &Path, cluster_id: &str) -> bool {
    signer(dir, cluster_id).is_ok()
}

/// Removes a node's certificate and key.
pub fn remove_node(dir: &Path, region: &Region, node: NodeId) -> Result<(), CertsError> {
    let (cert, key) = node_paths(dir, region, node);
    remove(&cert)?;
    remove(&key)
}

/// Returns whether the CA's private key file exists.
pub fn can_sign(dir: &Path) -> bool {
    authority_key_path(dir).exists()
}

/// Removes the CA's certificate and the nodes' certificates if Keyrum created them for another cluster, so that
/// [`ensure`] replaces them.
pub fn remove_if_of_other_cluster(dir: &Path, cluster_id: &str) -> Result<(), CertsError> {
    let subject_of = |path: &Path| Some(Certificate::read_all(path).ok()?.pop()?.subject);
    let subject = subject_of(&authority_path(dir)).unwrap_or_default();
    let Some(other) = subject.strip_prefix(AUTHORITY_NAME_PREFIX).filter(|id| *id != cluster_id) else {
        return Ok(());
    };
    let _lock = lock(dir)?;
    // The other cluster may have had other nodes, and the directory may also contain the user's files.
    for entry in fs::read_dir(dir).map_err(file_error(dir))? {
        let path = entry.map_err(file_error(dir))?.path();
        let is_leaf = |name: String| name.ends_with(&format!(".{other}.keyrum.internal"));
        if path.extension().is_some_and(|extension| extension == "pem") && subject_of(&path).is_some_and(is_leaf) {
            remove(&path)?;
        }
    }
    // This comes last, so that an interrupted removal is repeated.
    remove(&authority_path(dir))
}

/// Creates the operator certificate, unless it exists.
pub fn ensure_operator(dir: &Path, cluster_id: &str) -> Result<(), CertsError> {
    if has_operator(dir) {
        return Ok(());
    }
    let _lock = lock(dir)?;
    let issuer = signer(dir, cluster_id)?;
    generate_operator(dir, cluster_id, &issuer).map(drop)
}

/// Creates the cluster's CA and a certificate for each node, where they are missing. A new CA replaces the certificates
/// of all these nodes.
///
/// `cluster_id` may hold letters, digits and hyphens. Private keys get mode 0600.
pub fn ensure(dir: &Path, cluster_id: &str, nodes: &[(Region, NodeId)]) -> Result<(), CertsError> {
    // The directory is private, because write access would let a user issue any certificate.
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(file_error(dir))?;

    let has_files = |(region, node): &(Region, NodeId)| has_node(dir, region, *node);
    let has_authority = || authority_path(dir).exists() && authority_key_path(dir).exists();
    if has_authority() && nodes.iter().all(has_files) {
        return Ok(());
    }

    let _lock = lock(dir)?;
    if !has_authority() {
        // Remove an unfinished rotation, because the CA that it was replacing is gone.
        remove(&next_path(&authority_path(dir)))?;
        remove(&next_path(&authority_key_path(dir)))?;
        // Certificates from a previous CA are invalid under a new one. After a crash, nothing would reveal them.
        let of_nodes = nodes.iter().map(|(region, node)| node_paths(dir, region, *node).0);
        let previous = of_nodes.chain([operator_paths(dir).0, authority_path(dir)]);
        previous.filter(|path| path.exists()).try_for_each(|path| remove(&path))?;
        generate_authority(cluster_id, &authority_path(dir), &authority_key_path(dir))?;
    }

    let issuer = signer(dir, cluster_id)?;
    for name in nodes.iter().filter(|name| !has_files(name)) {
        generate_node(dir, cluster_id, name, &issuer, None)?;
    }
    Ok(())
}

/// Renames the new key into place if an interrupted renewal left only that step undone. Otherwise the next renewal
/// would overwrite the only key that matches the certificate.
pub(super) fn finish_interrupted_renewal(cert_path: &Path, key_path: &Path) -> Result<(), CertsError> {
    let next = next_path(key_path);
    let (Ok(certificate), Ok(key)) = (Certificate::read_all(cert_path), read_key(&next)) else {
        return Ok(());
    };
    match certificate.first() {
        Some(certificate) if certificate.public_key == key.subject_public_key_info() => rename(&next, key_path),
        Some(_) | None => Ok(()),
    }
}

/// A node uses its certificate both as a TLS server and as a TLS client.
pub(super) const NODE_USAGES: &[ExtendedKeyUsagePurpose] =
    &[ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];

/// An operator is only ever a TLS client.
pub(super) const OPERATOR_USAGES: &[ExtendedKeyUsagePurpose] = &[ExtendedKeyUsagePurpose::ClientAuth];

/// A certificate's validity period, in seconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// The start of the period.
    pub from: u64,
    /// The end of the period.
    pub until: u64,
}

/// Generates a node's key and certificate, and replaces its existing files.
pub(super) fn generate_node(
    dir: &Path,
    cluster_id: &str,
    (region, node): &(Region, NodeId),
    issuer: &Issuer<'static, KeyPair>,
    validity: Option<Validity>,
) -> Result<Certificate, CertsError> {
    let paths = node_paths(dir, region, *node);
    let name = server_name(cluster_id, region, *node);
    generate_leaf(paths, name, NODE_USAGES, issuer, validity)
}

/// Generates the operator key and certificate, and replaces the existing files.
pub(super) fn generate_operator(
    dir: &Path,
    cluster_id: &str,
    issuer: &Issuer<'static, KeyPair>,
) -> Result<Certificate, CertsError> {
    let name = operator_name(cluster_id);
    generate_leaf(operator_paths(dir), name, OPERATOR_USAGES, issuer, None)
}

/// Generates a key and a certificate that `issuer` signs, and replaces the files at both paths.
fn generate_leaf(
    (cert_path, key_path): (PathBuf, PathBuf),
    name: String,
    usages: &[ExtendedKeyUsagePurpose],
    issuer: &Issuer<'static, KeyPair>,
    validity: Option<Validity>,
) -> Result<Certificate, CertsError> {
    finish_interrupted_renewal(&cert_path, &key_path)?;
    let generate_error = |error: rcgen::Error| CertsError::Generate(error.to_string());
    let key = KeyPair::generate_for(KEY_ALGORITHM).map_err(generate_error)?;
    let cert = leaf_params(name, usages, validity)?.signed_by(&key, issuer);
    let cert = cert.map_err(generate_error)?;
    let certificate = Certificate::from_der(cert.der()).map_err(CertsError::Generate)?;
    // Two files cannot be replaced atomically. A reader that finds the new certificate with the old key falls back to
    // the `.next.key` file.
    let next = next_path(&key_path);
    write_file(&next, &key.serialize_pem(), 0o600)?;
    write_file(&cert_path, &cert.pem(), 0o644)?;
    rename(&next, &key_path)?;
    Ok(certificate)
}

/// Returns the parameters of a leaf certificate, which cannot sign other certificates.
pub(super) fn leaf_params(
    name: String,
    usages: &[ExtendedKeyUsagePurpose],
    validity: Option<Validity>,
) -> Result<CertificateParams, CertsError> {
    let generate_error = |error: rcgen::Error| CertsError::Generate(error.to_string());
    let mut params = CertificateParams::new(vec![name.clone()]).map_err(generate_error)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = usages.to_vec();
    if let Some(Validity { from, until }) = validity {
        let epoch = rcgen::date_time_ymd(1970, 1, 1);
        params.not_before = epoch + Duration::from_secs(from);
        params.not_after = epoch + Duration::from_secs(until);
    }
    Ok(params)
}

/// Generates a self-signed CA, and writes its key and certificate.
pub(super) fn generate_authority(cluster_id: &str, cert_path: &Path, key_path: &Path) -> Result<(), CertsError> {
    let generate_error = |error: rcgen::Error| CertsError::Generate(error.to_string());
    let key = KeyPair::generate_for(KEY_ALGORITHM).map_err(generate_error)?;
    let cert = authority_params(cluster_id).self_signed(&key).map_err(generate_error)?;
    write_file(key_path, &key.serialize_pem(), 0o600)?;
    write_file(cert_path, &cert.pem(), 0o644)
}

/// Returns the issuer for new certificates. That is the current CA while it is trusted, and the next CA at the point of
/// a rotation when only that one is trusted.
pub(super) fn signer(dir: &Path, cluster_id: &str) -> Result<Issuer<'static, KeyPair>, CertsError> {
    let cert_path = authority_path(dir);
    let key_path = authority_key_path(dir);
    let unusable =
        |path: &Path, reason: String| CertsError::Authority { path: path.to_owned(), dir: dir.to_owned(), reason };

    let trusted = Certificate::read_all(&cert_path).map_err(|error| match error {
        CertsError::Corrupt { path, reason } => unusable(&path, reason),
        other => other,
    })?;
    let is_trusted = |key: &KeyPair| {
        let public_key = key.subject_public_key_info();
        trusted.iter().any(|trusted| trusted.public_key == public_key)
    };

    let key = read_key(&key_path).map_err(|reason| unusable(&key_path, reason))?;
    if is_trusted(&key) {
        return Ok(Issuer::new(authority_params(cluster_id), key));
    }
    match read_key(&next_path(&key_path)) {
        Ok(next) if is_trusted(&next) => Ok(Issuer::new(authority_params(cluster_id), next)),
        _ => {
            let reason = format!("the file does not contain the private key of {}", cert_path.display());
            Err(unusable(&key_path, reason))
        }
    }
}

pub(super) fn read_key(path: &Path) -> Result<KeyPair, String> {
    KeyPair::try_from(&read_private_key(path)?).map_err(|error| error.to_string())
}

/// Returns the parameters of the CA's certificate. Together with the CA's key, they are enough to sign.
pub(super) fn authority_params(cluster_id: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    // A path length of 0 lets the CA sign only leaf certificates.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.distinguished_name.push(DnType::CommonName, format!("{AUTHORITY_NAME_PREFIX}{cluster_id}"));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
    params
}

/// Locks the certificate directory against other processes. The lock is released when the file is dropped or the
/// process dies.
pub(super) fn lock(dir: &Path) -> Result<File, CertsError> {
    let path = dir.join("lock");
    let open = fs::OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(&path);
    let file = open.map_err(file_error(&path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(CertsError::Busy { dir: dir.to_owned() }),
        Err(TryLockError::Error(source)) => Err(file_error(&path)(source)),
    }
}

/// Writes through a temporary file, so that a crash leaves the whole file or none.
pub(super) fn write_file(path: &Path, text: &str, mode: u32) -> Result<(), CertsError> {
    files::replace_via(&path.with_extension("tmp"), path, text.as_bytes(), mode).map_err(file_error(path))
}

/// Renames a file durably.
pub(super) fn rename(from: &Path, to: &Path) -> Result<(), CertsError> {
    let renamed = fs::rename(from, to).and_then(|()| sync_parent_dir(to));
    renamed.map_err(file_error(to))
}

/// Removes a file durably. Succeeds if the file does not exist.
pub(super) fn remove(path: &Path) -> Result<(), CertsError> {
    let removed = match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    };
    let removed = removed.and_then(|()| sync_parent_dir(path));
    removed.map_err(file_error(path))
}

/// Returns a function that attaches `path` to an I/O error.
pub(super) fn file_error(path: &Path) -> impl FnOnce(io::Error) -> CertsError {
    let path = path.to_owned();
    move |source| CertsError::File { path, source }
}
