//! Recognizes administrators and copying roles by their own policies, whatever key they use. See `users`.

use std::rc::Rc;

use keyrum_authz::{NamedPrincipal, Statement};
use keyrum_types::AccountId;

use crate::operations::Operations;
use crate::rule::{Layer, Rule};
use crate::values::OTHER;

/// The services that assume a role in order to copy data to another Region.
const COPYING_SERVICES: [&str; 3] = ["s3.amazonaws.com", "batchoperations.s3.amazonaws.com", "backup.amazonaws.com"];

/// Returns whether one of a principal's own rules allows all of KMS on every key of its account. A condition on the
/// session, such as one that requires MFA, leaves it an administrator. One that selects keys or requests does not.
pub(crate) fn is_administrator(rules: &[Rc<Rule>], partition: &str, account: AccountId) -> bool {
    let selects_requests = |key: &str| key.starts_with("kms:") || key.starts_with("aws:resourcetag/");
    let covers_everything = |statement: &Statement| {
        statement.covers_action("kms:putkeypolicy")
            && statement.may_cover_resource(&format!("arn:{partition}:kms:{OTHER}:{account}:key/{OTHER}"))
    };

    rules.iter().filter(|rule| rule.layer == Layer::Identity && !rule.is_deny).any(|rule| {
        rule.operations == Operations::examined()
            && !rule.has_variable_resource
            && !rule.condition_keys().any(selects_requests)
            && rule.statement().is_some_and(covers_everything)
    })
}

/// Returns whether the statements of a trust policy admit S3 or Backup, and nobody else.
pub(crate) fn trusts_only_copying_services(trust: &[Statement]) -> bool {
    let is_copying = |named: &NamedPrincipal| match named {
        NamedPrincipal::Service(name) => COPYING_SERVICES.contains(&name.as_str()),
        _ => false,
    };

    let allows = trust.iter().filter(|statement| !statement.is_deny());
    let mut trusted = allows.flat_map(Statement::named_principals).peekable();
    trusted.peek().is_some() && trusted.all(is_copying)
}
