//! Writes and reads a *reduced* file, which has only what Keyrum reads of a state or plan, so that it can be committed.
//!
//! The file is the parser's own result, [`State`], so it cannot give other verdicts than its original. The parser has
//! already dropped every value that Keyrum does not read, and has sorted the rest.

use serde::{Deserialize, Serialize};

use super::document::{State, describe_error};
use super::instance::Kind;
use crate::mentioned_roles::MentionedRoles;

/// How much this version reads. Raise it whenever the parser keeps more, so that older files become a gap.
const READING_LEVEL: u64 = 1;

/// Stored: the JSON names are the format. A field that is added later needs a default.
#[derive(Serialize, Deserialize)]
struct ReducedFile {
    /// The [`READING_LEVEL`] of the version that has written the file.
    keyrum_reduced: u64,
    /// The roles that any value of the original names, as `ACCOUNT:role/NAME`. `sources` finds them in the file's text.
    #[serde(default)]
    mentioned_roles: Vec<String>,
    terraform: State,
}

/// The only member that every version can read.
#[derive(Deserialize)]
struct Header {
    keyrum_reduced: u64,
}

impl State {
    /// Returns the text of the reduced file. `original` is the text that this state was parsed from.
    pub(in crate::deployed) fn reduce(self, original: &str) -> Result<String, String> {
        if self.is_outdated {
            return Err("an earlier version of Keyrum has reduced it, so reduce the original instead".to_owned());
        }

        let mentioned_roles = MentionedRoles::arns_in(original);
        let file = ReducedFile { keyrum_reduced: READING_LEVEL, mentioned_roles, terraform: self };
        Ok(serde_json::to_string_pretty(&file).expect("a state has only text keys") + "\n")
    }

    /// Parses a reduced file.
    pub(in crate::deployed) fn parse_reduced(text: &str) -> Result<Self, String> {
        let malformed = |error| describe_error(&error, "the reduced file", "Keyrum", "`keyrum failover reduce`");
        let header: Header = serde_json::from_str(text).map_err(malformed)?;
        if header.keyrum_reduced > READING_LEVEL {
            return Err("a later version of Keyrum has reduced it, so it needs a newer version of Keyrum".to_owned());
        }

        let ReducedFile { terraform: mut state, .. } = serde_json::from_str(text).map_err(malformed)?;
        state.is_outdated = header.keyrum_reduced < READING_LEVEL;
        for list in state.lists_mut() {
            list.retain_mut(|instance| {
                Kind::of(&instance.resource_type, instance.is_data).map(|kind| instance.kind = kind).is_some()
            });
        }
        state.sort();
        Ok(state)
    }
}
