//! Rebuilds the caller of a failed call on each state on which the call is rerun.

use keyrum_authz::VIA_SERVICE;
use keyrum_service::Service;
use keyrum_state::{AccessKeyOwner, Caller, CallerDetails, IdentityName, State};
use keyrum_types::{PrincipalName, Region};
use serde::{Deserialize, Serialize};

use crate::admin::identities::identity_of;
use crate::client_context::{self, ClientCondition};

/// The most bytes of session policies in a saved caller, which travels in a header.
const SESSION_POLICY_BYTES_MAX: usize = 16 << 10;

/// The prefix of the condition keys that an identity's tags set.
const PRINCIPAL_TAG: &str = "aws:principaltag/";

/// An authenticated caller, with the conditions of its session and connection. It has no secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedCaller {
    caller: Caller,
    /// The serialized form of a `Caller` lacks its details.
    details: CallerDetails,
}

impl SavedCaller {
    /// Saves a caller, unless it is too large.
    pub fn of(caller: &Caller) -> Option<Self> {
        if caller.details.session_policies.iter().map(String::len).sum::<usize>() > SESSION_POLICY_BYTES_MAX {
            return None;
        }
        let mut caller = Caller { grant_tokens: Vec::new(), ..caller.clone() };
        let mut details = std::mem::take(&mut caller.details);
        if let Some(audit) = &mut details.audit {
            audit.parameters.clear();
        }
        Some(Self { caller, details })
    }

    /// Returns roughly how much memory the caller takes, in bytes.
    pub(crate) fn size(&self) -> usize {
        let Self { caller, details } = self;
        let conditions = caller.conditions.iter().flat_map(|(key, values)| values.iter().chain([key]));
        let texts = conditions.chain(&details.session_policies).chain(&details.user_agent).chain([&caller.arn]);
        size_of::<Self>() + texts.map(|text| size_of::<String>() + text.len()).sum::<usize>()
    }

    /// Returns the caller that the same client would be in another Region.
    #[must_use]
    pub fn moved(&self, from: &Region, to: &Region, context: &[ClientCondition]) -> Self {
        let mut caller = self.restore();
        let via_service = caller.conditions.get_mut(VIA_SERVICE);
        if let Some(names) = via_service {
            names.iter_mut().for_each(|name| *name = name.replace(from.as_str(), to.as_str()));
        } else if !caller.is_service() {
            client_context::remove(context, &mut caller, from);
            client_context::apply(context, &mut caller, to);
        }

        let details = std::mem::take(&mut caller.details);
        Self { caller, details }
    }

    fn restore(&self) -> Caller {
        Caller { details: self.details.clone(), ..self.caller.clone() }
    }
}

/// The caller of a rerun.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum RerunCaller {
    /// A caller that a node has authenticated.
    Saved(Box<SavedCaller>),
    /// Credentials that a node has rejected.
    Rejected {
        /// The access key's ID.
        access_key: String,
        /// The ARN that an earlier call with this access key had. No state has the access key of a session.
        principal: Option<String>,
    },
}

impl RerunCaller {
    /// Returns the caller on a state, or `None` if its credentials are not valid there. `at_call` is the state at the
    /// time of the call.
    pub(super) fn on(&self, service: &Service, state: &State, at_call: &State) -> Option<Caller> {
        let caller = match self {
            Self::Saved(saved) => {
                // Everything else about an identity is read from the state. The tags that remain are the session's.
                let mut caller = saved.restore();
                let name = caller.identity_name();
                for (key, values) in tags_of(service, at_call, &name) {
                    if caller.conditions.get(&key) == Some(&values) {
                        caller.conditions.remove(&key);
                    }
                }
                for (key, values) in tags_of(service, state, &name) {
                    caller.conditions.entry(key).or_insert(values);
                }

                // A user or role that was deleted and created again had another ID, and other credentials.
                if let (Some(own), Some(other)) = (unique_id_of(at_call, &name), unique_id_of(state, &name))
                    && own != other
                    && let Some(session) = caller.details.unique_id.strip_prefix(own)
                {
                    caller.details.unique_id = format!("{other}{session}");
                    return Some(caller);
                }
                caller
            }
            Self::Rejected { access_key, principal } => owner_of(service, state, access_key, principal.as_deref())?,
        };
        state.credentials_are_valid(&caller).then_some(caller)
    }
}

fn unique_id_of<'s>(state: &'s State, name: &IdentityName) -> Option<&'s str> {
    state.identity(name)?.identity.unique_id()
}

/// Returns the condition keys that an identity's tags set.
fn tags_of(
    service: &Service,
    state: &State,
    name: &IdentityName,
) -> impl Iterator<Item = (String, Vec<String>)> + use<> {
    let caller = service.identities().hypothetical(state).caller_for_identity(name, "");
    caller.into_iter().flat_map(|caller| caller.conditions).filter(|(key, _)| key.starts_with(PRINCIPAL_TAG))
}

/// Returns the caller that an access key has on a state.
fn owner_of(service: &Service, state: &State, access_key: &str, principal: Option<&str>) -> Option<Caller> {
    let (identity, session) = match state.access_key(access_key) {
        Some((_, AccessKeyOwner::Root(root), _)) => (IdentityName::Account(root.account), String::new()),
        Some((_, AccessKeyOwner::User(user), _)) => {
            (IdentityName::User(user.account, user.name.clone()), String::new())
        }
        None => match &principal?.parse().ok()? {
            name @ PrincipalName::Session(_, session) => (identity_of(name)?, session.clone()),
            _ => return None,
        },
    };

    let mut caller = service.identities().hypothetical(state).caller_for_identity(&identity, &session)?;
    access_key.clone_into(&mut caller.details.access_key);
    caller.details.at = Some(service.group().shifted_now());
    caller.details.secure = true;
    Some(caller)
}
