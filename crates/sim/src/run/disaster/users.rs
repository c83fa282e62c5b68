//! The clients that create IAM users and delete their access keys during a disaster, and the check of their access
//! afterwards.
//!
//! A disaster may lose a write that only its victim had. But what a durable Region has shown must last. An access key
//! that worked there must work everywhere in the end, unless a client tried to delete it. One that worked there and
//! then stopped working must work nowhere. The Regions must agree about all other access keys.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use keyrum_lab::experiment::Outcome;
use keyrum_lab::seeded_rng::SeededRng;
use keyrum_lab::workload::api::RecordingClient;
use keyrum_lab::workload::session::Session;
use keyrum_types::Operation;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::load::Load;

/// Clients work on this many of the newest users, so that changes to one are close to the disaster.
const RECENT_USERS: usize = 4;

/// How many revocations a Region is made to lose, and the time limit of each.
const LOST_REVOCATIONS: usize = 3;
const REVOCATION_LIMIT: Duration = Duration::from_secs(10);

/// How many writes a Region gets after it has lost revocations, which takes its revision past theirs, and the time limit
/// of all of them.
const REWRITES: u32 = 30;
const REWRITES_LIMIT: Duration = Duration::from_secs(2);

/// The pause between two requests that repeat.
const PAUSE: Duration = Duration::from_millis(50);

/// A user with one access key, who may call ListAliases and nothing else.
pub(super) struct User {
    name: String,
    access_key: Session,
    /// The Regions that have shown, while they were durable, that the access key worked.
    allowed_in: RefCell<BTreeSet<usize>>,
    /// Whether a client has tried to delete the access key.
    may_be_revoked: Cell<bool>,
    /// Whether a durable Region has shown that the access key was deleted.
    is_revoked: Cell<bool>,
}

impl User {
    /// Returns whether the access key must work, if that is known.
    fn required_access(&self) -> Option<bool> {
        if self.may_be_revoked.get() {
            self.is_revoked.get().then_some(false)
        } else {
            (!self.allowed_in.borrow().is_empty()).then_some(true)
        }
    }
}

impl Load {
    /// Creates users before the clients start. An IAM write waits for every Region, so with small deliveries between
    /// busy Regions, no client would finish creating one in time.
    pub(super) async fn create_first_users(self: Rc<Self>) -> Result<(), String> {
        let create = async || self.create_user(&mut self.new_client()).await;
        try_join_all((0..LOST_REVOCATIONS + RECENT_USERS).map(|_| create())).await.map(drop)
    }

    /// Creates a user, or deletes or tries a recent user's access key. Returns `None` if a request fails.
    pub(super) async fn change_random_user(&self, api: &mut RecordingClient, rng: &mut SeededRng) -> Option<()> {
        let recent_user = self.users.borrow().iter().rev().nth(rng.index(RECENT_USERS)).cloned();
        match (rng.below(10), recent_user) {
            (0..2, _) | (_, None) => self.create_user(api).await.ok().map(drop),
            (2..4, Some(user)) if !user.may_be_revoked.get() => self.revoke(api, &user).await.ok(),
            (_, Some(user)) => {
                let region = rng.index(self.inventory.region_count());
                self.observe_access(&user, region).await
            }
        }
    }

    /// Tries a user's access key in a Region, and records the result if that Region is durable.
    async fn observe_access(&self, user: &User, region: usize) -> Option<()> {
        let was_allowed = user.allowed_in.borrow().contains(&region);
        let (is_allowed, is_durable) =
            self.watch_durability(region, self.is_allowed(user, region, Operation::ListAliases)).await;
        if !is_durable {
            return None;
        }

        if is_allowed.ok()? {
            user.allowed_in.borrow_mut().insert(region);
        } else if was_allowed && user.may_be_revoked.get() {
            user.is_revoked.set(true);
        }
        Some(())
    }

    /// Tries a user's access key in every Region, until `is_known` holds.
    async fn observe_until(&self, user: &User, is_known: impl Fn() -> bool) {
        while !is_known() {
            for region in self.inventory.regions_with_nodes() {
                self.observe_access(user, region).await;
            }
            sleep(PAUSE).await;
        }
    }

    /// Deletes the oldest access keys, and returns how many of the deletions a durable Region has shown.
    pub(super) async fn revoke_oldest_users(self: Rc<Self>) -> usize {
        let mut users = self.users.borrow().clone();
        users.truncate(LOST_REVOCATIONS);

        let revoke = async |user: &User| {
            self.observe_until(user, || !user.allowed_in.borrow().is_empty()).await;
            if self.revoke(&mut self.new_client(), user).await.is_ok() {
                self.observe_until(user, || user.is_revoked.get()).await;
            }
        };
        join_all(users.iter().map(|user| timeout(REVOCATION_LIMIT, revoke(user)))).await;
        users.iter().filter(|user| user.is_revoked.get()).count()
    }

    /// Keeps rewriting the policies of the users whose access keys must stay deleted. A Region that has lost a deletion
    /// must reject that, because the user's newest version would have the access key again.
    pub(super) async fn change_revoked_users(self: Rc<Self>) {
        let mut users = self.users.borrow().clone();
        users.retain(|user| user.is_revoked.get());

        // The writes overlap, because each waits for the Regions that are cut off before it responds.
        let rewrite = async |version: u32, user: &User| {
            sleep(PAUSE * version).await;
            self.put_policy(&mut self.new_client(), &user.name, version).await
        };
        let rewrites = (1..=REWRITES).zip(users.iter().cycle()).map(|(version, user)| rewrite(version, user));
        // The results do not matter, because `check_users` tests the access in the end.
        let _ = timeout(REWRITES_LIMIT, join_all(rewrites)).await;
    }

    /// Returns the Region that serves IAM, or will once a lost first Region has been removed.
    fn home_region(&self) -> usize {
        self.inventory.regions_with_nodes()[0]
    }

    /// Sends an IAM write, and returns its response and whether that will last.
    async fn write(
        &self,
        api: &mut RecordingClient,
        action: &str,
        parameters: &[(&str, &str)],
    ) -> Result<(String, bool), String> {
        let home = self.home_region();
        let node = self.inventory.nodes_in(home)[0];
        match self.watch_durability(home, api.call_iam(Some(node), action, parameters)).await {
            (Outcome::Done(response), is_durable) => Ok((response.as_str().unwrap_or_default().to_owned(), is_durable)),
            (failure, _) => Err(format!("{action} in {} was {failure}", self.inventory.region(home))),
        }
    }

    /// Sets a user's policy. Its versions differ only in the statement's ID.
    async fn put_policy(&self, api: &mut RecordingClient, name: &str, version: u32) -> Result<(), String> {
        let id = format!("V{version}");
        let statement = json!({ "Sid": id, "Effect": "Allow", "Action": "kms:ListAliases", "Resource": "*" });
        let policy = json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string();
        let parameters = [("UserName", name), ("PolicyName", "load"), ("PolicyDocument", &policy)];
        self.write(api, "PutUserPolicy", &parameters).await.map(drop)
    }

    /// Creates a user with a policy and an access key.
    pub(super) async fn create_user(&self, api: &mut RecordingClient) -> Result<Rc<User>, String> {
        let name = format!("load-{}", self.user_count.replace(self.user_count.get() + 1));
        let owner = ("UserName", &*name);

        self.write(api, "CreateUser", &[owner]).await?;
        self.put_policy(api, &name, 0).await?;
        let (response, is_durable) = self.write(api, "CreateAccessKey", &[owner]).await?;

        let user = Rc::new(User {
            access_key: Session::from_response(response.as_bytes()).ok_or("CreateAccessKey returned no access key")?,
            name,
            allowed_in: RefCell::default(),
            may_be_revoked: Cell::new(false),
            is_revoked: Cell::new(false),
        });
        if is_durable {
            user.allowed_in.borrow_mut().insert(self.home_region());
        }
        self.users.borrow_mut().push(user.clone());
        Ok(user)
    }

    /// Deletes a user's access key.
    pub(super) async fn revoke(&self, api: &mut RecordingClient, user: &User) -> Result<(), String> {
        user.may_be_revoked.set(true);
        let parameters = [("UserName", &*user.name), ("AccessKeyId", user.access_key.access_key())];
        let (_, is_durable) = self.write(api, "DeleteAccessKey", &parameters).await?;
        user.is_revoked.set(user.is_revoked.get() || is_durable);
        Ok(())
    }

    /// Deletes half of the access keys that must still work.
    pub(super) async fn revoke_every_second_user(&self, api: &mut RecordingClient) -> Result<(), String> {
        let users = self.users.borrow().clone();
        for user in users.iter().filter(|user| user.required_access() == Some(true)).step_by(2) {
            self.revoke(api, user).await?;
        }
        Ok(())
    }

    /// Returns whether a Region lets a user call an operation, or why it does not say.
    async fn is_allowed(&self, user: &User, region: usize, operation: Operation) -> Result<bool, String> {
        let mut api = self.new_client();
        api.credentials = Some(user.access_key.clone());
        match self.send(&mut api, region, operation, &json!({ "Limit": 1 })).await {
            Outcome::Done(_) => Ok(true),
            Outcome::Refused { error, .. }
                if matches!(&*error, "UnrecognizedClientException" | "AccessDeniedException") =>
            {
                Ok(false)
            }
            other => Err(format!("{operation} as {} in {} was {other}", user.name, self.inventory.region(region))),
        }
    }

    /// Checks the access of every user in every remaining Region, and returns the number of users.
    pub(super) async fn check_users(self: Rc<Self>) -> Result<usize, String> {
        let users = self.users.take();
        for user in &users {
            let mut required = user.required_access();
            for region in self.inventory.regions_with_nodes() {
                let is_allowed = self.is_allowed(user, region, Operation::ListAliases).await?;
                let problem = match (is_allowed, *required.get_or_insert(is_allowed)) {
                    (true, false) => "works, although a remaining Region has rejected it or deleted it",
                    (false, true) => "is rejected, although a remaining Region has accepted it or created it",
                    // An access key that a Region has forgotten must not become the root user's.
                    (true, true) if self.is_allowed(user, region, Operation::ListKeys).await? => "may do everything",
                    (true, true) | (false, false) => continue,
                };
                return Err(format!("in {}, the access key of {} {problem}", self.inventory.region(region), user.name));
            }
        }
        Ok(users.len())
    }
}
