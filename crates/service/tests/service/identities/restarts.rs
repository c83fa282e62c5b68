//! Tests what a start applies from an edited identity file.

use keyrum_service::{IdentityFileLocation, IdentityFileStart, LockoutCheck, open_doubts};
use keyrum_state::command::SeedKeySettings;
use keyrum_state::{ControlPolicy, KeyRef, User};

use super::*;

const NEW_KEY: &str = "AKIANEW0000000000001";
const ALLOW_KMS: &str = r#"{"Statement":{"Effect":"Allow","Action":"kms:*","Resource":"*"}}"#;

const FILE: &str = "/a/a.toml";

fn location(path: &str) -> IdentityFileLocation {
    IdentityFileLocation { host: "1".to_owned(), path: path.to_owned() }
}

fn with(path: &str) -> IdentityFileStart<'static> {
    IdentityFileStart { file: location(path), node: None, applies_edits: true, lockout_check: LockoutCheck::default() }
}

/// Returns the start of a standalone node, whose host has the node's name.
fn on(node: &str) -> IdentityFileStart<'_> {
    let file = IdentityFileLocation { host: node.to_owned(), ..location(FILE) };
    IdentityFileStart { file, node: Some(node), ..with(FILE) }
}

impl Fixture {
    async fn start(&self, plan: &[AccountPlan], start: IdentityFileStart<'_>) -> IdentityReport {
        let loaded = self.service.identities().load_identities(plan, None, &start).await;
        loaded.map_err(|error| error.to_string()).unwrap()
    }

    /// Does what `keyrum identity apply` does.
    async fn apply_file(&self, plan: &[AccountPlan], path: &str) {
        assert!(self.service.identities().apply_identity_file(plan, None, &location(path)).await.is_ok());
    }

    fn doubts(&self) -> usize {
        open_doubts(&self.service.group().state()).len()
    }

    fn user(&self, name: &str) -> Option<User> {
        self.service.group().state().user(account(), name).cloned()
    }

    /// Returns whether an access key is active, or `None` if it does not exist.
    fn is_active(&self, id: &str) -> Option<bool> {
        self.service.group().state().access_key(id).map(|(key, ..)| key.active)
    }
}

/// Returns the plan in which `ada` has another access key, and `bob` is gone.
fn edited_plan() -> Vec<AccountPlan> {
    let mut plan = plan();
    plan[0].users = vec![user("ada", NEW_KEY)];
    plan
}

fn ada() -> IdentityName {
    IdentityName::User(account(), "ada".to_owned())
}

/// Catches an access key or a user that still works after it was removed from the file, or that cannot be put back.
#[tokio::test(start_paused = true)]
async fn a_start_removes_what_left_the_file() {
    let fixture = Fixture::new().await;
    fixture.start(&plan(), with(FILE)).await;

    fixture.start(&edited_plan(), with(FILE)).await;
    assert_eq!((fixture.is_active(ADA), fixture.is_active(NEW_KEY), fixture.user("bob")), (None, Some(true), None));

    let report = fixture.start(&plan(), with(FILE)).await;
    assert_eq!((fixture.is_active(ADA), fixture.is_active(NEW_KEY)), (Some(true), None));
    assert_eq!((names(&report.created).len(), report.replaced, report.unchanged), (1, vec![ada()], 2));
    fixture.shutdown().await;
}

/// Catches a revocation that is undone by an edit of another property, by a new secret, or by renaming a user.
#[tokio::test(start_paused = true)]
async fn an_edit_undoes_no_revocation() {
    let fixture = Fixture::new().await;
    let identities = fixture.service.identities();
    fixture.start(&plan(), with(FILE)).await;
    identities.set_access_key_active(ADA, false).await.unwrap();
    identities.put_identity_policy(&ada(), "assume", None).await.unwrap();
    identities.delete_identity(&IdentityName::User(account(), "bob".to_owned())).await.unwrap();

    let mut plan = plan();
    for user in &mut plan[0].users {
        user.policies.insert("kms".to_owned(), ALLOW_KMS.to_owned());
        user.policies.entry("assume".to_owned()).and_modify(|text| *text = text.replace(',', ",\r\n  "));
        user.access_keys[0].secret = Some(Zeroizing::new("another".to_owned()));
    }
    let report = fixture.start(&plan, with(FILE)).await;
    assert_eq!(Vec::from_iter(fixture.user("ada").unwrap().policies.into_keys()), ["kms"]);
    assert_eq!((fixture.is_active(ADA), fixture.user("bob")), (Some(false), None));
    assert_eq!(report.differing, [(ada(), vec!["policies", "access_keys"])]);

    plan[0].users[0].name = "eve".to_owned();
    plan[0].users[1].name = "rob".to_owned();
    fixture.start(&plan, with(FILE)).await;
    assert_eq!((fixture.is_active(ADA), fixture.user("ada")), (Some(false), None));
    assert!(fixture.user("rob").unwrap().access_keys.is_empty());
    fixture.shutdown().await;
}

/// Catches an access key that comes back because `identity apply` had created it before the start saw the edit.
#[tokio::test(start_paused = true)]
async fn an_applied_key_stays_deleted() {
    let fixture = Fixture::new().await;
    fixture.start(&plan(), with(FILE)).await;
    fixture.apply_file(&edited_plan(), FILE).await;
    fixture.service.identities().delete_access_key(NEW_KEY).await.unwrap();

    fixture.start(&edited_plan(), with(FILE)).await;
    assert_eq!((fixture.is_active(ADA), fixture.is_active(NEW_KEY)), (None, None));
    fixture.shutdown().await;
}

/// Catches a first start on the data of version 1.10.0 that changes anything, hides a key that the file has dropped, or
/// does not prepare for the next edit.
#[tokio::test(start_paused = true)]
async fn data_without_a_baseline_only_gets_one() {
    let fixture = Fixture::new().await;
    fixture.apply(&plan(), KEEP_EXISTING).await;

    let mut plan = edited_plan();
    for _ in 0..2 {
        let report = fixture.start(&plan, with(FILE)).await;
        assert!(report.changed().is_empty() && report.notes[0].contains(ADA), "{:?}", report.notes);
        assert!(report.notes[1].contains("bob"), "{:?}", report.notes);
    }
    plan[0].users[0].policies.clear();
    fixture.start(&plan, with(FILE)).await;
    assert!(fixture.user("ada").unwrap().policies.is_empty());
    fixture.shutdown().await;
}

/// Catches a removal by another file or by a start that applies no edits, and an edit that such a start loses.
#[tokio::test(start_paused = true)]
async fn an_edit_waits_for_a_start_that_may_apply_it() {
    let fixture = Fixture::new().await;
    fixture.start(&plan(), with(FILE)).await;

    fixture.start(&[], with("/a/b.toml")).await;
    let report = fixture.start(&edited_plan(), IdentityFileStart { applies_edits: false, ..with(FILE) }).await;
    assert_eq!((fixture.is_active(ADA), fixture.is_active(NEW_KEY), report.notes.len()), (Some(true), None, 2));

    fixture.start(&edited_plan(), with(FILE)).await;
    assert_eq!((fixture.is_active(ADA), fixture.is_active(NEW_KEY)), (None, Some(true)));
    fixture.shutdown().await;
}

/// Catches a file of the same name that deletes another's users, and a moved file whose removed access keys still work.
#[tokio::test(start_paused = true)]
async fn a_file_in_another_directory_deletes_no_user() {
    let fixture = Fixture::new().await;
    fixture.start(&plan(), with(FILE)).await;
    let users = || ["ada", "bob"].map(|name| fixture.user(name).unwrap().id);
    let ids = users();

    let mut other = plan();
    other[0].users = vec![user("eve", "AKIAEVE0000000000001")];
    other[0].roles.clear();
    fixture.start(&other, with("/other/a.toml")).await;
    assert_eq!((users(), fixture.is_active(ADA)), (ids.clone(), Some(true)));

    fixture.start(&edited_plan(), with("/moved/a.toml")).await;
    assert_eq!((users(), fixture.is_active(ADA), fixture.is_active(NEW_KEY)), (ids, None, Some(true)));
    fixture.shutdown().await;
}

/// Catches a disabled or deleted access key that works again after it has left the file, and was put back.
#[tokio::test(start_paused = true)]
async fn putting_a_key_back_undoes_no_revocation() {
    let fixture = Fixture::new().await;
    let identities = fixture.service.identities();
    fixture.start(&plan(), with(FILE)).await;

    identities.set_access_key_active(ADA, false).await.unwrap();
    for plan in [edited_plan(), edited_plan(), plan()] {
        fixture.start(&plan, with(FILE)).await;
    }
    assert_eq!(fixture.is_active(ADA), Some(false));

    identities.delete_access_key(ADA).await.unwrap();
    for plan in [edited_plan(), plan()] {
        fixture.start(&plan, with(FILE)).await;
    }
    assert_eq!(fixture.is_active(ADA), None);
    fixture.shutdown().await;
}

/// Catches a start that hides an access key which `identity apply` has created from a pipe, and which the file lacks.
#[tokio::test(start_paused = true)]
async fn an_applied_key_of_no_file_is_listed() {
    let fixture = Fixture::new().await;
    fixture.start(&plan(), with(FILE)).await;
    let mut with_key = plan();
    with_key[0].users[0].access_keys.append(&mut user("ada", NEW_KEY).access_keys);
    fixture.apply(&with_key, REPLACE).await;

    let notes = fixture.start(&plan(), with(FILE)).await.notes;
    assert!(notes.concat().contains(&format!("delete-access-key {NEW_KEY}")), "{notes:?}");
    fixture.shutdown().await;
}

/// Returns the plan in which `ada` has a further access key and policy, and which has the user `eve`.
fn extended_plan() -> Vec<AccountPlan> {
    let mut plan = plan();
    plan[0].users[0].access_keys.append(&mut user("ada", NEW_KEY).access_keys);
    plan[0].users[0].policies.insert("kms".to_owned(), ALLOW_KMS.to_owned());
    plan[0].users.push(user("eve", "AKIAEVE0000000000001"));
    plan
}

/// Catches an access key, user or policy that still works after it has left the file, because `identity apply` had added
/// it, and one that goes because it came from another file, or because another node's copy is stale.
#[tokio::test(start_paused = true)]
async fn a_start_removes_what_was_applied_from_its_file() {
    for (starts, applied, next, is_removed) in [
        (vec![with(FILE)], FILE, with(FILE), true),
        (vec![], FILE, with(FILE), true),
        (vec![on("1"), on("2")], FILE, on("1"), true),
        (vec![on("1"), on("2")], FILE, on("2"), false),
        (vec![with(FILE)], "/a/b.toml", with(FILE), false),
        (vec![with(FILE)], "/b/a.toml", with(FILE), false),
    ] {
        let fixture = Fixture::new().await;
        for start in starts {
            fixture.start(&plan(), start).await;
        }
        fixture.apply_file(&extended_plan(), applied).await;
        let generated = fixture.service.identities().create_access_key(&IdentityName::Account(account())).await;

        let notes = fixture.start(&plan(), next).await.notes.concat();
        let has_policy = fixture.user("ada").unwrap().policies.contains_key("kms");
        let remaining = [fixture.is_active(NEW_KEY).is_some(), fixture.user("eve").is_some(), has_policy];
        assert_eq!(remaining, [!is_removed; 3], "{applied}: {notes}");
        assert!(applied == FILE || !notes.contains("eve"), "{notes}");
        assert_eq!([ADA, &generated.ok().unwrap().id].map(|id| fixture.is_active(id)), [Some(true); 2]);
        fixture.shutdown().await;
    }
}

/// Catches an edit from before the first baseline that later passes for a change through the API, a doubt that outlasts its
/// difference, and a doubt about a change that only the API can have made.
#[tokio::test(start_paused = true)]
async fn a_difference_that_is_older_than_the_baseline_is_in_doubt() {
    let fixture = Fixture::new().await;
    fixture.apply(&extended_plan(), KEEP_EXISTING).await;
    for _ in 0..2 {
        fixture.start(&plan(), with(FILE)).await;
        assert_eq!(fixture.doubts(), 1);
    }
    fixture.apply_file(&plan(), FILE).await;
    assert_eq!(fixture.doubts(), 0);

    fixture.service.identities().put_identity_policy(&ada(), "assume", None).await.unwrap();
    fixture.start(&plan(), with(FILE)).await;
    assert_eq!(fixture.doubts(), 0);
    fixture.shutdown().await;
}

/// Catches a standalone node whose stale copy of the file brings back an access key.
#[tokio::test(start_paused = true)]
async fn a_stale_copy_is_no_edit() {
    let fixture = Fixture::new().await;
    for (plan, node) in [(plan(), "1"), (plan(), "2"), (edited_plan(), "1"), (plan(), "2"), (plan(), "3")] {
        fixture.start(&plan, on(node)).await;
    }
    assert_eq!((fixture.is_active(ADA), fixture.is_active(NEW_KEY), fixture.user("bob")), (None, Some(true), None));
    fixture.shutdown().await;
}

/// Catches a standalone node that is ready, or accepts a removed access key, before it has applied its file.
#[tokio::test(start_paused = true)]
async fn requests_wait_for_a_nodes_file() {
    let awaits_identity_file = tokio::sync::watch::Sender::new(true);
    let fixture = Fixture::with([5; 32], Settings { awaits_identity_file, ..Settings::default() }).await;
    let identities = fixture.service.identities();
    let admission = keyrum_runtime::spawn(identities.start_admission());
    assert!(identities.wait_until_admitted().await.is_err_and(|reason| reason.contains("identity file")));
    assert!(!identities.is_admitted() && fixture.service.group().not_ready().is_some());

    let request = async {
        identities.wait_until_admitted().await.unwrap();
        fixture.is_active(ADA)
    };
    let plan = plan();
    assert_eq!(tokio::join!(request, fixture.start(&plan, with(FILE))).0, Some(true));
    admission.await.unwrap();
    assert_eq!(fixture.service.group().not_ready(), None);
    fixture.shutdown().await;
}

/// Catches a standalone node that deletes the last manager of a key, keeps that user's access key, or forgets the removal.
#[tokio::test(start_paused = true)]
async fn a_node_postpones_the_removal_of_a_last_manager() {
    let fixture = Fixture::new().await;
    let mut plan = plan();
    fixture.start(&plan, on("a")).await;

    let caller = Caller::root(fixture.service.region(), account());
    let context = RequestContext { caller, ..crate::last_use::request(0) };
    let id = fixture.service.create_key(&context, CreateKeyInput::default()).await.unwrap().key_id;
    let key = KeyRef { account: account(), id };
    let give_to = async |principal: &str| {
        let policy = format!(
            r#"{{"Statement":{{"Effect":"Allow","Principal":{{"AWS":"arn:aws:iam::{}:{principal}"}},"Action":"kms:*","Resource":"*"}}}}"#,
            account()
        );
        let settings = SeedKeySettings { policy: Some(policy), ..SeedKeySettings::unchanged(key, false) };
        fixture.service.seed_key_settings(settings).await.unwrap();
    };
    give_to("user/ada").await;

    plan[0].users.remove(0);
    let report = fixture.start(&plan, on("a")).await;
    assert!(report.notes.concat().contains("nobody could manage"), "{:?}", report.notes);
    assert!(fixture.user("ada").is_some() && fixture.is_active(ADA).is_none());

    give_to("root").await;
    fixture.start(&plan, on("a")).await;
    assert_eq!(fixture.user("ada"), None);
    fixture.shutdown().await;
}

/// Catches a rejected edit that is applied in part.
#[tokio::test(start_paused = true)]
async fn a_rejected_edit_changes_nothing() {
    let fixture = Fixture::new().await;
    fixture.start(&plan(), with(FILE)).await;

    let mut plan = edited_plan();
    plan[0].roles[0].path = "no slashes".to_owned();
    let rejected = fixture.service.identities().load_identities(&plan, None, &with(FILE)).await.err();
    assert_matches!(rejected, Some(IdentityError::PlanRejected(_)));
    assert_eq!(fixture.is_active(ADA), Some(true));
    fixture.shutdown().await;
}

/// Catches an edit of the organization that is ignored, or that drops a policy which `identity apply` has added.
#[tokio::test(start_paused = true)]
async fn an_organization_is_edited_by_policy() {
    let organization = |names: &[&str]| {
        let mut organization = Organization {
            id: "o-a".to_owned(),
            root: "r-a".to_owned(),
            management_account: account(),
            members: [(account(), Some(Vec::new()))].into(),
            policies: Vec::new(),
            attachments: BTreeMap::new(),
            restricted_targets: [].into(),
        };
        for name in names.iter().map(ToString::to_string) {
            let (kind, document) = (keyrum_authz::ControlKind::Service, ALLOW_KMS.replace("Allow", "Deny").into());
            organization.add_policy(ControlPolicy { kind, arn: name.clone(), name, document }, ["r-a".to_owned()]);
        }
        organization
    };
    let fixture = Fixture::new().await;
    let identities = fixture.service.identities();
    let stored = || fixture.service.group().state().organization().cloned();

    assert!(identities.load_identities(&[], Some(&organization(&["old"])), &with(FILE)).await.is_ok());
    assert!(identities.apply_identities(&[], Some(&organization(&["old", "own"])), REPLACE).await.is_ok());
    assert!(identities.load_identities(&[], Some(&organization(&["new"])), &with(FILE)).await.is_ok());
    assert_eq!(stored(), Some(organization(&["new", "own"])));

    fixture.start(&[], with(FILE)).await;
    assert_eq!(stored(), None);
    fixture.shutdown().await;
}

/// Catches a digest from which anyone who has the state, but not the domain key, could test a guess of a secret.
#[tokio::test(start_paused = true)]
async fn the_digest_of_a_secret_depends_on_the_domain_key() {
    let mut baselines = Vec::new();
    for domain_key in [5, 5, 6] {
        let fixture = Fixture::with([domain_key; 32], Settings::default()).await;
        fixture.start(&plan(), with(FILE)).await;
        baselines.push(Vec::from(fixture.service.group().state().stacks().clone()));
        fixture.shutdown().await;
    }
    assert!(baselines[0] == baselines[1] && baselines[1] != baselines[2]);
    assert!(!format!("{baselines:?}").contains("secret of"));
}

/// Catches a start that cannot apply the file before a reconciliation, and reports it as applied.
#[tokio::test(start_paused = true)]
async fn a_start_after_a_log_loss_reports_the_file_as_postponed() {
    let fixture = Fixture::new().await;
    assert!(!fixture.start(&plan(), with(FILE)).await.is_postponed);
    let loss = keyrum_state::recovery::RecoveryStep::RecordLogLoss(["eu-west-1".parse().unwrap()].into());
    fixture.service.replication().recover(loss).await.unwrap();

    assert!(fixture.start(&edited_plan(), with(FILE)).await.is_postponed);
    assert_eq!(fixture.is_active(ADA), Some(true));
}

/// Catches a start that takes a file which was only applied for its own, moved one, and deletes its access keys.
#[tokio::test(start_paused = true)]
async fn an_applied_file_of_the_same_name_has_not_moved() {
    let fixture = Fixture::new().await;
    let mut own = plan();
    own[0].roles.clear();
    fixture.start(&own, with(FILE)).await;
    let mut other = plan();
    other[0].users = vec![user("eve", NEW_KEY)];
    fixture.apply_file(&other, "/b/a.toml").await;

    fixture.start(&plan(), with(FILE)).await;
    assert_eq!(fixture.is_active(NEW_KEY), Some(true));
    fixture.shutdown().await;
}

/// Catches a user that stays with the file that first had it: a draft's outlives its removal, and a start deletes one that
/// another file has recreated.
#[tokio::test(start_paused = true)]
async fn an_applied_file_takes_over_drafts_and_deleted_users() {
    let fixture = Fixture::new().await;
    fixture.start(&plan(), with(FILE)).await;
    fixture.apply_file(&extended_plan(), "/a/draft.toml").await;
    fixture.apply_file(&extended_plan(), FILE).await;
    fixture.start(&plan(), with(FILE)).await;
    assert_eq!((fixture.user("eve"), fixture.is_active(NEW_KEY)), (None, None));

    let (mut own, mut other) = (plan(), plan());
    own[0].users.remove(0);
    other[0].users.truncate(1);
    fixture.apply_file(&own, FILE).await;
    fixture.service.identities().delete_identity(&ada()).await.unwrap();
    fixture.apply_file(&other, "/a/b.toml").await;
    fixture.start(&own, with(FILE)).await;
    assert_eq!(fixture.is_active(ADA), Some(true));
    fixture.shutdown().await;
}

/// Catches a doubt that outlives its identity, so that nothing could end it.
#[tokio::test(start_paused = true)]
async fn a_deleted_identity_is_not_in_doubt() {
    let fixture = Fixture::new().await;
    fixture.apply(&extended_plan(), KEEP_EXISTING).await;
    fixture.start(&plan(), with(FILE)).await;
    assert_eq!(fixture.doubts(), 1);
    fixture.service.identities().delete_identity(&ada()).await.unwrap();
    assert_eq!(fixture.doubts(), 0);
    fixture.shutdown().await;
}
