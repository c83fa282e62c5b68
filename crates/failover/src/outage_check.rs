//! Checks the loss of one Region, key by key. `check` runs one [`OutageCheck`] for each Region whose loss it assumes.
//!
//! This module chooses the keys and, for each key, the principals. `key_check` then finds each principal's *uses*, the
//! requests that succeed in the lost Region, and reports those that no other Region serves. All keys share one list of
//! findings, so that a policy which breaks ten keys is reported once.
//!
//! A *declared* principal is a user or role that exists in the lost Region's state. An [`Actor`] is any principal as
//! one Region knows it, with its policies.

use std::collections::BTreeSet;
use std::rc::Rc;

use keyrum_types::{PrincipalName, Region};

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
        let declared_arns = BTreeSet::from_iter(self.lost.state.principal_arns());
        let declared_actors = self.selected_actors(&declared_arns);

        for key in self.lost.state.all_keys().filter(|key| self.selection.includes_key(key)) {
            // Check the declared principals, and those that only this key's rules or calls name. The latter include
            // services, which have no account of their own, and act in the key's.
            let check = KeyCheck::new(self, key);
            let named = check.named_principals();
            let undeclared_actors = named
                .difference(&declared_arns)
                .filter(|name| self.selection.includes_principal(name))
                .map(|name| self.lost.actor(name, key.account));
            let actors = declared_actors.iter().cloned().chain(undeclared_actors);

            // Keep the principals that can use the key, and report the uses that no other Region serves.
            let principals = check.principals_with_uses(actors, &mut cache);
            keys.push(check.judge(&principals, &mut findings));
            check.add_notes(&principals, notes);
        }

        // `Report::conclude` fills in the summary.
        Outage { lost: self.lost.region().clone(), summary: String::new(), keys, findings: findings.finish() }
    }

    /// Looks up the selected ones of the users and roles with these ARNs, each in the account that its ARN names.
    fn selected_actors(&self, arns: &BTreeSet<String>) -> Vec<Rc<Actor>> {
        arns.iter()
            .filter(|arn| self.selection.includes_principal(arn))
            .map(|arn| {
                let (account, _) = PrincipalName::split_account(arn).expect("a user's or role's ARN has an account");
                self.lost.actor(arn, account)
            })
            .collect()
    }
}
