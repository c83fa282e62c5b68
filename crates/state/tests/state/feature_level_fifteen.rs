//! Tests the rules of feature level 15, and that they do not apply below it.

use keyrum_state::codec::{decode_events, encode_events};
use keyrum_state::{Caller, Event, Identity, IdentityName, IdentityRow};

use crate::identity_recovery::cluster;
use crate::revocations::{empty_group, write};
use crate::script::account;
use crate::script::identities::parse_identity;

const GROUP_ID: &str = "AGPATEAM000000000000";

fn member() -> Identity {
    let mut identity = parse_identity(&["user", "1:ada"], &|_: &str| None, Vec::new());
    if let Identity::User(user) = &mut identity {
        user.iam.groups.insert(GROUP_ID.to_owned());
    }
    identity
}

/// Catches a group or a service that an older node of the Region would decide differently, or could not decode.
#[test]
fn groups_and_service_callers_start_at_level_15() {
    for level in [14, 15] {
        let (mut home, _) = cluster(level);
        let group = Identity::Group(empty_group("team", GROUP_ID));
        assert_eq!(write(&mut home, None, Some(group)), level == 15);
        let service = Caller { arn: "sns.amazonaws.com".to_owned(), ..Caller::root(home.state.region(), account(1)) };
        assert_eq!(home.state.resolve_caller(&service).is_some(), level == 15);
    }
}

/// Catches a membership that outlives its group when the two changes race.
#[test]
fn a_member_always_has_its_group() {
    let (mut home, _) = cluster(15);
    let name = |name: &str| Some(IdentityName::Group(account(1), name.to_owned()));
    let group = |name| Some(Identity::Group(empty_group(name, GROUP_ID)));
    assert!(!write(&mut home, None, Some(member())));
    assert!(write(&mut home, None, group("team")));
    assert!(write(&mut home, None, Some(member())));
    assert!(write(&mut home, name("team"), group("staff")));
    assert!(!write(&mut home, name("staff"), None));
}

/// Catches a membership that the encoding drops, and a new variant that takes the position of a stored one.
#[test]
fn groups_keep_their_encoding() {
    let group = Identity::Group(empty_group("team", GROUP_ID));
    for (identity, variant) in [(member(), 8), (group, 9)] {
        let row = IdentityRow { revision: 1, identity };
        let events = [Event::IdentityPut { row }];
        let bytes = encode_events(&events);
        // The format version, the number of events, the event's variant and the revision come first.
        assert_eq!(bytes[4], variant);
        assert_eq!(decode_events(&bytes).unwrap(), events);
    }
}
