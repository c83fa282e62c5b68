//! The crypto user of the mock HSM: the account that custom key stores log in as.
//!
//! Stores of any Region and account share the mock, and each store changes the password when it connects. The user
//! therefore has one valid password per store, and a change replaces only the password that authorized it. Each
//! password is a separate file, so that processes can change passwords concurrently without a lock.

use std::io;

use keyrum_types::hex;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::storage::MockStorage;
use crate::error::ProxyError;
use crate::hsm::is_generated_password;
use crate::serve::Rejection;
use crate::wire::{SecretText, to_json};

/// The initial password of the mock HSM's crypto user. It stays valid after password changes, as if an administrator
/// had reset it, so that a new store can always connect to the same mock.
pub const MOCK_INITIAL_PASSWORD: &str = "kmsPswd";

/// The number of consecutive wrong passwords that locks the user out. Source: AWS CloudHSM User Guide, "HSM users".
const FAILED_LOGINS_MAX: u32 = 5;

const FILE: &str = "user.json";

/// The contents of `user.json`. The password is stored in plaintext, because the keys that it protects are stored next
/// to it.
#[derive(Serialize, Deserialize)]
struct User<'a> {
    /// The password that was set last.
    #[serde(borrow)]
    password: SecretText<'a>,
    /// The number of wrong passwords since the last correct one.
    #[serde(rename = "wrong")]
    failed_logins: u32,
    /// Whether every store's password has its own file. Older binaries kept only the last password and omit this field.
    /// In that case, any password in the format that stores generate is accepted, because it may be a discarded one.
    #[serde(default)]
    #[serde(rename = "complete")]
    has_all_password_files: bool,
}

impl<'a> User<'a> {
    fn new(has_all_password_files: bool) -> Self {
        Self { password: SecretText::borrowed(MOCK_INITIAL_PASSWORD), failed_logins: 0, has_all_password_files }
    }

    /// Parses the file, which is empty for a new user. Returns `None` if it is corrupt.
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        if bytes.is_empty() {
            let has_all_password_files = true;
            Some(Self::new(has_all_password_files))
        } else {
            serde_json::from_slice(bytes).ok()
        }
    }

    fn accepts(&self, storage: &MockStorage, password: &str) -> io::Result<bool> {
        Ok(password == MOCK_INITIAL_PASSWORD
            || password == self.password.as_str()
            || (!self.has_all_password_files && is_generated_password(password))
            || storage.read(&password_file(password))?.is_some())
    }

    fn save(&self, storage: &MockStorage) -> io::Result<()> {
        // The buffer's default capacity has room for the password.
        let extra_capacity = 0;
        storage.write(FILE, &to_json(self, extra_capacity))
    }
}

/// Returns the name of the empty file that marks a password as valid.
fn password_file(password: &str) -> String {
    let hash = digest(&SHA256, password.as_bytes());
    format!("passwords/{}", hex(hash.as_ref()))
}

fn user_file_error(error: impl std::fmt::Display) -> Rejection {
    Rejection::new(ProxyError::Internal, format!("{FILE}: {error}"))
}

/// Checks a password, and replaces it with `new_password` if that is set.
pub(super) fn check(storage: &MockStorage, password: &str, new_password: Option<&str>) -> Result<(), Rejection> {
    let bytes = storage.read(FILE).map_err(user_file_error)?.unwrap_or_default();
    let corrupt =
        || user_file_error("the mock HSM's crypto user file is corrupt; run `keyrum hsm unlock` to repair it");
    let mut user = User::parse(&bytes).ok_or_else(corrupt)?;

    if user.failed_logins >= FAILED_LOGINS_MAX {
        let advice = "the mock HSM's crypto user is locked after too many wrong passwords; run `keyrum hsm unlock`";
        return Err(Rejection::new(ProxyError::UserLockedOut, advice));
    }
    if !user.accepts(storage, password).map_err(user_file_error)? {
        user.failed_logins += 1;
        user.save(storage).map_err(user_file_error)?;
        return Err(ProxyError::IncorrectPassword.into());
    }

    let had_failures = std::mem::take(&mut user.failed_logins) > 0;
    if let Some(new) = new_password.filter(|new| *new != password) {
        // In this order, a crash leaves at least one of the two passwords valid.
        storage.write(&password_file(new), b"").map_err(user_file_error)?;
        user.password = SecretText::borrowed(new);
        user.save(storage).map_err(user_file_error)?;
        storage.remove(&password_file(password)).map_err(user_file_error)?;
    } else if had_failures {
        user.save(storage).map_err(user_file_error)?;
    }
    Ok(())
}

/// Clears the count of wrong passwords and repairs a corrupt file. Returns whether the user was unable to log in.
pub(super) fn unlock(storage: &MockStorage) -> io::Result<bool> {
    let bytes = storage.read(FILE)?.unwrap_or_default();
    let Some(mut user) = User::parse(&bytes) else {
        // The corrupt file may be from an older binary, so some passwords may have no file.
        let has_all_password_files = false;
        User::new(has_all_password_files).save(storage)?;
        return Ok(true);
    };
    let failed_logins = std::mem::take(&mut user.failed_logins);
    if failed_logins > 0 {
        user.save(storage)?;
    }
    Ok(failed_logins >= FAILED_LOGINS_MAX)
}
