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

    /// Returns the last value of `STACK:NAME`, or else of `NAME`. Both count as used.
    pub(super) fn get(&self, stack: &str, name: &str) -> Option<&'a str> {
        let find = |wanted: &str| {
            let (name, value) = self.values.iter().rfind(|(name, _)| name == wanted)?;
            self.used.borrow_mut().insert(name.clone());
            Some(value.as_str())
        };
        // Look up both, so that a `NAME` which this stack replaces is not reported as unused.
        let for_stack = find(&format!("{stack}:{name}"));
        let for_all_stacks = find(name);
        for_stack.or(for_all_stacks)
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
