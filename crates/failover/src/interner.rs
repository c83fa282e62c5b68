//! Gives equal values equal numbers, which are cheaper to compare and to hash.

use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::Hash;

use crate::rule::{Resources, Terms};

/// The number of a rule's [`Terms`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct TermsId(usize);

/// The number of a statement's [`Resources`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ResourcesId(usize);

/// All Regions share one interner, so that their numbers can be compared.
#[derive(Default)]
pub(crate) struct Interner {
    terms: RefCell<HashMap<Terms, usize>>,
    resources: RefCell<HashMap<Resources, usize>>,
    principal_ids: RefCell<HashMap<String, usize>>,
    principal_names: RefCell<Vec<String>>,
}

impl Interner {
    pub(crate) fn terms_id(&self, terms: Terms) -> TermsId {
        TermsId(intern(&self.terms, terms))
    }

    pub(crate) fn resources_id(&self, resources: Resources) -> ResourcesId {
        ResourcesId(intern(&self.resources, resources))
    }

    /// Numbers principals consecutively, so that a set of them fits into a short bitmap.
    pub(crate) fn principal_id(&self, name: &str) -> usize {
        *self.principal_ids.borrow_mut().entry(name.to_owned()).or_insert_with(|| {
            let mut names = self.principal_names.borrow_mut();
            names.push(name.to_owned());
            names.len() - 1
        })
    }

    pub(crate) fn principal_name(&self, id: usize) -> String {
        self.principal_names.borrow()[id].clone()
    }
}

fn intern<T: Eq + Hash>(numbers: &RefCell<HashMap<T, usize>>, value: T) -> usize {
    let mut numbers = numbers.borrow_mut();
    let next = numbers.len();
    *numbers.entry(value).or_insert(next)
}
