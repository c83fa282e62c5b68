//! Parses the name with which a user selects a principal in a command, a script, the control API or the console.
//!
//! The principals in policies and in AWS requests follow AWS's stricter syntax, and are not parsed here.

use std::fmt;
use std::str::FromStr;

use crate::{AccountId, ArnParts, similar_names};

/// The most ARNs that an error lists.
const LISTED_MAX: usize = 5;

/// The name of a principal. An ARN is the same as its last two fields, `ACCOUNT:RESOURCE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PrincipalName {
    /// `ACCOUNT`: every caller of the account in a filter, and its root user elsewhere.
    Account(AccountId),
    /// `ACCOUNT:root`.
    Root(AccountId),
    /// `NAME`: a user or role of any account, or a service such as `sns.amazonaws.com`.
    Bare(String),
    /// `[ACCOUNT:]user/NAME`.
    User(IamName),
    /// `[ACCOUNT:]role/NAME`, which includes the role's sessions.
    Role(IamName),
    /// `[ACCOUNT:]assumed-role/NAME/SESSION`: the role, and the session's name.
    Session(IamName, String),
}

/// The name of a user or role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IamName {
    /// The account, unless the text omits it.
    pub account: Option<AccountId>,
    /// The IAM path as written, such as `team/`, or empty. A name is unique in its account without it.
    pub path: String,
    /// The name without the path.
    pub name: String,
}

/// Why a text does not select one principal. Each variant starts with that text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PrincipalError {
    /// The text has none of the forms of a [`PrincipalName`].
    #[error(
        "{0:?} is not a valid principal; use NAME, role/NAME, user/NAME, 111122223333:role/NAME, \
         111122223333:user/NAME, a 12-digit account ID or an ARN"
    )]
    Invalid(String),
    /// No principal has the name. The ARNs are those with a similar name.
    #[error("the principal {0} does not exist; {hint}", hint = hint(.1))]
    Unknown(String, Vec<String>),
    /// The principals with these ARNs all have the name.
    #[error("the name {0} is ambiguous; use {arns}", arns = .1.join(" or "))]
    Ambiguous(String, Vec<String>),
}

fn hint(similar: &[String]) -> String {
    match similar {
        [] => "run `keyrum identity list` to see the users and roles".to_owned(),
        _ => format!("did you mean {}?", similar.join(" or ")),
    }
}

impl FromStr for PrincipalName {
    type Err = PrincipalError;

    fn from_str(text: &str) -> Result<Self, PrincipalError> {
        Self::parse(text).ok_or_else(|| PrincipalError::Invalid(text.chars().take(200).collect()))
    }
}

impl PrincipalName {
    /// Splits an IAM or STS ARN, or `ACCOUNT:RESOURCE`, into the account and the resource.
    pub fn split_account(text: &str) -> Option<(AccountId, &str)> {
        let (account, resource) = match ArnParts::parse(text) {
            Some(ArnParts { service: "iam" | "sts", region: "", account, resource, .. }) => (account, resource),
            _ => text.split_once(':')?,
        };
        Some((account.parse().ok()?, resource))
    }

    fn parse(text: &str) -> Option<Self> {
        // A number of the wrong length is a mistyped account ID, not a name.
        if text.bytes().all(|byte| byte.is_ascii_digit()) {
            return text.parse().ok().map(Self::Account);
        }

        let (account, resource) = match Self::split_account(text) {
            Some((account, "root")) => return Some(Self::Root(account)),
            Some((account, resource)) => (Some(account), resource),
            None if !text.contains('/') => return checked_name(text).map(Self::Bare),
            None => (None, text),
        };

        let iam_name = |text: &str| {
            let (path, name) = text.split_at(text.rfind('/').map_or(0, |slash| slash + 1));
            Some(IamName { account, path: path.to_owned(), name: checked_name(name)? })
        };
        match resource.split_once('/')? {
            ("user", rest) => iam_name(rest).map(Self::User),
            ("role", rest) => iam_name(rest).map(Self::Role),
            ("assumed-role", rest) => {
                let (role, session) = rest.split_once('/')?;
                Some(Self::Session(iam_name(role)?, checked_name(session)?))
            }
            _ => None,
        }
    }

    /// Returns the account, unless the name omits it.
    pub fn account(&self) -> Option<AccountId> {
        match self {
            Self::Account(account) | Self::Root(account) => Some(*account),
            Self::Bare(_) => None,
            Self::User(iam) | Self::Role(iam) | Self::Session(iam, _) => iam.account,
        }
    }

    /// Returns the name of the user, role or service alone.
    pub fn bare_name(&self) -> Option<&str> {
        match self {
            Self::Account(_) | Self::Root(_) => None,
            Self::Bare(name) => Some(name),
            Self::User(iam) | Self::Role(iam) | Self::Session(iam, _) => Some(&iam.name),
        }
    }

    /// Returns whether this name selects a caller, which is given as its ARN or as the name of a service.
    pub fn matches(&self, caller: &str) -> bool {
        Self::parse(caller).is_some_and(|caller| self.includes(&caller))
    }

    fn includes(&self, other: &Self) -> bool {
        let is_of_kind = match self {
            Self::Account(_) | Self::Bare(_) => true,
            Self::Root(_) => matches!(other, Self::Root(_)),
            Self::User(_) => matches!(other, Self::User(_)),
            Self::Role(_) => matches!(other, Self::Role(_) | Self::Session(..)),
            Self::Session(_, session) => matches!(other, Self::Session(_, name) if name == session),
        };
        is_of_kind
            && self.account().is_none_or(|account| other.account() == Some(account))
            && self.bare_name().is_none_or(|name| other.bare_name() == Some(name))
    }

    /// Returns the full name, with its account, kind and path. `arns` are those of the users and roles that exist.
    /// An account always exists, and a session exists if its role does.
    pub fn resolve(&self, arns: &[String]) -> Result<Self, PrincipalError> {
        let wanted = match self {
            Self::Account(_) | Self::Root(_) => return Ok(self.clone()),
            Self::Session(role, _) => &Self::Role(role.clone()),
            Self::Bare(_) | Self::User(_) | Self::Role(_) => self,
        };

        let known = Vec::from_iter(arns.iter().filter_map(|arn| Some((Self::parse(arn)?, arn))));
        let list = |is_listed: &dyn Fn(&Self) -> bool| {
            let listed = known.iter().filter(|(name, _)| is_listed(name));
            listed.take(LISTED_MAX).map(|(_, arn)| (*arn).clone()).collect()
        };

        let names = known.iter().map(|(name, _)| name);
        let found = Vec::from_iter(names.clone().filter(|name| wanted.includes(name)));
        match (self, &found[..]) {
            (Self::Session(_, session), [Self::Role(role)]) => Ok(Self::Session(role.clone(), session.clone())),
            (_, &[only]) => Ok(only.clone()),
            (_, []) => {
                let similar = similar_names(self.bare_name().unwrap_or_default(), names.filter_map(Self::bare_name));
                let is_similar = |name: &Self| name.bare_name().is_some_and(|name| similar.contains(&name));
                Err(PrincipalError::Unknown(wanted.to_string(), list(&is_similar)))
            }
            _ => Err(PrincipalError::Ambiguous(self.to_string(), list(&|name| wanted.includes(name)))),
        }
    }
}

impl IamName {
    /// Returns a name without an account or a path.
    pub fn bare(name: &str) -> Self {
        Self { account: None, path: String::new(), name: name.to_owned() }
    }

    /// Returns the full name of the role to act as. A name without an account means the role of `own_account` if there
    /// is one, and otherwise that of the only account that has one.
    pub fn resolve_role(&self, own_account: AccountId, arns: &[String]) -> Result<Self, PrincipalError> {
        let resolve = |account| PrincipalName::Role(Self { account, ..self.clone() }).resolve(arns);
        match resolve(self.account.or(Some(own_account))).or_else(|_| resolve(self.account))? {
            PrincipalName::Role(role) => Ok(role),
            other => Err(PrincipalError::Invalid(other.to_string())),
        }
    }
}

/// Returns `text` if it has only the characters of a name. Source: IAM API Reference, `RoleName`.
fn checked_name(text: &str) -> Option<String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_+=,.@-".contains(&byte);
    (!text.is_empty() && text.bytes().all(is_allowed)).then(|| text.to_owned())
}

/// Writes the name without the prefix of an ARN, and without a path.
impl fmt::Display for PrincipalName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = self.account().map_or_else(String::new, |account| format!("{account}:"));
        match self {
            Self::Account(account) => write!(f, "{account}"),
            Self::Root(_) => write!(f, "{prefix}root"),
            Self::Bare(name) => f.write_str(name),
            Self::User(user) => write!(f, "{prefix}user/{}", user.name),
            Self::Role(role) => write!(f, "{prefix}role/{}", role.name),
            Self::Session(role, session) => {
                write!(f, "{prefix}assumed-role/{}/{session}", role.name)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> PrincipalName {
        text.parse().unwrap()
    }

    /// Catches a spelling that misses a role's session, and one that selects another kind, account or session.
    #[test]
    fn every_spelling_selects_the_same_caller() {
        let session = "arn:aws:sts::111122223333:assumed-role/app/s1";
        for text in [
            "app",
            "role/app",
            "111122223333:role/app",
            "arn:aws:iam::111122223333:role/a:b/app",
            "assumed-role/app/s1",
            "111122223333",
            session,
        ] {
            assert!(name(text).matches(session), "{text}");
            assert!(name(&name(text).to_string()).matches(session), "{text}");
        }
        for text in ["ap", "s1", "user/app", "444455556666:role/app", "111122223333:root", "assumed-role/app/s2"] {
            assert!(!name(text).matches(session), "{text}");
        }
    }

    /// Catches a mistyped account or ARN that is taken for a name.
    #[test]
    fn malformed_names_are_rejected() {
        for text in [
            "",
            "1111",
            "role/",
            "a b",
            "role/*",
            "1111:role/app",
            "111122223333:app",
            "group/g",
            "assumed-role/app",
            "arn:aws:kms::111122223333:role/app",
        ] {
            assert!(text.parse::<PrincipalName>().is_err(), "{text}");
        }
    }

    /// Catches a short name that silently selects one of several principals, or none.
    #[test]
    fn short_names_resolve_to_exactly_one_principal() {
        let arns = [
            "111122223333:role/team/app",
            "111122223333:user/app",
            "111122223333:role/deploy",
            "444455556666:role/deploy",
        ];
        let arns = arns.map(|name| format!("arn:aws:iam::{name}"));
        let resolve = |text| name(text).resolve(&arns);
        assert_eq!(resolve("role/app"), Ok(name(&arns[0])));
        for (text, listed) in [("app", &arns[..2]), ("role/deploy", &arns[2..])] {
            assert_eq!(resolve(text), Err(PrincipalError::Ambiguous(text.to_owned(), listed.to_vec())));
        }
        assert_eq!(resolve("depoly"), Err(PrincipalError::Unknown("depoly".to_owned(), arns[2..].to_vec())));
        let own = "444455556666".parse().unwrap();
        for (text, arn) in [("deploy", &arns[3]), ("app", &arns[0])] {
            assert_eq!(IamName::bare(text).resolve_role(own, &arns).map(PrincipalName::Role), Ok(name(arn)));
        }
    }
}
