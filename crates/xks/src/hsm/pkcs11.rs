//! Performs key operations on a *token* of a PKCS#11 module, which is the module's view of one HSM or cluster. A key's
//! name is the label of its PKCS#11 object.
//!
//! This code has been tested only with SoftHSM 2.6.1. The AWS CloudHSM module is untested. That module expects
//! `USER:PASSWORD` as the password, and a zeroed buffer for the initialization vector.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;

use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::error::{Error, RvError};
use cryptoki::mechanism::Mechanism;
use cryptoki::mechanism::aead::GcmParams;
use cryptoki::object::{Attribute, AttributeType, KeyType, ObjectClass, ObjectHandle};
use cryptoki::session::{Session, UserType};
use cryptoki::slot::Slot;
use cryptoki::types::AuthPin;
use keyrum_runtime::lock;
use zeroize::Zeroizing;

use crate::error::ProxyError;
use crate::serve::{KeyBackend, Rejection, encode_aad};
use crate::types::{ExternalCiphertext, KeyMetadata, ManagerHealth};

/// The length of the GCM authentication tag, in bits.
const TAG_BITS: u64 = 128;

/// A PKCS#11 token and its open sessions. A login applies to all sessions, for as long as any of them is open.
pub(super) struct Token {
    context: Pkcs11,
    slot: Slot,
    vendor_and_model: (String, String),
    idle_sessions: Mutex<Vec<Session>>,
    /// The session that keeps the user logged in.
    login: Mutex<Option<Session>>,
    /// Key handles by label. A search by label may read every object of the token, and with this cache only a key's
    /// creation and first use need one.
    handles: Mutex<BTreeMap<String, ObjectHandle>>,
}

impl Token {
    /// Loads the module `library`, and finds the token with this label.
    pub(super) fn load(library: &Path, label: &str) -> Result<Self, Rejection> {
        let context = Pkcs11::new(library).map_err(|error| {
            let library = library.display();
            Rejection::new(ProxyError::Internal, format!("{library} cannot be loaded: {error}"))
        })?;
        let flags = CInitializeFlags::OS_LOCKING_OK;
        context.initialize(CInitializeArgs::new(flags)).map_err(rejection)?;

        for slot in context.get_slots_with_token().map_err(rejection)? {
            let token = context.get_token_info(slot).map_err(rejection)?;
            if token.label().trim_end() == label {
                let names = [token.manufacturer_id(), token.model()];
                let [vendor, model] = names.map(|name| name.trim_end().to_owned());
                return Ok(Self {
                    context,
                    slot,
                    vendor_and_model: (vendor, model),
                    idle_sessions: Mutex::default(),
                    login: Mutex::default(),
                    handles: Mutex::default(),
                });
            }
        }

        let message = format!("the PKCS#11 module has no token with the label {label}");
        Err(Rejection::new(ProxyError::ClusterNotFound, message))
    }

    /// Runs `work` with exclusive use of a session.
    fn with_session<T>(&self, work: impl FnOnce(&Session) -> Result<T, Rejection>) -> Result<T, Rejection> {
        let idle = lock(&self.idle_sessions).pop();
        let session = match idle {
            Some(session) => session,
            None => self.context.open_rw_session(self.slot).map_err(rejection)?,
        };
        let result = work(&session);
        // Discard the session after an error, because it may have become unusable.
        if result.is_ok() {
            lock(&self.idle_sessions).push(session);
        }
        result
    }

    /// Runs `work` with a session and the handle of the key with the label `key`.
    fn with_key<T>(
        &self,
        key: &str,
        work: impl FnOnce(&Session, ObjectHandle) -> Result<T, Rejection>,
    ) -> Result<T, Rejection> {
        if lock(&self.login).is_none() {
            return Err(ProxyError::NotLoggedIn.into());
        }
        self.with_session(|session| work(session, self.handle(session, key)?))
    }

    /// Returns a key's handle, from the cache if it is still valid.
    ///
    /// Another process may have destroyed the key, and a module may reuse its handle for another key. Using that
    /// handle would succeed with the wrong key, so the label is checked on every use.
    fn handle(&self, session: &Session, key: &str) -> Result<ObjectHandle, Rejection> {
        let cached = lock(&self.handles).get(key).copied();
        if let Some(handle) = cached.filter(|handle| has_label(session, *handle, key)) {
            return Ok(handle);
        }
        lock(&self.handles).remove(key);
        let handle = find_keys(session, key)?.first().copied().ok_or(ProxyError::KeyNotFound)?;
        lock(&self.handles).insert(key.to_owned(), handle);
        Ok(handle)
    }
}

fn has_label(session: &Session, handle: ObjectHandle, key: &str) -> bool {
    let attributes = session.get_attributes(handle, &[AttributeType::Label]);
    matches!(attributes.as_deref(), Ok([Attribute::Label(label)]) if label == key.as_bytes())
}

fn find_keys(session: &Session, key: &str) -> Result<Vec<ObjectHandle>, Rejection> {
    let template =
        [Attribute::Class(ObjectClass::SECRET_KEY), Attribute::Token(true), Attribute::Label(key.as_bytes().to_vec())];
    session.find_objects(&template).map_err(rejection)
}

fn pin(password: &str) -> AuthPin {
    AuthPin::new(password.into())
}

/// Converts a PKCS#11 error to the error response for the client.
fn rejection(error: Error) -> Rejection {
    let proxy_error = match &error {
        Error::Pkcs11(value, _) => match value {
            RvError::PinIncorrect | RvError::PinInvalid | RvError::PinLenRange => ProxyError::IncorrectPassword,
            RvError::PinLocked => ProxyError::UserLockedOut,
            RvError::UserAlreadyLoggedIn | RvError::UserAnotherAlreadyLoggedIn => ProxyError::UserLoggedIn,
            RvError::UserPinNotInitialized => ProxyError::UserNotFound,
            RvError::UserNotLoggedIn => ProxyError::NotLoggedIn,
            RvError::DeviceRemoved | RvError::TokenNotPresent | RvError::TokenNotRecognized => ProxyError::NoHsm,
            RvError::SessionCount => ProxyError::Throttling,
            RvError::KeyFunctionNotPermitted => ProxyError::InvalidKeyUsage,
            _ => ProxyError::Internal,
        },
        _ => ProxyError::Internal,
    };
    Rejection::new(proxy_error, error.to_string())
}

/// Converts a decryption error. Modules report an invalid ciphertext in different ways: SoftHSM before 2.7 returns only
/// a general error.
fn decryption_rejection(error: Error) -> Rejection {
    match error {
        Error::Pkcs11(RvError::GeneralError | RvError::EncryptedDataInvalid | RvError::EncryptedDataLenRange, _) => {
            ProxyError::InvalidCiphertext.into()
        }
        error => rejection(error),
    }
}

impl KeyBackend for Token {
    fn vendor_and_model(&self) -> (String, String) {
        self.vendor_and_model.clone()
    }

    fn managers(&self) -> Vec<ManagerHealth> {
        // A module presents a whole cluster as one token.
        vec![match self.context.get_token_info(self.slot) {
            Ok(_) => ManagerHealth::Active,
            Err(error) => {
                tracing::warn!(%error, "the PKCS#11 token is unavailable");
                ManagerHealth::Unavailable
            }
        }]
    }

    fn is_hsm(&self) -> bool {
        true
    }

    fn metadata(&self, key: &str) -> Result<KeyMetadata, Rejection> {
        // Keyrum creates only this kind of key under such a label.
        self.with_key(key, |_, _| {
            Ok(KeyMetadata { is_aes_256: true, can_encrypt: true, can_decrypt: true, enabled: true })
        })
    }

    fn encrypt(&self, key: &str, plaintext: &[u8], additional_data: &[u8]) -> Result<ExternalCiphertext, Rejection> {
        self.with_key(key, |session, handle| {
            // A module may overwrite the initialization vector with its own.
            let mut iv = [0; 12];
            session.generate_random_slice(&mut iv).map_err(rejection)?;
            // SoftHSM 2.6.1 crashes without additional data, but the encoded form is never empty.
            let aad = encode_aad(additional_data, &[]);
            let gcm = GcmParams::new(&mut iv, &aad, TAG_BITS.into()).map_err(rejection)?;
            let mechanism = Mechanism::AesGcm(gcm);
            let mut text = session.encrypt(&mechanism, handle, plaintext).map_err(rejection)?;
            drop(mechanism);
            // The module appends the 16-byte tag to the ciphertext.
            let missing_tag = || Rejection::new(ProxyError::Internal, "the ciphertext has no authentication tag");
            let tag_start = text.len().checked_sub(16).ok_or_else(missing_tag)?;
            let tag = text.split_off(tag_start);
            Ok(ExternalCiphertext {
                ciphertext: text,
                initialization_vector: iv.to_vec(),
                tag: tag.try_into().expect("16 bytes were split off"),
                metadata: Vec::new(),
            })
        })
    }

    fn decrypt(
        &self,
        key: &str,
        encrypted: &ExternalCiphertext,
        additional_data: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, Rejection> {
        self.with_key(key, |session, handle| {
            let mut iv = encrypted.initialization_vector.clone();
            let aad = encode_aad(additional_data, &encrypted.metadata);
            let gcm = GcmParams::new(&mut iv, &aad, TAG_BITS.into()).map_err(rejection)?;
            let text = [&encrypted.ciphertext[..], &encrypted.tag].concat();
            let decrypted = session.decrypt(&Mechanism::AesGcm(gcm), handle, &text);
            Ok(Zeroizing::new(decrypted.map_err(decryption_rejection)?))
        })
    }

    fn log_in(&self, password: &str) -> Result<(), Rejection> {
        let mut login = lock(&self.login);
        let session = self.context.open_rw_session(self.slot).map_err(rejection)?;
        match session.login(UserType::User, Some(&pin(password))) {
            Ok(()) => *login = Some(session),
            // The helper's only client is already logged in. Either a concurrent login succeeded first, or an earlier
            // login completed after the client stopped waiting for it.
            Err(Error::Pkcs11(RvError::UserAlreadyLoggedIn, _)) if login.is_some() => {}
            Err(error) => return Err(rejection(error)),
        }
        Ok(())
    }

    fn change_password(&self, password: &str, new_password: &str) -> Result<(), Rejection> {
        let (previous, new) = (pin(password), pin(new_password));
        self.with_session(|session| session.set_pin(&previous, &new).map_err(rejection))
    }

    fn create_key(&self, key: &str) -> Result<(), Rejection> {
        if lock(&self.login).is_none() {
            return Err(ProxyError::NotLoggedIn.into());
        }

        self.with_session(|session| {
            if !find_keys(session, key)?.is_empty() {
                let message = "a key with this name already exists";
                return Err(Rejection::new(ProxyError::InvalidState, message));
            }

            let template = [
                Attribute::Class(ObjectClass::SECRET_KEY),
                Attribute::KeyType(KeyType::AES),
                Attribute::ValueLen(32.into()),
                Attribute::Token(true),
                Attribute::Private(true),
                Attribute::Sensitive(true),
                Attribute::Extractable(false),
                Attribute::Encrypt(true),
                Attribute::Decrypt(true),
                Attribute::Label(key.as_bytes().to_vec()),
            ];
            let handle = session.generate_key(&Mechanism::AesKeyGen, &template).map_err(rejection)?;

            // Labels are not unique, so a request that finds a rival withdraws its own object. SoftHSM may hide another
            // process's. The cached handle then ensures that each process destroys only the object that it created.
            if find_keys(session, key)?.len() > 1 {
                session.destroy_object(handle).map_err(rejection)?;
                let message = "another request was creating a key with this name; try again";
                return Err(Rejection::new(ProxyError::InvalidState, message));
            }
            lock(&self.handles).insert(key.to_owned(), handle);
            Ok(())
        })
    }

    fn destroy_key(&self, key: &str) -> Result<(), Rejection> {
        self.with_key(key, |session, handle| {
            lock(&self.handles).remove(key);
            session.destroy_object(handle).map_err(rejection)
        })
    }

    fn random(&self, count: usize) -> Result<Zeroizing<Vec<u8>>, Rejection> {
        let mut bytes = Zeroizing::new(vec![0; count]);
        self.with_session(|session| session.generate_random_slice(&mut bytes).map_err(rejection))?;
        Ok(bytes)
    }
}
