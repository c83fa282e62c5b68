//! Tests that revoked access stays revoked through repeated log losses, by the decisions of the real authorizer.
//!
//! Every Region starts with identities that may do everything that the test asks. Each generated write then revokes
//! something, or changes no permission. Whatever a Region has denied must therefore stay denied, unless it forgets it.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::{
    AuthorizationRequest, EmptyContext, KeyPolicy, PolicyKind, ResourceSide, decide,
};
use keyrum_state::recovery::RecoveryStep;
use keyrum_state::{
    AccessKeyOwner, Caller, Command, FEATURE_LEVEL_SUPPORTED, Group, IamSettings, Identity,
    IdentityName, InstanceProfile, ManagedPolicy, NoConditions, PolicyVersion, Role, State,
    StoredPolicy, User, command, permit_account,
};
use keyrum_types::UnixMillis;
use proptest::prelude::*;

use crate::identity_recovery::{cluster, deliver_all, merge, recover, region};
use crate::identity_replication::{TestRegion, deliver_batch};
use crate::script::account;
use crate::script::identities::parse_identity;

const USER_NAMES: [&str; 3] = ["ada", "bob", "eve"];
const ACCESS_KEYS: [&str; 4] = [
    "AKIAADA0000000000001",
    "AKIAADA0000000000002",
    "AKIABOB0000000000001",
    "AKIABOB0000000000002",
];
const GROUP_NAMES: [&str; 3] = ["readers", "staff", "team"];
/// An inline policy allows the first action, a managed policy the second, and the users' group the third.
const ACTIONS: [&str; 3] = ["ListKeys", "CreateKey", "ListAliases"];
const GROUP_ID: &str = "AGPAREADERS000000000";
const MANAGED: &str = "arn:aws:iam::000000000001:policy/shared";
const DENY_ALL: &str = "arn:aws:iam::aws:policy/AWSDenyAll";

fn allow(action: &str) -> StoredPolicy {
    format!(r#"{{"Statement":{{"Effect":"Allow","Action":"{action}","Resource":"*"}}}}"#).into()
}

pub(crate) fn write(
    home: &mut TestRegion,
    delete: Option<IdentityName>,
    put: Option<Identity>,
) -> bool {
    let based_on = Vec::new();
    home.apply(Command::ChangeIdentities(command::ChangeIdentities {
        based_on,
        delete,
        put,
    }))
}

pub(crate) fn empty_group(name: &str, id: &str) -> Group {
    Group {
        account: account(1),
        path: "/".to_owned(),
        name: name.to_owned(),
        id: id.to_owned(),
        created: UnixMillis(0),
        policies: BTreeMap::new(),
        iam: IamSettings::default(),
    }
}

/// Returns the home Region and two others, all with two users, their group, a role, its instance profile and a
/// managed policy.
fn permissive_cluster() -> [TestRegion; 3] {
    let (mut home, mut others) = cluster(FEATURE_LEVEL_SUPPORTED);
    let (document, created) = (allow("kms:CreateKey"), UnixMillis(0));
    let managed = ManagedPolicy {
        account: account(1),
        path: "/".to_owned(),
        name: "shared".to_owned(),
        id: "ANPASHARED0000000000".to_owned(),
        created,
        description: None,
        tags: BTreeMap::new(),
        versions: BTreeMap::from([(1, PolicyVersion { document, created })]),
        default_version: 1,
        last_version: 1,
    };
    assert!(write(&mut home, None, Some(Identity::Policy(managed))));
    let mut readers = empty_group(GROUP_NAMES[0], GROUP_ID);
    readers
        .policies
        .insert("aliases".to_owned(), allow("kms:ListAliases"));
    assert!(write(&mut home, None, Some(Identity::Group(readers))));
    for (words, keys) in [
        (["user", "1:ada"], &ACCESS_KEYS[..2]),
        (["user", "1:bob"], &ACCESS_KEYS[2..]),
        (["role", "1:ops"], &[]),
    ] {
        let option = |name: &str| (name == "keys" && !keys.is_empty()).then(|| keys.join(","));
        let mut identity = parse_identity(&words, &option, Vec::new());
        if let Identity::User(User { policies, iam, .. })
        | Identity::Role(Role { policies, iam, .. }) = &mut identity
        {
            policies.insert("list".to_owned(), allow("kms:ListKeys"));
            iam.attached.insert(MANAGED.to_owned());
        }
        if let Identity::User(user) = &mut identity {
            user.iam.groups.insert(GROUP_ID.to_owned());
        }
        assert!(write(&mut home, None, Some(identity)));
    }
    let profile = InstanceProfile {
        account: account(1),
        path: "/".to_owned(),
        name: "ops".to_owned(),
        id: "AIPAOPS0000000000000".to_owned(),
        created,
        tags: BTreeMap::new(),
        role_id: home
            .state
            .role(account(1), "ops")
            .map(|role| role.id.clone()),
    };
    assert!(write(
        &mut home,
        None,
        Some(Identity::InstanceProfile(profile))
    ));
    others
        .iter_mut()
        .for_each(|other| deliver_all(&mut home, other));
    let [first, second] = others;
    [home, first, second]
}

/// Returns the requests that a Region allows.
fn allowed(state: &State) -> BTreeSet<String> {
    let caller = |arn: String, unique_id: String, access_key: &str| {
        let mut caller = Caller {
            arn,
            ..Caller::root(state.region(), account(1))
        };
        (caller.details.unique_id, caller.details.access_key) = (unique_id, access_key.to_owned());
        caller
    };
    let role = state.role(account(1), "ops");
    let mut callers = Vec::from_iter(role.map(|role| {
        caller(
            role.session_arn("aws", "s"),
            format!("{}:s", role.id),
            "ASIA",
        )
    }));
    for id in ACCESS_KEYS {
        if let Some((_, AccessKeyOwner::User(user), _)) = state.access_key(id) {
            callers.push(caller(user.arn("aws"), user.id.clone(), id));
        }
    }
    let mut allowed = BTreeSet::new();
    for caller in callers
        .iter()
        .filter(|caller| state.credentials_are_valid(caller))
    {
        let permitted = ACTIONS
            .into_iter()
            .filter(|action| permit_account(state, caller, action, "*", &NoConditions).is_ok());
        let assumes = role
            .is_some_and(|role| may_assume(state, caller, role))
            .then_some("AssumeRole");
        allowed.extend(
            permitted
                .chain(assumes)
                .map(|action| format!("{} {action}", caller.details.access_key)),
        );
    }
    allowed
}

/// Returns whether a request is denied only because a Region has one part of a change. Its user may have lost one name
/// before the other has arrived, or its caller may still refer to a group or policy that is gone.
fn is_incomplete(state: &State, request: &str) -> bool {
    let lacks_policy = |inline, iam| {
        state
            .policies_of(inline, iam)
            .any(|policy| policy.document.is_none())
            || state.boundary_of(None, iam) == Some(None)
    };
    let Some(id) = ACCESS_KEYS.iter().find(|id| request.starts_with(*id)) else {
        return state
            .role(account(1), "ops")
            .is_some_and(|role| lacks_policy(&role.policies, &role.iam));
    };
    match state.access_key(id) {
        Some((_, AccessKeyOwner::User(user), _)) => lacks_policy(&user.policies, &user.iam),
        Some(_) => false,
        None => state
            .deletion_revision(&IdentityName::AccessKey((*id).to_owned()))
            .is_none(),
    }
}

fn may_assume(state: &State, caller: &Caller, role: &Role) -> bool {
    state.resolve_caller(caller).is_some_and(|resolved| {
        let request = AuthorizationRequest {
            requester: resolved.requester(),
            service: "sts",
            action: "AssumeRole",
            resource: "*",
            context: &EmptyContext,
            revised_rules: true,
        };
        let policy = KeyPolicy::Parsed(role.trust.parsed(PolicyKind::Trust).unwrap());
        let trust = ResourceSide::Key {
            owner: role.account,
            policy,
            grant: None,
        };
        decide(&request, &resolved.identity_policies(), &trust).is_ok()
    })
}

/// Makes one of the changes that the IAM API can make, if the home Region accepts it. None adds a permission. `kind`
/// selects the change, `pick` its target, and `unique` is a text that no other change has.
fn change(home: &mut TestRegion, kind: u8, pick: usize, unique: &str) {
    let user_name = USER_NAMES[pick / 7 % USER_NAMES.len()];
    let is_free = home.state.user(account(1), user_name).is_none();
    let targets = home.state.identities().map(|record| &record.identity);
    let targets: Vec<_> = targets
        .filter(|identity| !matches!(identity, Identity::Account(_)))
        .collect();
    let Some(&target) = targets.get(pick % targets.len().max(1)) else {
        return;
    };
    let (mut identity, mut delete) = (target.clone(), None);
    match (kind, &mut identity) {
        (0, _) => {
            write(home, Some(target.name()), None);
            return;
        }
        (_, Identity::Group(group)) => {
            return change_group(home, group.clone(), kind, pick, unique);
        }
        (16, Identity::User(user)) => user.iam.groups.clear(),
        (16, Identity::InstanceProfile(profile)) => profile.role_id = None,
        (1..=3, _) if is_free => {
            let option = |name: &str| (name == "id").then(|| format!("AIDA{unique}"));
            identity = parse_identity(&["user", &format!("1:{user_name}")], &option, Vec::new());
        }
        (4..=7, Identity::User(user)) if is_free => {
            delete = Some(target.name());
            user_name.clone_into(&mut user.name);
        }
        (8, Identity::User(user)) => _ = user.access_keys.pop(),
        (9, Identity::User(user)) => user
            .access_keys
            .iter_mut()
            .take(1)
            .for_each(|key| key.active = false),
        (8 | 9, Identity::Role(role)) => {
            role.trust = r#"{"Statement":{"Effect":"Allow","Principal":{"Service":"a.amazonaws.com"},"Action":"sts:*"}}"#.into();
        }
        (8..=13, Identity::Policy(policy)) => {
            let (document, created) = (allow("s3:*"), UnixMillis(0));
            (policy.default_version, policy.last_version) = (2, 2);
            policy
                .versions
                .insert(2, PolicyVersion { document, created });
        }
        (
            10..=14,
            Identity::User(User { policies, iam, .. }) | Identity::Role(Role { policies, iam, .. }),
        ) => match kind {
            10 => policies.clear(),
            11 => policies
                .values_mut()
                .for_each(|policy| *policy = allow("s3:*")),
            12 => _ = iam.attached.remove(MANAGED),
            13 => _ = iam.attached.insert(DENY_ALL.to_owned()),
            _ => iam.boundary_arn = Some(MANAGED.to_owned()),
        },
        (15, Identity::User(User { path, .. })) => *path = format!("/{unique}/"),
        (15, Identity::Role(role)) => role.iam.description = Some(unique.to_owned()),
        (
            _,
            Identity::User(User { tags, .. })
            | Identity::Role(Role { tags, .. })
            | Identity::InstanceProfile(InstanceProfile { tags, .. })
            | Identity::Policy(ManagedPolicy { tags, .. }),
        ) => {
            tags.insert("changed".to_owned(), unique.to_owned());
        }
        (_, Identity::Account(_) | Identity::SessionKey(_)) => {
            unreachable!("{target:?} is no target")
        }
    }
    write(home, delete, Some(identity));
}

fn change_group(home: &mut TestRegion, mut group: Group, kind: u8, pick: usize, unique: &str) {
    let name = GROUP_NAMES[pick / 7 % GROUP_NAMES.len()];
    let is_free = home
        .state
        .identity(&IdentityName::Group(account(1), name.to_owned()))
        .is_none();
    let mut delete = None;
    match kind {
        1..=3 if is_free => group = empty_group(name, &format!("AGPA{unique}")),
        4..=9 if is_free => {
            delete = Some(IdentityName::Group(
                account(1),
                std::mem::replace(&mut group.name, name.to_owned()),
            ))
        }
        10..=12 => group.policies.clear(),
        _ => group.path = format!("/{unique}/"),
    }
    write(home, delete, Some(Identity::Group(group)));
}

/// Does what `cluster reconcile` does for the home and one other Region, but delivers nothing.
fn reconcile(home: &mut TestRegion, other: &mut TestRegion) {
    merge(home, other);
    let received = other.state.channel(&region(home)).cursor;
    assert!(home.apply(Command::ResumeChannel(command::ResumeChannel {
        with: region(other),
        received,
        acknowledged: 0
    })));
    let acknowledged = home.state.channel(&region(other)).delivered;
    assert!(other.apply(Command::ResumeChannel(command::ResumeChannel {
        with: region(home),
        received: 0,
        acknowledged
    })));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 600, ..ProptestConfig::default() })]

    /// Catches any write, before, during or after a loss, that makes a reconciliation undo a revocation.
    #[test]
    fn what_a_surviving_region_denied_stays_denied(
        steps in prop::collection::vec((0..30_u8, any::<u8>()), 0..90),
    ) {
        let [mut home, first, second] = permissive_cluster();
        let mut others = [first, second];
        let mut survivor = home.clone();
        // The requests that neither of the other Regions has ever denied. These two lose nothing.
        let mut never_denied = allowed(&home.state);
        let mut revoked = BTreeSet::new();
        let all = never_denied.clone();
        prop_assert_eq!(all.len(), 19);
        let is_reconciled = |home: &TestRegion, other: &TestRegion| {
            !home.state.identity_versions().unreconciled.contains(&region(other))
        };
        for (number, (kind, pick)) in steps.into_iter().enumerate() {
            let (pick, other) = (usize::from(pick), &mut others[usize::from(pick % 2)]);
            match kind {
                ..18 => change(&mut home, kind, pick, &format!("{number:016}")),
                // A few messages at a time, so that a Region is left with parts of different changes.
                18..25 if is_reconciled(&home, other) => _ = deliver_batch(&mut home, other, 1 + pick / 2 % 4, false),
                18..25 => {}
                25 => survivor = home.clone(),
                26 => {
                    home = survivor.clone();
                    recover(&mut home, RecoveryStep::RecordLogLoss(others.iter().map(region).collect()));
                }
                _ => reconcile(&mut home, other),
            }
            for other in &others {
                let denied = &all - &allowed(&other.state);
                never_denied = &never_denied - &denied;
                revoked.extend(denied.into_iter().filter(|request| !is_incomplete(&other.state, request)));
            }
        }
        let denied = &all - &allowed(&home.state);
        never_denied = &never_denied - &denied;
        revoked.extend(denied.into_iter().filter(|request| !is_incomplete(&home.state, request)));
        others.iter_mut().for_each(|other| reconcile(&mut home, other));
        for other in &mut others {
            deliver_all(&mut home, other);
            prop_assert_eq!(other.records(), home.records());
        }
        // Nothing is revived, and nothing else is lost.
        prop_assert_eq!(&allowed(&home.state) & &revoked, BTreeSet::new());
        prop_assert_eq!(&never_denied - &allowed(&home.state), BTreeSet::new());
        prop_assert_eq!(home.state.digest(), home.state.recompute_digest());
    }
}
