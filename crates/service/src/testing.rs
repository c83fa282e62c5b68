//! Builds a Region's state from commands, for this crate's unit tests.

use keyrum_crypto::{DomainKeyring, KeyName, MaterialSecret, TokenKey};
use keyrum_state::{
    Caller, Command, Event, KeyRef, MaterialVersion, Outcome, Proposal, RequestId, State, apply, command,
};
use keyrum_types::{AliasName, Entropy, KeyId, KeySpec, KeyUsage, Origin, UnixMillis};
use zeroize::Zeroizing;

/// The account that the tests act as by default.
pub(crate) const OWN: &str = "111122223333";
/// Another account.
pub(crate) const OTHER: &str = "444455556666";

/// Deterministic entropy from a counter, so that every value differs and every run is the same.
pub(crate) struct CountingEntropy(std::sync::atomic::AtomicU64);

impl Entropy for CountingEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        for byte in bytes {
            // Scramble the counter with Fibonacci hashing, and keep the top byte.
            let step = self.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            *byte = (step.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8;
        }
    }
}

/// The Region `us-east-1` as a bare state machine, without a Raft group.
pub(crate) struct TestRegion {
    pub(crate) state: State,
    pub(crate) keyring: DomainKeyring,
    pub(crate) tokens: TokenKey,
    pub(crate) entropy: CountingEntropy,
    sequence: u64,
}

/// Returns the caller for an account's root user.
pub(crate) fn root_of(account: &str) -> Caller {
    Caller::root(&"us-east-1".parse().unwrap(), account.parse().unwrap())
}

impl TestRegion {
    pub(crate) fn new() -> Self {
        let entropy = CountingEntropy(1.into());
        let keyring = DomainKeyring::generate(&entropy);
        Self {
            state: State::new("us-east-1".parse().unwrap()),
            tokens: keyring.token_key(),
            keyring,
            entropy,
            sequence: 0,
        }
    }

    /// Applies a command as an account's root user.
    pub(crate) fn apply_as(&mut self, account: &str, command: Command) -> Outcome {
        let request = RequestId { node: 1, boot: 1, sequence: self.sequence };
        self.sequence += 1;
        let now = UnixMillis(1000 + self.sequence);
        let proposal = Proposal { request, caller: Some(root_of(account)), now, command };
        apply(&mut self.state, &proposal).outcome
    }

    /// Applies a command as the default account, and panics if it is rejected.
    pub(crate) fn apply(&mut self, command: Command) -> Vec<Event> {
        self.apply_as(OWN, command).expect("the command is accepted")
    }

    /// Returns the plaintext material of the key that [`TestRegion::key`] creates with this ID.
    pub(crate) fn secret(id: KeyId) -> MaterialSecret {
        // Start with the ID's 17 bytes, so that every key has different material. The rest is filler.
        let mut bytes = [7; 32];
        bytes[..17].copy_from_slice(&id.to_bytes());
        MaterialSecret::from_bytes(Zeroizing::new(bytes))
    }

    /// Creates a symmetric key in the default account. Its ID consists of `byte` repeated.
    pub(crate) fn key(&mut self, byte: u8) -> KeyRef {
        let kind = (KeySpec::SymmetricDefault, KeyUsage::EncryptDecrypt);
        self.create_key_with(OWN, KeyId::single_region([byte; 16]), kind)
    }

    /// Creates a key with any account, ID, spec and usage.
    pub(crate) fn create_key_with(&mut self, account: &str, id: KeyId, (spec, usage): (KeySpec, KeyUsage)) -> KeyRef {
        let secret = Self::secret(id);
        let material = secret.id(id);
        let name = KeyName { account: account.parse().unwrap(), key: id };
        let sealed = self.keyring.seal(name, material, &secret, &self.entropy);
        let command = Command::CreateKey(command::CreateKey {
            key: id,
            spec,
            usage,
            origin: Origin::AwsKms,
            description: String::new(),
            policy: None,
            bypass_lockout_check: false,
            tags: Vec::new(),
            material: Some(MaterialVersion { id: material, sealed }),
        });
        self.apply_as(account, command).expect("the test key is valid, so CreateKey is accepted");
        KeyRef { account: name.account, id }
    }

    /// Creates an alias in the default account.
    pub(crate) fn alias(&mut self, name: &str, target: KeyRef) {
        let alias = AliasName::new(name).unwrap();
        self.apply(Command::CreateAlias(command::CreateAlias { alias, target }));
    }
}
