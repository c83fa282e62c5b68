//! The values of `--seed-parameter`.

use std::cell::RefCell;
use std::collections::BTreeSet;

/// The names and values that the user has supplied, and the names that a template has used.
pub(super) struct Overrides<'a> {
    values: &'a [(String, String)],
    used: RefCell<BTreeSet<String>>,
}

impl<'a> Overrides<'a> {
    pub(super) fn new(values: &'a [(String, String)]) -> Self {
        let used = RefCell::default();
        Self { values, used }
    }

    /// Returns the last value of `STACK:NAME`, or else of `NAME`.
    pub(super) fn get(&self, stack: &str, name: &str) -> Option<&'a str> {
        let find = |wanted: &str| {
            let (name, value) = self.values.iter().rfind(|(name, _)| name == wanted)?;
            self.used.borrow_mut().insert(name.clone());
            Some(value.as_str())
        };
        find(&format!("{stack}:{name}")).or(find(name))
    }

    /// Returns a name that no template has used, which is probably misspelled.
    pub(super) fn unused(&self) -> Option<&'a str> {
        let mut names = self.values.iter().map(|(name, _)| name.as_str());
        names.find(|name| !self.used.borrow().contains(*name))
    }
}
