//! The `keyrum fault store-*` subcommands, which inject faults into the mock key stores, and their hidden alias
//! `keyrum fault store`.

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
    pub(super) only: Option<MockStoreKind>,
    #[command(flatten)]
    pub(super) common: CommonFaultArgs,
}

impl StoreSelector {
    /// Returns the specification of `fault` for the selected stores, and the flags that all faults share.
    pub(super) fn into_fault_spec(self, fault: KeyStoreFault) -> (FaultSpec, CommonFaultArgs) {
        let only = self.only.map(|only| match only {
            MockStoreKind::Proxy => MockStore::Proxy,
            MockStoreKind::Hsm => MockStore::Hsm,
        });
        (FaultSpec::Store { fault, only }, self.common)
    }
}

/// The arguments of `keyrum fault store`, an alias for the `store-*` subcommands.
#[derive(Debug, Args)]
pub(super) struct StoreFaultAlias {
    /// Fault to inject into the mock key stores
    ///
    /// `slow=DURATION` delays responses. Keyrum waits 250 ms for an XKS proxy and 2 s for an HSM.
    ///
    /// `refuses` or `refuses=ERROR` rejects every request.
    ///
    /// `garbage` returns responses that are not JSON.
    ///
    /// `wrong-integrity` corrupts ciphertexts in transit.
    ///
    /// `forgets` or `forgets=KEY` reports keys as not found.
    ///
    /// `rotates` or `rotates=KEY` replaces the material of external keys, so that they cannot decrypt older
    /// ciphertexts.
    ///
    /// `locks-out` prevents the HSM's crypto user from logging in.
    ///
    /// `dies` makes the key store crash in the middle of every request.
    #[arg(value_parser = parse_store_fault,
          value_name = "slow=DURATION|refuses|garbage|wrong-integrity|forgets|rotates|locks-out|dies")]
    pub(super) fault: KeyStoreFault,
    #[command(flatten)]
    pub(super) stores: StoreSelector,
}

/// One of the two mock key stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum MockStoreKind {
    /// The mock external key store (XKS) proxy
    Proxy,
    /// The mock hardware security module (HSM)
    Hsm,
}

/// Parses the `NAME` or `NAME=VALUE` argument of `keyrum fault store`.
fn parse_store_fault(text: &str) -> Result<KeyStoreFault, String> {
    let (word, value) = match text.split_once('=') {
        Some((word, value)) => (word, Some(value)),
        None => (text, None),
    };
    let key = || value.map(str::to_owned);

    match (word, value) {
        ("slow", Some(by)) => {
            Ok(KeyStoreFault::StoreSlow { by_ms: u64::try_from(parse_delay(by)?.as_millis()).unwrap_or(u64::MAX) })
        }
        ("refuses", None) => Ok(KeyStoreFault::StoreRefuses { error: None }),
        ("refuses", Some(name)) => {
            Ok(KeyStoreFault::StoreRefuses { error: Some(InjectedError::try_from(name.to_owned())?) })
        }
        ("forgets", _) => Ok(KeyStoreFault::StoreForgets { key: key() }),
        ("rotates", _) => Ok(KeyStoreFault::StoreRotates { key: key() }),
        ("garbage", None) => Ok(KeyStoreFault::StoreGarbage),
        ("wrong-integrity", None) => Ok(KeyStoreFault::StoreWrongIntegrity),
        ("locks-out", None) => Ok(KeyStoreFault::StoreLocksOut),
        ("dies", None) => Ok(KeyStoreFault::StoreDies),
        _ => Err("expected slow=DURATION (such as slow=300ms), refuses, refuses=ERROR (such as \
             refuses=ThrottlingException), garbage, wrong-integrity, forgets, forgets=KEY, rotates, rotates=KEY, \
             locks-out or dies"
            .to_owned()),
    }
}
