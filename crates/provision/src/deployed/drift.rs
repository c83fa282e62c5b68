//! Finds the *drift*: what a state says about a key or an identity, although an export shows something else.
//!
//! Either file may be the older one, so each difference is a gap. The files are collected twice, with and without the
//! states, and the results are compared wherever an export is complete. A plan counts in both, so it causes no drift.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::{RawPolicy, one_or_many};
use keyrum_control::failover::GapKind;
use keyrum_state::GrantPrincipal;
use keyrum_types::{Region, account_of, alias_arn};
use serde_json::{Value, json};

use super::repair::concerns_kms;
use super::resources::{DeployedResources, Holder, Key, KeyPlace};
use crate::description::WantedState;
use crate::holders::HolderKind;
use crate::skip::Skip;

/// The settings of a resource that can decide a request, by their names in a sentence.
type Settings = BTreeMap<String, Canonical>;

/// One setting of a resource, in a form in which equivalent settings are equal.
#[derive(PartialEq)]
enum Canonical {
    /// The setting's name says everything, as for an alias.
    Present,
    Arn(String),
    KeyState(WantedState),
    PrimaryRegion(Option<Region>),
    Tags(BTreeMap<String, String>),
    Grant {
        grantee: GrantPrincipal,
        operations: BTreeSet<&'static str>,
        context_equals: BTreeMap<String, String>,
        context_subset: BTreeMap<String, String>,
        source_arn: Option<String>,
    },
    Policy {
        statements: BTreeSet<Element>,
        has_variables: bool,
    },
    UnreadablePolicy(String),
}

/// A statement of a policy, or one of its members, without regard to order or spelling.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Element {
    Members(BTreeMap<String, Element>),
    Items(BTreeSet<String>),
}

impl Element {
    fn has_variable(&self) -> bool {
        match self {
            Self::Members(members) => members.iter().any(|(name, member)| name.contains("${") || member.has_variable()),
            Self::Items(items) => items.iter().any(|item| item.contains("${")),
        }
    }
}

/// Adds a gap for each resource of `all` that differs in `exported`, which has the same files without the states.
pub(super) fn add_gaps(all: &mut DeployedResources, exported: &DeployedResources) {
    let DeployedResources { keys, holders, policies, report, .. } = all;
    for (place, key) in keys.iter().filter(|(place, _)| exported.is_exported(&place.arn())) {
        let settings = |key| key_settings(place, key, exported);
        if let Some(reason) = difference(&settings(key), exported.keys.get(place).map(settings)) {
            report.skip(&key.definition, place.gap(GapKind::KeySettings, reason));
        }
    }

    for (name, holder) in holders.iter().filter(|(_, holder)| exported.is_exported(&holder.arn)) {
        let own = holder.entity.iter().map(|entity| &entity.definition);
        let mut definitions =
            own.chain(holder.inline.values().map(|policy| &policy.definition)).chain(holder.attached.values());
        let reason = difference(&holder_settings(holder), exported.holders.get(name).map(holder_settings));
        if let (Some(definition), Some(reason)) = (definitions.next(), reason) {
            let principal = (name.kind != HolderKind::Group).then_some(holder.arn.as_str());
            report.skip(definition, Skip::permissions(principal, reason));
        }
    }

    for (arn, policy) in policies.iter().filter(|(arn, _)| exported.is_exported(arn)) {
        let settings =
            |document: &str| Settings::from_iter(meaning(document).map(|setting| ("document".to_owned(), setting)));
        let other = exported.policies.get(arn).map(|other| settings(&other.document));
        if let Some(reason) = difference(&settings(&policy.document), other) {
            report.skip(&policy.definition, Skip::permissions(None, reason));
        }
    }
}

/// Returns the reason of a gap, unless the settings agree. `exported` is `None` if the export lacks the resource.
fn difference(settings: &Settings, exported: Option<Settings>) -> Option<String> {
    const REMEDY: &str = "refresh the state, or export the account again";
    let Some(exported) = exported else {
        return (!settings.is_empty()).then(|| format!("a state has it, but the export does not; {REMEDY}"));
    };

    let names = BTreeSet::from_iter(settings.keys().chain(exported.keys()).map(String::as_str));
    let differing = Vec::from_iter(names.into_iter().filter(|name| settings.get(*name) != exported.get(*name)));
    (!differing.is_empty())
        .then(|| format!("a state and the export disagree about its {}; {REMEDY}", differing.join(" and its ")))
}

fn key_settings(place: &KeyPlace, key: &Key, exported: &DeployedResources) -> Settings {
    let mut settings = Settings::from([
        ("key state".to_owned(), Canonical::KeyState(key.state)),
        ("primary Region".to_owned(), Canonical::PrimaryRegion(key.primary_region.clone())),
        ("tags".to_owned(), Canonical::Tags(key.tags.clone())),
    ]);
    settings.extend(key.policy.as_deref().and_then(meaning).map(|setting| ("key policy".to_owned(), setting)));

    for alias in &key.aliases {
        if exported.is_exported(&alias_arn(&place.region, place.key.account, alias)) {
            settings.insert(alias.to_string(), Canonical::Present);
        }
    }
    for (id, grant) in &key.grants {
        let terms = &grant.terms;
        let constraints = &terms.constraints;
        let setting = Canonical::Grant {
            grantee: terms.grantee.clone(),
            operations: terms.operations.iter().map(|operation| operation.name()).collect(),
            context_equals: constraints.context_equals.clone().unwrap_or_default(),
            context_subset: constraints.context_subset.clone().unwrap_or_default(),
            source_arn: constraints.source_arn.clone(),
        };
        settings.insert(format!("grant {id}"), setting);
    }
    settings
}

fn holder_settings(holder: &Holder) -> Settings {
    let mut settings = Settings::new();
    if let Some(entity) = &holder.entity {
        settings.insert("ARN".to_owned(), Canonical::Arn(holder.arn.clone()));
        settings.insert("tags".to_owned(), Canonical::Tags(entity.tags.clone()));
        settings
            .extend(entity.boundary_arn.clone().map(|arn| ("permissions boundary".to_owned(), Canonical::Arn(arn))));
    }
    for (name, policy) in &holder.inline {
        settings.extend(meaning(&policy.document).map(|setting| (format!("policy {name}"), setting)));
    }
    settings.extend(holder.attached.keys().map(|arn| (format!("attachment of {arn}"), Canonical::Present)));
    settings.extend(holder.groups.keys().map(|group| (format!("group {}", group.name), Canonical::Present)));
    settings
}

/// Returns a policy's statements about KMS in a form that ignores how they are written, or `None` if it has none. AWS
/// rewrites a key policy, and Terraform keeps the configured text as long as the two are equivalent.
fn meaning(policy: &str) -> Option<Canonical> {
    let Some(document) = RawPolicy::parse(policy) else {
        return Some(Canonical::UnreadablePolicy(policy.to_owned()));
    };
    let about_kms = document.statements().filter(|statement| concerns_kms(*statement));
    let statements = BTreeSet::from_iter(about_kms.map(|statement| normalized(statement.json(), "")));
    let has_variables = document.supports_variables() && statements.iter().any(Element::has_variable);
    if statements.is_empty() { None } else { Some(Canonical::Policy { statements, has_variables }) }
}

/// Returns the member `name` of a statement, with its lists as sets.
fn normalized(value: &Value, name: &str) -> Element {
    if let Value::Object(members) = value {
        let members = members.iter().filter(|(name, _)| *name != "Sid");
        return Element::Members(members.map(|(name, value)| (name.clone(), normalized(value, name))).collect());
    }
    if matches!(name, "Principal" | "NotPrincipal") {
        return normalized(&json!({ "AWS": value }), name);
    }

    let item = |item: &Value| {
        let text = item.as_str().map_or_else(|| item.to_string(), str::to_owned);
        match name {
            "Action" | "NotAction" => text.to_ascii_lowercase(),
            "AWS" if text.ends_with(":root") => account_of(&text).unwrap_or_default().to_owned(),
            _ => text,
        }
    };
    Element::Items(one_or_many(value).iter().map(item).collect())
}
