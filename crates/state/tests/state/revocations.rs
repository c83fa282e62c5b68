//! Tests invariant 12 with random writes, partial and late deliveries, log losses and the removal of the home Region.
//!
//! [`IdentityCluster`] asserts that every Region always has the home Region's identities of some revision. This file
//! generates the steps, and checks the consequence with the real authorizer: revoked access stays revoked.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::{AuthorizationRequest, EmptyContext, KeyPolicy, PolicyKind, ResourceSide, decide};
use keyrum_state::{
    AccessKeyOwner, Caller, Command, ControlPolicy, FEATURE_LEVEL_SUPPORTED, Group, IamSettings, Identity,
    IdentityName, InstanceProfile, ManagedPolicy, NoConditions, PolicyVersion, Role, State, StoredPolicy, User,
    command, permit_account,
};
use keyrum_types::UnixMillis;
use proptest::prelude::*;

use crate::identity_cluster::{HOME, IdentityCluster, revision};
use crate::identity_recovery::{cluster, deliver_all};
use crate::identity_replication::TestRegion;
use crate::script::account;
use crate::script::identities::{access_keys, control_policy, parse_identity};

const USER_NAMES: [&str; 3] = ["ada", "bob", "eve"];
const ACCESS_KEYS: [&str; 4] =
    ["AKIAADA0000000000001", "AKIAADA0000000000002", "AKIABOB0000000000001", "AKIABOB0000000000002"];
const GROUP_NAMES: [&str; 3] = ["readers", "staff", "team"];
/// An inline policy allows the first action, a managed policy the second, and the users' group the third.
const ACTIONS: [&str; 3] = ["ListKeys", "CreateKey", "ListAliases"];
const GROUP_ID: &str = "AGPAREADERS000000000";
const MANAGED: &str = "arn:aws:iam::000000000001:policy/shared";
const DENY_ALL: &str = "arn:aws:iam::aws:policy/AWSDenyAll";

fn allow(action: &str) -> StoredPolicy {
    format!(r#"{{"Statement":{{"Effect":"Allow","Action":"{action}","Resource":"*"}}}}"#).into()
}

pub(crate) fn write(home: &mut TestRegion, delete: Option<IdentityName>, put: Option<Identity>) -> bool {
    let based_on = Vec::new();
    home.apply(Command::ChangeIdentities(command::ChangeIdentities { based_on, delete, put }))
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

/// Returns the home Region and two others, all with two users, their group, a role, its instance profile, a
/// managed policy and an organization.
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
    readers.policies.insert("aliases".to_owned(), allow("kms:ListAliases"));
    assert!(write(&mut home, None, Some(Identity::Group(readers))));
    for (words, keys) in
        [(["user", "1:ada"], &ACCESS_KEYS[..2]), (["user", "1:bob"], &ACCESS_KEYS[2..]), (["role", "1:ops"], &[])]
    {
        let option = |name: &str| (name == "keys" && !keys.is_empty()).then(|| keys.join(","));
        let mut identity = parse_identity(&words, &option, Vec::new());
        if let Identity::User(User { policies, iam, .. }) | Identity::Role(Role { policies, iam, .. }) = &mut identity {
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
        role_id: home.state.role(account(1), "ops").map(|role| role.id.clone()),
    };
    assert!(write(&mut home, None, Some(Identity::InstanceProfile(profile))));
    assert!(write(&mut home, None, Some(parse_identity(&["organization"], &|_| None, Vec::new()))));
    others.iter_mut().for_each(|other| deliver_all(&mut home, other));
    let [first, second] = others;
    [home, first, second]
}

/// Catches a DeleteRole that succeeds although an AddRoleToInstanceProfile has overtaken it.
#[test]
fn a_role_in_an_instance_profile_cannot_be_deleted() {
    let [mut home, ..] = permissive_cluster();
    let role = IdentityName::Role(account(1), "ops".to_owned());
    assert!(!write(&mut home, Some(role.clone()), None));

    assert!(write(&mut home, Some(IdentityName::InstanceProfile(account(1), "ops".to_owned())), None));
    assert!(write(&mut home, Some(role), None));
}

/// Returns the requests that a Region allows.
fn allowed(state: &State) -> BTreeSet<String> {
    let caller = |arn: String, unique_id: String, access_key: &str| {
        let mut caller = Caller { arn, ..Caller::root(state.region(), account(1)) };
        (caller.details.unique_id, caller.details.access_key) = (unique_id, access_key.to_owned());
        caller
    };
    let role = state.role(account(1), "ops");
    let mut callers =
        Vec::from_iter(role.map(|role| caller(role.session_arn("aws", "s"), format!("{}:s", role.id), "ASIA")));
    for id in ACCESS_KEYS {
        if let Some((_, AccessKeyOwner::User(user), _)) = state.access_key(id) {
            callers.push(caller(user.arn("aws"), user.id.clone(), id));
        }
    }
    let mut allowed = BTreeSet::new();
    for caller in callers.iter().filter(|caller| state.credentials_are_valid(caller)) {
        let permitted =
            ACTIONS.into_iter().filter(|action| permit_account(state, caller, action, "*", &NoConditions).is_ok());
        let assumes = role.is_some_and(|role| may_assume(state, caller, role)).then_some("AssumeRole");
        allowed.extend(permitted.chain(assumes).map(|action| format!("{} {action}", caller.details.access_key)));
    }
    allowed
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
        let trust = ResourceSide::Key { owner: role.account, policy, grant: None };
        decide(&request, &resolved.identity_policies(), &trust).is_ok()
    })
}

/// Makes one of the changes that the IAM API can make, if the home Region accepts it. None adds a permission. `kind`
/// selects the change, `pick` its target, and `unique` is a text that no other change has.
fn change(home: &mut TestRegion, kind: u8, pick: usize, unique: &str) {
    let user_name = USER_NAMES[pick / 7 % USER_NAMES.len()];
    let is_free = home.state.user(account(1), user_name).is_none();
    let targets = home.state.identities().map(|row| &row.identity);
    let targets: Vec<_> = targets.filter(|identity| !matches!(identity, Identity::Account(_))).collect();
    let Some(&target) = targets.get(pick % targets.len().max(1)) else {
        return;
    };
    let (mut identity, mut delete) = (target.clone(), None);
    match (kind, &mut identity) {
        // Deleting the organization would add permissions.
        (0, _) if target.name() != IdentityName::Organization => {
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
        (9, Identity::User(user)) => user.access_keys.iter_mut().take(1).for_each(|key| key.active = false),
        (8 | 9, Identity::Role(role)) => {
            role.trust =
                r#"{"Statement":{"Effect":"Allow","Principal":{"Service":"a.amazonaws.com"},"Action":"sts:*"}}"#.into();
        }
        (8..=13, Identity::Policy(policy)) => {
            let (document, created) = (allow("s3:*"), UnixMillis(0));
            (policy.default_version, policy.last_version) = (2, 2);
            policy.versions.insert(2, PolicyVersion { document, created });
        }
        (10..=14, Identity::User(User { policies, iam, .. }) | Identity::Role(Role { policies, iam, .. })) => {
            match kind {
                10 => policies.clear(),
                11 => policies.values_mut().for_each(|policy| *policy = allow("s3:*")),
                12 => _ = iam.attached.remove(MANAGED),
                13 => _ = iam.attached.insert(DENY_ALL.to_owned()),
                _ => iam.boundary_arn = Some(MANAGED.to_owned()),
            }
        }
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
        (_, Identity::Organization(organization)) => {
            let policy = ControlPolicy { name: unique.to_owned(), ..control_policy("scp:ListAliases") };
            organization.add_policy(policy, [organization.root.clone()]);
        }
        (_, Identity::Account(_) | Identity::SessionKey(_)) => {
            unreachable!("{target:?} is no target")
        }
    }
    write(home, delete, Some(identity));
}

fn change_group(home: &mut TestRegion, mut group: Group, kind: u8, pick: usize, unique: &str) {
    let name = GROUP_NAMES[pick / 7 % GROUP_NAMES.len()];
    let is_free = home.state.identity(&IdentityName::Group(account(1), name.to_owned())).is_none();
    let mut delete = None;
    match kind {
        1..=3 if is_free => group = empty_group(name, &format!("AGPA{unique}")),
        4..=9 if is_free => {
            delete = Some(IdentityName::Group(account(1), std::mem::replace(&mut group.name, name.to_owned())))
        }
        10..=12 => group.policies.clear(),
        _ => group.path = format!("/{unique}/"),
    }
    write(home, delete, Some(Identity::Group(group)));
}

/// Makes a change that can add a permission. The parameters are those of [`change`].
fn grant(home: &mut TestRegion, kind: u8, pick: usize) {
    let rows = home.rows();
    let Some(row) = rows.get(pick % rows.len().max(1)) else {
        return;
    };
    let mut identity = row.identity.clone();
    match (kind, &mut identity) {
        (0, Identity::User(user)) => _ = user.iam.groups.insert(GROUP_ID.to_owned()),
        (1, Identity::User(user)) => user.access_keys = access_keys(Some(ACCESS_KEYS[pick / 7 % ACCESS_KEYS.len()])),
        (2, Identity::User(User { iam, .. }) | Identity::Role(Role { iam, .. })) => {
            (iam.attached, iam.boundary_arn) = ([MANAGED.to_owned()].into(), None);
        }
        (
            _,
            Identity::User(User { policies, .. })
            | Identity::Role(Role { policies, .. })
            | Identity::Group(Group { policies, .. }),
        ) => {
            policies.insert("all".to_owned(), allow("kms:*"));
        }
        (_, Identity::Policy(policy)) => policy.default_version = 1,
        (_, Identity::Organization(organization)) => organization.attachments.clear(),
        (_, Identity::Account(_) | Identity::SessionKey(_) | Identity::InstanceProfile(_)) => {
            return;
        }
    }
    write(home, None, Some(identity));
}

/// Runs steps of the form `(kind, pick)`. Without `grants_access`, no write adds a permission.
fn run(cluster: &mut IdentityCluster, steps: &[(u8, u8)], grants_access: bool) {
    // The batches that are delayed in the network, with their receivers.
    let mut delayed = Vec::new();
    for (number, &(kind, pick)) in steps.iter().enumerate() {
        let (pick, count) = (usize::from(pick), cluster.regions.len());
        // A few messages at a time, so that a Region is left with parts of different changes.
        let (other, size) = (1 + pick % (count - 1), 1 + pick / 6 % 8);
        match kind {
            ..18 => cluster.write(|home| change(home, kind, pick, &format!("{number:016}"))),
            18..26 if grants_access => cluster.write(|home| grant(home, kind % 4, pick)),
            18..42 => _ = cluster.deliver(other, size),
            42..45 => delayed.extend(cluster.batch(other, size).map(|batch| (other, batch))),
            45..48 if !delayed.is_empty() => {
                let (to, batch) = delayed.swap_remove(pick % delayed.len());
                cluster.apply(to, batch);
            }
            45..50 => cluster.sync(pick % count),
            50 => cluster.lose_log(other),
            51 => {
                delayed.clear();
                cluster.lose_log(HOME);
            }
            52 if count > 2 && pick < 128 => {
                delayed.clear();
                cluster.remove_home();
            }
            52..55 => cluster.reconcile([HOME, other], size),
            55 => cluster.stage_merge(other, size),
            _ => cluster.reconcile([other, HOME], size),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 600, ..ProptestConfig::default() })]

    /// Catches a Region that ever has a mix of two revisions, a catch-up that never ends, and a recovery that undoes a
    /// revocation or loses a surviving write.
    #[test]
    fn every_region_has_a_revision_of_the_home_region(
        steps in prop::collection::vec((0..58_u8, any::<u8>()), 0..120), grants_access: bool,
    ) {
        let mut cluster = IdentityCluster::new(permissive_cluster());
        prop_assert_eq!(allowed(cluster.state(HOME)).len(), 19);
        run(&mut cluster, &steps, grants_access);

        let survivors: Vec<State> = cluster.regions.iter().map(|region| region.state.clone()).collect();
        (1..survivors.len()).for_each(|other| cluster.reconcile([HOME, other], 1));
        (1..survivors.len()).for_each(|other| cluster.catch_up(other));
        let newest = survivors.iter().max_by_key(|state| revision(state)).unwrap();
        for (before, TestRegion { state: after, .. }) in survivors.iter().zip(&cluster.regions) {
            prop_assert_eq!((revision(after), allowed(after)), (revision(newest), allowed(newest)));
            // A Region that has not joined serves no requests.
            if !grants_access && revision(before) > 0 {
                prop_assert_eq!(&allowed(after) - &allowed(before), BTreeSet::new());
            }
            for state in [before, after] {
                prop_assert_eq!(state.digest(), state.recompute_digest());
            }
        }
    }
}
