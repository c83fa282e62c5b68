//! What a stand-in does wrong, on purpose.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::error::ProxyError;
use crate::serve::{Problem, Reply};
use crate::wire::{Answer, Text, to_json};

/// What goes wrong with every call, until it is changed again. The default is nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Faults {
    /// Answers come so much later. Unit: milliseconds.
    pub delay_ms: u64,
    /// Connections end as soon as something is asked, as if the process died over it.
    pub hangs_up: bool,
    /// What is answered instead of the right thing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub answer: Option<WrongAnswer>,
    /// How many of its key managers do not answer. A proxy has one, an HSM cluster two HSMs.
    pub managers_down: usize,
    /// Keys that are not found, though they are there.
    pub forgotten_keys: Vec<String>,
}

/// A wrong answer: `garbage`, `wrong-integrity-value`, or a refusal by its name, such as `ThrottlingException`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum WrongAnswer {
    /// Something that is no JSON.
    Garbage,
    /// Ciphertexts are damaged on their way: the integrity value is of what they were.
    WrongIntegrityValue,
    /// A refusal without a reason.
    Error(ProxyError),
}

const GARBAGE: &str = "garbage";
const WRONG_INTEGRITY_VALUE: &str = "wrong-integrity-value";

impl From<WrongAnswer> for String {
    fn from(answer: WrongAnswer) -> Self {
        let name = match answer {
            WrongAnswer::Garbage => GARBAGE,
            WrongAnswer::WrongIntegrityValue => WRONG_INTEGRITY_VALUE,
            WrongAnswer::Error(error) => error.name(),
        };
        name.to_owned()
    }
}

/// No such answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} is not {GARBAGE}, {WRONG_INTEGRITY_VALUE} or an error name such as ThrottlingException"
)]
pub struct InvalidAnswer {
    text: String,
}

impl TryFrom<String> for WrongAnswer {
    type Error = InvalidAnswer;

    fn try_from(text: String) -> Result<Self, InvalidAnswer> {
        match text.as_str() {
            GARBAGE => Ok(Self::Garbage),
            WRONG_INTEGRITY_VALUE => Ok(Self::WrongIntegrityValue),
            name => match ProxyError::ALL.iter().find(|error| error.name() == name) {
                Some(&error) => Ok(Self::Error(error)),
                None => Err(InvalidAnswer { text }),
            },
        }
    }
}

impl std::str::FromStr for WrongAnswer {
    type Err = InvalidAnswer;

    fn from_str(text: &str) -> Result<Self, InvalidAnswer> {
        Self::try_from(text.to_owned())
    }
}

impl Faults {
    pub(super) fn delay(&self) -> Duration {
        Duration::from_millis(self.delay_ms)
    }

    /// Answers wrongly if it shall; else asks for the right answer.
    pub(super) fn spoil(&self, right: impl FnOnce() -> Reply) -> Reply {
        match self.answer {
            None => right(),
            Some(WrongAnswer::Garbage) => Ok(Zeroizing::new(b"<html>It works!</html>".to_vec())),
            Some(WrongAnswer::WrongIntegrityValue) => right().map(|json| damaged(&json)),
            Some(WrongAnswer::Error(error)) => Err(Problem::new(error, "injected fault")),
        }
    }
}

fn damaged(json: &[u8]) -> Zeroizing<Vec<u8>> {
    let mut answer: Answer<'_> = serde_json::from_slice(json).expect("this side wrote it");
    let tag = answer.authentication_tag.as_ref().and_then(Text::decoded);
    if let Some(mut tag) = tag {
        tag[0] ^= 1;
        answer.authentication_tag = Some(Text::encoded(&tag));
    }
    to_json(&answer, json.len())
}
