//! Background writers that record which of their writes were acknowledged, and a check that the cluster has exactly
//! those writes afterwards.
//!
//! Each writer changes only its own keys and aliases, so the responses that it received determine their expected state.
//! A request that gets no response, or whose outcome is unknown, may take effect at any later time or never. The writer
//! then accepts both results and does not touch that key again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use aws_sdk_kms::Client;
use aws_sdk_kms::types::AliasListEntry;
use tokio::task::JoinSet;

use crate::sdk::{SdkFailure, classify_error};

/// The expected state of one key that a writer tried to create.
#[derive(Debug, Clone)]
pub struct WrittenKey {
    /// The key's description, which is unique among all CreateKey requests.
    pub description: String,
    /// The key's ID, or `None` if the outcome of CreateKey is unknown.
    pub id: Option<String>,
    /// The possible values of the key's `Enabled` flag. It has both if the outcome of a change is unknown.
    pub enabled: BTreeSet<bool>,
    /// For each alias created for this key, the possible values of whether it exists. It has both if an outcome is
    /// unknown.
    pub aliases: BTreeMap<String, BTreeSet<bool>>,
}

/// The history of one writer's requests.
#[derive(Debug, Default)]
pub struct WriterHistory {
    /// The writer's keys, in order of creation.
    pub keys: Vec<WrittenKey>,
    /// The responses that a correct cluster cannot give.
    pub violations: Vec<String>,
    /// The number of requests whose outcome is unknown.
    pub unknown_outcomes: u64,
}

/// A group of running writers.
#[derive(Debug)]
pub struct Writers {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    tasks: JoinSet<WriterHistory>,
}

impl Writers {
    /// Starts `count` writers. Each begins with a different one of `clients`, and moves to the next when a request gets
    /// no response. `name` keeps key descriptions unique between runs.
    pub fn start(name: &str, count: usize, clients: &[Client]) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(AtomicU64::new(0));
        let mut tasks = JoinSet::new();
        for number in 0..count {
            let mut clients = clients.to_vec();
            let first = number % clients.len();
            clients.rotate_left(first);
            let writer = Writer {
                name: format!("{name}-{number}"),
                clients,
                acknowledged: acknowledged.clone(),
                history: WriterHistory::default(),
            };
            tasks.spawn(writer.run(stop.clone()));
        }
        Self { stop, acknowledged, tasks }
    }

    /// Returns the number of writes acknowledged so far.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Lets every writer finish its current request, and returns their histories.
    pub async fn stop(self) -> Vec<WriterHistory> {
        self.stop.store(true, Ordering::Relaxed);
        self.tasks.join_all().await
    }
}

struct Writer {
    name: String,
    /// The first client is the one in use.
    clients: Vec<Client>,
    acknowledged: Arc<AtomicU64>,
    history: WriterHistory,
}

/// The outcome of a write.
enum WriteOutcome<T> {
    Applied(T),
    /// The write certainly had no effect.
    NotApplied,
    Unknown,
}

impl Writer {
    async fn run(mut self, stop: Arc<AtomicBool>) -> WriterHistory {
        let mut step = 0_u64;
        let mut current = None;
        while !stop.load(Ordering::Relaxed) {
            step += 1;
            // Create a key whenever the current one must not be touched any more, and also at every seventh step.
            current = match current {
                Some(key) if !step.is_multiple_of(7) => self.change(key, step).await,
                _ => self.create(step).await,
            };
        }
        self.history
    }

    /// Creates a key, and returns its index in the history if the creation was acknowledged.
    async fn create(&mut self, step: u64) -> Option<usize> {
        let description = format!("{} {step}", self.name);
        let response = self.clients[0].create_key().description(&description).send().await;
        let response = self.classify("CreateKey", response.map_err(classify_error));
        let id = match response {
            WriteOutcome::Applied(output) => {
                Some(output.key_metadata().expect("the response has the key's metadata").key_id().to_owned())
            }
            WriteOutcome::NotApplied => return None,
            WriteOutcome::Unknown => None,
        };
        let usable = id.is_some();
        let enabled = BTreeSet::from([true]);
        let written = WrittenKey { description, id, enabled, aliases: BTreeMap::new() };
        self.history.keys.push(written);
        usable.then(|| self.history.keys.len() - 1)
    }

    /// Makes one change to the key with this index. Returns the index, or `None` if the key must not be touched again.
    async fn change(&mut self, index: usize, step: u64) -> Option<usize> {
        let id = self.history.keys[index].id.clone()?;
        // The steps take turns to create an alias, to enable or disable the key, and to delete an alias.
        match step % 3 {
            0 => {
                let name = format!("alias/{}/{step}", self.name);
                let call = self.clients[0].create_alias().alias_name(&name).target_key_id(id);
                let response = call.send().await.map_err(classify_error);
                let exists = match self.classify("CreateAlias", response) {
                    WriteOutcome::Applied(_) => BTreeSet::from([true]),
                    WriteOutcome::NotApplied => return Some(index),
                    WriteOutcome::Unknown => BTreeSet::from([false, true]),
                };
                let is_outcome_known = exists.len() == 1;
                self.history.keys[index].aliases.insert(name, exists);
                is_outcome_known.then_some(index)
            }
            1 if self.history.keys[index].enabled.contains(&false) => {
                let response = self.clients[0].enable_key().key_id(id).send().await.map_err(classify_error);
                let outcome = self.classify("EnableKey", response);
                self.record_enabled(index, true, &outcome)
            }
            1 => {
                let response = self.clients[0].disable_key().key_id(id).send().await.map_err(classify_error);
                let outcome = self.classify("DisableKey", response);
                self.record_enabled(index, false, &outcome)
            }
            _ => {
                let certainly_exists =
                    |(_, exists): &(&String, &BTreeSet<bool>)| exists.len() == 1 && exists.contains(&true);
                let aliases = &self.history.keys[index].aliases;
                let Some(name) = aliases.iter().find(certainly_exists).map(|(name, _)| name.clone()) else {
                    return Some(index);
                };
                let call = self.clients[0].delete_alias().alias_name(&name);
                let response = call.send().await.map_err(classify_error);
                let exists = match self.classify("DeleteAlias", response) {
                    WriteOutcome::Applied(_) => BTreeSet::from([false]),
                    WriteOutcome::NotApplied => return Some(index),
                    WriteOutcome::Unknown => BTreeSet::from([false, true]),
                };
                let is_outcome_known = exists.len() == 1;
                self.history.keys[index].aliases.insert(name, exists);
                is_outcome_known.then_some(index)
            }
        }
    }

    fn record_enabled<T>(&mut self, index: usize, enabled: bool, outcome: &WriteOutcome<T>) -> Option<usize> {
        let states = &mut self.history.keys[index].enabled;
        match outcome {
            WriteOutcome::Applied(_) => *states = BTreeSet::from([enabled]),
            WriteOutcome::NotApplied => {}
            WriteOutcome::Unknown => {
                states.insert(enabled);
                return None;
            }
        }
        Some(index)
    }

    /// Classifies the result of a write, updates the counters, and switches to the next client if there was no
    /// response.
    fn classify<T>(&mut self, operation: &str, response: Result<T, SdkFailure>) -> WriteOutcome<T> {
        match response {
            Ok(output) => {
                self.acknowledged.fetch_add(1, Ordering::Relaxed);
                WriteOutcome::Applied(output)
            }
            Err(SdkFailure::NotSent(_)) => {
                self.clients.rotate_left(1);
                WriteOutcome::NotApplied
            }
            Err(SdkFailure::NoResponse(_)) => {
                self.clients.rotate_left(1);
                self.history.unknown_outcomes += 1;
                WriteOutcome::Unknown
            }
            Err(SdkFailure::Service(code, message)) => match code.as_str() {
                "DependencyTimeoutException" => WriteOutcome::NotApplied,
                "KMSInternalException" => {
                    self.history.unknown_outcomes += 1;
                    WriteOutcome::Unknown
                }
                // Every name is new, and no other writer touches these keys. Any other error therefore means that a
                // write was applied twice, or that an acknowledged write was lost.
                _ => {
                    let violation = format!("{} {operation}: {code} {message:?}", self.name);
                    self.history.violations.push(violation);
                    WriteOutcome::Unknown
                }
            },
        }
    }
}

/// How many DescribeKey requests run concurrently.
const DESCRIBE_CONCURRENCY: usize = 16;

/// A key's actual description, and whether it is enabled.
type ActualKey = (String, bool);

/// Compares all keys and aliases of a Region with the writers' histories, which may come from several runs. Returns one
/// message for each violation. A key that was created twice, or that no writer requested, is a violation too.
pub async fn check(client: &Client, histories: &[WriterHistory]) -> Vec<String> {
    let keys = describe(client, all_keys(client).await).await;
    let mut violations = compare(&keys, &all_aliases(client).await, histories);
    let requested: BTreeSet<&str> = written_keys(histories).map(|key| key.description.as_str()).collect();
    let mut seen = BTreeSet::new();
    for (id, (description, _)) in &keys {
        if !seen.insert(description) {
            violations.push(format!("{description} was applied more than once, also as {id}"));
        }
        if !requested.contains(description.as_str()) {
            violations.push(format!("no writer requested the key {id}, {description:?}"));
        }
    }
    violations
}

/// Asserts that there are no violations, and shows the first ten otherwise. `when` describes the step of the test.
#[track_caller]
pub fn assert_no_violations(when: &str, violations: &[String]) {
    let examples: Vec<_> = violations.iter().take(10).collect();
    let count = violations.len();
    assert!(count == 0, "{count} violations {when}, such as {examples:#?}");
}

/// Like [`check`], but compares only the keys whose creation these writers saw acknowledged, and ignores all others.
pub async fn check_acknowledged(client: &Client, histories: &[WriterHistory]) -> Vec<String> {
    let existing: BTreeSet<String> = all_keys(client).await.into_iter().collect();
    let ids = written_keys(histories).filter_map(|written| written.id.clone());
    let keys = describe(client, ids.filter(|id| existing.contains(id)).collect()).await;
    compare(&keys, &all_aliases(client).await, histories)
}

fn written_keys(histories: &[WriterHistory]) -> impl Iterator<Item = &WrittenKey> {
    histories.iter().flat_map(|history| &history.keys)
}

/// Returns the violations that the writers recorded, and those of keys and aliases that contradict their histories.
fn compare(
    keys: &BTreeMap<String, ActualKey>,
    aliases: &BTreeMap<String, String>,
    histories: &[WriterHistory],
) -> Vec<String> {
    let mut violations: Vec<String> = histories.iter().flat_map(|h| h.violations.clone()).collect();
    for written in written_keys(histories) {
        let Some(id) = &written.id else { continue };
        let Some((description, enabled)) = keys.get(id) else {
            violations.push(format!("{written:?} is gone"));
            continue;
        };
        if *description != written.description || !written.enabled.contains(enabled) {
            violations.push(format!("{written:?} is {description:?}, enabled: {enabled}"));
        }
        for (name, exists) in &written.aliases {
            let target = aliases.get(name);
            if !exists.contains(&target.is_some()) || target.is_some_and(|target| target != id) {
                violations.push(format!("{written:?}: {name} points to {target:?}"));
            }
        }
    }
    violations
}

async fn all_keys(client: &Client) -> Vec<String> {
    let mut ids = Vec::new();
    let mut marker = None;
    loop {
        let page = client.list_keys().limit(1000).set_marker(marker).send().await;
        let page = page.expect("keys can be listed");
        ids.extend(page.keys().iter().filter_map(|key| key.key_id()).map(str::to_owned));
        marker = page.next_marker().map(str::to_owned);
        if marker.is_none() {
            return ids;
        }
    }
}

async fn describe(client: &Client, ids: Vec<String>) -> BTreeMap<String, ActualKey> {
    let ids = Arc::new(ids);
    let mut tasks = JoinSet::new();
    for first in 0..DESCRIBE_CONCURRENCY {
        let (client, ids) = (client.clone(), ids.clone());
        tasks.spawn(async move {
            let mut keys = Vec::new();
            for id in ids.iter().skip(first).step_by(DESCRIBE_CONCURRENCY) {
                let response = client.describe_key().key_id(id).send().await;
                let response = response.expect("a listed key can be described");
                let metadata = response.key_metadata().expect("the response has the key's metadata");
                let description = metadata.description().unwrap_or_default().to_owned();
                keys.push((id.clone(), (description, metadata.enabled())));
            }
            keys
        });
    }
    tasks.join_all().await.into_iter().flatten().collect()
}

/// Returns the target key ID of every alias that has one.
async fn all_aliases(client: &Client) -> BTreeMap<String, String> {
    let mut aliases = BTreeMap::new();
    let mut marker = None;
    loop {
        let page = client.list_aliases().limit(100).set_marker(marker).send().await;
        let page = page.expect("aliases can be listed");
        let with_key = |alias: &&AliasListEntry| alias.target_key_id().is_some();
        for alias in page.aliases().iter().filter(with_key) {
            let name = alias.alias_name().unwrap_or_default().to_owned();
            aliases.insert(name, alias.target_key_id().unwrap_or_default().to_owned());
        }
        marker = page.next_marker().map(str::to_owned);
        if marker.is_none() {
            return aliases;
        }
    }
}
