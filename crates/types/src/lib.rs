//! The types that all other crates share: identifiers, ARNs, Regions, key specs and units. The crate also defines
//! `Clock` and `Entropy`, the two traits through which time and randomness enter Keyrum.
//!
//! Nothing in this crate performs I/O, reads a clock or generates randomness.

mod alias;
mod arn;
pub mod byte_string;
pub mod durability;
#[macro_use]
mod key;
mod aws_managed;
pub mod binary;
mod clock_and_entropy;
mod code_probe;
pub mod error_text;
mod fingerprint;
mod grant;
pub mod hex;
mod import;
mod key_store;
mod mechanism;
mod operation;
pub mod pem;
pub mod planted;
mod principal_name;
mod region;
mod rpc_topic;
mod sealed;
mod spec;
mod suggestion;
mod tagging;
mod terminal;
pub mod text;
pub mod unicode;
mod units;

pub use alias::{ALIAS_NAME_CHARS_MAX, AliasName, InvalidAliasName};
pub use arn::{
    Arn, ArnParts, Resource, account_id_of, account_of, alias_arn, key_arn, key_id_of, last_field_of, partition_of,
    region_of, resource_of, root_arn, service_of,
};
pub use aws_managed::{ManagedService, via_service};
pub use clock_and_entropy::{Clock, Entropy};
pub use code_probe::CodeProbe;
pub use fingerprint::{Fingerprint, InvalidFingerprint};
pub use grant::{GrantId, GrantOperation};
pub use hex::{from_hex, hex};
pub use import::{ExpirationModel, ImportType};
pub use key::{
    CryptographicOperation, InvalidKeyId, KeyId, KeySpec, KeyState, KeyUsage, MaterialId, MultiRegionRole, Origin,
    RotationKind,
};
pub use key_store::{
    ConnectionError, ConnectionState, InvalidKeyStoreId, KeyStoreId, KeyStoreType, XksProxyConnectivity,
};
pub use mechanism::{Batch, Mechanism, Switchboard, Switches};
pub use operation::{AuditFields, Descriptor, Operation, Rate};
pub use principal_name::{IamName, PrincipalError, PrincipalName};
pub use region::{InvalidRegion, REGION_NAME_CHARS_MAX, Region};
pub use rpc_topic::RpcTopic;
pub use sealed::{SEALING_FORMAT, SealedMaterial};
pub use spec::{
    DataKeyPairSpec, EncapsulationAlgorithm, EncryptionAlgorithm, KeyAgreementAlgorithm, KeyFamily, MacAlgorithm,
    MessageType, SigningAlgorithm, WrappingAlgorithm, WrappingKeySpec,
};
pub use suggestion::similar_names;
pub use tagging::TaggingOperation;
pub use terminal::escape_for_terminal;
pub use units::{
    AccountId, InvalidAccountId, LogIndex, NodeId, RotationDays, RotationDaysOutOfRange, UnixMillis, WaitingDays,
    WaitingDaysOutOfRange,
};
