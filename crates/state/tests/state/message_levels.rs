//! Tests which feature level another Region needs for the messages of a write.

use keyrum_state::{FEATURE_LEVEL_SUPPORTED, Identity, command, decide};
use keyrum_types::UnixMillis;

use crate::identity_recovery::cluster;
use crate::revocations::empty_group;
use crate::script::identities::parse_identity;

/// Catches a write that would block an older Region's channel unnoticed, and a revocation that is held back although
/// its identity has needed the same level before.
#[test]
fn a_write_reports_the_level_that_it_adds() {
    let (mut home, _) = cluster(FEATURE_LEVEL_SUPPORTED);
    let mut level_added = |identity| {
        let put = command::PutIdentity { identity, expected: None }.into();
        let events = decide(&home.state, None, UnixMillis(0), &put).unwrap();
        let level = home.state.level_added_by(&events);
        assert!(home.apply(put));
        level
    };
    let keys = |option: &str| (option == "keys").then(|| "AKIAADA0000000000001,AKIAADA0000000000002".to_owned());
    let Identity::User(mut user) = parse_identity(&["user", "1:ada"], &keys, Vec::new()) else { unreachable!() };
    assert_eq!(level_added(Identity::User(user.clone())), None);
    // Only the access key's tombstone needs this level.
    user.access_keys.pop();
    assert_eq!(level_added(Identity::User(user.clone())), Some(13));
    let group = empty_group("staff", "AGPASTAFF00000000000");
    user.iam.groups.insert(group.id.clone());
    assert_eq!(level_added(Identity::Group(group)), Some(15));
    assert_eq!(level_added(Identity::User(user.clone())), Some(15));
    user.access_keys.pop();
    assert_eq!(level_added(Identity::User(user)), None);
    assert_eq!(level_added(parse_identity(&["organization"], &|_| None, Vec::new())), Some(19));
}
