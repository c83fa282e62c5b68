//! Defines the sets of KMS operations with which the failover check works, such as those that one statement allows.

use std::ops::{BitAnd, BitOrAssign, Sub};
use std::sync::LazyLock;

use keyrum_types::GrantOperation;

/// A set of policy actions, such as `kms:Decrypt`, with one bit for each. [`GrantOperation`] names the actions for
/// statements too, because it has all that the check needs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Operations(u32);

const _: () = assert!(GrantOperation::ALL.len() <= u32::BITS as usize);

impl Operations {
    /// Returns the cryptographic actions, and GetPublicKey.
    pub(crate) fn key_uses() -> Self {
        static KEY_USES: LazyLock<Operations> = LazyLock::new(|| keyrum_authz::key_uses().collect());
        *KEY_USES
    }

    /// Returns the actions that make a principal a user of a key. They omit GetPublicKey, which `kms:Get*` gives to
    /// auditors and key administrators.
    pub(crate) fn cryptographic() -> Self {
        Self::key_uses() - Self::only(GrantOperation::GetPublicKey)
    }

    /// Returns all actions that the check examines by default.
    pub(crate) fn examined() -> Self {
        Self(Self::key_uses().0 | Self::from_iter([GrantOperation::CreateGrant, GrantOperation::DescribeKey]).0)
    }

    /// Returns the set without DescribeKey, which is a use only for a principal that also makes cryptographic requests.
    pub(crate) fn without_describe(self) -> Self {
        self - Self::only(GrantOperation::DescribeKey)
    }

    pub(crate) fn only(operation: GrantOperation) -> Self {
        Self::from_iter([operation])
    }

    pub(crate) fn has(self, operation: GrantOperation) -> bool {
        self.0 & (1 << operation as u32) != 0
    }

    pub(crate) fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = GrantOperation> {
        GrantOperation::ALL.iter().copied().filter(move |operation| self.has(*operation))
    }

    /// Returns the first action of a set that is not empty. An action's bit is its discriminant, which is also its
    /// index in [`GrantOperation::ALL`].
    pub(crate) fn first(self) -> GrantOperation {
        GrantOperation::ALL[self.0.trailing_zeros() as usize]
    }
}

impl FromIterator<GrantOperation> for Operations {
    fn from_iter<I: IntoIterator<Item = GrantOperation>>(operations: I) -> Self {
        Self(operations.into_iter().fold(0, |bits, operation| bits | (1 << operation as u32)))
    }
}

impl BitAnd for Operations {
    type Output = Self;
    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl BitOrAssign for Operations {
    fn bitor_assign(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

impl Sub for Operations {
    type Output = Self;
    fn sub(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}
