//! Tests the situations of a catch-up that `revocations` does not generate, or repairs by its final reconciliation.

use keyrum_state::{FEATURE_LEVEL_SUPPORTED, Feature, Identity, command};

use crate::identity_cluster::{HOME, IdentityCluster, revision};
use crate::identity_recovery::{cluster, deliver_all};
use crate::revocations::write;
use crate::script::Script;
use crate::script::domain_key::sealed_under;
use crate::script::identities::parse_identity;

const OTHER: usize = 1;

/// Creates or changes a user who has an access key.
fn put_user(cluster: &mut IdentityCluster, name: &str) {
    let key = |option: &str| (option == "keys").then(|| format!("AKIA{:0>16}", name.to_uppercase()));
    let Identity::User(mut user) = parse_identity(&["user", &format!("1:{name}")], &key, Vec::new()) else {
        unreachable!()
    };
    user.path = format!("/{}/", revision(cluster.state(HOME)));
    user.access_keys[0].secret = sealed_under(1, &user.access_keys[0].secret);
    cluster.write(|home| assert!(write(home, None, Some(Identity::User(user)))));
}

/// Returns a cluster in which three users are queued.
fn with_backlog(level: u32) -> IdentityCluster {
    let (home, [other, _]) = cluster(level);
    let mut cluster = IdentityCluster::new([home, other]);
    for name in ["ada", "bob", "eve"] {
        put_user(&mut cluster, name);
    }
    cluster
}

/// Catches a delayed batch that ends a catch-up, although a newer batch has skipped one of its messages.
#[test]
fn a_late_batch_does_not_end_a_catch_up() {
    let mut cluster = with_backlog(FEATURE_LEVEL_SUPPORTED);
    let late = cluster.batch(OTHER, 3).unwrap();
    put_user(&mut cluster, "ada");
    cluster.deliver(OTHER, 1);
    assert!(cluster.apply(OTHER, late));
    let home = cluster.state(HOME).region();
    assert_eq!(cluster.state(OTHER).identities_applied_through(home), 1);
    cluster.catch_up(OTHER);
}

/// Catches a Region that waits forever for a message that its home has lost, when the channel resumes by itself.
#[test]
fn a_catch_up_survives_the_loss_of_its_last_message() {
    let mut cluster = with_backlog(FEATURE_LEVEL_SUPPORTED);
    cluster.sync(HOME);
    (0..20).for_each(|_| put_user(&mut cluster, "ada"));
    cluster.deliver(OTHER, 1);
    cluster.lose_log(HOME);
    cluster.catch_up(OTHER);
}

/// Catches a backlog from before an upgrade that is lost or takes effect in parts, and staging below its level.
#[test]
fn a_backlog_from_an_older_level_takes_effect_at_once() {
    let level = Feature::AtomicIdentities.level();
    let mut cluster = with_backlog(level - 1);
    put_user(&mut cluster, "ada");
    assert!(!cluster.apply(OTHER, cluster.batch(OTHER, 1).unwrap()));
    for index in [HOME, OTHER] {
        assert!(cluster.apply(index, command::RaiseFeatureLevel { level }));
    }
    cluster.deliver(OTHER, 1);
    cluster.catch_up(OTHER);
}

/// Catches a rebuilt Region that waits forever for a full copy from an older home Region, which announces none.
#[test]
fn an_older_home_region_ends_a_catch_up() {
    let mut cluster = with_backlog(FEATURE_LEVEL_SUPPORTED);
    cluster.catch_up(OTHER);
    cluster.lose_log(OTHER);
    cluster.reconcile([OTHER, HOME], 0);
    let [home, other, ..] = &mut cluster.regions[..] else { unreachable!() };
    deliver_all(home, other);
    assert_eq!(other.rows(), home.rows());
}

/// Catches a rebuilt Region that stages every later change, because only its own side of the channel was resumed.
#[test]
fn a_catch_up_ends_after_an_interrupted_reconciliation() {
    let mut cluster = with_backlog(FEATURE_LEVEL_SUPPORTED);
    cluster.catch_up(OTHER);
    cluster.lose_log(OTHER);
    let channel = cluster.state(HOME).channel(cluster.state(OTHER).region());
    let resume = command::ResumeChannel {
        with: cluster.state(HOME).region().clone(),
        received: channel.cursor,
        acknowledged: channel.delivered,
    };
    assert!(cluster.apply(OTHER, resume));
    let [home, other, ..] = &mut cluster.regions[..] else { unreachable!() };
    deliver_all(other, home);
    put_user(&mut cluster, "ada");
    cluster.catch_up(OTHER);
}

/// Catches a staged secret that a domain key rotation overlooks, or that outlives its removed home Region.
#[test]
fn staged_secrets_are_resealed() {
    let mut cluster = with_backlog(FEATURE_LEVEL_SUPPORTED);
    cluster.deliver(OTHER, 2);
    let mut script = Script::new();
    script.state = cluster.state(OTHER).clone();
    assert_eq!(script.state.count_sealed_under(1), 2);
    for line in ["AnnounceDomainKey", "ConfirmDomainKey node=2", "ActivateDomainKey members=2", "ResealSecrets rest"] {
        script.run(&format!("{line} version=2 in=eu-west-1"));
    }
    assert_eq!([1, 2].map(|version| script.state.count_sealed_under(version)), [0, 2]);
    cluster.remove_home();
    assert_eq!(cluster.state(HOME).count_sealed_under(1), 0);
}
