//! Encodes the contents of a session token.
//!
//! Sessions are not stored on the server. The token contains the principal's name and unique ID, the session secret,
//! the session policies and tags, and an expiry time by the system clock. Each request checks the token against the
//! current state, so deleting or recreating a role invalidates its sessions.
//!
//! # Format
//!
//! A version byte (1) is followed by fields. Each field is a length (4 bytes, little-endian) and that many bytes of
//! UTF-8. The fields are: the kind of principal, the access key ID, its secret, the account, the principal's name, its
//! unique ID, the session name, the issue time and the expiry time (both in Unix milliseconds), the number of policies,
//! the policies, the number of tags, and each tag's name and value.
//!
//! A session with a source identity, transitive tags or managed session policies has version 2, and further fields: the
//! source identity (empty if there is none), and the number and the values of the transitive tag keys and of the policy
//! ARNs. A Region accepts version 2 only from feature level 13 on, when all of its nodes know it.
//!
//! Zero bytes may follow, for `MinimumSessionTokenSize`. A Region accepts them from feature level 14 on.
//!
//! # All Regions share one session key
//!
//! The *session key* encrypts session tokens. SDKs expect a token to work in every Region, so every Region must be able
//! to verify it. With a separate key pair per Region, a compromised Region could not issue tokens in another Region's
//! name. However, its own tokens would still be valid everywhere, so separate keys would add no security. We would
//! reconsider this for sessions that are limited to one Region.
//!
//! - Trade-off: anyone who obtains one Region's domain key can decrypt the session key, and can then read or forge
//!   session tokens for all Regions.
//! - A Region rejects session tokens until the session key has been replicated to it.
//! - The token format allows several versions of the session key, and deleting a version would invalidate all sessions
//!   that use it. However, Keyrum has no command that rotates this key.

use keyrum_state::Feature;
use keyrum_types::{AccountId, UnixMillis};
use zeroize::Zeroizing;

const VERSION: u8 = 1;
const EXTENDED_VERSION: u8 = 2;

/// The principal that a session belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SessionPrincipal {
    /// An account's root user.
    Root,
    User {
        /// The user name, without the path.
        name: String,
        /// The user's unique ID, which distinguishes it from a later user of the same name.
        id: String,
    },
    Role {
        /// The role name, without the path.
        name: String,
        /// The role's unique ID.
        id: String,
        /// The role session name.
        session: String,
    },
}

/// A set of temporary credentials, with everything that its session token contains.
pub(crate) struct Session {
    pub(crate) access_key: String,
    pub(crate) secret: Zeroizing<String>,
    pub(crate) account: AccountId,
    pub(crate) principal: SessionPrincipal,
    /// The issue time, by the system clock.
    pub(crate) issued: UnixMillis,
    pub(crate) expires: UnixMillis,
    pub(crate) options: SessionOptions,
}

/// The properties that AssumeRole can give a session.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SessionOptions {
    /// The inline session policies, which limit the session's permissions.
    pub(crate) policies: Vec<String>,
    pub(crate) tags: Vec<(String, String)>,
    pub(crate) source_identity: Option<String>,
    /// The keys of the tags that later sessions of a role chain inherit, spelled as in `tags`.
    pub(crate) transitive_keys: Vec<String>,
    /// The managed session policies. Each request looks up their current versions.
    pub(crate) policy_arns: Vec<String>,
    /// The number of zero bytes that pad the token.
    pub(crate) padding: usize,
}

impl SessionOptions {
    /// Returns whether the token needs version 2 of the format.
    pub(crate) fn is_extended(&self) -> bool {
        self.source_identity.is_some() || !self.transitive_keys.is_empty() || !self.policy_arns.is_empty()
    }

    /// Returns whether all nodes of the Region can decode the token.
    pub(crate) fn is_supported_at(&self, level: u32) -> bool {
        (!self.is_extended() || Feature::SessionOptions.applies_at(level))
            && (self.padding == 0 || Feature::TokenPadding.applies_at(level))
    }
}

impl Session {
    pub(crate) fn to_bytes(&self) -> Zeroizing<Vec<u8>> {
        let account = self.account.to_string();
        let options = &self.options;
        let numbers = [
            self.issued.0.to_string(),
            self.expires.0.to_string(),
            options.policies.len().to_string(),
            options.tags.len().to_string(),
            options.transitive_keys.len().to_string(),
            options.policy_arns.len().to_string(),
        ];
        let [issued, expires, policy_count, tag_count, key_count, arn_count] = &numbers;
        let (kind, name, id, session) = match &self.principal {
            SessionPrincipal::Root => ("root", "", "", ""),
            SessionPrincipal::User { name, id } => ("user", name.as_str(), id.as_str(), ""),
            SessionPrincipal::Role { name, id, session } => ("role", name.as_str(), id.as_str(), session.as_str()),
        };

        let head = [kind, &self.access_key, &self.secret, &account, name, id, session];
        let pairs = options.tags.iter().flat_map(|(name, value)| [name, value]);
        let mut fields: Vec<&str> = head
            .into_iter()
            .chain([issued.as_str(), expires, policy_count])
            .chain(options.policies.iter().map(String::as_str))
            .chain([tag_count.as_str()])
            .chain(pairs.map(String::as_str))
            .collect();
        let mut version = VERSION;
        if options.is_extended() {
            version = EXTENDED_VERSION;
            fields.push(options.source_identity.as_deref().unwrap_or_default());
            let keys = [key_count].into_iter().chain(&options.transitive_keys);
            let lists = keys.chain([arn_count]).chain(&options.policy_arns);
            fields.extend(lists.map(String::as_str));
        }

        // Write the version, each field after its length, and the padding.
        let length = fields.iter().map(|field| 4 + field.len()).sum::<usize>();
        // Allocate the final size before writing the secret, so that a reallocation leaves no copy behind.
        let mut bytes = Zeroizing::new(Vec::with_capacity(1 + length + options.padding));
        bytes.push(version);
        for field in fields {
            let length = u32::try_from(field.len()).expect("a session field is far shorter than 4 GiB");
            bytes.extend_from_slice(&length.to_le_bytes());
            bytes.extend_from_slice(field.as_bytes());
        }
        bytes.resize(1 + length + options.padding, 0);
        bytes
    }

    /// Decodes the output of [`Session::to_bytes`].
    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (version, rest) = bytes.split_first()?;
        if !matches!(*version, VERSION | EXTENDED_VERSION) {
            return None;
        }
        let mut fields = FieldReader(rest);

        let kind = fields.text()?;
        let access_key = fields.text()?.to_owned();
        let secret = Zeroizing::new(fields.text()?.to_owned());
        let account = fields.text()?.parse().ok()?;
        let [name, id, session] = [fields.text()?, fields.text()?, fields.text()?].map(str::to_owned);
        let principal = match kind {
            "root" => SessionPrincipal::Root,
            "user" => SessionPrincipal::User { name, id },
            "role" => SessionPrincipal::Role { name, id, session },
            _ => return None,
        };

        let [issued, expires] = [fields.number()?, fields.number()?].map(UnixMillis);
        let policies = fields.list()?;
        let tags = (0..fields.number()?)
            .map(|_| Some((fields.text()?.to_owned(), fields.text()?.to_owned())))
            .collect::<Option<_>>()?;
        let mut options = SessionOptions { policies, tags, ..SessionOptions::default() };
        if *version == EXTENDED_VERSION {
            let source_identity = fields.text()?;
            options.source_identity = (!source_identity.is_empty()).then(|| source_identity.to_owned());
            options.transitive_keys = fields.list()?;
            options.policy_arns = fields.list()?;
        }

        options.padding = fields.0.len();
        fields.0.iter().all(|byte| *byte == 0).then_some(Self {
            access_key,
            secret,
            account,
            principal,
            issued,
            expires,
            options,
        })
    }
}

/// A reader of length-prefixed fields.
struct FieldReader<'b>(&'b [u8]);

impl<'b> FieldReader<'b> {
    fn text(&mut self) -> Option<&'b str> {
        let (length, rest) = self.0.split_first_chunk::<4>()?;
        let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
        let (field, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        std::str::from_utf8(field).ok()
    }

    /// Reads a count, and that many texts.
    fn list(&mut self) -> Option<Vec<String>> {
        let texts = (0..self.number()?).map(|_| self.text().map(str::to_owned));
        texts.collect()
    }

    fn number(&mut self) -> Option<u64> {
        self.text()?.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(principal: SessionPrincipal) -> Session {
        Session {
            access_key: "ASIAEXAMPLE".to_owned(),
            secret: Zeroizing::new("secret".to_owned()),
            account: "111122223333".parse().unwrap(),
            principal,
            issued: UnixMillis(1),
            expires: UnixMillis(2),
            options: SessionOptions {
                policies: vec!["one".to_owned(), String::new()],
                tags: vec![("team".to_owned(), "a".to_owned())],
                ..SessionOptions::default()
            },
        }
    }

    /// Catches a part of a session that is lost or changed by encoding and decoding, and accepted bytes that are
    /// truncated, too long or malformed.
    #[test]
    fn sessions_round_trip_through_bytes() {
        let [name, id, session_name] = ["r", "AROA1", "s"].map(str::to_owned);
        for principal in [
            SessionPrincipal::Root,
            SessionPrincipal::User { name: name.clone(), id: id.clone() },
            SessionPrincipal::Role { name, id, session: session_name },
        ] {
            let is_role = matches!(principal, SessionPrincipal::Role { .. });
            let mut before = session(principal);
            if is_role {
                before.options.source_identity = Some("ada".to_owned());
                before.options.transitive_keys = vec!["team".to_owned()];
                before.options.policy_arns = vec!["a".to_owned(), "b".to_owned()];
            }
            let bytes = before.to_bytes();
            assert_eq!(bytes[0], if is_role { 2 } else { 1 });
            let after = Session::from_bytes(&bytes).unwrap();
            assert_eq!(after.to_bytes(), bytes);
            assert_eq!((&after.principal, after.expires), (&before.principal, before.expires));
            assert_eq!(after.options, before.options);
            assert_eq!((*after.secret).as_str(), "secret");
            for length in 0..bytes.len() {
                assert!(Session::from_bytes(&bytes[..length]).is_none(), "truncated to {length} bytes");
            }
            let with = |byte| Session::from_bytes(&[&bytes[..], &[byte]].concat());
            assert!(with(1).is_none() && with(0).unwrap().options.padding == 1);
        }
        let huge_field_length = [&[VERSION][..], &[255; 4]].concat();
        assert!(Session::from_bytes(&huge_field_length).is_none());
    }
}
