//! Converts a caller to and from the form that a message between Regions carries.
//!
//! UpdatePrimaryRegion is authorized in both the current and the new primary Region, each against its own key policy.
//! The `MoveRequest` message therefore identifies the caller.

use keyrum_types::UnixMillis;

use crate::Feature;
use crate::data::caller::{Caller, CallerDetails};
use crate::state::State;

/// The condition keys whose value is the current time.
const TIME_CONDITION_KEYS: [&str; 2] = ["aws:currenttime", "aws:epochtime"];

impl Caller {
    /// Returns the caller in the form that a message carries. Messages do not include [`CallerDetails`], so the details
    /// that authorization needs are copied into the conditions.
    pub(crate) fn to_message_form(&self, state: &State) -> Self {
        let details = &self.details;
        let mut sent = Self { details: CallerDetails::default(), ..self.clone() };
        sent.carry_details(details);
        // This Region has checked the revisions. Below the level, older nodes copy them into the message, so all nodes
        // must.
        if state.has(Feature::CallerRevisions) {
            sent.remove_revisions();
        }

        let mut add = |name: &str, values: Vec<String>| {
            sent.conditions.insert(name.to_owned(), values);
        };

        if let Some(ip) = details.source_ip {
            add("aws:sourceip", vec![ip.to_string()]);
        }
        if let Some(user_agent) = &details.user_agent {
            add("aws:useragent", vec![user_agent.clone()]);
        }
        if let Some(at) = details.at {
            for name in TIME_CONDITION_KEYS {
                add(name, vec![(at.0 / 1000).to_string()]);
            }
            add("aws:securetransport", vec![details.secure.to_string()]);
        }

        sent
    }

    /// Reverses [`to_message_form`](Self::to_message_form) for a message that is applied at the time `at`.
    ///
    /// From [`Feature::LocalTimeConditions`] on, time conditions use the
    /// receiving Region's clock. In older logs, they use the system clock of the node that received the original
    /// request.
    pub(crate) fn to_local_form(&self, state: &State, at: UnixMillis) -> Self {
        let mut conditions = self.conditions.clone();
        if state.has(Feature::LocalTimeConditions) {
            let seconds = (at.0 / 1000).to_string();
            for name in TIME_CONDITION_KEYS {
                conditions.insert(name.to_owned(), vec![seconds.clone()]);
            }
        }
        Self { details: self.carried_details(), conditions, ..self.clone() }
    }
}
