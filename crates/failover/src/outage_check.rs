//! Checks the loss of one Region, key by key. `check` runs one [`OutageCheck`] for each Region whose loss it assumes.
//!
//! This module chooses the keys and, for each key, the principals. `key_check` then finds each principal's *uses*, the
//! requests that succeed in the lost Region, and reports those that no other Region serves. All keys share one list of
//! findings, so that a policy which breaks ten keys is reported once.

use std::collections::BTreeSet;
use std::rc::Rc;

use keyrum_types::Region;

use crate::compare::Cache;
use crate::findings::Findings;
use crate::key_check::KeyCheck;
use crate::recorded::RecordedCalls;
use crate::report::Outage;
use crate::selection::Selection;
use crate::site::{Actor, Site};

/// The check of one lost Region.
pub(crate) struct OutageCheck<'s> {
    /// The state of the lost Region. A `Site` is one Region's state.
    pub(crate) lost: &'s Site<'s>,
    /// The reachable Regions that may take over.
    pub(crate) survivors: Vec<&'s Site<'s>>,
    /// The Regions that would be survivors if they were reachable.
    pub(crate) unreachable: Vec<&'s Region>,
    /// The only Region that may take over, if `--to` names one.
    pub(crate) to: Option<&'s Region>,
    /// The command's flags: which keys, principals and operations to check, and which failures to accept.
    pub(crate) selection: &'s Selection,
    /// The real calls that have succeeded on the cluster.
    pub(crate) calls: &'s RecordedCalls,
}

impl OutageCheck<'_> {
    /// Checks every selected key, and adds the notes that apply to `notes`.
    pub(crate) fn run(&self, notes: &mut BTreeSet<String>) -> Outage {
        let mut findings = Findings::default();
        let mut cache = Cache::default();
        let mut keys = Vec::new();
        let declared_names = BTreeSet::from_iter(self.lost.state.principal_arns());
        // The users and roles that the Region's state defines, each as an `Actor`: a principal as one Region knows it.
        // They are the same for all keys, so they are looked up only for the first.
        let mut declared: Option<Vec<Rc<Actor>>> = None;

        for key in self.lost.state.all_keys().filter(|key| self.selection.includes_key(key)) {
            // Choose the principals to check: the declared ones, and those that only this key's rules or calls name.
            let check = KeyCheck::new(self, key);
            let select =
                |name: &String| self.selection.includes_principal(name).then(|| self.lost.actor(name, key.account));
            let declared = declared.get_or_insert_with(|| declared_names.iter().filter_map(select).collect());
            let named = check.named_principals();
            let actors = declared.iter().cloned().chain(named.difference(&declared_names).filter_map(select));

            // Find their uses, and report those that no other Region serves.
            let clients = check.clients(actors, &mut cache);
            keys.push(check.judge(&clients, &mut findings));
            check.add_notes(&clients, notes);
        }

        // The summary is filled in later.
        Outage { lost: self.lost.region().clone(), summary: String::new(), keys, findings: findings.finish() }
    }
}
