//! Numbered faults of the mocks, which `keyrum fault store-*` and `keyrum lab` inject. Unlike the faults in
//! `faults.json`, each one counts the requests that it affects, and can expire or be cleared individually.
//!
//! Each fault is a separate file, so processes that share a data directory need no lock. The number of affected
//! requests is the length of a second file, which stays until another fault gets the number.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use keyrum_sigv4::url_decode;
use keyrum_types::UnixMillis;
use serde::{Deserialize, Serialize};

use super::faults::{FaultyResponse, MockFaults};
use super::{MockKeyStore, keys};
use crate::error::ProxyError;

const FAULTS_DIRECTORY: &str = "troubles";

/// A fault that can be injected into a mock proxy or a mock HSM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "fault", rename_all = "kebab-case")]
pub enum KeyStoreFault {
    /// Every response is delayed.
    StoreSlow {
        /// The delay, in milliseconds.
        by_ms: u64,
    },
    /// Every request is rejected.
    StoreRefuses {
        /// The error to return. `None` selects a typical error for the kind of store.
        error: Option<InjectedError>,
    },
    /// Responses are not valid JSON.
    StoreGarbage,
    /// Ciphertexts are corrupted in transit, so that they do not match their integrity value.
    StoreWrongIntegrity,
    /// Existing keys are reported as not found.
    StoreForgets {
        /// The affected key, or `None` for all keys.
        key: Option<String>,
    },
    /// Keys get new material, and cannot decrypt the ciphertexts of their previous material until the fault is cleared.
    StoreRotates {
        /// The affected key, or `None` for all keys.
        key: Option<String>,
    },
    /// An HSM's crypto user cannot log in. Existing logins stay valid.
    StoreLocksOut,
    /// Every request is executed, but the connection is closed before the response.
    StoreDies,
}

/// The error that an injected fault returns. It is serialized as its `errorName`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct InjectedError(pub ProxyError);

impl TryFrom<String> for InjectedError {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match FaultyResponse::try_from(text) {
            Ok(FaultyResponse::Error(error)) => Ok(Self(error)),
            Ok(_) => Err("the value is not an error name defined by the XKS proxy API".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }
}

impl From<InjectedError> for String {
    fn from(InjectedError(error): InjectedError) -> Self {
        error.name().to_owned()
    }
}

/// An injected fault that is active.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActiveKeyStoreFault {
    /// The number that identifies the fault.
    pub number: u64,
    /// The kind of fault and its parameters.
    pub fault: KeyStoreFault,
    /// The time at which the fault was injected.
    pub since: UnixMillis,
    /// The time at which the fault expires, if it does.
    pub until: Option<UnixMillis>,
    /// The number of requests that the fault has affected.
    pub affected_requests: u64,
}

/// The contents of a fault's file.
#[derive(Serialize, Deserialize)]
struct FaultFile {
    #[serde(flatten)]
    fault: KeyStoreFault,
    since_ms: u64,
    until_ms: Option<u64>,
    /// For each rotated key, the oldest version that can still decrypt.
    #[serde(default)]
    #[serde(rename = "opens_from")]
    oldest_usable_version: BTreeMap<String, usize>,
}

fn fault_file(number: u64) -> String {
    format!("{FAULTS_DIRECTORY}/{number}")
}

fn counter_file(number: u64) -> String {
    format!("{FAULTS_DIRECTORY}-met/{number}")
}

impl KeyStoreFault {
    /// Returns whether this fault can be injected into an HSM or, if `is_hsm` is false, into a proxy.
    pub fn applies_to(&self, is_hsm: bool) -> bool {
        match self {
            Self::StoreLocksOut => is_hsm,
            // Keyrum manages an HSM's keys itself, so no third party rotates them.
            Self::StoreRotates { .. } => !is_hsm,
            _ => true,
        }
    }

    /// Returns whether this fault affects a request with this path.
    fn affects_path(&self, path: &str) -> bool {
        match self {
            Self::StoreForgets { key } => key_in_path(path).is_some_and(|name| {
                !path.ends_with("/create") && key.as_ref().is_none_or(|key| key.as_bytes() == name)
            }),
            Self::StoreLocksOut => path.starts_with("/user/"),
            Self::StoreWrongIntegrity => path.ends_with("/encrypt"),
            // This depends on the ciphertext's key version, which `is_version_lost` checks.
            Self::StoreRotates { .. } => false,
            _ => true,
        }
    }

    /// Adds this fault's delay or faulty response to the faults that apply to the current request.
    fn add_to(&self, faults: &mut MockFaults, is_hsm: bool) {
        let error = |error| Some(FaultyResponse::Error(error));
        match self {
            Self::StoreSlow { by_ms } => faults.delay_ms += by_ms,
            Self::StoreRefuses { error: requested } => {
                let default_error = if is_hsm { ProxyError::NoHsm } else { ProxyError::AccessDenied };
                faults.faulty_response = error(requested.map_or(default_error, |InjectedError(error)| error));
            }
            Self::StoreGarbage => faults.faulty_response = Some(FaultyResponse::Garbage),
            Self::StoreWrongIntegrity => faults.faulty_response = Some(FaultyResponse::WrongIntegrityValue),
            Self::StoreForgets { .. } => faults.faulty_response = error(ProxyError::KeyNotFound),
            Self::StoreLocksOut => faults.faulty_response = error(ProxyError::UserLockedOut),
            Self::StoreRotates { .. } | Self::StoreDies => {}
        }
    }
}

/// Returns the name of the key in a request's path.
fn key_in_path(path: &str) -> Option<Vec<u8>> {
    let name = path.strip_prefix("/keys/")?.split('/').next()?;
    Some(url_decode(name))
}

impl MockKeyStore {
    /// Injects a fault, which expires after `duration` if that is set. `number` must be unique among the active faults.
    pub fn inject_fault(&self, number: u64, fault: &KeyStoreFault, duration: Option<Duration>) -> io::Result<()> {
        let since_ms = self.0.world.clock.now().0;
        let mut oldest_usable_version = BTreeMap::new();
        if let KeyStoreFault::StoreRotates { key } = fault {
            let names = match key {
                Some(key) => vec![key.clone()],
                None => self.keys()?,
            };
            for name in names {
                // The previous versions must decrypt again once the fault is cleared.
                let keep_previous = true;
                self.rotate_key(&name, keep_previous)?;
                let versions = keys::version_count(&self.0.storage, &name)
                    .map_err(|rejection| io::Error::other(rejection.message))?;
                oldest_usable_version.insert(name, versions);
            }
        }

        let duration_ms = duration.map(|duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX));
        let entry = FaultFile {
            fault: fault.clone(),
            since_ms,
            until_ms: duration_ms.map(|duration_ms| since_ms.saturating_add(duration_ms)),
            oldest_usable_version,
        };
        let json = serde_json::to_vec_pretty(&entry)?;
        self.reset_count(number)?;
        self.0.storage.write(&fault_file(number), &json)
    }

    /// Returns the active faults, ordered by number. Excludes those set with [`set_faults`](Self::set_faults).
    pub fn active_faults(&self) -> io::Result<Vec<ActiveKeyStoreFault>> {
        let active = self.read_fault_files()?.into_iter().map(|(number, entry)| {
            Ok(ActiveKeyStoreFault {
                number,
                affected_requests: self.affected_requests(number)?,
                fault: entry.fault,
                since: UnixMillis(entry.since_ms),
                until: entry.until_ms.map(UnixMillis),
            })
        });
        active.collect()
    }

    /// Returns how many requests the last fault with this number has affected, even if it has ended.
    pub fn affected_requests(&self, number: u64) -> io::Result<u64> {
        self.0.storage.counter(&counter_file(number))
    }

    /// Forgets how many requests an earlier fault with this number has affected.
    pub fn reset_count(&self, number: u64) -> io::Result<()> {
        self.0.storage.remove(&counter_file(number)).map(drop)
    }

    /// Clears one fault, or all faults if `number` is `None`. Returns the cleared faults.
    pub fn clear_faults(&self, number: Option<u64>) -> io::Result<Vec<ActiveKeyStoreFault>> {
        let mut cleared = self.active_faults()?;
        cleared.retain(|fault| number.is_none_or(|number| fault.number == number));
        for fault in &cleared {
            self.0.storage.remove(&fault_file(fault.number))?;
        }
        Ok(cleared)
    }

    /// Reads the files of the active faults, and deletes those of expired faults.
    fn read_fault_files(&self) -> io::Result<Vec<(u64, FaultFile)>> {
        let storage = &self.0.storage;
        let mut entries = Vec::new();
        for name in storage.names(FAULTS_DIRECTORY)? {
            let Ok(number) = name.parse() else { continue };
            // Another process may have just cleared the fault.
            let Some(json) = storage.read(&fault_file(number))? else {
                continue;
            };
            let entry: FaultFile = serde_json::from_slice(&json)
                .map_err(|error| io::Error::other(format!("{}: {error}", fault_file(number))))?;
            match entry.until_ms {
                Some(until_ms) if until_ms <= self.0.world.clock.now().0 => {
                    storage.remove(&fault_file(number))?;
                }
                _ => entries.push((number, entry)),
            }
        }
        entries.sort_by_key(|(number, _)| *number);
        Ok(entries)
    }

    /// Adds the numbered faults that affect a request to `faults`, and counts the request for each. Returns whether the
    /// connection must be closed after the request is executed.
    pub(super) fn apply_numbered_faults(&self, path: &str, is_hsm: bool, faults: &mut MockFaults) -> io::Result<bool> {
        let mut drops_response = false;
        for (number, entry) in self.read_fault_files()? {
            if entry.fault.affects_path(path) {
                self.0.storage.increment_counter(&counter_file(number))?;
                entry.fault.add_to(faults, is_hsm);
                drops_response |= entry.fault == KeyStoreFault::StoreDies;
            }
        }
        Ok(drops_response)
    }

    /// Returns whether an injected rotation has made this version of a key unusable.
    pub(super) fn is_version_lost(&self, key: &str, version: Option<usize>) -> io::Result<bool> {
        let mut lost = false;
        for (number, entry) in self.read_fault_files()? {
            let oldest_usable_version = entry.oldest_usable_version.get(key);
            if oldest_usable_version.is_some_and(|oldest| version.is_some_and(|version| version < *oldest)) {
                self.0.storage.increment_counter(&counter_file(number))?;
                lost = true;
            }
        }
        Ok(lost)
    }
}
