//! Collects the details of a request for its audit record while it executes: the keys and material versions that it
//! used, the attested recipient, and its log entry.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keyrum_crypto::{Pcrs, VerifiedAttestation};
use keyrum_runtime::lock;
use keyrum_state::{Key, KeyRef, MaterialVersion};
use keyrum_types::{LogIndex, MaterialId};

use crate::log::LogClient;
use crate::operations::encryption::reported_material_id;
use crate::request::resolve;
use crate::{KeyStoreMetadata, RequestContext};

/// The collector of a request's audit details. The default value collects nothing. Clones share the same data.
#[derive(Debug, Clone, Default)]
pub struct AuditTrace(Option<Arc<Mutex<AuditTraceData>>>);

/// The audit details that a request has collected so far.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditTraceData {
    /// The keys whose material was used, in the operation's order. Only ReEncrypt uses two. Each has its material
    /// version if the key can have several.
    pub used: [Option<(KeyRef, Option<MaterialId>)>; 2],
    /// The key's custom key store, if it is in one.
    pub key_store: Option<KeyStoreMetadata>,
    /// The key that a ciphertext names, if the request names no key and the key belongs to the caller's account.
    pub ciphertext_key: Option<KeyRef>,
    /// The recipient's measurements, by the name of the audit record's field.
    pub recipient: BTreeMap<String, String>,
    /// The index of the request's log entry. The entry's events and caller details supply the rest of the audit record.
    pub log_index: Option<LogIndex>,
}

/// All traces are equal, so that collected details do not affect the comparison of request contexts.
impl PartialEq for AuditTrace {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for AuditTrace {}

impl AuditTrace {
    /// Creates a trace that collects details.
    pub fn enabled() -> Self {
        Self(Some(Arc::default()))
    }

    /// Removes and returns the details collected so far.
    pub fn take(&self) -> AuditTraceData {
        self.lock().map(|mut data| std::mem::take(&mut *data)).unwrap_or_default()
    }

    fn lock(&self) -> Option<MutexGuard<'_, AuditTraceData>> {
        let data = self.0.as_ref()?;
        // A poisoned lock is harmless, because each update is one assignment.
        Some(lock(data))
    }

    /// Records that a key's material is about to be used.
    pub(crate) fn record_key_use(&self, key: &Key, material: &MaterialVersion) {
        let Some(mut data) = self.lock() else {
            return;
        };
        let version = reported_material_id(key, material);
        let free = data.used.iter_mut().find(|used| used.is_none());
        if let Some(free) = free {
            *free = Some((key.reference(), version));
        }
    }

    /// Records that a key in a custom key store is about to be used.
    pub(crate) fn record_key_store(&self, key_store: impl FnOnce() -> Option<KeyStoreMetadata>) {
        if let Some(mut data) = self.lock() {
            data.key_store = key_store();
        }
    }

    /// Records the key that a ciphertext names.
    pub(crate) fn record_ciphertext_key(&self, key: Option<KeyRef>) {
        if let Some(mut data) = self.lock() {
            data.ciphertext_key = key;
        }
    }

    /// Records the measurements of a verified recipient.
    pub(crate) fn record_recipient(&self, recipient: &VerifiedAttestation) {
        let Some(mut data) = self.lock() else {
            return;
        };
        let (kind, pcrs) = match &recipient.pcrs {
            Pcrs::Enclave(pcrs) => ("Enclave", pcrs),
            Pcrs::NitroTpm(pcrs) => ("NitroTPM", pcrs),
        };
        let name = |index: &u8| match (kind, index) {
            ("Enclave", 0) => "attestationDocumentEnclaveImageDigest".to_owned(),
            _ => format!("attestationDocument{kind}PCR{index}"),
        };
        let pcrs = pcrs.iter();
        data.recipient = pcrs.map(|(index, pcr)| (name(index), STANDARD.encode(pcr))).collect();
        data.recipient.insert("attestationDocumentModuleId".to_owned(), recipient.module_id.clone());
    }

    /// Records the log index of the request's command.
    pub(crate) fn record_log_index(&self, index: LogIndex) {
        if let Some(mut data) = self.lock() {
            data.log_index = Some(index);
        }
    }
}

impl LogClient {
    /// Returns the key that an identifier names in this Region, for the audit record. This reads the node's possibly
    /// stale state, so it must not be used for authorization.
    ///
    /// For another account's key, the result reveals only what the identifier itself says.
    pub fn resolve_key_for_audit(&self, ctx: &RequestContext, key_id: &str) -> Option<KeyRef> {
        let account = ctx.caller.account;
        let state = self.group.state();
        let key = resolve::resolve_unauthorized(&state, account, key_id)?;
        let is_own = key.account == account;
        (!is_own || state.key(key).is_some()).then_some(key)
    }
}
