//! The state of a node's process, and its released text form.

use std::fmt;

use keyrum_terminal::output::color::{Text, Tone};
use serde::{Deserialize, Serialize};

/// The state of a node's process. It is serialized as its display text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum ProcessState {
    /// The node is running.
    Running,
    /// The node is paused.
    Paused,
    /// The node was killed.
    Killed,
    /// The node was shut down gracefully, or has not been started.
    Stopped,
    /// The node exited on its own, with a status such as `exit status: 1`.
    Exited(String),
    /// In a report, the node is running as a task of `keyrum dev`.
    InOneProcess,
    /// In a report, the node has no supervisor and does not respond.
    Silent,
    /// Another version of Keyrum has reported this text.
    Unknown(String),
}

impl ProcessState {
    /// Returns the state's text, in its color.
    pub fn colored(&self) -> Text {
        let tone = match self {
            Self::Running | Self::InOneProcess => Tone::Good,
            Self::Paused | Self::Unknown(_) => Tone::Warning,
            Self::Killed | Self::Stopped | Self::Exited(_) | Self::Silent => Tone::Bad,
        };
        tone.paint(self)
    }

    /// Returns whether the node is known to be running or paused.
    pub fn is_up(&self) -> bool {
        matches!(self, Self::Running | Self::InOneProcess | Self::Paused)
    }

    /// Returns whether the node is expected to respond, because it is not known to be paused or down.
    pub fn should_respond(&self) -> bool {
        match self {
            Self::Running | Self::InOneProcess | Self::Silent => true,
            Self::Paused | Self::Killed | Self::Stopped | Self::Exited(_) | Self::Unknown(_) => false,
        }
    }
}

impl fmt::Display for ProcessState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Killed => "killed",
            Self::Stopped => "stopped",
            Self::Exited(status) => return write!(f, "ended ({status})"),
            Self::InOneProcess => "in one process",
            Self::Silent => "silent",
            Self::Unknown(text) => text,
        })
    }
}

impl From<ProcessState> for String {
    fn from(state: ProcessState) -> Self {
        state.to_string()
    }
}

impl From<String> for ProcessState {
    fn from(text: String) -> Self {
        if let Some(status) = text.strip_circumfix("ended (", ')') {
            return Self::Exited(status.to_owned());
        }
        let plain = [Self::Running, Self::Paused, Self::Killed, Self::Stopped, Self::InOneProcess, Self::Silent];
        plain.into_iter().find(|state| state.to_string() == text).unwrap_or(Self::Unknown(text))
    }
}
