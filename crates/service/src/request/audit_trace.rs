//! Collects the details of a request for its audit record while it executes: the keys and material versions that it
//! used, the attested recipient, and its log entry.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keyrum_crypto::{Pcrs, VerifiedAttestation};
use keyrum_runtime::lock;
use keyrum_state::{Key, KeyRef, MaterialVersion, State};
use keyrum_types::{AccountId, LogIndex, MaterialId};

use crate::KeyStoreMetadata;
use crate::operations::encryption::reported_material_id;
use crate::request::resolve;

/// The collector of a request's audit details. The default value collects nothing. Clones share the same data.
#[derive(Debug, Clone, Default)]
pub struct AuditTrace(Option<Arc<Mutex<AuditTraceData>>>);

/// The audit details that a request has collected so far.
#[derive(Debug, Clone, Default)]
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
    /// The last view that the request read.
    view: Option<Arc<State>>,
    /// The key of the request's command, unless the state machine did not find it.
    command_key: Option<KeyRef>,
}

impl AuditTrace {
    /// Creates a trace that collects details.
    pub fn enabled() -> Self {
        Self(Some(Arc::default()))
    }

    /// Removes and returns the details collected so far.
    pub fn take(&self) -> AuditTraceData {
        self.lock().map_or_default(|mut data| std::mem::take(&mut *data))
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

    /// Records a view that the request reads.
    pub(crate) fn record_view(&self, view: &Arc<State>) {
        if let Some(mut data) = self.lock() {
            data.view = Some(view.clone());
        }
    }

    /// Records the key on which the request's command was decided.
    pub(crate) fn record_command_key(&self, key: Option<KeyRef>) {
        if let Some(mut data) = self.lock() {
            data.command_key = key;
        }
    }

    /// Records the log index of the request's command.
    pub(crate) fn record_log_index(&self, index: LogIndex) {
        if let Some(mut data) = self.lock() {
            data.log_index = Some(index);
        }
    }
}

impl AuditTraceData {
    /// Returns the key that one of the request's identifiers named when the request was decided. A request that has read
    /// no view, and has no command for a key, uses `own_state`.
    pub fn named_key(&self, own_state: &State, account: AccountId, identifier: &str) -> Option<KeyRef> {
        self.command_key.or_else(|| resolve::named_key(self.view.as_deref().unwrap_or(own_state), account, identifier))
    }
}
