//! Resolves the logical IDs in the requests of commands and of the control API. [`Stacks`] defines their syntax.

use std::str::FromStr;

use keyrum_server::admin::identities::IdentityList;
use keyrum_state::{StackResource, Stacks};
use keyrum_types::{KeyId, PrincipalName, Region, similar_names};
use serde::{Deserialize, Serialize};

use crate::ControlError;
use crate::discovery::RunningCluster;

/// A key as the user has named it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum KeyName<T> {
    /// An identifier that the nodes accept.
    Real(T),
    /// A logical ID.
    Logical(String),
}

impl<T> KeyName<T> {
    /// Parses a logical ID, or else calls `parse_real`.
    pub fn parse(text: &str, parse_real: impl FnOnce(&str) -> Result<T, String>) -> Result<Self, String> {
        if Stacks::is_logical_id(text) { Ok(Self::Logical(text.to_owned())) } else { parse_real(text).map(Self::Real) }
    }

    /// Returns the identifier. Fails for a logical ID that has not been resolved.
    pub fn into_real(self) -> Result<T, String> {
        match self {
            Self::Real(key) => Ok(key),
            Self::Logical(name) => Err(format!("`{name}` is not a key ID or key ARN")),
        }
    }
}

impl<T: TryFrom<String, Error = String>> FromStr for KeyName<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text, |text| text.to_owned().try_into())
    }
}

impl<'de, T: TryFrom<String, Error = String>> Deserialize<'de> for KeyName<T> {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
    }
}

/// The body of `POST /_keyrum/resolve`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Lookup {
    /// The logical ID.
    pub name: String,
    /// The Region to prefer if keys or aliases of several Regions have the logical ID.
    #[serde(default)]
    pub region: Option<Region>,
    /// Whether only a key can be meant.
    #[serde(default)]
    pub is_key: bool,
}

/// The response to `POST /_keyrum/resolve`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Resolved {
    /// The resource's ARN.
    pub arn: String,
    /// The ID, if the resource is a key.
    pub key_id: Option<String>,
}

impl Lookup {
    /// Returns the lookup of a key.
    pub fn of_key(name: &str, region: Option<&Region>) -> Self {
        Self { name: name.to_owned(), region: region.cloned(), is_key: true }
    }

    /// Finds the resource in a running cluster.
    pub async fn run(&self, cluster: &RunningCluster) -> Result<Resolved, ControlError> {
        let no_quorum = || {
            ControlError::Unavailable(format!(
                "cannot look up the logical ID {}, because no Region has a quorum; use an ID or ARN",
                self.name
            ))
        };
        self.find_in(&cluster.identities().await.ok_or_else(no_quorum)?.stacks).map_err(ControlError::Invalid)
    }

    /// Finds the resource among those of `stacks`.
    pub fn find_in(&self, stacks: &Stacks) -> Result<Resolved, String> {
        let find = if self.is_key { Stacks::key } else { Stacks::resource };
        let found = find(stacks, &self.name, self.region.as_ref()).map_err(|error| error.to_string())?;
        let found = found.ok_or_else(|| self.describe_unknown(stacks))?;
        Ok(Resolved { arn: found.arn.clone(), key_id: found.key_id().map(|id| id.to_string()) })
    }

    fn describe_unknown(&self, stacks: &Stacks) -> String {
        let is_candidate = |resource: &&StackResource| !self.is_key || resource.key_id().is_some();
        let names = stacks.iter().filter(is_candidate).map(|resource| resource.logical_id.as_str());
        let (name, similar) = (&self.name, similar_names(&self.name, names).join(" or "));
        let problem = if self.is_key {
            format!("{name:?} is not a key identifier, or the logical ID of a template's key")
        } else {
            format!("no key, alias, role, user or managed policy has the logical ID {name:?}")
        };
        match (similar.is_empty(), self.is_key) {
            (false, _) => format!("{problem}; did you mean {similar}?"),
            (true, true) => format!("{problem}; expected a key ID or a key ARN"),
            (true, false) => format!("{problem}; the startup output lists the loaded resources"),
        }
    }
}

impl Resolved {
    /// Returns the ID of a key.
    pub fn require_key_id(&self) -> Result<KeyId, ControlError> {
        let id = self.key_id.as_ref().and_then(|id| id.parse().ok());
        id.ok_or_else(|| ControlError::Invalid(format!("{} is not a key", self.arn)))
    }
}

/// Returns the full name of a role or user, if `text` is its logical ID.
pub(crate) fn principal(known: &IdentityList, text: &str) -> Result<Option<String>, String> {
    let Ok(name) = text.parse::<PrincipalName>() else {
        return Ok(None);
    };
    let expanded = known.stacks.expand(name.clone(), &known.principal_arns());
    let expanded = expanded.map_err(|error| error.to_string())?;
    Ok((expanded != name).then(|| expanded.to_string()))
}
