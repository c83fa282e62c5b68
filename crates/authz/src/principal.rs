//! Parses the principals that a policy can name, and matches requesters against them.
//!
//! The calling code must check whether a named user or role exists.
//!
//! Source: IAM User Guide, "AWS JSON policy elements: Principal"; AWS KMS Developer Guide, "Key policies".

use keyrum_types::{AccountId, ArnParts, account_id_of, partition_of};

use crate::request::{PrincipalKind, Requester};

/// One principal named by a policy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum NamedPrincipal {
    /// The wildcard `*`, which matches everyone.
    Anyone,
    /// An account, by its ID. It covers the root user and, subject to the account's identity policies, all of its users
    /// and roles.
    Account(AccountId),
    /// An account, by the ARN of its root.
    Root {
        /// The ARN's partition, such as `aws`.
        partition: String,
        /// The account ID in the ARN.
        account: AccountId,
    },
    /// A user, role, session or federated user, by its ARN.
    Arn(String),
    /// A user (`AIDA...`), a role (`AROA...`) or a role's session (`AROA...:NAME`), by its unique ID.
    UniqueId(String),
    /// An AWS service, such as `sqs.amazonaws.com`.
    Service(String),
    /// An identity provider, by its ARN, or by its domain if STS has it built in.
    Federated(String),
}

/// How a principal in a policy or grant matches the requester. The variants are ordered from weakest to strongest: a
/// stronger match requires less from the requester's own policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PrincipalMatch {
    /// The principal does not match.
    NoMatch,
    /// The principal is the account that the requester belongs to.
    Account,
    /// The principal is the role that the requester has assumed.
    Role,
    /// The principal is `*` or the requester itself: a user, a session, a federated user, a service or an account's
    /// root user.
    Direct,
}

/// The reason why a text is not a valid AWS principal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InvalidPrincipal {
    /// The text starts like an ARN but lacks some of an ARN's parts.
    MalformedArn,
    /// The text cannot be a principal. Examples are a group, an ARN with a wildcard, an ID and a plain name.
    Invalid,
}

/// Validates the syntax of a grant's principal, and returns its account. The principal must be the ARN of an account's
/// root, a user, a role, a session or a federated user. Does not check that it exists.
///
/// Source: AWS KMS API Reference, CreateGrant, `GranteePrincipal`.
pub fn check_grant_principal(arn: &str) -> Result<AccountId, InvalidPrincipal> {
    if !arn.starts_with("arn:") {
        return Err(InvalidPrincipal::Invalid);
    }
    NamedPrincipal::parse(arn)?;
    account_id_of(arn).ok_or(InvalidPrincipal::Invalid)
}

impl NamedPrincipal {
    /// Parses `*`, an account ID, or the ARN of an account's root, a user, a role, a session or a federated user.
    pub(crate) fn parse(text: &str) -> Result<Self, InvalidPrincipal> {
        if text == "*" {
            return Ok(Self::Anyone);
        }
        if let Ok(account) = text.parse() {
            return Ok(Self::Account(account));
        }

        if !text.starts_with("arn:") {
            return Err(InvalidPrincipal::Invalid);
        }
        let Some(ArnParts { partition, service, region, account, resource }) = ArnParts::parse(text) else {
            return Err(InvalidPrincipal::MalformedArn);
        };
        if partition.is_empty() || service.is_empty() || resource.is_empty() {
            return Err(InvalidPrincipal::MalformedArn);
        }
        let account: AccountId = account.parse().map_err(|_| InvalidPrincipal::Invalid)?;
        if !region.is_empty() || text.contains(['*', '?']) {
            return Err(InvalidPrincipal::Invalid);
        }

        let has_name = |rest: &str| !rest.is_empty() && !rest.ends_with('/');
        match (service, resource.split_once('/')) {
            ("iam", None) if resource == "root" => Ok(Self::Root { partition: partition.to_owned(), account }),
            ("iam", Some(("user" | "role", rest))) if has_name(rest) => Ok(Self::Arn(text.to_owned())),
            ("sts", Some(("federated-user", rest))) if has_name(rest) => Ok(Self::Arn(text.to_owned())),
            ("sts", Some(("assumed-role", rest)))
                if rest.split('/').count() == 2 && !rest.starts_with('/') && has_name(rest) =>
            {
                Ok(Self::Arn(text.to_owned()))
            }
            _ => Err(InvalidPrincipal::Invalid),
        }
    }

    /// Parses an `AWS` principal of a policy, which may also be a unique ID.
    pub(crate) fn parse_in_policy(text: &str, allows_session_id: bool) -> Result<Self, InvalidPrincipal> {
        let id = match text.split_once(':') {
            Some((role, _)) if allows_session_id && role.starts_with("AROA") => role,
            _ => text,
        };
        let is_id = (16..=128).contains(&id.len())
            && (id.starts_with("AIDA") || id.starts_with("AROA"))
            && (id.bytes()).all(|b| b.is_ascii_uppercase() || b.is_ascii_digit());
        if is_id {
            return Ok(Self::UniqueId(text.to_owned()));
        }
        Self::parse(text)
    }

    /// Returns how `requester` matches this principal. `revised_rules` is false below feature level 6, where the ARN of
    /// an account's root matches that account in every partition.
    pub(crate) fn match_requester(&self, requester: &Requester<'_>, revised_rules: bool) -> PrincipalMatch {
        let match_if = |principal_match: PrincipalMatch, condition: bool| {
            if condition { principal_match } else { PrincipalMatch::NoMatch }
        };
        match self {
            Self::Anyone => PrincipalMatch::Direct,
            Self::Root { partition, .. }
                if revised_rules && partition_of(requester.arn).unwrap_or_default() != partition =>
            {
                PrincipalMatch::NoMatch
            }
            Self::Account(account) | Self::Root { account, .. } => match requester.kind {
                _ if *account != requester.account => PrincipalMatch::NoMatch,
                PrincipalKind::Service | PrincipalKind::WebIdentity => PrincipalMatch::NoMatch,
                PrincipalKind::Root => PrincipalMatch::Direct,
                PrincipalKind::User | PrincipalKind::AssumedRole | PrincipalKind::FederatedUser => {
                    PrincipalMatch::Account
                }
            },
            Self::Arn(arn) if requester.role_arn == Some(arn) => PrincipalMatch::Role,
            Self::Arn(arn) => match_if(PrincipalMatch::Direct, arn == requester.arn),
            // A role session's unique ID is the role's ID, a colon and the session name.
            Self::UniqueId(id) => match requester.unique_id.strip_prefix(&**id) {
                Some("") => PrincipalMatch::Direct,
                Some(rest) => match_if(PrincipalMatch::Role, rest.starts_with(':')),
                None => PrincipalMatch::NoMatch,
            },
            Self::Service(name) => {
                let is_service = requester.kind == PrincipalKind::Service;
                match_if(PrincipalMatch::Direct, is_service && name == requester.arn)
            }
            Self::Federated(name) => {
                let is_web_identity = requester.kind == PrincipalKind::WebIdentity;
                match_if(PrincipalMatch::Direct, is_web_identity && names_provider(name, requester))
            }
        }
    }

    /// Returns whether this principal covers the caller with the ARN `caller` in `account`, by the legacy rules of
    /// Regions below feature level 4. These rules have no identity policies, so an account covers all of its
    /// identities.
    pub(crate) fn covers(&self, caller: &str, account: AccountId) -> bool {
        match self {
            Self::Anyone => true,
            Self::Account(named) | Self::Root { account: named, .. } => *named == account,
            Self::Arn(arn) => arn == caller || is_session_of_role(arn, caller),
            Self::UniqueId(_) | Self::Service(_) | Self::Federated(_) => false,
        }
    }
}

/// The identity providers that a policy names by their domain. Source: IAM User Guide, "OIDC federated principals".
const BUILT_IN_PROVIDERS: [&str; 4] =
    ["accounts.google.com", "cognito-identity.amazonaws.com", "graph.facebook.com", "www.amazon.com"];

/// Returns whether a federated principal is the provider of a web identity. A provider must be in the role's account.
pub fn names_provider(principal: &str, requester: &Requester<'_>) -> bool {
    match principal.split_once(":iam::") {
        Some((_, rest)) => rest == format!("{}:oidc-provider/{}", requester.account, requester.arn),
        None => principal == requester.arn && BUILT_IN_PROVIDERS.contains(&principal),
    }
}

/// The domains of service principals: those of the partitions, and those of Alexa and of AWS's own systems.
const SERVICE_DOMAINS: [&str; 10] = [
    ".amazonaws.com",
    ".amazonaws.com.cn",
    ".amazonaws.eu",
    ".c2s.ic.gov",
    ".sc2s.sgov.gov",
    ".cloud.adc-e.uk",
    ".csp.hci.ic.gov",
    ".amazon.com",
    ".aws.internal",
    ".aws",
];

/// Returns whether a text has the form of a service principal: lowercase DNS labels under one of AWS's domains, none of
/// which is a misspelled Region. AWS keeps adding services and Regions, so neither is looked up in a list.
pub fn is_service_name(name: &str) -> bool {
    let is_label = |label: &str| {
        let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
        !label.is_empty() && label.trim_matches('-') == label && label.bytes().all(is_allowed)
    };
    let labels = (SERVICE_DOMAINS.iter()).find_map(|domain| name.strip_suffix(domain));
    labels.is_some_and(|labels| {
        (labels.split('.')).all(|label| is_label(label) && label != "amazonaws" && !is_misspelled_region(label))
    })
}

/// Returns whether an ASCII label starts like a Region, with two letters and a direction, but does not have the form of
/// `us-east-1` or `us-gov-west-1`.
fn is_misspelled_region(label: &str) -> bool {
    const DIRECTIONS: [&str; 9] =
        ["north", "south", "east", "west", "central", "northeast", "northwest", "southeast", "southwest"];
    let joined = label.replace('-', "");
    let rest = joined.get(2..).unwrap_or_default();
    let rest = rest.trim_prefix("gov");
    let is_region = match label.split('-').collect::<Vec<_>>()[..] {
        [area, direction, number] | [area, "gov", direction, number] => {
            area.len() == 2 && DIRECTIONS.contains(&direction) && number.parse::<u8>().is_ok()
        }
        _ => false,
    };
    !is_region && DIRECTIONS.iter().any(|word| rest.starts_with(word))
}

/// Returns whether `session` is a session of `role`. A session's ARN omits the role's path.
pub(crate) fn is_session_of_role(role: &str, session: &str) -> bool {
    let (Some(role), Some(session)) = (ArnParts::with_any_prefix(role), ArnParts::with_any_prefix(session)) else {
        return false;
    };
    let role_name = role.resource.strip_prefix("role/").and_then(|path| path.rsplit('/').next());
    let assumed_role_name = session.resource.strip_prefix("assumed-role/").and_then(|rest| rest.split('/').next());
    (role.service, session.service) == ("iam", "sts")
        && role.account == session.account
        && role_name.is_some()
        && role_name == assumed_role_name
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an accepted principal that AWS KMS rejects, and a rejected principal that AWS KMS accepts.
    #[test]
    fn principal_syntax_is_validated() {
        for good in [
            "*",
            "111122223333",
            "arn:aws:iam::111122223333:root",
            "arn:aws-cn:iam::111122223333:user/path/ada",
            "arn:aws:iam::111122223333:role/service-role/r",
            "arn:aws:sts::111122223333:assumed-role/r/session",
            "arn:aws:sts::111122223333:federated-user/f",
        ] {
            assert!(NamedPrincipal::parse(good).is_ok(), "{good}");
        }
        for invalid in [
            "",
            "ada",
            "11112222333",
            "AIDAEXAMPLE",
            "arn:aws:iam::111122223333:group/g",
            "arn:aws:iam::111122223333:user/*",
            "arn:aws:iam::111122223333:user/",
            "arn:aws:iam::1111:root",
            "arn:aws:iam:us-east-1:111122223333:root",
            "arn:aws:sts::111122223333:assumed-role/r",
            "arn:aws:s3:::bucket",
        ] {
            assert_eq!(NamedPrincipal::parse(invalid), Err(InvalidPrincipal::Invalid), "{invalid}");
        }
        for malformed in ["arn:", "arn:aws:iam", "arn:aws:iam::111122223333", "arn::::::"] {
            assert_eq!(NamedPrincipal::parse(malformed), Err(InvalidPrincipal::MalformedArn), "{malformed}");
        }
    }

    /// Catches a real or plausible service principal that is rejected, and a typing error that is accepted.
    #[test]
    fn service_names_are_checked_by_their_form() {
        let good = "s3.amazonaws.com not-yet-launched.amazonaws.com delivery.logs.amazonaws.com \
            logs.ap-southeast-9.amazonaws.com logs.us-gov-west-1.amazonaws.com logs.cn-north-1.amazonaws.com.cn \
            logs.eusc-de-east-1.amazonaws.com logs.us-isob-east-1.sc2s.sgov.gov alexa-appkit.amazon.com \
            us-east-1.elasticache-snapshot.amazonaws.com";
        for name in good.split(' ') {
            assert!(is_service_name(name), "{name}");
        }
        let bad = "* logs amazonaws.com logs..amazonaws.com *.amazonaws.com logs.amazonaws.con S3.amazonaws.com \
            logs.us-east1.amazonaws.com logs.useast-1.amazonaws.com logs.us-east.amazonaws.com \
            logs.us-east-1a.amazonaws.com logs.ap-south-east-1.amazonaws.com logs.${region}.amazonaws.com \
            s3.amazonaws.com.amazonaws.com https://s3.amazonaws.com";
        for name in bad.split(' ') {
            assert!(!is_service_name(name), "{name}");
        }
    }

    /// Catches a grant to `*` or to a bare account ID, which only policies may name. Also catches a principal that is
    /// attributed to the wrong account.
    #[test]
    fn grants_name_principals_by_arn() {
        let account_of = |arn| check_grant_principal(arn).map(|account| account.to_string());
        for good in [
            "arn:aws:iam::111122223333:root",
            "arn:aws:iam::111122223333:role/r",
            "arn:aws:sts::111122223333:assumed-role/r/session",
        ] {
            assert_eq!(account_of(good).as_deref(), Ok("111122223333"), "{good}");
        }
        for invalid in ["*", "111122223333", "AROAEXAMPLE", "arn:aws:s3:::bucket"] {
            assert_eq!(account_of(invalid), Err(InvalidPrincipal::Invalid), "{invalid}");
        }
        assert_eq!(account_of("arn:aws"), Err(InvalidPrincipal::MalformedArn));
    }

    /// Catches a role principal that does not cover its sessions, or that covers another role's sessions.
    #[test]
    fn a_role_covers_its_sessions() {
        let account = "111122223333".parse().unwrap();
        let role = NamedPrincipal::parse("arn:aws:iam::111122223333:role/path/r").unwrap();
        assert!(role.covers("arn:aws:sts::111122223333:assumed-role/r/s", account));
        assert!(!role.covers("arn:aws:sts::111122223333:assumed-role/path/s", account));
        assert!(!role.covers("arn:aws:sts::999922223333:assumed-role/r/s", account));
        assert!(!role.covers("arn:aws:iam::111122223333:user/r", account));
    }
}
