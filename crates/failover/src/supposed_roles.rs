//! Builds the roles that exist only in the check's own copies of a state.

use std::collections::BTreeMap;

use keyrum_state::{IamSettings, Role, SESSION_SECONDS_MIN};
use keyrum_types::{AccountId, UnixMillis};

/// The real role's tags are unknown. This trust policy makes the check try any, as it does for session tags.
const TRUST: &str = r#"{"Statement":{"Effect":"Allow","Principal":{"AWS":"*"},"Action":"sts:TagSession"}}"#;

/// The name and the document of the policy that stands for a principal's unknown Allows.
pub(crate) const ASSUMED_POLICY: (&str, &str) =
    ("assumed-by-keyrum", r#"{"Statement":{"Effect":"Allow","Action":"kms:*","Resource":"*"}}"#);

/// Returns a role without policies. `number` makes its ID unique.
pub(crate) fn new_role(account: AccountId, path: &str, name: &str, number: usize) -> Role {
    Role {
        account,
        path: path.to_owned(),
        name: name.to_owned(),
        id: format!("AROAUNUSED{number:011}"),
        created: UnixMillis(0),
        tags: BTreeMap::new(),
        trust: TRUST.into(),
        policies: BTreeMap::new(),
        boundary: None,
        session_seconds_max: SESSION_SECONDS_MIN,
        iam: IamSettings::default(),
    }
}

/// Returns a role whose own policy allows everything.
pub(crate) fn unnamed_role(account: AccountId, name: &str) -> Role {
    let policies = [(ASSUMED_POLICY.0.to_owned(), ASSUMED_POLICY.1.into())].into();
    Role { id: format!("AROAOTHER{account}"), policies, ..new_role(account, "/", name, 0) }
}
