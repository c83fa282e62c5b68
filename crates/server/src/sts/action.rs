//! The table of the STS actions that Keyrum implements.

use super::API_VERSION;
use crate::protocol::query::Form;

/// Defines [`StsAction`] together with its list and its names, so that neither can omit an action.
macro_rules! actions {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// An action of the STS API.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum StsAction {
            $($(#[$doc])* $name,)*
        }

        impl StsAction {
            pub(crate) const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the action's name in the API.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }
        }
    };
}

actions! {
    /// Starts a session of a role.
    AssumeRole,
    /// Starts a session of a role for the holder of a web identity token.
    AssumeRoleWithWebIdentity,
    /// Returns the caller's identity.
    GetCallerIdentity,
    /// Starts a session of the caller.
    GetSessionToken,
    /// Keyrum's own action, which assumes a role as the AWS service that the role trusts.
    KeyrumCreateSession,
}

impl StsAction {
    /// Returns the action that a request's `Action` and `Version` name.
    pub(crate) fn of_form(form: &Form) -> Option<Self> {
        let version = form.get("Version").map_or("", String::as_str);
        if !matches!(version, "" | API_VERSION) {
            return None;
        }
        let name = form.get("Action")?;
        Self::ALL.iter().copied().find(|action| action.name() == name)
    }

    pub(crate) fn is_write(self) -> bool {
        match self {
            // A session is stored only in its token.
            Self::AssumeRole
            | Self::AssumeRoleWithWebIdentity
            | Self::GetCallerIdentity
            | Self::GetSessionToken
            | Self::KeyrumCreateSession => false,
        }
    }
}
