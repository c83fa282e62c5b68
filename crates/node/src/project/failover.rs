//! Parses the table `[failover]` of a project file, which describes a team's failover once for every check.
//!
//! Its keys are named after the flags of `keyrum failover check`. An *acceptance* outlives the person who made it, so the
//! file must give its reason, which the report repeats.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::Region;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::{Problem, deserialize, offset_of, reject_unknown_keys, top_level_keys};

/// The name of the table.
pub(super) const TABLE: &str = "failover";

const SCOPE_KEYS: [&str; 4] = ["lose", "to", "operations", "standby"];
const ACCEPTING_KEYS: [&str; 4] = ["accept_keys", "accept_aliases", "accept_principals", "accept_gaps"];

/// The settings of the failover check. Each `accept_` table maps a name or a pattern to the reason for accepting it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FailoverSettings {
    /// The Region to lose.
    pub lose: Option<Region>,
    /// The Region that takes over.
    pub to: Option<Region>,
    /// The operations to check.
    pub operations: Vec<String>,
    /// The pairs of roles, each as `ROLE=STANDBY`.
    standby: Vec<String>,
    /// The keys that may break.
    pub accept_keys: BTreeMap<String, String>,
    /// The aliases that need not fail over.
    pub accept_aliases: BTreeMap<String, String>,
    /// The principals that may break.
    pub accept_principals: BTreeMap<String, String>,
    /// The gaps that may stay open.
    pub accept_gaps: BTreeMap<String, String>,
}

impl FailoverSettings {
    pub(super) fn parse(value: Spanned<DeValue<'_>>) -> Result<Self, Problem> {
        let start = value.span().start;
        let DeValue::Table(table) = value.into_inner() else {
            return Err((start, "`failover` must be a table; write its keys below a line [failover]".to_owned()));
        };
        reject_misplaced_keys(&table)?;
        reject_unknown_keys(&table, &[SCOPE_KEYS, ACCEPTING_KEYS].concat(), "[failover]")?;
        for key in ACCEPTING_KEYS {
            table.get(key).map_or(Ok(()), |value| require_reasons(key, value))?;
        }

        let settings: Self = deserialize(table.clone())?;
        for (key, region) in [("lose", &settings.lose), ("to", &settings.to)] {
            if let Some(Err(error)) = region.as_ref().map(|region| region.as_str().parse::<Region>()) {
                return Err((offset_of(&table, key, 0), error.to_string()));
            }
        }

        let mut roles = BTreeSet::new();
        for (index, pair) in settings.standby.iter().enumerate() {
            let at = |problem| (offset_of(&table, "standby", index), problem);
            let (role, _) = parse_standby(pair).map_err(|problem| at(problem.to_owned()))?;
            if !roles.insert(role.clone()) {
                return Err(at(format!("`standby` names {role} twice; check one standby at a time, with --to")));
            }
        }
        Ok(settings)
    }

    /// Returns the standby role of each role that has one.
    pub fn standby_roles(&self) -> BTreeMap<String, String> {
        self.standby.iter().flat_map(|pair| parse_standby(pair)).collect()
    }

    /// Returns the key and value of each setting that is given.
    pub fn entries(&self) -> Map<String, Value> {
        let mut entries = json!(self).as_object().cloned().unwrap_or_default();
        entries.retain(|_, value| ![json!(null), json!([]), json!({})].contains(value));
        entries
    }

    /// Returns the table as TOML.
    pub fn to_toml(&self) -> String {
        let mut text = format!("[{TABLE}]\n");
        for (key, value) in self.entries() {
            // JSON's strings and lists are valid TOML, but its objects are not.
            text += &match value {
                Value::Object(reasons) => String::from_iter(
                    reasons.iter().map(|(name, reason)| format!("{key}.{} = {reason}\n", json!(name))),
                ),
                value => format!("{key} = {value}\n"),
            };
        }
        text
    }
}

/// Splits `ROLE=STANDBY`.
pub fn parse_standby(text: &str) -> Result<(String, String), &'static str> {
    let pair = text.split_once('=').map(|(role, standby)| (role.to_owned(), standby.to_owned()));
    pair.ok_or("expected two roles, as in role/app=role/app-standby")
}

/// Fails for a setting of the deployment, which TOML puts into the table if it is appended to the file.
fn reject_misplaced_keys(table: &DeTable<'_>) -> Result<(), Problem> {
    match top_level_keys().into_iter().find(|key| table.contains_key(key.as_str())) {
        Some(key) => {
            Err((offset_of(table, &key, 0), format!("`{key}` is not part of [failover]; move it above that line")))
        }
        None => Ok(()),
    }
}

/// Fails unless the value of `key` maps each name to a reason that is not blank.
fn require_reasons(key: &str, value: &Spanned<DeValue<'_>>) -> Result<(), Problem> {
    let missing = || format!("`{key}` needs a reason for each name, as in {key} = {{ \"NAME\" = \"REASON\" }}");
    let DeValue::Table(reasons) = value.get_ref() else {
        return Err((value.span().start, missing()));
    };

    for (name, reason) in reasons {
        let problem = match reason.get_ref() {
            DeValue::String(text) if !text.trim().is_empty() => continue,
            DeValue::Table(_) => {
                "a name with a period needs quotes, as in \"aws_s3_bucket.data\" = \"REASON\"".to_owned()
            }
            _ => missing(),
        };
        return Err((name.span().start, problem));
    }
    Ok(())
}
