//! Supports the `Recipient` parameter, with which a Nitro enclave or NitroTPM instance receives secrets that only it
//! can decrypt.
//!
//! The receiving node verifies the attestation document before it processes the rest of the request. The verification
//! uses the host's system clock and needs no state, so an untrusted document causes no further work.

use keyrum_crypto::{AttestationRoots, VerifiedAttestation};
use keyrum_runtime::World;
use std::sync::Arc;
use zeroize::Zeroizing;

use crate::operations::encryption::map_use_error;
use crate::{RequestContext, ServiceError, Settings};

/// The recipient for which the secret in a response is encrypted.
///
/// Deviation: AWS does not publish what happens if one of the two fields is missing. Keyrum requires both.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecipientInput {
    /// Whether the request specifies RSAES_OAEP_SHA_256, the only supported algorithm.
    pub has_algorithm: bool,
    /// The attestation document, which is a COSE_Sign1 message.
    pub document: Option<Vec<u8>>,
}

/// A secret in a response.
pub enum SecretOutput {
    /// The secret in plaintext.
    Plain(Zeroizing<Vec<u8>>),
    /// The secret in a CMS EnvelopedData structure that only the recipient can decrypt.
    ForRecipient(Vec<u8>),
}

impl SecretOutput {
    /// Returns the length of the plaintext or the envelope, in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Plain(secret) => secret.len(),
            Self::ForRecipient(enveloped) => enveloped.len(),
        }
    }
}

/// Verifies attestation documents, and encrypts secrets for their enclaves.
pub(crate) struct Recipients {
    pub(crate) world: World,
    attestation_roots: Arc<AttestationRoots>,
}

impl Recipients {
    pub(crate) fn new(world: &World, settings: &Settings) -> Arc<Self> {
        Arc::new(Self { world: world.clone(), attestation_roots: settings.attestation_roots.clone() })
    }

    /// Verifies the request's recipient, if it has one.
    pub(crate) fn verify_recipient(
        &self,
        ctx: &RequestContext,
        recipient: Option<&RecipientInput>,
    ) -> Result<Option<VerifiedAttestation>, ServiceError> {
        let Some(recipient) = recipient else {
            return Ok(None);
        };
        let document = match (&recipient.document, recipient.has_algorithm) {
            (Some(document), true) => document,
            (document, _) => {
                let document_given = document.is_some();
                return Err(ServiceError::RecipientIncomplete { document_given });
            }
        };
        let now = self.world.clock.now();
        let roots = &self.attestation_roots;
        let recipient = roots.verify(document, now)?;
        ctx.trace.record_recipient(&recipient);
        Ok(Some(recipient))
    }

    /// Returns a secret for the response: encrypted for the recipient if there is one, and otherwise in plaintext.
    pub(crate) fn secret_output(
        &self,
        secret: Zeroizing<Vec<u8>>,
        recipient: Option<&VerifiedAttestation>,
    ) -> Result<SecretOutput, ServiceError> {
        let Some(recipient) = recipient else {
            return Ok(SecretOutput::Plain(secret));
        };
        let enveloped = recipient.encrypt_for_recipient(&secret, &*self.world.entropy);
        enveloped.map(SecretOutput::ForRecipient).map_err(map_use_error)
    }
}
