//! Why a fault was not injected or cleared.

/// Why a fault was not injected or cleared.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum FaultError {
    #[error(transparent)]
    NoSuchTarget(#[from] crate::running::NoSuchTarget),
    #[error("nothing was changed: {0}")]
    Invalid(String),
    #[error(
        "nothing was changed: not every node takes its part of the fault, so none has one ({failures}); `keyrum fault status` shows which are killed or paused"
    )]
    NotInjected { failures: String },
    #[error(
        "nothing was changed: there are no stand-ins for custom key stores; `keyrum dev` has them, and `keyrum cluster up` with `test_clock = true` in the topology file"
    )]
    NoMockStores,
    #[error("there is no fault {number}; {have}")]
    NoSuchFault { number: u64, have: String },
    #[error("the stand-ins for custom key stores: {0}")]
    MockStores(#[from] std::io::Error),
}
