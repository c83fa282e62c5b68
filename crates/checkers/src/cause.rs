//! Why KMS neither executed nor rejected a call.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The start of the sentence of [`Cause::NoSession`].
const NO_SESSION: &str = "cannot assume the role";

/// Why a call was not executed, or why its outcome is unknown. A history file stores it as its `Display` text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    /// The client received an error, from a server or from an injected fault.
    Error {
        /// The error's name, such as `KMSInternalException`.
        name: String,
        /// The error's message, if the client kept it.
        message: Option<String>,
    },
    /// The call was not sent, because STS gave its role no session. The text is for people.
    NoSession(String),
    /// Anything else, such as a timeout. The text is for people.
    Other(String),
}

impl Cause {
    /// Returns an error without a message.
    pub fn named(name: impl Into<String>) -> Self {
        Self::Error { name: name.into(), message: None }
    }

    /// Returns the cause for a role to which STS responded with this message instead of a session.
    pub fn no_session(role: &str, message: &str) -> Self {
        Self::NoSession(format!("{NO_SESSION} {role}: {message}"))
    }

    /// Returns a cause that only people read.
    pub fn other(text: impl fmt::Display) -> Self {
        Self::Other(text.to_string())
    }

    /// Reads a cause from a history file, in which an error is `Name` or `Name: message`.
    pub fn from_recorded(text: &str) -> Self {
        let (name, message) = match text.split_once(": ") {
            Some((name, message)) => (name, Some(message.to_owned())),
            None => (text, None),
        };
        if !name.contains(' ') {
            Self::Error { name: name.to_owned(), message }
        } else if text.starts_with(NO_SESSION) {
            Self::NoSession(text.to_owned())
        } else {
            Self::Other(text.to_owned())
        }
    }

    /// Returns the name of the error that the client received, if it received one.
    pub fn error(&self) -> Option<&str> {
        match self {
            Self::Error { name, .. } => Some(name),
            Self::NoSession(_) | Self::Other(_) => None,
        }
    }

    /// Returns the error's message, which may be empty, or else the whole text.
    pub fn message(&self) -> &str {
        match self {
            Self::Error { message, .. } => message.as_deref().unwrap_or_default(),
            Self::NoSession(text) | Self::Other(text) => text,
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Error { name, message: Some(message) } => write!(f, "{name}: {message}"),
            Self::Error { name, message: None } => f.write_str(name),
            Self::NoSession(text) | Self::Other(text) => f.write_str(text),
        }
    }
}

impl Serialize for Cause {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Cause {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(|text| Self::from_recorded(&text))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Catches a cause whose form in a history file changes, or that is loaded as another one.
    #[test]
    fn causes_keep_their_released_form() {
        let error = |message: &str| Cause::Error { name: "BadGateway".to_owned(), message: Some(message.to_owned()) };
        for (cause, text) in [
            (Cause::named("ThrottlingException"), "ThrottlingException"),
            (error("node 2: no response"), "BadGateway: node 2: no response"),
            (error(""), "BadGateway: "),
            (Cause::no_session("app", "denied"), "cannot assume the role app: denied"),
            (Cause::other("cannot connect: refused"), "cannot connect: refused"),
        ] {
            assert_eq!(json!(cause), json!(text));
            assert_eq!(serde_json::from_value::<Cause>(json!(text)).unwrap(), cause);
        }
    }
}
