//! Generates IAM writes, sessions, resets, restores and faults, and compares every decision with a small model that
//! shares no code with Keyrum.
//!
//! While a fault or a delay may hide changes, the model gives only an upper bound: what some recent version of the
//! identities allows. Falling back to root gets no such tolerance. Once everything has settled, the decisions must match.

use std::collections::{BTreeMap, BTreeSet};

use aws_sdk_kms::config::Credentials;
use keyrum_tests::Dev;
use serde_json::json;

use super::iam::{TRUST, allow, create_user, credentials_in, iam, iam_as, sts_as};
use super::roles::call_as;
use super::{call, control, small_cluster, write_file};

const STEPS: usize = 400;
const HOME: &str = "us-east-1";
const REGIONS: [&str; 2] = [HOME, "eu-west-1"];
/// The names with their kinds, spelled as in IAM's operations. No role counts as a misspelling of another.
const NAMES: [Name; 5] = [("Role", "api"), ("Role", "batch"), ("Role", "cron"), ("User", "u"), ("User", "v")];

const LINKED_ROLE: Name = ("Role", "AWSServiceRoleForECS");

type Name = (&'static str, &'static str);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Setup {
    Plain,
    PropagationDelay,
    DeclaredAccount,
    EnforceIam,
}

#[derive(Debug, Clone, Copy)]
enum Caller {
    MadeUpKey,
    /// An access key in AWS's format that Keyrum has not issued.
    ForeignKey,
    /// A user's access key or a role's session, with the step that created the user or role.
    Issued(Name, usize),
    UndeclaredRole(Name),
}

/// One version of the account's identities.
#[derive(Clone, Default)]
struct Identities {
    /// Each user or role, with the step that created it and whether it has a policy, which allows everything. If
    /// that step is odd, a user gets the policy through a group, and a role is in an instance profile.
    existing: BTreeMap<Name, (usize, bool)>,
    ever_created: BTreeSet<Name>,
}

struct Run {
    dev: Dev,
    setup: Setup,
    random: fastrand::Rng,
    /// The steps so far, for the message of a failure.
    steps: Vec<String>,
    current: Identities,
    /// The earlier versions that a Region may still see.
    recent: Vec<Identities>,
    lag: Option<(&'static str, Identities)>,
    outage: Option<&'static str>,
    snapshot: Option<(String, Identities)>,
    callers: Vec<(Caller, Credentials)>,
    /// How many decisions were denials, and how many were not.
    counts: [usize; 2],
}

fn arn((kind, name): Name) -> String {
    format!("arn:aws:iam::000000000000:{}/{name}", kind.to_lowercase())
}

/// Gives a user a group with a policy, or takes both away. The two steps that matter come in a random order.
async fn change_group(dev: &Dev, user: &str, has_group: bool, random: &mut fastrand::Rng) {
    let (member, policy) = (format!("UserName={user}"), format!("PolicyName=all&{}", allow("*", "*")));
    let mut forms = if has_group {
        vec![format!("RemoveUserFromGroup&{member}"), format!("DeleteGroupPolicy&{policy}")]
    } else {
        vec![format!("AddUserToGroup&{member}"), format!("PutGroupPolicy&{policy}")]
    };
    random.shuffle(&mut forms);
    if has_group {
        forms.push("DeleteGroup".to_owned());
    } else {
        forms.insert(0, "CreateGroup".to_owned());
    }
    for form in forms {
        iam(dev, &format!("{form}&GroupName={user}")).await;
    }
}

impl Run {
    fn falls_back(&self, name: Name) -> bool {
        matches!(self.setup, Setup::Plain | Setup::PropagationDelay) && !self.current.ever_created.contains(&name)
    }

    /// Returns whether `holds` for a version that a Region may see.
    fn may_see(&self, holds: impl Fn(&Identities) -> bool) -> bool {
        self.recent.iter().chain([&self.current]).any(holds)
    }

    /// Returns whether a lag hides the user or role that a step has created.
    fn is_hidden(&self, region: &str, name: Name, created: usize) -> bool {
        let lag = self.lag.as_ref().filter(|(lagging, _)| *lagging == region);
        lag.is_some_and(|(_, seen)| seen.existing.get(&name).is_none_or(|entry| entry.0 != created))
    }

    fn may_allow(&self, caller: Caller, region: &str) -> bool {
        match caller {
            Caller::MadeUpKey => true,
            Caller::ForeignKey => self.setup != Setup::EnforceIam,
            Caller::UndeclaredRole(name) => self.falls_back(name),
            Caller::Issued(name, created) => {
                !self.is_hidden(region, name, created)
                    && self.may_see(|version| version.existing.get(&name) == Some(&(created, true)))
            }
        }
    }

    fn judge(&mut self, what: String, is_allowed: bool, may_allow: bool) {
        self.steps.push(format!("{what}: {is_allowed}"));
        self.counts[usize::from(is_allowed)] += 1;
        let is_settled = self.recent.is_empty() && self.lag.is_none() && self.outage.is_none();
        assert!(
            is_allowed == may_allow || may_allow && !is_settled,
            "{:?}: the model disagrees with the last step of\n{}",
            self.setup,
            self.steps.join("\n")
        );
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.random.usize(..items.len())]
    }

    /// Returns one of the made-up keys or of the newest credentials.
    fn pick_caller(&mut self) -> (Caller, Credentials) {
        let count = self.callers.len();
        let index = match self.random.usize(..5) {
            0 => self.random.usize(..2),
            _ => self.random.usize(count.saturating_sub(8)..count),
        };
        self.callers[index].clone()
    }

    /// Creates or deletes a user or role, or its policy.
    async fn write(&mut self, name: Name) {
        let (kind, target) = (name.0, format!("{}Name={}", name.0, name.1));
        if self.outage == Some(HOME) {
            let response = iam_as(&self.dev, &self.callers[0].1, "CreateUser&UserName=late").await;
            return self.judge("CreateUser".to_owned(), response.status == 200, false);
        }
        if self.lag.is_some() || self.outage.is_some() || self.setup == Setup::PropagationDelay {
            self.recent.push(self.current.clone());
        }
        let (dev, step) = (&self.dev, self.steps.len());
        match self.current.existing.remove(&name) {
            None => {
                if kind == "User" {
                    self.callers.push((Caller::Issued(name, step), create_user(dev, name.1).await));
                } else {
                    iam(dev, &format!("CreateRole&{target}&AssumeRolePolicyDocument={TRUST}")).await;
                    if step % 2 == 1 {
                        let profile = format!("InstanceProfileName={}", name.1);
                        iam(dev, &format!("CreateInstanceProfile&{profile}")).await;
                        iam(dev, &format!("AddRoleToInstanceProfile&{profile}&{target}")).await;
                    }
                }
                self.current.ever_created.insert(name);
                self.current.existing.insert(name, (step, false));
            }
            Some((created, has_policy)) if kind == "User" && created % 2 == 1 && (has_policy || self.random.bool()) => {
                change_group(dev, name.1, has_policy, &mut self.random).await;
                self.current.existing.insert(name, (created, !has_policy));
            }
            Some((created, true)) => {
                iam(dev, &format!("Delete{kind}Policy&{target}&PolicyName=all")).await;
                self.current.existing.insert(name, (created, false));
            }
            Some((created, false)) if (kind == "Role" || created % 2 == 0) && self.random.bool() => {
                iam(dev, &format!("Put{kind}Policy&{target}&PolicyName=all&{}", allow("*", "*"))).await;
                self.current.existing.insert(name, (created, true));
            }
            Some((created, false)) => {
                self.prepare_deletion(name, created).await;
                iam(dev, &format!("Delete{kind}&{target}")).await;
            }
        }
        self.steps.push(format!("{name:?} becomes {:?}", self.current.existing.get(&name)));
    }

    /// Removes what prevents the deletion of a user or role without policies.
    async fn prepare_deletion(&self, (kind, name): Name, created: usize) {
        let is_owner = |caller| matches!(caller, Caller::Issued(_, step) if step == created);
        if kind == "User" {
            let (_, key) = self.callers.iter().find(|(caller, _)| is_owner(*caller)).unwrap();
            iam(&self.dev, &format!("DeleteAccessKey&UserName={name}&AccessKeyId={}", key.access_key_id())).await;
        } else if created % 2 == 1 {
            iam(&self.dev, &format!("RemoveRoleFromInstanceProfile&InstanceProfileName={name}&RoleName={name}")).await;
            iam(&self.dev, &format!("DeleteInstanceProfile&InstanceProfileName={name}")).await;
        }
    }

    /// Creates a service-linked role with a session, which must never be allowed anything, or deletes the role.
    async fn write_linked_role(&mut self) {
        self.settle().await;
        let step = self.steps.len();
        if self.current.existing.remove(&LINKED_ROLE).is_some() {
            iam(&self.dev, &format!("DeleteServiceLinkedRole&RoleName={}", LINKED_ROLE.1)).await;
            return self.settle().await;
        }
        iam(&self.dev, "CreateServiceLinkedRole&AWSServiceName=ecs.amazonaws.com").await;
        self.current.existing.insert(LINKED_ROLE, (step, false));
        self.settle().await;
        let form = format!("KeyrumCreateSession&Role={}", LINKED_ROLE.1);
        let response = sts_as(&self.dev, &self.callers[0].1, HOME, &form).await;
        self.callers.push((Caller::Issued(LINKED_ROLE, step), credentials_in(&response.text())));
    }

    async fn assume(&mut self, role: Name, region: &'static str, (caller, credentials): (Caller, Credentials)) {
        let form = format!("AssumeRole&RoleArn={}&RoleSessionName=test", arn(role));
        let response = sts_as(&self.dev, &credentials, region, &form).await;
        let is_issued = matches!(caller, Caller::Issued(..));
        // A root user cannot assume a role of a declared account.
        let may_assume = (is_issued || self.setup != Setup::DeclaredAccount)
            && self.may_see(|version| version.existing.contains_key(&role));
        let falls_back = !is_issued && self.falls_back(role);
        let may_allow = self.may_allow(caller, region) && (may_assume || falls_back);
        self.judge(format!("{caller:?} assumes {role:?} in {region}"), response.status == 200, may_allow);
        // With several versions of the role in sight, the model cannot tell whose session this is.
        let versions = self.recent.iter().chain([&self.current]);
        let created: BTreeSet<_> = versions.filter_map(|version| Some(version.existing.get(&role)?.0)).collect();
        if response.status == 200 && created.len() <= 1 {
            let session = created.first().map_or(Caller::UndeclaredRole(role), |step| Caller::Issued(role, *step));
            self.callers.push((session, credentials_in(&response.text())));
        }
    }

    /// Makes a KMS read, a KMS write and an IAM read.
    async fn use_credentials(&mut self, region: &'static str, (caller, credentials): (Caller, Credentials)) {
        for operation in ["ListKeys", "CreateKey"] {
            let response = call_as(&self.dev, &credentials, region, operation, &json!({})).await;
            let may_allow = self.may_allow(caller, region);
            self.judge(format!("{caller:?} calls {operation} in {region}"), response.status == 200, may_allow);
        }
        let response = iam_as(&self.dev, &credentials, "ListRoles").await;
        self.judge(format!("{caller:?} calls ListRoles"), response.status == 200, self.may_allow(caller, HOME));
    }

    /// Names a user or role in a key policy.
    async fn name_principal(&mut self, name: Name, region: &'static str) {
        let principal = json!({ "AWS": ["000000000000", arn(name)] });
        let statement = json!({ "Effect": "Allow", "Principal": principal, "Action": "kms:*", "Resource": "*" });
        let policy = json!({ "Policy": json!({ "Statement": [statement] }).to_string() });
        let response = call(&self.dev, region, "CreateKey", policy).await;
        let is_visible = |version: &Identities| {
            let entry = version.existing.get(&name);
            entry.is_some_and(|(created, _)| !self.is_hidden(region, name, *created))
        };
        let may_allow = self.falls_back(name) || self.may_see(is_visible);
        self.judge(format!("a policy names {name:?} in {region}"), response.status == 200, may_allow);
    }

    async fn control(&mut self, method: &'static str, route: &str, body: serde_json::Value) -> serde_json::Value {
        self.steps.push(format!("{method} {route} {body}"));
        control(&self.dev, method, route, body).await
    }

    async fn heal(&mut self) {
        self.control("DELETE", "faults", json!({})).await;
        (self.lag, self.outage) = (None, None);
    }

    async fn settle(&mut self) {
        self.heal().await;
        self.control("POST", "settle", json!({})).await;
        self.recent.clear();
    }

    /// Resets the cluster or restores its snapshot.
    async fn go_back(&mut self, to_snapshot: bool) {
        let reset = ("reset".to_owned(), Identities::default());
        let (route, identities) = self.snapshot.clone().filter(|_| to_snapshot).unwrap_or(reset);
        self.control("POST", &route, json!({})).await;
        self.current = identities;
        self.settle().await;
    }

    async fn inject(&mut self, fault: &str, region: &'static str) {
        self.settle().await;
        match fault {
            "lag" => self.lag = Some((region, self.current.clone())),
            "outage" => self.outage = Some(region),
            _ => {
                // A held message about a key must not keep the identities from the other Region.
                self.control("POST", "faults", json!({ "fault": "hold" })).await;
                let key = call(&self.dev, HOME, "CreateKey", json!({ "MultiRegion": true })).await.json();
                let replica = json!({ "KeyId": key["KeyMetadata"]["KeyId"], "ReplicaRegion": REGIONS[1] });
                return assert_eq!(call(&self.dev, HOME, "ReplicateKey", replica).await.status, 200);
            }
        }
        self.control("POST", "faults", json!({ "fault": fault, "region": region })).await;
    }

    /// Creates a role while the other Region has an outage, and uses its name there as soon as the outage ends.
    async fn create_role_during_outage(&mut self) {
        let (role, region, made_up) = (NAMES[0], REGIONS[1], self.callers[0].clone());
        self.go_back(false).await;
        self.assume(role, region, made_up.clone()).await;
        let earlier_session = self.callers.last().unwrap().clone();
        self.inject("outage", region).await;
        self.write(role).await;
        self.assume(role, region, made_up).await;
        let newest_session = self.callers.last().unwrap().clone();
        // The outage moves to the home Region before the role can arrive.
        let faults = self.control("GET", "faults", json!({})).await;
        self.control("POST", "faults", json!({ "fault": "outage", "region": HOME })).await;
        self.control("DELETE", &format!("faults/{}", faults["faults"][0]["number"]), json!({})).await;
        let response = call_as(&self.dev, &newest_session.1, region, "ListKeys", &json!({})).await;
        self.judge(
            "ListKeys in both outages".to_owned(),
            response.status == 200,
            self.may_allow(newest_session.0, region),
        );
        self.heal().await;
        self.use_credentials(region, earlier_session).await;
        self.use_credentials(region, newest_session).await;
    }

    async fn step(&mut self) {
        let (name, role, region) = (self.pick(&NAMES), self.pick(&NAMES[..3]), self.pick(&REGIONS));
        let caller = self.pick_caller();
        match self.random.usize(..100) {
            0 => self.write_linked_role().await,
            1..25 => self.write(name).await,
            25..35 => self.assume(role, region, self.callers[0].clone()).await,
            35..45 => self.assume(role, region, caller).await,
            45..72 => self.use_credentials(region, caller).await,
            72..82 => self.name_principal(name, region).await,
            82..87 => self.inject("lag", region).await,
            87..89 => self.inject("hold", region).await,
            89 => self.inject("outage", HOME).await,
            90..95 => self.settle().await,
            95..99 => self.go_back(region == HOME).await,
            _ => {
                self.settle().await;
                let saved = self.control("POST", "snapshots", json!({})).await;
                let route = format!("snapshots/{}/restore", saved["snapshot"].as_str().unwrap());
                self.snapshot = Some((route, self.current.clone()));
            }
        }
    }
}

/// Runs the steps that `PROPTEST_RNG_SEED` selects.
async fn check(setup: Setup) {
    let dir = tempfile::tempdir().unwrap();
    let file = write_file(&dir, "identities.toml", "[[account]]\nid = \"000000000000\"\n");
    let flags: &[&str] = match setup {
        Setup::Plain => &[],
        Setup::PropagationDelay => &["--propagation-delay", "5m"],
        Setup::DeclaredAccount => &["--identities", &file],
        Setup::EnforceIam => &["--enforce-iam"],
    };
    let seed: u64 = std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap());
    let key = |id: &str| Credentials::new(id, "secret", None, None, "tests");
    let mut run = Run {
        dev: small_cluster(flags).await,
        setup,
        random: fastrand::Rng::with_seed(seed * 4 + setup as u64),
        steps: Vec::new(),
        current: Identities::default(),
        recent: Vec::new(),
        lag: None,
        outage: None,
        snapshot: None,
        callers: vec![(Caller::MadeUpKey, key("test")), (Caller::ForeignKey, key("AKIAFOREIGNKEY000000"))],
        counts: [0; 2],
    };
    run.settle().await;
    for _ in 0..STEPS {
        run.step().await;
    }
    // An IAM write waits 3 seconds for a Region with an outage, so each run has only one.
    run.create_role_during_outage().await;
    assert!(run.counts.iter().all(|count| *count > STEPS / 10), "{:?}", run.counts);
}

/// Catches issued credentials or a known name that fall back to the root user, and a made-up name that does not.
#[tokio::test]
async fn only_unseen_names_fall_back() {
    check(Setup::Plain).await;
}

/// Catches a role that falls back to the root user while the propagation delay hides it.
#[tokio::test]
async fn a_propagation_delay_adds_no_permission() {
    check(Setup::PropagationDelay).await;
}

/// Catches an unknown role or principal that is accepted in an account of an identity file.
#[tokio::test]
async fn a_declared_account_is_closed() {
    check(Setup::DeclaredAccount).await;
}

/// Catches an unknown role, principal or access key that is accepted despite `--enforce-iam`.
#[tokio::test]
async fn enforce_iam_closes_every_account() {
    check(Setup::EnforceIam).await;
}
