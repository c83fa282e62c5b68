//! Determines whom a line's `as=CALLER` stands for, given the users and roles that the cluster starts with.

use std::collections::BTreeSet;

use keyrum_state::Stacks;
use keyrum_types::{AccountId, IamName, PrincipalError, PrincipalName};

use super::{Action, Statement};
use crate::workload::api::Caller;

/// The ARNs of a cluster's users and roles, and their logical IDs.
#[derive(Default)]
pub(super) struct Principals {
    pub(super) arns: Vec<String>,
    pub(super) stacks: Stacks,
}

/// The value of `as`.
#[derive(Debug, Default, PartialEq)]
pub(super) enum NamedCaller {
    #[default]
    DefaultRoot,
    Root(AccountId),
    /// A role that need not exist. Without an account, it belongs to the default account.
    Role(IamName),
    /// A name alone. It must be that of a role, unless the cluster has no users and roles at all.
    Bare(IamName),
    /// The holder of the credentials in the response that this variable has saved.
    Saved(String),
}

impl NamedCaller {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        // These would pass for roles with the root user's permissions, which is not what they mean.
        let is_role = |name: &str| name != "root" && !name.contains(".amazonaws.com");
        match text.parse() {
            Ok(PrincipalName::Account(account) | PrincipalName::Root(account)) => Ok(Self::Root(account)),
            Ok(PrincipalName::Role(role)) => Ok(Self::Role(role)),
            Ok(PrincipalName::Bare(name)) if is_role(&name) => Ok(Self::Bare(IamName::bare(&name))),
            _ => Err(format!(
                "`{text}` is not a caller that a script can act as; use a 12-digit account ID for its root user, or \
                 a role: NAME, role/NAME, 111122223333:role/NAME or an ARN. For a user, save the response of \
                 CreateAccessKey as `ada`, and write as=$ada"
            )),
        }
    }

    /// Returns the existing role that is meant, or `None` for a root user and in a cluster without users and roles.
    fn look_up(&self, known: &Principals, default_account: AccountId) -> Option<Result<IamName, PrincipalError>> {
        let role = match self {
            Self::DefaultRoot | Self::Root(_) | Self::Saved(_) => return None,
            Self::Bare(role) => role.clone(),
            Self::Role(role) => IamName { account: role.account.or(Some(default_account)), ..role.clone() },
        };
        let Principals { arns, stacks } = known;
        (!arns.is_empty()).then(|| stacks.expand_role(&role, arns)?.resolve_role(default_account, arns))
    }

    /// Returns the identity to call as.
    pub(super) fn resolve(&self, known: &Principals, default_account: AccountId) -> Caller {
        let (account, role) = match self {
            Self::DefaultRoot | Self::Saved(_) => (None, None),
            Self::Root(account) => (Some(*account), None),
            Self::Role(written) | Self::Bare(written) => {
                let found = self.look_up(known, default_account).and_then(Result::ok);
                // A wrong path stays, so that STS rejects it.
                let role = if written.path.is_empty() { found.as_ref().unwrap_or(written) } else { written };
                (role.account, Some(format!("{}{}", role.path, role.name)))
            }
        };
        Caller { account: account.map(|account| account.to_string()), role }
    }
}

/// Returns a warning for each line that acts as an unknown role. Fails if a name alone does not select one role.
/// `created_roles` are the names of the roles that the script itself creates.
pub(super) fn check(
    statements: &[Statement],
    known: &Principals,
    created_roles: &BTreeSet<String>,
    default_account: AccountId,
) -> Result<Vec<String>, String> {
    let mut warnings = Vec::new();
    for Statement { line, action, .. } in statements {
        if let Action::Repeat(_, block) | Action::Clients(_, block) = action {
            warnings.extend(check(block, known, created_roles, default_account)?);
        } else if let Action::Call(call) = action
            && !matches!(&call.caller, NamedCaller::Role(role) | NamedCaller::Bare(role) if created_roles.contains(&role.name))
            && let Some(Err(error)) = call.caller.look_up(known, default_account)
        {
            let is_ambiguous = matches!(error, PrincipalError::Ambiguous(..));
            let problem = match error {
                // `keyrum identity list` cannot show a cluster that lasts for one run.
                PrincipalError::Unknown(name, similar) if similar.is_empty() => {
                    format!(
                        "the principal {name} does not exist; correct the name, or add it to the seed or identity file"
                    )
                }
                error => error.to_string(),
            };
            if is_ambiguous || matches!(call.caller, NamedCaller::Bare(_)) {
                return Err(format!("line {line}: {problem}"));
            }
            warnings.push(format!("line {line} acts as an undeclared role, because {problem}"));
        }
    }
    Ok(warnings)
}
