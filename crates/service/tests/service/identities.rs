//! Tests declaring (creating), changing and looking up identities, and issuing temporary credentials, on a one-node
//! Region with an in-memory disk.
//!
//! A *plan* lists the accounts, users and roles that should exist, as an identity file does.

mod restarts;
mod sessions;

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use keyrum_consensus::ReadMode;
use keyrum_crypto::DomainKeyring;
use keyrum_runtime::{Blocking, World, spawn};
use keyrum_service::{
    AccessKeyPlan, AccountPlan, AssumeRoleInput, Authenticator, CreateKeyInput, CredentialError, Credentials,
    IdentityError, IdentityReport, ListKeysInput, RequestContext, Retry, RolePlan, Service, ServiceError, Settings,
    StsError, UserPlan,
};
use keyrum_state::{Caller, Feature, IdentityName, Organization, Refusal, command};
use keyrum_types::{AccountId, Clock, UnixMillis};
use tokio::time::Instant;
use zeroize::Zeroizing;

use crate::one_node::one_node;

/// The access key ID of the user `ada`.
const ADA: &str = "AKIAADA0000000000001";
const ROLE: &str = "arn:aws:iam::111122223333:role/ops/deploy";

/// Values for `replace`: whether identities that differ from the plan, or were deleted, are overwritten or recreated.
const REPLACE: bool = true;
const KEEP_EXISTING: bool = false;

/// A wall clock that the test sets manually.
struct ManualClock(AtomicU64);

impl Clock for ManualClock {
    fn now(&self) -> UnixMillis {
        UnixMillis(self.0.load(Ordering::Relaxed))
    }
}

/// A service on a one-node Region, with its clock task running.
struct Fixture {
    service: Service,
    clock: Arc<ManualClock>,
    clock_task: tokio::task::JoinHandle<()>,
}

impl Fixture {
    async fn new() -> Self {
        Self::with([5; 32], Settings::default()).await
    }

    async fn with(domain_key: [u8; 32], settings: Settings) -> Self {
        let clock = Arc::new(ManualClock(1_700_000_000_000.into()));
        let mut world = World::real();
        world.clock = clock.clone();
        world.blocking = Blocking::Inline;
        let group = one_node(&world).await;
        let keyring = DomainKeyring::from_bytes(Zeroizing::new(domain_key));
        let service = Service::new(group, keyring, world, settings);
        let task_service = service.clone();
        let clock_task = spawn(async move { task_service.scheduler().run_clock().await });
        Self { service, clock, clock_task }
    }

    async fn shutdown(self) {
        self.clock_task.abort();
        self.service.group().shutdown().await;
    }

    /// Applies an identity plan, which must succeed.
    async fn apply(&self, plan: &[AccountPlan], replace: bool) -> IdentityReport {
        let applied = self.service.identities().apply_identities(plan, None, replace).await;
        applied.map_err(|error| error.to_string()).unwrap()
    }

    /// Returns an authenticator for the latest state.
    async fn authenticator(&self) -> Authenticator<'_> {
        let retry = Retry::default();
        self.service.log().read_for_retry(&retry).await.unwrap();
        self.service.authenticator(Some(&retry))
    }

    async fn credentials(&self, id: &str, token: Option<&str>) -> Result<Credentials, CredentialError> {
        self.authenticator().await.credentials(id, token)
    }

    /// Returns the context of a request that is signed with this access key.
    async fn caller(&self, id: &str) -> RequestContext {
        context(self.credentials(id, None).await.ok().unwrap().caller)
    }

    /// Calls AssumeRole with valid parameters for `ROLE`, after `change` has modified them.
    async fn assume(
        &self,
        ctx: &RequestContext,
        change: impl FnOnce(&mut AssumeRoleInput),
    ) -> Result<keyrum_service::AssumeRoleOutput, StsError> {
        let mut input = AssumeRoleInput {
            role_arn: Some(ROLE.to_owned()),
            session_name: Some("build".to_owned()),
            external_id: Some("word".to_owned()),
            ..AssumeRoleInput::default()
        };
        change(&mut input);
        self.service.assume_role(ctx, input).await
    }
}

fn context(caller: Caller) -> RequestContext {
    RequestContext {
        caller,
        based_on: Vec::new(),
        retry: None,
        mode: ReadMode::Linearizable,
        request_id: [1; 16],
        trace: Default::default(),
        dry_run: false,
        pinned_view: None,
    }
}

fn account() -> AccountId {
    "111122223333".parse().unwrap()
}

fn user(name: &str, key: &str) -> UserPlan {
    UserPlan {
        name: name.to_owned(),
        path: "/".to_owned(),
        tags: [("Team".to_owned(), "a".to_owned())].into(),
        policies: [(
            "assume".to_owned(),
            r#"{"Statement":{"Effect":"Allow","Action":"sts:AssumeRole","Resource":"*"}}"#.to_owned(),
        )]
        .into(),
        boundary: None,
        access_keys: vec![AccessKeyPlan {
            id: key.to_owned(),
            secret: Some(Zeroizing::new(format!("secret of {name}"))),
            active: true,
        }],
    }
}

/// Returns a role that trusts callers of its own account who supply the external ID, and that lets the user `ada` set
/// session tags.
fn role() -> RolePlan {
    let trust = r#"{"Statement":[
        {"Effect":"Allow","Principal":{"AWS":"111122223333"},"Action":"sts:AssumeRole",
         "Condition":{"StringEquals":{"sts:ExternalId":"word"}}},
        {"Effect":"Allow","Principal":{"AWS":"arn:aws:iam::111122223333:user/ada"},
         "Action":"sts:TagSession"}]}"#;
    RolePlan {
        name: "deploy".to_owned(),
        path: "/ops/".to_owned(),
        tags: [("team".to_owned(), "ops".to_owned()), ("tier".to_owned(), "1".to_owned())].into(),
        trust: trust.to_owned(),
        policies: BTreeMap::new(),
        boundary: None,
        session_seconds_max: Some(7200),
    }
}

/// Returns a plan with four identities: one account, the users `ada` and `bob`, and the role `deploy`.
fn plan() -> Vec<AccountPlan> {
    vec![AccountPlan {
        organization: None,
        account: account(),
        alias: Some("acme".to_owned()),
        access_keys: Vec::new(),
        users: vec![user("ada", ADA), user("bob", "AKIABOB0000000000001")],
        roles: vec![role()],
    }]
}

fn names(names: &[IdentityName]) -> Vec<String> {
    names.iter().map(ToString::to_string).collect()
}

/// Catches a plan that is applied twice or in part, a restart that undoes an operator's change or recreates a deleted
/// identity, and an invalid plan that is accepted.
#[tokio::test(start_paused = true)]
async fn a_plan_creates_only_missing_identities() {
    let fixture = Fixture::new().await;
    let service = &fixture.service;
    let report = fixture.apply(&plan(), KEEP_EXISTING).await;
    assert_eq!(report.created.len(), 4, "{:?}", report.created);
    let report = fixture.apply(&plan(), KEEP_EXISTING).await;
    assert_eq!((report.created.len(), report.unchanged), (0, 4));

    // An operator's changes are reported, and are undone only with `REPLACE`.
    let ada = IdentityName::User(account(), "ada".to_owned());
    let bob = IdentityName::User(account(), "bob".to_owned());
    let document = Some(r#"{"Statement":{"Effect":"Deny","Action":"*","Resource":"*"}}"#);
    service.identities().put_identity_policy(&ada, "none", document).await.unwrap();
    service.identities().delete_identity(&bob).await.unwrap();
    let report = fixture.apply(&plan(), KEEP_EXISTING).await;
    assert_eq!(report.differing, [(ada.clone(), vec!["policies"])]);
    assert_eq!(names(&report.deleted), ["user bob of account 111122223333"]);
    assert!(fixture.credentials("AKIABOB0000000000001", None).await.is_err());

    let report = fixture.apply(&plan(), REPLACE).await;
    assert_eq!(report.replaced, std::slice::from_ref(&ada));
    assert_eq!(report.created, [bob]);
    let report = fixture.apply(&plan(), KEEP_EXISTING).await;
    assert_eq!((report.unchanged, report.differing.len()), (4, 0));

    // The report names the properties in which a changed plan differs.
    let mut changed_plan = plan();
    changed_plan[0].users[0].access_keys[0].secret = Some(Zeroizing::new("another".to_owned()));
    changed_plan[0].roles[0].session_seconds_max = None;
    let report = fixture.apply(&changed_plan, KEEP_EXISTING).await;
    let role = IdentityName::Role(account(), "deploy".to_owned());
    let expected = [(ada.clone(), vec!["access_keys"]), (role, vec!["max_session_seconds"])];
    assert_eq!(report.differing, expected);

    // A plan with an invalid policy is rejected.
    changed_plan[0].users[0].policies = [("p".to_owned(), "{}".to_owned())].into();
    let rejected = service.identities().apply_identities(&changed_plan, None, REPLACE).await.err().unwrap();
    assert_matches!(rejected, IdentityError::PlanRejected(Refusal::InvalidIdentity { .. }));
    // The only Region already has the identity, so no replication is pending.
    let propagation = service.identities().wait_for_identity_replication(&[ada], Instant::now()).await.unwrap();
    assert_eq!((propagation.applied.len(), propagation.pending.len()), (1, 0));
    fixture.shutdown().await;
}

/// Catches an operator who waits for half a minute to learn that a node is too old for an organization.
#[tokio::test(start_paused = true)]
async fn an_organization_is_refused_quickly_at_a_low_level() {
    let fixture = Fixture::new().await;
    // That task would raise the feature level further.
    fixture.clock_task.abort();
    let raise = command::RaiseFeatureLevel { level: Feature::ControlPolicies.level() - 1 };
    fixture.service.group().propose(None, fixture.clock.now(), raise.into()).await.unwrap();
    let organization = Organization {
        id: "o-a1b2c3d4e5".to_owned(),
        root: "r-ab12".to_owned(),
        management_account: account(),
        members: BTreeMap::new(),
        policies: Vec::new(),
        attachments: BTreeMap::new(),
        restricted_targets: [].into(),
    };

    let start = Instant::now();
    let rejected = fixture.service.identities().apply_identities(&[], Some(&organization), REPLACE).await.err();
    assert_matches!(rejected, Some(IdentityError::PlanRejected(Refusal::FeatureLevelTooLow { .. })));
    assert_eq!(start.elapsed().as_secs(), 3);
    fixture.shutdown().await;
}

/// Catches a plan that is partly applied before another part is rejected, including for a conflict with an existing
/// identity.
#[tokio::test(start_paused = true)]
async fn a_plan_is_applied_completely_or_not_at_all() {
    let fixture = Fixture::new().await;
    let service = &fixture.service;
    fixture.apply(&plan(), KEEP_EXISTING).await;
    let larger_plan = || {
        let mut plan = plan();
        let many = (0..200).map(|at| user(&format!("user-{at}"), &format!("AKIA{at:016x}U")));
        plan[0].users.extend(many);
        plan
    };
    // The last user reuses ada's access key ID, so none of the 200 users before it may be created.
    let mut conflicting = larger_plan();
    conflicting[0].users.push(user("last", ADA));
    let rejected = service.identities().apply_identities(&conflicting, None, KEEP_EXISTING).await.err();
    let id_in_use = Refusal::IdentityIdTaken { id: ADA.to_owned() };
    assert_eq!(rejected, Some(IdentityError::PlanRejected(id_in_use)));
    assert_eq!(service.log().latest_identities().await.unwrap().users(account()).count(), 2);
    let report = fixture.apply(&larger_plan(), false).await;
    assert_eq!((report.created.len(), report.unchanged), (200, 4));
    let created = names(&report.created);
    assert_eq!(created[199], "user user-199 of account 111122223333");
    assert_eq!(service.identities().applied_identities(), 204);
    fixture.shutdown().await;
}

/// Catches identities that are reported as different, or are replaced, because the file was saved with other line
/// endings.
#[tokio::test(start_paused = true)]
async fn line_endings_are_ignored_when_comparing_identities() {
    let fixture = Fixture::new().await;
    let saved_with = |line_end: &str| {
        let mut plan = plan();
        let text = "{\n\"Statement\":\n{\"Effect\":\"Allow\",\"Action\":\"kms:*\",\"Resource\":\"*\"}}\n";
        let text = text.replace('\n', line_end);
        plan[0].users[0].boundary = Some(text.clone());
        plan[0].users[0].policies = [("p".to_owned(), text)].into();
        plan[0].roles[0].trust = plan[0].roles[0].trust.replace('\n', line_end);
        plan
    };
    fixture.apply(&saved_with("\r\n"), KEEP_EXISTING).await;
    for replace in [false, true] {
        let report = fixture.apply(&saved_with("\n"), replace).await;
        assert_eq!((report.unchanged, report.differing.len()), (4, 0));
    }
    fixture.shutdown().await;
}

/// Catches an access key whose secret is missing or belongs to another key, a key that still works after it was
/// deactivated, and operations that succeed on a key that does not exist.
#[tokio::test(start_paused = true)]
async fn access_keys_resolve_to_their_secret_and_caller() {
    let fixture = Fixture::new().await;
    let service = &fixture.service;
    assert_eq!(fixture.credentials(ADA, None).await.err(), Some(CredentialError::MadeUp));
    fixture.apply(&plan(), KEEP_EXISTING).await;
    let found = fixture.credentials(ADA, None).await.ok().unwrap();
    assert_eq!(**found.secret, b"secret of ada");
    assert_eq!(found.caller.arn, "arn:aws:iam::111122223333:user/ada");
    let details = &found.caller.details;
    assert!(details.unique_id.starts_with("AIDA"));
    assert_eq!(details.access_key, ADA);
    assert_eq!(found.caller.conditions["aws:principaltag/team"], ["a"]);

    // Create, deactivate and delete a second access key.
    let ada = IdentityName::User(account(), "ada".to_owned());
    let new = service.identities().create_access_key(&ada).await.unwrap();
    let found = fixture.credentials(&new.id, None).await.ok().unwrap();
    assert_eq!(**found.secret, new.secret.as_bytes());
    assert_eq!((new.id.len(), new.secret.len()), (20, 40));
    assert!(
        service.identities().create_access_key(&ada).await.is_err(),
        "a third access key was accepted, although a user may have only two"
    );
    service.identities().set_access_key_active(&new.id, false).await.unwrap();
    let found = fixture.credentials(&new.id, None).await.err();
    assert_eq!(found, Some(CredentialError::Inactive));
    service.identities().delete_access_key(&new.id).await.unwrap();
    let found = fixture.credentials(&new.id, None).await.err();
    assert_eq!(found, Some(CredentialError::Unknown));
    let again = service.identities().delete_access_key(&new.id).await.err();
    let id = new.id.clone();
    assert_eq!(again, Some(IdentityError::NoSuchAccessKey { id }));
    // A role cannot have an access key, but an account's root user can.
    let role = IdentityName::Role(account(), "deploy".to_owned());
    let rejected = service.identities().create_access_key(&role).await.err();
    assert_matches!(rejected, Some(IdentityError::CannotHave { .. }));

    let root = IdentityName::Account(account());
    let new = service.identities().create_access_key(&root).await.unwrap();
    let found = fixture.credentials(&new.id, None).await.ok().unwrap();
    assert_eq!(found.caller.arn, "arn:aws:iam::111122223333:root");
    fixture.shutdown().await;
}

/// Catches a plan that removes an access key that it does not describe, or that reports the user as different because
/// of that key.
#[tokio::test(start_paused = true)]
async fn access_keys_outside_the_plan_are_kept() {
    let fixture = Fixture::new().await;
    fixture.apply(&plan(), KEEP_EXISTING).await;
    let ada = IdentityName::User(account(), "ada".to_owned());
    let new = fixture.service.identities().create_access_key(&ada).await.unwrap();
    let report = fixture.apply(&plan(), KEEP_EXISTING).await;
    assert_eq!((report.unchanged, report.differing.len()), (4, 0));
    let mut changed_plan = plan();
    changed_plan[0].users[0].tags.clear();
    let report = fixture.apply(&changed_plan, REPLACE).await;
    assert_eq!(report.replaced, std::slice::from_ref(&ada));
    for id in [ADA, &new.id] {
        assert!(fixture.credentials(id, None).await.is_ok(), "{id}");
    }
    changed_plan[0].users[0].access_keys[0].id = "AKIAADA0000000000002".to_owned();
    let rejected = fixture.service.identities().apply_identities(&changed_plan, None, REPLACE).await;
    let rejected = rejected.err().unwrap();
    assert!(
        matches!(rejected, IdentityError::PlanRejected(_)),
        "a third access key was accepted, although a user may have only two"
    );
    fixture.shutdown().await;
}

/// Catches a cached secret that is still returned after its access key was deleted, deactivated, given a new secret or
/// reassigned to another user; and a session that still works after the key that seals its token was deleted.
#[tokio::test(start_paused = true)]
async fn cached_secrets_are_invalidated_with_their_keys() {
    let fixture = Fixture::new().await;
    let service = &fixture.service;
    fixture.apply(&plan(), KEEP_EXISTING).await;
    let secret_of = async |id: &str| fixture.credentials(id, None).await.map(|found| found.secret);
    let unknown = Some(CredentialError::Unknown);
    let old = secret_of(ADA).await.ok().unwrap();
    let again = secret_of(ADA).await.ok().unwrap();
    assert!(Arc::ptr_eq(&old, &again), "the secret was not served from the cache");

    // Replace the secret, then deactivate, reactivate and delete the key.
    let mut changed_plan = plan();
    let keys = &mut changed_plan[0].users[0].access_keys;
    keys[0].secret = Some(Zeroizing::new("another".to_owned()));
    fixture.apply(&changed_plan, REPLACE).await;
    let new = secret_of(ADA).await.ok().unwrap();
    assert_eq!(**new, b"another");
    service.identities().set_access_key_active(ADA, false).await.unwrap();
    let inactive = secret_of(ADA).await.err();
    assert_eq!(inactive, Some(CredentialError::Inactive));
    service.identities().set_access_key_active(ADA, true).await.unwrap();
    assert!(secret_of(ADA).await.is_ok());
    service.identities().delete_access_key(ADA).await.unwrap();
    assert_eq!(secret_of(ADA).await.err(), unknown);

    // Reuse a deleted user's access key ID for another user.
    let bob = "AKIABOB0000000000001";
    assert!(secret_of(bob).await.is_ok());
    let name = IdentityName::User(account(), "bob".to_owned());
    service.identities().delete_identity(&name).await.unwrap();
    assert_eq!(secret_of(bob).await.err(), unknown);
    let mut changed_plan = plan();
    changed_plan[0].users = vec![user("eve", bob)];
    fixture.apply(&changed_plan, KEEP_EXISTING).await;
    let found = fixture.credentials(bob, None).await.ok().unwrap();
    assert_eq!(**found.secret, b"secret of eve");
    assert_eq!(found.caller.arn, "arn:aws:iam::111122223333:user/eve");

    // Look a session up twice, so that it is served from the cache, and then delete the key that seals its token.
    let eve = context(found.caller);
    let session = service.get_session_token(&eve, Default::default()).await.ok().unwrap();
    let session_credentials = async || fixture.credentials(&session.access_key, Some(&session.token)).await;
    assert!(session_credentials().await.is_ok() && session_credentials().await.is_ok());
    let key = IdentityName::SessionKey(1);
    service.identities().delete_identity(&key).await.unwrap();
    assert_eq!(session_credentials().await.err(), unknown);
    fixture.shutdown().await;
}

/// Catches revoked credentials that still work through a node that has not applied the revocation yet, and a session
/// that such a node issues for them. The request contexts here are those that such a node would build.
#[tokio::test(start_paused = true)]
async fn revoked_credentials_are_rejected_despite_a_stale_lookup() {
    let fixture = Fixture::new().await;
    let service = &fixture.service;
    fixture.apply(&plan(), KEEP_EXISTING).await;
    let mut applied = service.group().applied();
    // Wait for feature level 6 (`Feature::CorrectedEvaluation`), whose authorization rules this test relies on.
    while !service.group().state().has(Feature::CorrectedEvaluation) {
        applied.changed().await.unwrap();
    }
    let root = IdentityName::Account(account());
    let root = service.identities().create_access_key(&root).await.unwrap();
    let [ada, root] = [fixture.caller(ADA).await, fixture.caller(&root.id).await];
    let assumed = fixture.assume(&ada, |_| ()).await.ok().unwrap().credentials;
    let assumed = fixture.credentials(&assumed.access_key, Some(&assumed.token)).await;
    let assumed = context(assumed.ok().unwrap().caller);
    // This is the caller that a node builds if it does not know the access key yet.
    let mut unknown_caller = context(Caller::root(service.region(), account()));
    unknown_caller.caller.details.access_key = ADA.to_owned();

    let is_revoked = |error: &ServiceError| *error == ServiceError::StaleCaller;
    // Returns whether each of these rejects the credentials: a read, a write, GetSessionToken and GetCallerIdentity.
    let rejections = async |caller_context: &RequestContext, mode| {
        let ctx = RequestContext { mode, ..caller_context.clone() };
        let listed = service.list_keys(&ctx, ListKeysInput::default()).await;
        let created = service.create_key(&ctx, CreateKeyInput::default()).await;
        let session = service.get_session_token(&ctx, Default::default()).await.err();
        [
            listed.err().is_some_and(|error| is_revoked(&error)),
            created.err().is_some_and(|error| is_revoked(&error)),
            matches!(session, Some(StsError::Service(error)) if is_revoked(&error)),
            service.identities().get_caller_identity(&ctx).await.is_err(),
        ]
    };
    let (strong, weak) = (ReadMode::Linearizable, ReadMode::Eventual);

    // Nothing has been revoked yet.
    for caller in [&ada, &root, &assumed] {
        assert_eq!(rejections(caller, strong).await, [false; 4], "{caller:?}");
    }
    assert_eq!(rejections(&unknown_caller, strong).await, [true, true, true, false]);
    // Revoke each caller's credentials in turn, and keep using the contexts from before the revocation.
    service.identities().set_access_key_active(ADA, false).await.unwrap();
    assert_eq!(rejections(&ada, strong).await, [true; 4]);
    assert_eq!(rejections(&ada, ReadMode::Lease).await, [true; 4]);
    // An eventual read may still accept the revoked key, but writes and new sessions never do.
    assert_eq!(rejections(&ada, weak).await, [false, true, true, false]);
    service.identities().set_access_key_active(ADA, true).await.unwrap();
    assert_eq!(rejections(&ada, strong).await, [false; 4]);
    service.identities().delete_access_key(ADA).await.unwrap();
    assert_eq!(rejections(&ada, strong).await, [true; 4]);
    let key = &root.caller.details.access_key;
    service.identities().delete_access_key(key).await.unwrap();
    assert_eq!(rejections(&root, strong).await, [true; 4]);
    let role = IdentityName::Role(account(), "deploy".to_owned());
    service.identities().delete_identity(&role).await.unwrap();
    let rejected = rejections(&assumed, strong).await;
    // GetSessionToken fails for another reason here: a session can never call it.
    assert_eq!(rejected, [true, true, false, true]);
    fixture.shutdown().await;
}

/// Catches a read, a preview, a write or a new session that trusts a caller whose user has changed since its
/// authentication, and one that an unrelated change interrupts.
#[tokio::test(start_paused = true)]
async fn every_way_to_a_state_checks_the_callers_revisions() {
    let fixture = Fixture::new().await;
    let service = &fixture.service;
    fixture.apply(&plan(), KEEP_EXISTING).await;
    let authenticator = fixture.authenticator().await;
    let caller = authenticator.credentials(ADA, None).ok().unwrap().caller;
    let ada = RequestContext { based_on: authenticator.finish(&caller).unwrap(), ..context(caller) };

    let is_stale = async |mode| {
        let ctx = RequestContext { mode, ..ada.clone() };
        let dry_run = RequestContext { dry_run: true, ..ctx.clone() };
        let errors = [
            service.list_keys(&ctx, ListKeysInput::default()).await.err().map(StsError::from),
            service.create_key(&dry_run, CreateKeyInput::default()).await.err().map(StsError::from),
            service.create_key(&ctx, CreateKeyInput::default()).await.err().map(StsError::from),
            fixture.assume(&ctx, |_| ()).await.err(),
        ];
        errors.map(|error| error == Some(ServiceError::StaleCaller.into()))
    };

    service.identities().create_access_key(&IdentityName::Account(account())).await.unwrap();
    assert_eq!(is_stale(ReadMode::Linearizable).await, [false; 4]);

    service.identities().create_access_key(&IdentityName::User(account(), "ada".to_owned())).await.unwrap();
    assert_eq!(is_stale(ReadMode::Linearizable).await, [true; 4]);
    assert_eq!(is_stale(ReadMode::Lease).await, [true; 4]);
    assert_eq!(is_stale(ReadMode::Eventual).await, [false, true, true, true]);
    fixture.shutdown().await;
}
