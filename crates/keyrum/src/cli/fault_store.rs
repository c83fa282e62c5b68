//! `keyrum fault store ...`.

use clap::{Args, ValueEnum};
use keyrum_xks::{RefusedWith, Trouble};

use super::Lasting;
use super::fault::short;

#[derive(Debug, Args)]
pub(crate) struct StoreFault {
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
    #[arg(value_parser = trouble,
          value_name = "slow=DURATION|refuses|garbage|wrong-integrity|forgets|rotates|locks-out|dies")]
    pub(crate) trouble: Trouble,
    /// Inject the fault into only one of the two mock key stores
    #[arg(long, value_enum)]
    pub(crate) only: Option<WhichStore>,
    #[command(flatten)]
    pub(crate) lasting: Lasting,
}

/// What is behind a custom key store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum WhichStore {
    /// The mock external key store (XKS) proxy
    Proxy,
    /// The mock hardware security module (HSM)
    Hsm,
}

fn trouble(text: &str) -> Result<Trouble, String> {
    let (word, value) = match text.split_once('=') {
        Some((word, value)) => (word, Some(value)),
        None => (text, None),
    };
    let key = || value.map(str::to_owned);
    match (word, value) {
        ("slow", Some(by)) => Ok(Trouble::StoreSlow {
            by_ms: u64::try_from(short(by)?.as_millis()).unwrap_or(u64::MAX),
        }),
        ("refuses", None) => Ok(Trouble::StoreRefuses { error: None }),
        ("refuses", Some(name)) => Ok(Trouble::StoreRefuses {
            error: Some(RefusedWith::try_from(name.to_owned())?),
        }),
        ("forgets", _) => Ok(Trouble::StoreForgets { key: key() }),
        ("rotates", _) => Ok(Trouble::StoreRotates { key: key() }),
        ("garbage", None) => Ok(Trouble::StoreGarbage),
        ("wrong-integrity", None) => Ok(Trouble::StoreWrongIntegrity),
        ("locks-out", None) => Ok(Trouble::StoreLocksOut),
        ("dies", None) => Ok(Trouble::StoreDies),
        _ => Err(
            "expected slow=DURATION (such as slow=300ms), refuses, refuses=ERROR (such as \
             refuses=ThrottlingException), garbage, wrong-integrity, forgets, forgets=KEY, rotates, rotates=KEY, \
             locks-out or dies"
                .to_owned(),
        ),
    }
}
