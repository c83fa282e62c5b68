//! The model of GetKeyLastUsage.
//!
//! A node commits the uses that it served up to a minute late, and a crash loses them. A response therefore need not
//! show any particular use. But a node that reports a use which it did not serve has read it from the log, and every
//! later response must show that use or a newer one.

use keyrum_types::Operation;

use super::super::spec::{Effect, Spec};
use super::Property;
use super::call_fields::{string_field, time_ms};
use super::history_index::Key;
use super::translator::Translator;
use crate::experiment::Call;

const UNCOMMITTED: u16 = 1;
const COMMITTED: u16 = 1 << 1;
const NAMES: [&str; 2] = ["none", "committed"];

pub(super) fn spec() -> Spec {
    Spec::machine(&NAMES, UNCOMMITTED, &[(UNCOMMITTED, COMMITTED)])
}

impl Translator<'_> {
    pub(super) fn read_last_use(&mut self, key: Key<'_>) {
        let last = &self.response["KeyLastUsage"];
        let reported_ms = time_ms(&last["Timestamp"]);
        let node = self.call.node;
        let may_have_served = |call: &Call| call.node.is_none() || call.node == node;
        // ReEncrypt also uses a key under which the index does not list it.
        let operation = string_field(last, "Operation").and_then(Operation::from_name);
        let is_from_log = node.is_some()
            && operation.is_some_and(|operation| {
                operation != Operation::ReEncrypt && !key.local_calls(operation).any(may_have_served)
            });
        for at_ms in &key.facts.uses {
            let object = key.object(Property::Use(*at_ms));
            if reported_ms.is_none_or(|reported_ms| reported_ms < *at_ms) {
                self.add(object, Effect::observe(UNCOMMITTED));
            } else if is_from_log {
                self.add(object, Effect::observe(COMMITTED));
            }
        }
    }
}
