//! The faults that the explorer injects, with their names and descriptions for flags and reports. `plan` decides which
//! of them apply to a call, `observations` how long each lasts, and the `interceptor` carries them out.
//!
//! A *call* is one of the API requests of the user's program. A *case* is one fault at one call. The report shows all
//! cases in a *matrix*, and groups failed cases with the same cause into a *finding*.

use std::fmt;
use std::str::FromStr;

use keyrum_lab::formatting::list;
use serde::Serialize;

/// A failure that the explorer injects at one call.
///
/// The order matters. The single errors (`is_single_error`) come first, and the later faults take longer to
/// explore. The earliest fault among a finding's cases explains that finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "`Fault::description` describes the variants")]
pub enum Fault {
    Throttle,
    ErrorBefore,
    ErrorAfter,
    Reset,
    StaleRead,
    SlowTransition,
    ShortPage,
    AliasMoved,
    KeyRotated,
    PrimaryMoved,
    KeyDisabled,
    SessionExpired,
    Burst,
    Slow,
    Outage,
    OutageRefused,
    Silence,
}

impl Fault {
    /// All faults, in the order of their declaration, which is that of the matrix's columns.
    pub const ALL: [Self; 17] = [
        Self::Throttle,
        Self::ErrorBefore,
        Self::ErrorAfter,
        Self::Reset,
        Self::StaleRead,
        Self::SlowTransition,
        Self::ShortPage,
        Self::AliasMoved,
        Self::KeyRotated,
        Self::PrimaryMoved,
        Self::KeyDisabled,
        Self::SessionExpired,
        Self::Burst,
        Self::Slow,
        Self::Outage,
        Self::OutageRefused,
        Self::Silence,
    ];

    /// Returns whether the fault fails only one attempt of the call, so that an immediate retry gets through.
    pub(crate) fn is_single_error(self) -> bool {
        matches!(self, Self::Throttle | Self::ErrorBefore | Self::ErrorAfter | Self::Reset)
    }

    /// Returns whether the explorer itself fails each call that gets the fault, whatever the cluster would respond.
    pub(crate) fn replaces_response(self) -> bool {
        self.is_single_error() || self.is_outage() || matches!(self, Self::SessionExpired | Self::Burst | Self::Silence)
    }

    /// Returns whether the fault takes a Region down until the run ends.
    pub fn is_outage(self) -> bool {
        matches!(self, Self::Outage | Self::OutageRefused)
    }

    /// Returns whether the fault can outlast a correct client's retries or its timeout, so that the program may fail.
    pub fn is_lasting(self) -> bool {
        self.is_outage()
            || matches!(self, Self::KeyDisabled | Self::SessionExpired | Self::Burst | Self::Slow | Self::Silence)
    }

    /// Returns whether the calls that the program makes only under this fault get cases too, which inject this fault,
    /// their *parent*, as well as their own. A silence would make each of those cases wait, and the key behind a moved
    /// alias would look like a duplicate.
    pub(crate) fn can_be_parent(self) -> bool {
        !matches!(self, Self::Silence | Self::AliasMoved)
    }

    /// Returns the name that flags and files use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Throttle => "throttle",
            Self::ErrorBefore => "error-before",
            Self::ErrorAfter => "error-after",
            Self::Reset => "reset",
            Self::StaleRead => "stale-read",
            Self::SlowTransition => "slow-transition",
            Self::ShortPage => "short-page",
            Self::AliasMoved => "alias-moved",
            Self::KeyRotated => "key-rotated",
            Self::PrimaryMoved => "primary-moved",
            Self::KeyDisabled => "key-disabled",
            Self::SessionExpired => "session-expired",
            Self::Burst => "burst",
            Self::Slow => "slow",
            Self::Outage => "outage",
            Self::OutageRefused => "outage-refused",
            Self::Silence => "silence",
        }
    }

    /// Describes what the fault does to the call.
    pub fn description(self) -> &'static str {
        match self {
            Self::Throttle => "The call is throttled once",
            Self::ErrorBefore => "The call fails once with status 500, and is not executed",
            Self::ErrorAfter => "The write is executed, but the response is status 500",
            Self::Reset => "The call is executed, but its connection is reset before the response",
            Self::StaleRead => "The call does not see the write that it depends on, until the command has waited",
            Self::SlowTransition => {
                "The transient state that the call starts lasts until the command has seen it and waited"
            }
            Self::ShortPage => "The first page of the list is empty and truncated",
            Self::AliasMoved => "An operator points the alias at a new key",
            Self::KeyRotated => "The key is rotated after the call",
            Self::PrimaryMoved => "An operator makes a replica the primary key before the call",
            Self::KeyDisabled => "An operator disables the key before the call",
            Self::SessionExpired => "The role session that the command has assumed expires before the call",
            Self::Burst => "The call is throttled until the SDK has run out of retries, and then KMS recovers",
            Self::Slow => "The call is executed, but its response takes 3 seconds",
            Self::Outage => "The Region responds with status 503 from this call on",
            Self::OutageRefused => {
                "The Region resets connections from this call on (only with --must-fail-over or --check)"
            }
            Self::Silence => "The call gets no response (once for each client)",
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::ALL
            .into_iter()
            .find(|fault| fault.name() == text)
            .ok_or_else(|| format!("there is no fault {text:?}; the faults are {}", list(Self::ALL)))
    }
}
