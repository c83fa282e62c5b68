//! Faults that are put in force one by one, under numbers, and lifted again or end by themselves.
//!
//! Each is a file of its own, so that commands and processes that share a folder need not wait for each other. What
//! a fault has done is the length of another file.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use keyrum_sigv4::decoded;
use keyrum_types::UnixMillis;
use serde::{Deserialize, Serialize};

use super::faults::{Faults, WrongAnswer};
use super::{StandIn, keys};
use crate::error::ProxyError;

const FOLDER: &str = "troubles";

/// What a stand-in does wrong as long as it is in force.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "fault", rename_all = "kebab-case")]
pub enum KeyStoreFault {
    /// Each answer comes so much later.
    StoreSlow {
        /// In milliseconds.
        by_ms: u64,
    },
    /// Each call is refused.
    StoreRefuses {
        /// With this error; one that fits if `None`.
        error: Option<RefusedWith>,
    },
    /// Answers are no JSON.
    StoreGarbage,
    /// Ciphertexts are damaged on their way, so that their integrity value is not theirs.
    StoreWrongIntegrity,
    /// Keys are not found, though they are there.
    StoreForgets {
        /// This one; all if `None`.
        key: Option<String>,
    },
    /// Keys have new material, and do not open what the former has encrypted.
    StoreRotates {
        /// This one; all if `None`.
        key: Option<String>,
    },
    /// An HSM's crypto user cannot log in. Whoever is logged in stays so.
    StoreLocksOut,
    /// Each call is carried out, and the other end dies before it answers.
    StoreDies,
}

/// An error of the protocol, by its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RefusedWith(pub ProxyError);

impl TryFrom<String> for RefusedWith {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match WrongAnswer::try_from(text) {
            Ok(WrongAnswer::Error(error)) => Ok(Self(error)),
            Ok(_) => Err("the value is not an error name defined by the XKS proxy API".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }
}

impl From<RefusedWith> for String {
    fn from(RefusedWith(error): RefusedWith) -> Self {
        error.name().to_owned()
    }
}

/// A fault that is in force.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TroubleInForce {
    /// Names it.
    pub number: u64,
    /// What.
    pub trouble: KeyStoreFault,
    /// Since when.
    pub since: UnixMillis,
    /// When it ends by itself.
    pub until: Option<UnixMillis>,
    /// How many calls met it.
    pub calls: u64,
}

/// A fault's file.
#[derive(Serialize, Deserialize)]
struct Entry {
    #[serde(flatten)]
    trouble: KeyStoreFault,
    since_ms: u64,
    until_ms: Option<u64>,
    /// Of each key that was rotated the first version that still opens.
    #[serde(default)]
    opens_from: BTreeMap<String, usize>,
}

fn file(number: u64) -> String {
    format!("{FOLDER}/{number}")
}

fn met(number: u64) -> String {
    format!("{FOLDER}-met/{number}")
}

impl KeyStoreFault {
    /// Whether it can befall an HSM, or else a proxy.
    pub fn befalls(&self, is_hsm: bool) -> bool {
        match self {
            Self::StoreLocksOut => is_hsm,
            // An HSM's keys are Keyrum's own, which nobody else rotates.
            Self::StoreRotates { .. } => !is_hsm,
            _ => true,
        }
    }

    /// Whether a call meets it, as far as its path tells.
    fn concerns(&self, path: &str) -> bool {
        match self {
            Self::StoreForgets { key } => of_key(path).is_some_and(|name| {
                !path.ends_with("/create") && key.as_ref().is_none_or(|key| key.as_bytes() == name)
            }),
            Self::StoreLocksOut => path.starts_with("/user/"),
            Self::StoreWrongIntegrity => path.ends_with("/encrypt"),
            // The ciphertext decides.
            Self::StoreRotates { .. } => false,
            _ => true,
        }
    }

    fn add_to(&self, faults: &mut Faults, is_hsm: bool) {
        let error = |error| Some(WrongAnswer::Error(error));
        match self {
            Self::StoreSlow { by_ms } => faults.delay_ms += by_ms,
            Self::StoreRefuses { error: with } => {
                let usual = match is_hsm {
                    true => ProxyError::NoHsm,
                    false => ProxyError::AccessDenied,
                };
                faults.answer = error(with.map_or(usual, |RefusedWith(error)| error));
            }
            Self::StoreGarbage => faults.answer = Some(WrongAnswer::Garbage),
            Self::StoreWrongIntegrity => faults.answer = Some(WrongAnswer::WrongIntegrityValue),
            Self::StoreForgets { .. } => faults.answer = error(ProxyError::KeyNotFound),
            Self::StoreLocksOut => faults.answer = error(ProxyError::UserLockedOut),
            Self::StoreRotates { .. } | Self::StoreDies => {}
        }
    }
}

/// The key that a call is about.
fn of_key(path: &str) -> Option<Vec<u8>> {
    let name = path.strip_prefix("/keys/")?.split('/').next()?;
    Some(decoded(name))
}

impl StandIn {
    /// Puts a fault in force, under a number that no other has.
    pub fn put_trouble(
        &self,
        number: u64,
        trouble: &KeyStoreFault,
        lasts: Option<Duration>,
    ) -> io::Result<()> {
        let since_ms = self.0.world.clock.now().0;
        let mut opens_from = BTreeMap::new();
        if let KeyStoreFault::StoreRotates { key } = trouble {
            let names = match key {
                Some(key) => vec![key.clone()],
                None => self.keys()?,
            };
            for name in names {
                self.rotate_key(&name, true)?;
                let versions = keys::versions(&self.0.place, &name);
                let versions = versions.map_err(|problem| io::Error::other(problem.message))?;
                opens_from.insert(name, versions);
            }
        }
        let lasts_ms = lasts.map(|lasts| u64::try_from(lasts.as_millis()).unwrap_or(u64::MAX));
        let entry = Entry {
            trouble: trouble.clone(),
            since_ms,
            until_ms: lasts_ms.map(|lasts_ms| since_ms.saturating_add(lasts_ms)),
            opens_from,
        };
        let json = serde_json::to_vec_pretty(&entry)?;
        self.0.place.write(&file(number), &json)
    }

    /// What is in force, by number. Leaves [`set_faults`](Self::set_faults) out.
    pub fn troubles(&self) -> io::Result<Vec<TroubleInForce>> {
        let told = self.entries()?.into_iter().map(|(number, entry)| {
            Ok(TroubleInForce {
                number,
                calls: self.0.place.counted(&met(number))?,
                trouble: entry.trouble,
                since: UnixMillis(entry.since_ms),
                until: entry.until_ms.map(UnixMillis),
            })
        });
        told.collect()
    }

    /// Lifts one fault, or all, and tells what they were.
    pub fn lift_troubles(&self, number: Option<u64>) -> io::Result<Vec<TroubleInForce>> {
        let mut lifted = self.troubles()?;
        lifted.retain(|trouble| number.is_none_or(|number| trouble.number == number));
        for trouble in &lifted {
            self.forget_trouble(trouble.number)?;
        }
        Ok(lifted)
    }

    fn forget_trouble(&self, number: u64) -> io::Result<()> {
        self.0.place.remove(&file(number))?;
        self.0.place.remove(&met(number)).map(drop)
    }

    /// Those that have not ended.
    fn entries(&self) -> io::Result<Vec<(u64, Entry)>> {
        let place = &self.0.place;
        let mut entries = Vec::new();
        for name in place.names(FOLDER)? {
            let Ok(number) = name.parse() else { continue };
            // Somebody may lift it right now.
            let Some(json) = place.read(&file(number))? else {
                continue;
            };
            let entry: Entry = serde_json::from_slice(&json)
                .map_err(|error| io::Error::other(format!("{}: {error}", file(number))))?;
            match entry.until_ms {
                Some(until_ms) if until_ms <= self.0.world.clock.now().0 => {
                    self.forget_trouble(number)?;
                }
                _ => entries.push((number, entry)),
            }
        }
        entries.sort_by_key(|(number, _)| *number);
        Ok(entries)
    }

    /// Adds to the faults of the moment what is in force for a call. Whether it dies over the call.
    pub(super) fn meet(
        &self,
        (path, is_hsm): (&str, bool),
        faults: &mut Faults,
    ) -> io::Result<bool> {
        let mut dies = false;
        for (number, entry) in self.entries()? {
            if entry.trouble.concerns(path) {
                self.0.place.count(&met(number))?;
                entry.trouble.add_to(faults, is_hsm);
                dies |= entry.trouble == KeyStoreFault::StoreDies;
            }
        }
        Ok(dies)
    }

    /// Whether a rotation has taken the material away that a ciphertext is of.
    pub(super) fn has_lost(&self, key: &str, version: Option<usize>) -> io::Result<bool> {
        let mut lost = false;
        for (number, entry) in self.entries()? {
            let opens_from = entry.opens_from.get(key);
            if opens_from.is_some_and(|from| version.is_some_and(|version| version < *from)) {
                self.0.place.count(&met(number))?;
                lost = true;
            }
        }
        Ok(lost)
    }
}
