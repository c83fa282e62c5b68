//! Collects the ways in which a cluster differs from its seed files, and renders the *notice* that lists them.
//!
//! A difference such as "the tag team differs from the template" is *resolved* if this start applies its property, and
//! otherwise *left* to `--update-stacks`. A *remark* is one that no update resolves, such as "the tag owner was added outside the template".

use std::collections::{BTreeMap, BTreeSet};

use keyrum_service::baseline::{Edits, UpdateScope};
use keyrum_state::StackResource;

use super::provenance::SettingKind;

/// The most created resources that a notice names.
const CREATED_LINES_MAX: usize = 20;

/// The differences of one resource.
pub(super) struct Differences {
    /// The word for the resource's file, such as "template".
    pub(super) noun: &'static str,
    pub(super) edits: Edits,
    /// Each resolved difference, after its property.
    pub(super) resolved: Vec<(String, String)>,
    pub(super) left: Vec<String>,
    pub(super) remarks: Vec<String>,
}

impl Differences {
    pub(super) fn new(noun: &'static str, edits: Edits) -> Self {
        Self { noun, edits, resolved: Vec::new(), left: Vec::new(), remarks: Vec::new() }
    }

    /// Notes a difference in a property, and returns whether this start resolves it.
    pub(super) fn note(&mut self, property: &str, text: String) -> bool {
        let is_resolved = self.edits.applies(property);
        if is_resolved {
            self.resolved.push((property.to_owned(), text));
        } else {
            self.left.push(text);
        }
        is_resolved
    }

    /// Notes that a property differs, and returns whether this start changes it.
    pub(super) fn differs(&mut self, property: &str) -> bool {
        self.note(property, format!("the {property} differs from the {}", self.noun))
    }

    /// Notes if a property's `current` value is not the `wanted` one, and overwrites it if this start changes it.
    pub(super) fn note_and_overwrite<T: PartialEq + Clone>(&mut self, property: &str, current: &mut T, wanted: &T) {
        if current != wanted && self.differs(property) {
            current.clone_from(wanted);
        }
    }

    /// Returns whether a file defines a setting. `template_settings` names those that the inventory knows.
    pub(super) fn is_from_file(&self, setting: &str, template_settings: &BTreeSet<String>) -> bool {
        template_settings.contains(setting) || self.edits.contains(setting)
    }

    /// Turns all differences into remarks, because no update may change the resource.
    pub(super) fn leave_all(&mut self) {
        self.remarks.extend(self.resolved.drain(..).map(|(_, text)| text));
        self.remarks.append(&mut self.left);
    }

    /// Returns the tags, policies or grants that a resource has after this start, and notes each difference.
    /// `template_settings` names those that a template has set, now or earlier, as in `tag team`. No others are
    /// removed.
    pub(super) fn merge<V: PartialEq + Clone>(
        &mut self,
        kind: SettingKind,
        current: &BTreeMap<String, V>,
        wanted: &BTreeMap<String, V>,
        template_settings: &BTreeSet<String>,
    ) -> BTreeMap<String, V> {
        let noun = self.noun;
        let mut merged = current.clone();
        for name in BTreeSet::from_iter(current.keys().chain(wanted.keys())) {
            let setting = kind.named(name);
            let text = match (current.get(name), wanted.get(name)) {
                (current, wanted) if current == wanted => continue,
                (Some(_), Some(_)) => format!("the {setting} differs from the {noun}"),
                (None, _) => format!("the {setting} is only in the {noun}"),
                (Some(_), None) if self.is_from_file(&setting, template_settings) => {
                    format!("the {setting} is no longer in the {noun}")
                }
                (Some(_), None) => {
                    self.remarks.push(format!("the {setting} was added outside the {noun}"));
                    continue;
                }
            };
            if self.note(&setting, text) {
                match wanted.get(name) {
                    Some(value) => merged.insert(name.clone(), value.clone()),
                    None => merged.remove(name),
                };
            }
        }
        merged
    }
}

/// Returns the name of a resource in a notice. That is only its ARN if it has no *logical ID*, a name in a template.
pub(super) fn label(resource: &StackResource) -> String {
    if resource.logical_id.is_empty() {
        resource.arn.clone()
    } else {
        format!("{} ({})", resource.qualified_name(), resource.arn)
    }
}

/// The differences of all resources, each by the resource's [`label`].
#[derive(Default)]
pub(super) struct Notice {
    /// The resources that were added to a cluster which already had stacks.
    pub(super) created: Vec<String>,
    pub(super) resolved: BTreeMap<String, BTreeSet<String>>,
    pub(super) left: BTreeMap<String, BTreeSet<String>>,
    pub(super) remarks: BTreeMap<String, BTreeSet<String>>,
}

impl Notice {
    pub(super) fn add(&mut self, label: &str, differences: Differences) {
        let resolved = Vec::from_iter(differences.resolved.into_iter().map(|(_, text)| text));
        for (section, lines) in [
            (&mut self.resolved, resolved),
            (&mut self.left, differences.left),
            (&mut self.remarks, differences.remarks),
        ] {
            if !lines.is_empty() {
                section.entry(label.to_owned()).or_default().extend(lines);
            }
        }
    }

    pub(super) fn add_remark(&mut self, label: &str, remark: String) {
        self.remarks.entry(label.to_owned()).or_default().insert(remark);
    }

    /// Returns the text for the user. `noun` is the word for the files.
    pub(super) fn render(&self, scope: UpdateScope, noun: &str) -> String {
        let mut text = String::new();
        for label in self.created.iter().take(CREATED_LINES_MAX) {
            text += &format!("keyrum: created {label}, which the cluster lacked\n");
        }
        if self.created.len() > CREATED_LINES_MAX {
            text += &format!("keyrum: created {} more\n", self.created.len() - CREATED_LINES_MAX);
        }

        let resolved_heading = match scope {
            UpdateScope::Everything => "--update-stacks has resolved these differences".to_owned(),
            _ => format!("resolved these differences, because the {noun}s have changed"),
        };
        let left_heading = format!(
            "warning: these resources differ from the {noun}s, and were left unchanged; to update them, start with \
             --update-stacks"
        );
        let remarks_heading = "warning: no update changes these differences".to_owned();
        for (heading, section) in
            [(resolved_heading, &self.resolved), (left_heading, &self.left), (remarks_heading, &self.remarks)]
        {
            if !section.is_empty() {
                text += &format!("keyrum: {heading}:\n");
            }
            for (label, lines) in section {
                text += &format!("  {label}\n");
                text.extend(lines.iter().map(|line| format!("    {line}\n")));
            }
        }
        text
    }
}
