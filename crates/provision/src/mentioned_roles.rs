//! Finds the roles that the seed files mention without defining them.
//!
//! Once the files define a role in an account, AssumeRole there rejects a name that they do not know, which is probably
//! misspelled. A role that any part of any file names, such as an administrator in a key policy or the role of a Lambda
//! function, exists somewhere else, and so can still be assumed, even if its name resembles that of another role. The
//! search therefore covers the files' whole text, and the loaded values, in which references are resolved.

use std::collections::BTreeSet;

use keyrum_state::{Identity, StackResource};
use keyrum_types::{AccountId, account_id_of};

use crate::description::Description;

/// The digits of an account ID.
const ACCOUNT_DIGITS: usize = 12;

/// The names in the role ARNs of some texts, each with its account if the text spells that out.
#[derive(Debug, Default)]
pub(crate) struct MentionedRoles(BTreeSet<(Option<AccountId>, String)>);

impl MentionedRoles {
    /// Adds the roles in a text. A name with a wildcard or a reference is none.
    pub(crate) fn scan(&mut self, text: &str) {
        // Source: IAM API Reference, CreateRole, `RoleName`.
        let is_in_name = |character: char| character.is_ascii_alphanumeric() || "_+=,.@-/".contains(character);
        for (start, prefix) in [":role/", ":assumed-role/"].into_iter().flat_map(|prefix| text.match_indices(prefix)) {
            let rest = &text[start + prefix.len()..];
            let (path, after) = rest.split_at(rest.find(|character| !is_in_name(character)).unwrap_or(rest.len()));
            let name = match path.split_once('/') {
                Some((name, _session)) if prefix != ":role/" => name,
                _ if after.starts_with(['*', '?', '$']) => continue,
                _ => path.rsplit('/').next().unwrap_or_default(),
            };

            let digits = start.checked_sub(ACCOUNT_DIGITS).and_then(|first| text.get(first..start));
            let account = digits.and_then(|digits| digits.parse().ok());
            // A comma may also separate the items of a list.
            for name in [name.trim_end_matches(','), name.split(',').next().unwrap_or_default()] {
                self.0.insert((account, name.to_owned()));
            }
        }
    }

    /// Returns a text for each role in `text`, in which [`scan`](Self::scan) finds it again. A name ends at a comma,
    /// because what follows may be a secret.
    pub(crate) fn arns_in(text: &str) -> Vec<String> {
        let mut roles = Self::default();
        text.split(',').for_each(|piece| roles.scan(piece));
        let named = roles.0.iter().filter(|(_, name)| !name.is_empty());
        named.map(|(account, name)| format!("{}:role/{name}", account.map_or_default(|it| it.to_string()))).collect()
    }

    /// Returns whether a text may have named the role with this ARN.
    pub(crate) fn contains(&self, arn: &str) -> bool {
        let name = arn.rsplit('/').next().unwrap_or_default();
        [None, account_id_of(arn)].into_iter().any(|account| self.0.contains(&(account, name.to_owned())))
    }

    /// Adds the roles in what the files were loaded as.
    fn scan_values(&mut self, description: &Description) {
        for key in &description.wanted_keys {
            self.scan(key.policy.as_deref().unwrap_or_default());
            self.scan_fields(&key.grants);
        }
        for (_, identity) in &description.identities {
            self.scan_fields(identity);
        }

        let catalog = &description.catalog;
        catalog.notes.values().for_each(|notes| self.scan_fields(notes));
        let outputs = catalog.stacks.iter().flat_map(|stack| stack.outputs.values());
        outputs.chain(catalog.unknown.arns()).for_each(|text| self.scan(text));
    }

    fn scan_fields(&mut self, value: &impl serde::Serialize) {
        self.scan(&serde_json::to_string(value).unwrap_or_default());
    }

    /// Returns the inventory's entries for each account in which `description` defines or mentions a role.
    pub(crate) fn into_entries(mut self, description: &Description) -> Vec<StackResource> {
        self.scan_values(description);
        let mut defined = BTreeSet::new();
        for (_, identity) in &description.identities {
            if let Identity::Role(role) = identity {
                defined.insert((role.account, role.name.as_str()));
            }
        }

        let defining = BTreeSet::from_iter(defined.iter().map(|(account, _)| *account));
        let mut accounts = defining.clone();
        accounts.extend(self.0.iter().filter_map(|(account, _)| *account));
        accounts.extend(description.catalog.stacks.iter().map(|stack| stack.root_stack.2));

        let entries_of = |account: AccountId| {
            let of_account = self.0.iter().filter(|(named, _)| named.is_none_or(|named| named == account));
            let names = of_account.map(|(_, name)| name.as_str());
            let undefined = names.filter(|name| !name.is_empty() && !defined.contains(&(account, name)));
            let defines_roles = defining.contains(&account) && !description.catalog.unknown.may_have_roles_in(account);
            StackResource::role_entries(account, defines_roles, BTreeSet::from_iter(undefined))
        };
        accounts.into_iter().flat_map(entries_of).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a role that a file names but that cannot be assumed, and a wildcard that admits a misspelled name.
    #[test]
    fn only_whole_names_are_mentioned() {
        let mut roles = MentionedRoles::default();
        roles.scan(
            r#"[arn:aws:iam::111122223333:role/team/admin, !Sub "arn:aws:iam::${AWS::AccountId}:role/ci"]
            arn:aws:sts::111122223333:assumed-role/reader/* arn:aws:iam::111122223333:role/app-* :role/app-${Stage}"#,
        );
        let account = "111122223333".parse().ok();
        let expected = [(None, "ci"), (account, "admin"), (account, "reader")];
        assert_eq!(Vec::from_iter(roles.0), expected.map(|(account, name)| (account, name.to_owned())));
    }

    /// Catches a reduced file that keeps the value after a role's ARN.
    #[test]
    fn text_after_a_comma_is_not_kept() {
        let text = "A=arn:aws:iam::111122223333:role/x,TOKEN=secret B=arn:aws:iam::111122223333:role/y,KEY=a/secret";
        assert_eq!(MentionedRoles::arns_in(text), ["111122223333:role/x", "111122223333:role/y"]);
    }
}
