//! Runs the rule tables for an organization's control policies.

use keyrum_authz::{Policy, PolicyKind};

use crate::fixtures::check_table;

/// Catches a policy that can stop the use of a key but counts as harmless, and the reverse.
#[test]
fn reach() {
    check_table(include_str!("table/control-reach.txt"), 3, |cells| {
        let policy = Policy::parse(&format!(r#"{{"Statement":[{}]}}"#, cells[0]), PolicyKind::ServiceControl).unwrap();
        let effect = match (policy.restricts_key_use(), policy.is_allow_list()) {
            (false, _) => "none",
            (true, false) => "denies",
            (true, true) => "allow-list",
        };
        effect.to_owned()
    });
}
