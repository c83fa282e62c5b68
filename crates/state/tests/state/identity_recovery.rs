//! Tests the recovery of identities (accounts, users and roles) after a Region loses part of its log, or after the home
//! Region is lost.
//!
//! The *home Region* is the one in which identities are changed. A *rebuilt* Region has restarted from a node that
//! lacks the end of the log, and is then *reconciled* with the others. Recovery must never undo a revocation that any
//! surviving Region has applied.
//!
//! These tests cover the rules below feature level 14, and `revocations` covers today's.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_state::recovery::RecoveryStep;
use keyrum_state::{Command, Feature, Identity, IdentityName, command};
use keyrum_types::Region;
use proptest::prelude::*;

use crate::identity_replication::{TestRegion, deliver_batch};
use crate::script::identities::{POLICY, access_keys, parse_identity, parse_name};

const USERS: [&str; 3] = ["1:ada", "1:bob", "1:eve"];

/// The index of the first user in `USERS`.
const ADA: u8 = 0;

// The kinds of step that `Operator::run` performs. They are numbers, so that proptest can generate and shrink them.
const CREATE_OR_DELETE_USER: u8 = 0;
const ADD_OR_DELETE_KEY: u8 = 1;
const ADD_OR_DEACTIVATE_KEY: u8 = 2;
const DELETE_KEY: u8 = 3;
const DEACTIVATE_KEY: u8 = 4;
const REMOVE_POLICY: u8 = 5;
const ADD_POLICY: u8 = 6;
/// The kinds below this one change a user. The other four deliver up to one, two, three or four messages.
const CHANGE_KINDS: u8 = 7;
const DELIVER_FOUR: u8 = 10;
const STEP_KINDS: u8 = 11;

/// The `loses_ack` argument of `deliver_batch` for a delivery that is acknowledged.
const NO_LOST_ACK: bool = false;

/// A set of granted access, as unique names: users, access keys, the active status of access keys, and policies. The
/// tests never grant a revoked name again.
type Access = BTreeSet<String>;

/// Returns the access that a user has. Other identities have none.
fn access_of(identity: &Identity) -> Access {
    let Identity::User(user) = identity else {
        return Access::new();
    };
    let keys = user.access_keys.iter().flat_map(|key| {
        let active = key.active.then(|| format!("{} is active", key.id));
        active.into_iter().chain([key.id.clone()])
    });
    keys.chain(user.policies.keys().cloned()).chain([user.id.clone()]).collect()
}

pub(crate) fn region(test_region: &TestRegion) -> Region {
    test_region.state.region().clone()
}

/// Returns the access of all users in a Region.
fn access(test_region: &TestRegion) -> Access {
    test_region.state.identities().flat_map(|row| access_of(&row.identity)).collect()
}

pub(crate) fn recover(test_region: &mut TestRegion, step: RecoveryStep) {
    assert!(test_region.apply(Command::Recover(command::Recover { step })));
}

/// Returns a home Region with one account, and two Regions that have received it.
pub(crate) fn cluster(level: u32) -> (TestRegion, [TestRegion; 2]) {
    let mut home = TestRegion::new("us-east-1", level);
    let identity = parse_identity(&["account", "1"], &|_| None, Vec::new());
    assert!(home.apply(Command::PutIdentity(command::PutIdentity { identity, expected: None })));
    let others = ["eu-west-1", "ap-south-1"].map(|name| {
        let mut other = TestRegion::new(name, level);
        assert!(home.apply(Command::ShareIdentities(command::ShareIdentities { with: region(&other) })));
        deliver_all(&mut home, &mut other);
        other
    });
    (home, others)
}

pub(crate) fn deliver_all(from: &mut TestRegion, to: &mut TestRegion) {
    let batch_size = 7;
    while deliver_batch(from, to, batch_size, NO_LOST_ACK) {}
}

/// Merges every version that `from` has into `home`, as `cluster reconcile` does.
pub(crate) fn merge(home: &mut TestRegion, from: &TestRegion) {
    let names = from.state.identity_versions().versions.into_keys();
    let versions = names.filter_map(|name| from.state.identity_update(&name)).collect();
    recover(home, RecoveryStep::MergeIdentities { from: region(from), versions });
}

/// Resumes the channel from `home` to `other` after a log loss, and delivers its messages. The channel's `cursor` is
/// the last message that the receiver has applied.
fn reconnect(home: &mut TestRegion, other: &mut TestRegion) {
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
    deliver_all(home, other);
}

/// An operator who grants and revokes access.
#[derive(Default)]
struct Operator {
    /// The number of changes so far, from which unique names are derived.
    count: u32,
    /// Everything that has been revoked, by user.
    revoked: BTreeMap<IdentityName, Access>,
    /// For each revision of a user, everything that had been revoked from that user by then.
    revoked_at: BTreeMap<u64, Access>,
    /// The policies that were added, each with the unique ID of its user.
    added: Vec<(String, String)>,
}

impl Operator {
    /// Makes one change to a user, and records the access that it revoked. Creates the user if it does not exist.
    /// Otherwise `kind` selects the change. An access key is added only if the user has fewer than two.
    fn change(&mut self, home: &mut TestRegion, kind: u8, user: u8) {
        self.count += 1;
        let words = ["user", USERS[usize::from(user) % USERS.len()]];
        let (name, unique) = (parse_name(&words), format!("{:016}", self.count));
        let before = home.state.identity(&name).map(|row| row.identity.clone());
        let after = match before.clone() {
            None => {
                Some(parse_identity(&words, &|option| (option == "id").then(|| format!("AIDA{unique}")), Vec::new()))
            }
            Some(_) if kind == CREATE_OR_DELETE_USER => None,
            Some(Identity::User(mut user)) => {
                match kind {
                    ADD_OR_DELETE_KEY | ADD_OR_DEACTIVATE_KEY if user.access_keys.len() < 2 => {
                        user.access_keys.extend(access_keys(Some(&format!("AKIA{unique}"))))
                    }
                    ADD_OR_DELETE_KEY | DELETE_KEY => _ = user.access_keys.pop(),
                    ADD_OR_DEACTIVATE_KEY | DEACTIVATE_KEY => {
                        user.access_keys.iter_mut().take(1).for_each(|key| key.active = false)
                    }
                    REMOVE_POLICY => _ = user.policies.pop_first(),
                    // The only remaining kind is `ADD_POLICY`.
                    _ => {
                        user.policies.insert(unique.clone(), POLICY.into());
                        self.added.push((unique, user.id.clone()));
                    }
                }
                Some(Identity::User(user))
            }
            Some(other) => unreachable!("{other:?} is not a user"),
        };
        // Apply the change, and record the access that the user had before and no longer has.
        let [had, has] = [&before, &after].map(|identity| identity.iter().flat_map(access_of).collect::<Access>());
        assert!(home.apply(match after {
            Some(identity) => Command::PutIdentity(command::PutIdentity { identity, expected: None }),
            None => Command::DeleteIdentity(command::DeleteIdentity { name: name.clone(), expected: None }),
        }));
        let revision = home.state.identity_update(&name).unwrap().revision;
        let revoked = self.revoked.entry(name).or_default();
        revoked.extend(&had - &has);
        self.revoked_at.insert(revision, revoked.clone());
    }

    /// Runs steps of the form `(kind, target)`. `target` selects the user to change, or the Region to deliver to.
    fn run(&mut self, home: &mut TestRegion, others: &mut [TestRegion; 2], steps: &[(u8, u8)]) {
        for &(kind, target) in steps {
            if kind < CHANGE_KINDS {
                self.change(home, kind, target);
            } else {
                let receiver = &mut others[usize::from(target % 2)];
                let batch_size = usize::from(kind - CHANGE_KINDS + 1);
                deliver_batch(home, receiver, batch_size, NO_LOST_ACK);
            }
        }
    }

    /// Returns the revocations that a Region has received.
    fn revocations_in(&self, test_region: &TestRegion) -> Access {
        let versions = test_region.state.identity_versions().versions.into_values();
        versions.filter_map(|version| self.revoked_at.get(&version.revision)).flatten().cloned().collect()
    }
}

/// Generates steps for `Operator::run`.
fn steps(count_max: usize) -> impl Strategy<Value = Vec<(u8, u8)>> {
    prop::collection::vec((0..STEP_KINDS, any::<u8>()), 0..count_max)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, ..ProptestConfig::default() })]

    /// Catches a rebuilt home Region that overwrites, even briefly, a revocation that only another Region still has,
    /// and a merge that drops the operator's changes between the log loss and the reconciliation.
    #[test]
    fn a_log_loss_in_the_home_undoes_no_revocation(
        before in steps(30), lost in steps(30), after in steps(12), is_reversed: bool, is_one_late: bool,
    ) {
        let (mut home, mut others) = cluster(Feature::IdentityMerge.level());
        let mut operator = Operator::default();
        operator.run(&mut home, &mut others, &before);
        // The home Region will return to this state, and lose the steps in `lost`.
        let survivor = home.clone();
        operator.run(&mut home, &mut others, &lost);
        // Rebuild the home Region. Every revocation that any Region has applied by now must stay in effect.
        let mut home = survivor;
        let mut received_revocations = others.each_ref().map(|other| operator.revocations_in(other));
        let mut revoked: Access = received_revocations.iter().flatten().cloned().chain(operator.revocations_in(&home)).collect();

        recover(&mut home, RecoveryStep::RecordLogLoss(others.iter().map(region).collect()));
        // Make more changes before the reconciliation. A new operator tracks only these.
        let mut operator = Operator { count: operator.count, ..Operator::default() };
        after.iter().for_each(|&(kind, user)| operator.change(&mut home, kind % CHANGE_KINDS, user));
        revoked.extend(operator.revoked.values().flatten().cloned());

        if is_reversed {
            others.reverse();
            received_revocations.reverse();
        }
        // Reconcile the Regions. With `is_one_late`, one is unreachable at first, and joins only in a second run.
        for reachable in if is_one_late { 1..=2 } else { 2..=2 } {
            others[..reachable].iter().for_each(|other| merge(&mut home, other));
            for (other, received_revocations) in others[..reachable].iter_mut().zip(&received_revocations) {
                reconnect(&mut home, other);
                prop_assert_eq!(&access(other) & received_revocations, Access::new());
            }
        }
        // No revoked access is back, and each added policy remains unless it was revoked or its user is gone.
        let access = access(&home);
        prop_assert_eq!(&access & &revoked, Access::new());
        for (policy, user) in &operator.added {
            prop_assert!(access.contains(policy) || revoked.contains(policy) || !access.contains(user), "{}", policy);
        }
        // All Regions converge, and the home Region no longer tracks a loss.
        for other in &mut others {
            deliver_all(&mut home, other);
            prop_assert_eq!(other.rows(), home.rows());
        }
        prop_assert!(home.state.identity_versions().unreconciled.is_empty());
        prop_assert_eq!(home.state.digest(), home.state.recompute_digest());
    }

    /// Catches a rebuilt Region that keeps an identity whose deletion it lost.
    #[test]
    fn a_region_receives_the_deletions_that_it_lost(before in steps(30), lost in steps(30)) {
        let (mut home, mut others) = cluster(Feature::IdentityMerge.level());
        let mut operator = Operator::default();
        operator.run(&mut home, &mut others, &before);
        // The first of the other Regions will return to this state, and lose the steps in `lost`.
        let mut survivor = others[0].clone();
        operator.run(&mut home, &mut others, &lost);
        deliver_all(&mut home, &mut others[0]);
        let expected = home.rows();
        merge(&mut home, &survivor);
        reconnect(&mut home, &mut survivor);
        prop_assert_eq!(&home.rows(), &expected);
        prop_assert_eq!(&survivor.rows(), &expected);
    }

    /// Catches a new home that lacks a revocation which another remaining Region has received.
    #[test]
    fn a_new_home_has_every_surviving_revocation(before in steps(60)) {
        let (mut home, mut others) = cluster(Feature::IdentityMerge.level());
        let mut operator = Operator::default();
        operator.run(&mut home, &mut others, &before);
        let revoked: Access = others.iter().flat_map(|other| operator.revocations_in(other)).collect();
        // The home Region is lost, and one of the others replaces it.
        let [mut home, mut other] = others;
        merge(&mut home, &other);
        let step = RecoveryStep::MoveIdentities { home: region(&home), others: [region(&other)].into(), forget: Vec::new() };
        recover(&mut other, step.clone());
        recover(&mut home, step);
        deliver_all(&mut home, &mut other);
        prop_assert_eq!(&access(&home) & &revoked, Access::new());
        prop_assert_eq!(other.state.identity_versions().versions, home.state.identity_versions().versions);
    }
}

/// Catches a Region that never gets the tombstones (markers of deletions) from before an upgrade, whichever Region is
/// upgraded first. If it became the home Region, it would recreate those identities from the identity file.
#[test]
fn an_upgrade_replicates_earlier_deletions() {
    let (mut home, [mut early, mut late]) = cluster(Feature::Reconciliation.level());
    let mut operator = Operator::default();
    // Create a user, and then delete it.
    operator.change(&mut home, CREATE_OR_DELETE_USER, ADA);
    operator.change(&mut home, CREATE_OR_DELETE_USER, ADA);
    let upgrade =
        |test_region: &mut TestRegion| {
            assert!(test_region.apply(Command::RaiseFeatureLevel(command::RaiseFeatureLevel {
                level: Feature::IdentityMerge.level()
            })))
        };
    let has_tombstone =
        |test_region: &TestRegion| test_region.state.deletion_revision(&parse_name(&["user", USERS[0]])).is_some();
    // `early` is upgraded before the home Region.
    deliver_all(&mut home, &mut early);
    upgrade(&mut early);
    deliver_all(&mut early, &mut home);
    upgrade(&mut home);
    deliver_all(&mut home, &mut early);
    deliver_all(&mut home, &mut late);
    assert!(has_tombstone(&early) && !has_tombstone(&late));
    // `late` is upgraded after it.
    upgrade(&mut late);
    deliver_all(&mut late, &mut home);
    deliver_all(&mut home, &mut late);
    assert!(has_tombstone(&late));
}

/// Catches a deleted access key that reappears when a rebuilt home Region has updated only one Region before it is lost
/// too.
#[test]
fn a_new_home_merges_versions_from_both_sides_of_a_loss() {
    let (mut home, mut others) = cluster(Feature::IdentityMerge.level());
    let mut operator = Operator::default();
    // Creates a user with an access key, which both Regions receive.
    let (first_region, second_region) = (0, 1);
    let create = [
        (CREATE_OR_DELETE_USER, ADA),
        (ADD_OR_DELETE_KEY, ADA),
        (DELIVER_FOUR, first_region),
        (DELIVER_FOUR, second_region),
    ];
    operator.run(&mut home, &mut others, &create);
    let mut survivor = home.clone();
    // Deletes the key, which only the first Region receives.
    let delete = [(DELETE_KEY, ADA), (DELIVER_FOUR, first_region)];
    operator.run(&mut home, &mut others, &delete);
    let revoked = operator.revocations_in(&others[0]);
    assert!(!revoked.is_empty());

    // The rebuilt home Region has lost the deletion. It adds a policy, which only the second Region receives.
    recover(&mut survivor, RecoveryStep::RecordLogLoss(others.iter().map(region).collect()));
    operator.change(&mut survivor, ADD_POLICY, ADA);
    reconnect(&mut survivor, &mut others[1]);
    // Whichever Region becomes the home must have both the deletion and the policy.
    for (new_home, other) in [(0, 1), (1, 0)] {
        let mut new_home = others[new_home].clone();
        merge(&mut new_home, &others[other]);
        assert_eq!(&access(&new_home) & &revoked, Access::new());
        assert!(access(&new_home).contains(&operator.added[0].0));
    }
}

/// Catches users that outlive an account whose deletion was lost.
#[test]
fn a_merged_account_deletion_removes_its_users() {
    let (mut home, [mut other, _]) = cluster(Feature::IdentityMerge.level());
    let mut survivor = home.clone();
    assert!(home.apply(Command::DeleteIdentity(command::DeleteIdentity {
        name: parse_name(&["account", "1"]),
        expected: None
    })));
    deliver_all(&mut home, &mut other);
    recover(&mut survivor, RecoveryStep::RecordLogLoss([region(&other)].into()));
    // The rebuilt home Region has lost the account's deletion, and creates a user in the account.
    Operator::default().change(&mut survivor, CREATE_OR_DELETE_USER, ADA);
    merge(&mut survivor, &other);
    reconnect(&mut survivor, &mut other);
    assert_eq!((survivor.rows(), other.rows()), (vec![], vec![]));
}

/// Returns the IAM write that gives a user of an undeclared account exactly these AWS managed policies.
fn set_attached(policies: &[&str], based_on: Vec<(IdentityName, u64)>) -> Command {
    let mut identity = parse_identity(&["user", "2:ada"], &|_| None, Vec::new());
    if let Identity::User(user) = &mut identity {
        user.iam.attached = policies.iter().map(|name| format!("arn:aws:iam::aws:policy/{name}")).collect();
    }
    Command::ChangeIdentities(command::ChangeIdentities { based_on, delete: None, put: Some(identity) })
}

/// Catches a policy whose detachment was lost and that a later change to the same user attaches again.
#[test]
fn attachments_are_merged_one_by_one() {
    let (mut home, [mut other, _]) = cluster(Feature::IamApi.level());
    assert!(home.apply(set_attached(&["Revoked"], vec![])));
    let mut survivor = home.clone();
    assert!(home.apply(set_attached(&["Lost"], vec![])));
    deliver_all(&mut home, &mut other);
    recover(&mut survivor, RecoveryStep::RecordLogLoss([region(&other)].into()));
    assert!(survivor.apply(set_attached(&["Revoked", "New"], vec![])));
    merge(&mut survivor, &other);
    let user = &survivor.state.identity(&parse_name(&["user", "2:ada"])).unwrap().identity;
    let attached = user.iam_settings().unwrap().attached.iter();
    assert_eq!(Vec::from_iter(attached.filter_map(|arn| arn.rsplit('/').next())), ["Lost", "New"]);
}

/// Catches an IAM write that is applied although an identity that authorized it has changed, or below its level.
#[test]
fn an_iam_write_needs_its_revisions_and_level() {
    let (mut home, _) = cluster(Feature::IamApi.level());
    let write = |revision| set_attached(&[], vec![(parse_name(&["account", "1"]), revision)]);
    assert!(!home.apply(write(0)));
    assert!(home.apply(write(1)));
    assert!(!cluster(Feature::IamApi.level() - 1).0.apply(write(1)));
}
