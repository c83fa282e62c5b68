//! Collects the ways in which a cluster differs from its seed files, and renders the *notice* that lists them.
//!
//! A *change* is a difference that an update resolves, such as "the tag team differs from the template". A *remark* is
//! one that it leaves, such as "the tag owner was added outside the template".

use std::collections::{BTreeMap, BTreeSet};

use keyrum_state::StackResource;

use super::provenance::PartKind;

/// The most created resources that a notice names.
const CREATED_LINES_MAX: usize = 20;

/// The differences of one resource.
pub(super) struct Differences {
    /// The word for the resource's file, such as "template".
    pub(super) noun: &'static str,
    /// Those that an update applies.
    pub(super) changes: Vec<String>,
    /// Those that an update leaves.
    pub(super) remarks: Vec<String>,
}

impl Differences {
    pub(super) fn new(noun: &'static str) -> Self {
        Self { noun, changes: Vec::new(), remarks: Vec::new() }
    }

    /// If a property's `current` value is not the template's, notes a change, and overwrites `current` with `wanted`.
    pub(super) fn note_and_overwrite<T: PartialEq + Clone>(&mut self, property: &str, current: &mut T, wanted: &T) {
        if current != wanted {
            self.differs(property);
            current.clone_from(wanted);
        }
    }

    /// Notes that a property must be changed.
    pub(super) fn differs(&mut self, property: &str) {
        self.changes.push(format!("the {property} differs from the {}", self.noun));
    }

    /// Returns the template's tags or policies, together with the current ones that no template has set, and notes each
    /// difference. `template_parts` names those that a template has set, now or earlier, as in `tag team`.
    ///
    /// For example, a template once set the tag `old` and now sets `team`, and a user has added `owner`. The result has
    /// `team` and `owner`.
    pub(super) fn merge<V: PartialEq + Clone>(
        &mut self,
        kind: PartKind,
        current: &BTreeMap<String, V>,
        wanted: &BTreeMap<String, V>,
        template_parts: &BTreeSet<String>,
    ) -> BTreeMap<String, V> {
        let noun = self.noun;
        let mut merged = wanted.clone();
        for name in BTreeSet::from_iter(current.keys().chain(wanted.keys())) {
            let part = kind.part(name);
            match (current.get(name), wanted.get(name)) {
                (current, wanted) if current == wanted => {}
                (Some(_), Some(_)) => self.differs(&part),
                (None, _) => self.changes.push(format!("the {part} is only in the {noun}")),
                (Some(_), None) if template_parts.contains(&part) => {
                    self.changes.push(format!("the {part} is no longer in the {noun}"))
                }
                (Some(value), None) => {
                    self.remarks.push(format!("the {part} was added outside the {noun}"));
                    merged.insert(name.clone(), value.clone());
                }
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
    pub(super) changes: BTreeMap<String, BTreeSet<String>>,
    pub(super) remarks: BTreeMap<String, BTreeSet<String>>,
    /// The differences of the keys that belong to no stack, each with its place in its file.
    pub(super) of_key_lists: Vec<String>,
}

impl Notice {
    pub(super) fn add(&mut self, label: &str, differences: Differences) {
        for (section, lines) in [(&mut self.changes, differences.changes), (&mut self.remarks, differences.remarks)] {
            if !lines.is_empty() {
                section.entry(label.to_owned()).or_default().extend(lines);
            }
        }
    }

    /// Returns the text for the user. `is_applied` is whether an update has made the changes, and `noun` is the word
    /// for the stacks' files.
    pub(super) fn render(&self, is_applied: bool, noun: &str) -> String {
        let mut text = String::new();
        if !self.of_key_lists.is_empty() {
            text += "keyrum: warning: these keys differ from their seed file, which never changes an existing key; to \
                     apply an edit, use another data directory:\n";
            text.extend(self.of_key_lists.iter().map(|line| format!("  {line}\n")));
        }
        for label in self.created.iter().take(CREATED_LINES_MAX) {
            text += &format!("keyrum: created {label}, which the cluster lacked\n");
        }
        if self.created.len() > CREATED_LINES_MAX {
            text += &format!("keyrum: created {} more\n", self.created.len() - CREATED_LINES_MAX);
        }

        let changes_heading = if is_applied {
            "--update-stacks has resolved these differences".to_owned()
        } else {
            format!(
                "warning: these resources differ from the {noun}s, and were left unchanged; to update them, start with \
                 --update-stacks"
            )
        };
        let remarks_heading = "warning: a stack update does not change these differences";
        for (heading, section) in [(changes_heading.as_str(), &self.changes), (remarks_heading, &self.remarks)] {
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
