//! Applies settings from the command line that replace those of a scenario file: `--set NAME=VALUE`.
//!
//! They are applied to the parsed TOML. Every field of the file can therefore be set, and an override is validated like
//! the file's own value. For example, `--set nodes=5` sets `nodes` in `[topology]`, `--set reads=local` sets `reads` in
//! every `[[workload]]`, and `--set fault.2.for=3s` changes only the second `[[fault]]`.

use std::fmt;
use std::str::FromStr;

use keyrum_node::deployment::Deployment;
use toml::Spanned;
use toml::de::{DeArray, DeTable, DeValue};

use super::inject_settings;
use crate::formatting::list;
use crate::names::REGIONS;

/// The settings that have a short name, grouped by the table that contains them (`""` for the top level). Other
/// settings need their full path.
const SHORT_NAMES: [(&str, &[&str]); 5] = [
    (
        "topology",
        &[
            "regions",
            "nodes",
            "snapshot_every",
            "propagation_delay",
            "hold_transient",
            "propagation_affects_writes",
            "request_quotas",
            "request_quota_factor",
            "attestation_root",
            "client_context",
            "seed_files",
            "seed_parameters",
            "identities",
            "enforce_iam",
            "account",
            "node_round_trip_ms",
            "heartbeat",
            "election_timeout",
        ],
    ),
    ("workload", &["reads", "clients", "objects"]),
    ("link", &["round_trip_ms", "jitter_ms", "loss"]),
    ("random", &["per_minute", "events_per_minute"]),
    ("", &["audit", "conformance", "minutes", "program_limit", "stress", "without"]),
];

/// One `--set NAME=VALUE` flag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Override {
    /// A short name such as `reads`, or a path such as `topology.nodes` or `fault.2.for`.
    pub name: String,
    /// A TOML value. A string needs no quotes.
    pub value: String,
}

impl FromStr for Override {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('=').map(|(name, value)| (name.trim(), value.trim())) {
            Some((name, value)) if !name.is_empty() && !value.is_empty() => {
                Ok(Self { name: name.to_owned(), value: value.to_owned() })
            }
            _ => Err("expected NAME=VALUE, such as reads=local"),
        }
    }
}

impl fmt::Display for Override {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.value)
    }
}

impl Override {
    /// Returns the settings that a deployment's flags stand for, followed by `others`.
    pub fn with_deployment(deployment: &Deployment, others: &[Self]) -> Vec<Self> {
        let settings = deployment.settings().into_iter().map(|(name, value)| Self { name, value: value.to_string() });
        settings.chain(others.iter().cloned()).collect()
    }

    /// Returns the setting's full path.
    pub(crate) fn path(&self) -> Vec<&str> {
        let short = SHORT_NAMES.iter().find(|(_, names)| names.contains(&self.name.as_str()));
        let table = short.map(|(table, _)| *table).filter(|table| !table.is_empty());
        table.into_iter().chain(self.name.split('.')).collect()
    }

    /// Sets the value in a parsed scenario file. Missing `[topology]`, `[limits]` and `[[link]]` tables are created.
    /// The short name `reads` also applies to each workload's readers. An application gets the `[values]` too, so for
    /// one, the setting can add a value.
    pub(super) fn apply<'i>(&'i self, root: &mut DeTable<'i>, has_application: bool) -> Result<(), String> {
        let path = self.path();
        let short_names = || SHORT_NAMES.iter().flat_map(|(_, names)| names.iter());
        if path.len() == 1 && !short_names().any(|name| *name == self.name) {
            return Err(format!(
                "there is no setting {:?}; use one of {}, a path such as fault.1.inject, or values.NAME for a value \
                 of your script or application",
                self.name,
                list(short_names())
            ));
        }

        // A value that is not valid TOML is a string without quotes.
        let value = DeValue::parse(&self.value)
            .map_or_else(|_| DeValue::String(self.value.as_str().into()), Spanned::into_inner);

        // Create the table if it is missing and has defaults.
        match path[0] {
            table @ ("topology" | "limits") if !root.contains_key(table) => {
                insert(root, table, DeValue::Table(DeTable::new()))
            }
            "values" if has_application && !root.contains_key("values") => {
                insert(root, "values", DeValue::Table(DeTable::new()))
            }
            "link" if !root.contains_key("link") => {
                let links = link_all_regions(root)?;
                insert(root, "link", links);
            }
            _ => {}
        }
        if let ["values", name] = path[..]
            && !has_application
            && root.get("values").is_none_or(|values| values.get_ref().get(name).is_none())
        {
            return Err(format!(
                "the scenario's [values] table has no `{name}`; add it to the file, or put your application after `--`"
            ));
        }

        match path[..] {
            // An account ID looks like a number.
            ["topology", "account"] if !value.is_str() => {
                set(root, &path, &DeValue::String(self.value.as_str().into()))?
            }
            ["fault", ..] if !root.contains_key("fault") && root.contains_key("script") => {
                return Err("the scenario has no `fault` table to change; write $NAME in the script's fault, \
                            define it in [values], and set values.NAME"
                    .to_owned());
            }
            ["fault", ..] => {
                let first_region = first_region(root);
                for_each_table(root, &path, &mut |table, field| self.set_in_fault(table, field, &value, &first_region))?
            }
            _ => set(root, &path, &value)?,
        }

        // Two settings also affect a related field.
        if path == ["topology", "seed_files"]
            && let Some(DeValue::Table(topology)) = root.get_mut("topology").map(Spanned::get_mut)
        {
            topology.remove("seed");
        }
        if self.name == "reads" {
            let workloads = root.get_mut("workload").into_iter().flat_map(|all| tables(all.get_mut()));
            for workload in workloads.filter(|workload| workload.contains_key("readers")) {
                set(workload, &["readers", "reads"], &value)?;
            }
        }
        Ok(())
    }

    /// Sets a field of a `[[fault]]` table. Most settings are among the words of its `inject`.
    fn set_in_fault<'i>(
        &self,
        table: &mut DeTable<'i>,
        field: &'i str,
        value: &DeValue<'i>,
        first_region: &str,
    ) -> Result<(), String> {
        let is_own_field = ["inject", "at", "for", "when", "when_in", "when_after", "heals", "random"].contains(&field);
        if let Some(inject) = table.get("inject").and_then(|inject| inject.get_ref().as_str()) {
            let text = match value {
                DeValue::String(text) => text.to_string(),
                DeValue::Array(items) => {
                    Vec::from_iter(items.iter().filter_map(|item| item.get_ref().as_str())).join(",")
                }
                _ => self.value.clone(),
            };
            // The table's own field replaces the option of the same name.
            let text = (!is_own_field).then_some(text.as_str());
            let words = inject_settings::replace(inject, field, text, first_region)?;
            insert(table, "inject", DeValue::String(words.into()));
            if !is_own_field {
                return Ok(());
            }
        }
        insert(table, field, value.clone());
        Ok(())
    }
}

/// Removes the faults whose latency or share `settings` have set to zero, which gives a sweep its baseline. Call this
/// after applying all settings, because they select faults by their numbers in the file.
pub(super) fn remove_zero_faults(root: &mut DeTable<'_>, settings: &[Override]) {
    let sets_size = |setting: &Override| matches!(setting.path()[..], ["fault", .., "latency" | "percent" | "share"]);
    if settings.iter().any(sets_size)
        && let Some(DeValue::Array(faults)) = root.get_mut("fault").map(Spanned::get_mut)
    {
        let kept = faults.iter().filter(|fault| {
            let inject = fault.get_ref().get("inject").and_then(|inject| inject.get_ref().as_str());
            !inject.is_some_and(inject_settings::has_zero_size)
        });
        *faults = kept.cloned().collect();
    }
}

/// Returns the name of the scenario's first Region.
fn first_region(root: &DeTable<'_>) -> String {
    let regions = root.get("topology").and_then(|topology| topology.get_ref().get("regions"));
    let first = match regions.map(Spanned::get_ref) {
        Some(DeValue::Array(names)) => names.first().and_then(|name| name.get_ref().as_str()),
        _ => None,
    };
    first.unwrap_or(REGIONS[0]).to_owned()
}

/// Sets a field in each table that a path selects.
fn set<'i>(table: &mut DeTable<'i>, path: &[&'i str], value: &DeValue<'i>) -> Result<(), String> {
    for_each_table(table, path, &mut |table, field| {
        insert(table, field, value.clone());
        Ok(())
    })
}

/// Calls `change` with each table that a path selects, and with the path's last name. In an array of tables, a path
/// selects all of them, unless it has the number of one.
fn for_each_table<'i>(
    table: &mut DeTable<'i>,
    path: &[&'i str],
    change: &mut impl FnMut(&mut DeTable<'i>, &'i str) -> Result<(), String>,
) -> Result<(), String> {
    let name = path[0];
    let mut rest = &path[1..];
    if rest.is_empty() {
        return change(table, name);
    }

    let mut inner_tables = table.get_mut(name).map_or_else(Vec::new, |inner_tables| tables(inner_tables.get_mut()));
    if inner_tables.is_empty() {
        return Err(format!("the scenario has no `{name}` table to change; add one to the file"));
    }

    // A number in the path, such as the 2 in `fault.2.for`, selects one of the tables.
    if let Ok(number) = rest[0].parse::<usize>() {
        if !(1..=inner_tables.len()).contains(&number) || rest.len() == 1 {
            return Err(format!("expected {name}.NUMBER.FIELD, with a number from 1 to {}", inner_tables.len()));
        }
        inner_tables = vec![inner_tables.swap_remove(number - 1)];
        rest = &rest[1..];
    }

    inner_tables.into_iter().try_for_each(|table| for_each_table(table, rest, change))
}

/// Returns the value itself if it is a table, or the tables in it if it is an array.
fn tables<'v, 'i>(value: &'v mut DeValue<'i>) -> Vec<&'v mut DeTable<'i>> {
    match value {
        DeValue::Table(table) => vec![table],
        DeValue::Array(items) => items.iter_mut().flat_map(|item| tables(item.get_mut())).collect(),
        _ => Vec::new(),
    }
}

/// Returns a `[[link]]` table without latency for each pair of the scenario's Regions.
fn link_all_regions<'i>(root: &DeTable<'i>) -> Result<DeValue<'i>, String> {
    let regions = root.get("topology").and_then(|topology| topology.get_ref().get("regions"));
    let first_regions = |count: usize| REGIONS.iter().take(count).map(|name| DeValue::String((*name).into())).collect();
    let names: Vec<DeValue<'i>> = match regions.map(Spanned::get_ref) {
        Some(DeValue::Array(names)) => names.iter().map(|name| name.get_ref().clone()).collect(),
        Some(DeValue::Integer(count)) => first_regions(count.as_str().parse().unwrap_or(0)),
        _ => first_regions(REGIONS.len()),
    };
    if names.len() < 2 {
        return Err("a link connects two Regions, but the topology has only one; to slow the links between a Region's nodes, set node_round_trip_ms".to_owned());
    }

    let zero = DeValue::parse("0").expect("0 is a TOML value").into_inner();
    let mut links = DeArray::new();
    for (index, one) in names.iter().enumerate() {
        for other in &names[index + 1..] {
            let mut link = DeTable::new();
            let between = [one, other].into_iter().cloned().map(without_position).collect();
            insert(&mut link, "between", DeValue::Array(between));
            insert(&mut link, "round_trip_ms", zero.clone());
            links.push(without_position(DeValue::Table(link)));
        }
    }
    Ok(DeValue::Array(links))
}

fn insert<'i>(table: &mut DeTable<'i>, name: &'i str, value: DeValue<'i>) {
    table.insert(without_position(name.into()), without_position(value));
}

/// Gives a value a position beyond the end of any file, so that an error about the value names no line.
fn without_position<T>(value: T) -> Spanned<T> {
    const BEYOND: usize = u32::MAX as usize;
    Spanned::new(BEYOND..BEYOND, value)
}
