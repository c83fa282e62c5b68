//! Holds the *overrides*: the `--seed-parameter NAME=VALUE` pairs that supply values to CloudFormation templates, such
//! as a template's parameter or `AWS::Region`.
//!
//! `Stage=prod` applies to every stack, and `orders:Stage=dev` replaces it in the stack `orders`. Each lookup is
//! remembered, so that `missing::unused_override` can report a name that no template mentions.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// The names and values that the user has supplied, and the names that a template has used.
pub(super) struct Overrides<'a> {
    values: &'a [(String, String)],
    used: RefCell<BTreeSet<String>>,
}

impl<'a> Overrides<'a> {
    pub(super) fn new(values: &'a [(String, String)]) -> Self {
        Self { values, used: RefCell::default() }
    }

    /// Returns the last value of `STACK:NAME`, or else of `NAME`, and marks the name as used.
    pub(super) fn get(&self, stack: &str, name: &str) -> Option<&'a str> {
        self.mark_used(stack, name);

        let values = self.values;
        let find = |wanted: &str| values.iter().rfind(|(name, _)| name == wanted);
        let (_, value) = find(&format!("{stack}:{name}")).or_else(|| find(name))?;
        Some(value.as_str())
    }

    /// Notes that a stack mentions a name. That covers both `STACK:NAME` and `NAME`, so that a `NAME` which this stack
    /// replaces is not reported as unused.
    pub(super) fn mark_used(&self, stack: &str, name: &str) {
        let for_stack = format!("{stack}:{name}");
        for (supplied, _) in self.values {
            if supplied == name || *supplied == for_stack {
                self.used.borrow_mut().insert(supplied.clone());
            }
        }
    }

    /// Returns the value of each name with a prefix, by the rest of the name. All count as used.
    pub(super) fn with_prefix(&self, stack: &str, prefix: &str) -> BTreeMap<String, String> {
        let for_stack = format!("{stack}:");
        let names = self.values.iter().map(|(name, _)| name.strip_prefix(&for_stack).unwrap_or(name));
        let entry = |name: &str| Some((name.strip_prefix(prefix)?.to_owned(), self.get(stack, name)?.to_owned()));
        names.filter_map(entry).collect()
    }

    /// Returns a name that no template has used, which is probably misspelled.
    pub(super) fn unused(&self) -> Option<&'a str> {
        self.values.iter().map(|(name, _)| name.as_str()).find(|name| !self.used.borrow().contains(*name))
    }
}
