//! The `keyrum fault store-*` subcommands, which inject faults into the mock key stores.

use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand, ValueEnum};
use keyrum_xks::{InjectedError, KeyStoreFault};

use super::{CommonFaultArgs, parse_delay, to_millis};
use crate::faults::{FaultSpec, MockStore};

/// The faults of the mock XKS proxy and the mock HSM that back custom key stores.
#[derive(Debug, Subcommand)]
#[expect(clippy::enum_variant_names, reason = "the variants name the subcommands")]
pub(super) enum MockStoreFault {
    /// Delay the responses of the mock key stores. Keyrum waits 250 ms for an XKS proxy and 2 s for an HSM
    #[command(after_help = "Examples:
  # Delay the mock XKS proxy beyond Keyrum's timeout for 30 seconds
  keyrum fault store-slow 300ms --only proxy --for 30s")]
    StoreSlow {
        /// Latency to add, such as 300ms; at most 5m
        #[arg(value_parser = parse_delay, value_name = "DURATION")]
        by: Duration,
        #[command(flatten)]
        stores: StoreSelector,
    },
    /// Make the mock key stores reject every request
    StoreRefuses {
        /// XKS error to return, such as ThrottlingException
        #[arg(value_parser = |name: &str| InjectedError::try_from(name.to_owned()))]
        error: Option<InjectedError>,
        #[command(flatten)]
        stores: StoreSelector,
    },
    /// Make the mock key stores return responses that are not JSON
    StoreGarbage(StoreSelector),
    /// Make the mock key stores corrupt ciphertexts in transit
    StoreWrongIntegrity(StoreSelector),
    /// Make the mock key stores report keys as not found
    StoreForgets {
        /// ID of the only external key to affect
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        key: Option<String>,
        #[command(flatten)]
        stores: StoreSelector,
    },
    /// Replace the material of external keys, so that they cannot decrypt older ciphertexts
    StoreRotates {
        /// ID of the only external key to affect
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        key: Option<String>,
        #[command(flatten)]
        stores: StoreSelector,
    },
    /// Prevent the mock HSM's crypto user from logging in
    StoreLocksOut(StoreSelector),
    /// Make the mock key stores crash in the middle of every request
    StoreDies(StoreSelector),
}

impl MockStoreFault {
    pub(super) fn into_spec(self) -> (FaultSpec, CommonFaultArgs) {
        match self {
            Self::StoreSlow { by, stores } => stores.into_fault_spec(KeyStoreFault::StoreSlow { by_ms: to_millis(by) }),
            Self::StoreRefuses { error, stores } => stores.into_fault_spec(KeyStoreFault::StoreRefuses { error }),
            Self::StoreForgets { key, stores } => stores.into_fault_spec(KeyStoreFault::StoreForgets { key }),
            Self::StoreRotates { key, stores } => stores.into_fault_spec(KeyStoreFault::StoreRotates { key }),
            Self::StoreGarbage(stores) => stores.into_fault_spec(KeyStoreFault::StoreGarbage),
            Self::StoreWrongIntegrity(stores) => stores.into_fault_spec(KeyStoreFault::StoreWrongIntegrity),
            Self::StoreLocksOut(stores) => stores.into_fault_spec(KeyStoreFault::StoreLocksOut),
            Self::StoreDies(stores) => stores.into_fault_spec(KeyStoreFault::StoreDies),
        }
    }
}

/// Which mock key stores get a fault, and for how long.
#[derive(Debug, Args)]
pub(super) struct StoreSelector {
    /// Inject the fault into only one of the two mock key stores
    #[arg(long, value_enum)]
    only: Option<MockStoreKind>,
    #[command(flatten)]
    common: CommonFaultArgs,
}

impl StoreSelector {
    /// Returns the specification of `fault` for the selected stores, and the flags that all faults share.
    fn into_fault_spec(self, fault: KeyStoreFault) -> (FaultSpec, CommonFaultArgs) {
        let only = self.only.map(|only| match only {
            MockStoreKind::Proxy => MockStore::Proxy,
            MockStoreKind::Hsm => MockStore::Hsm,
        });
        (FaultSpec::Store { fault, only }, self.common)
    }
}

/// One of the two mock key stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum MockStoreKind {
    /// The mock external key store (XKS) proxy
    Proxy,
    /// The mock hardware security module (HSM)
    Hsm,
}
