//! Recognizes the same KMS call in different runs of a user's program. One *exploration* runs the program twice without
//! faults (the *baseline* runs), and then many times with different faults.
//!
//! For example, a program creates a key with the description `orders`, and encrypts with the contexts `item=item-0` and
//! `item=item-1`. The key's ID differs in every run. Both Encrypt calls have one *identity* in all runs: Encrypt in
//! this Region, with a new key described as `orders` and the context `item=item-*`, after CreateKey. (This is not the
//! glossary's identity.)
//!
//! Calls are identified by content, because their order changes with retries and thread scheduling. Trade-off: calls
//! that differ only in random values or numbers count as one call. There are three steps:
//!
//! 1. The `interceptor` module, the program's endpoint, uses a [`RunTracker`] to make each request an [`ObservedCall`].
//! 2. The `plan` module computes the [`StableValues`]: the parameter values that occur in both baseline runs.
//! 3. [`StableValues::identify`] blanks a call's other values, which leaves its [`CallIdentity`].
//!
//! An identity is coarse: it masks words such as `s3` and `ec2`, which may be counters, and ignores the client and
//! which existing key is used. A call's [`details`] keep these, and the stable ones form its *variant*. The `distinct`
//! module splits an identity that has several variants.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyrum_lab::same_work::{KEY_MEMBERS, resource};
use keyrum_server::ApiAction;
use keyrum_types::{Operation, hex};
use ring::digest::{SHA256, digest};
use serde_json::Value;

use crate::dependency::CallSummary;
use crate::fault::Fault;
use crate::properties::{Work, properties};

/// The length of the hash in a call's ID. Each byte takes two hexadecimal digits.
const ID_HASH_BYTES: usize = 2;

/// The length of the hash that tells apart the variants of one identity.
const VARIANT_HASH_BYTES: usize = 3;

/// A request's parameters, flattened into pairs of a top-level member's name and a string in its value. For example,
/// `{"EncryptionContext": {"a": "b"}}` pairs `EncryptionContext` with `""`, `a` and `b`. If `KeyId` names a key that
/// the run created, that key's CreateKey parameters appear under names such as `KeyId.Description`.
pub(crate) type Parameters = BTreeSet<(String, String)>;

/// A call as it was observed in one run, before values that vary between runs are removed. It holds no secrets.
#[derive(Debug, Clone)]
pub(crate) struct ObservedCall {
    /// The call's Region, operation, key, alias and caller, which decide whether it depends on a write.
    pub(crate) summary: CallSummary,
    /// The request's parameters. A key that existed before the run appears only in `existing_keys`.
    parameters: Parameters,
    /// The keys that the call names by ID or ARN and that existed before the run, each with the member that names it.
    existing_keys: Parameters,
    /// The client's user agent, without the parts that vary between its requests.
    pub(crate) agent: String,
    pub(crate) exchange: Exchange,
    /// The latest write that can affect the call's result and may not have propagated, so that the `stale-read` fault
    /// can hide it. Holds the write's *position* (its index among the calls of the run) and its operation.
    pub(crate) depends_on: Option<(usize, ApiAction)>,
}

/// The circumstances and the outcome of a call. None of them counts for its identity.
#[derive(Debug, Clone, Default)]
pub(crate) struct Exchange {
    /// When the request arrived, from the start of the run.
    pub(crate) at: Duration,
    /// The ID that an SDK gives to a call and to all of its retries.
    pub(crate) invocation: Option<String>,
    /// The hash of the request's body. It covers secrets, and is never shown.
    pub(crate) body_hash: Vec<u8>,
    /// The hash of the plaintext, message or ciphertext in the request, if it has one. It is never shown.
    pub(crate) data_hash: Option<Vec<u8>>,
    /// A number for the client's connection, if the client is an SDK that keeps it open.
    pub(crate) connection: Option<u64>,
    /// The position of the first call since the program last reset the cluster. The calls of one test share it.
    pub(crate) test_start: usize,
    /// The `FILE:LINE` of the call, if a test's own body made it, as opposed to the application.
    pub(crate) test_line: Option<String>,
    /// Whether the previous call was still in progress when this one arrived.
    pub(crate) overlaps: bool,
    /// Whether the explorer must not inject a fault here. Either the program may have injected its own fault, or it has
    /// read the cluster's list of received calls, for example to count them, and a fault would change that list.
    pub(crate) is_self_managed: bool,
    /// The fault that the call got.
    pub(crate) fault: Option<Fault>,
    /// How many calls of the run had arrived when the response was sent, or the client stopped waiting for it. `None`
    /// until then.
    pub(crate) calls_at_end: Option<usize>,
    /// Whether the client received a result, or the write took effect.
    pub(crate) succeeded: bool,
    /// Whether the response is a page of a list, from which the `short-page` fault can withhold items.
    pub(crate) can_shorten_page: bool,
}

/// A call's *shape*: its identity without `depends_on`, and its [variant](StableValues::variant). Calls of one shape
/// ask for the same thing whichever writes precede them, as a call and its retry do.
pub(crate) type CallShape = (CallIdentity, Parameters);

impl ObservedCall {
    /// Returns the `FILE:LINE` of a write that a test's own body made. Such a write, as of a key that the test creates
    /// for itself, is probably set-up that says nothing about the application.
    pub(crate) fn test_setup_line(&self) -> Option<&str> {
        match properties(self.summary.operation).work {
            Work::Writes(_) => self.exchange.test_line.as_deref(),
            _ => None,
        }
    }

    /// Returns whether another call has the same target and the same flattened parameters.
    pub(crate) fn has_parameters_of(&self, other: &Self) -> bool {
        self.has_target_of(other) && self.parameters == other.parameters
    }

    /// Returns whether this call certainly does the work of an earlier one. Equal requests to generate or create
    /// something have different results, so only the SDK's ID shows that one of them is a retry.
    pub(crate) fn repeats(&self, earlier: &Self) -> bool {
        let has_same_result =
            !properties(self.summary.operation).has_new_result && self.exchange.body_hash == earlier.exchange.body_hash;
        self.has_target_of(earlier) && (self.is_sdk_retry_of(earlier) || has_same_result)
    }

    /// Returns whether an SDK has made this call and an earlier one as attempts of the same invocation.
    pub(crate) fn is_sdk_retry_of(&self, earlier: &Self) -> bool {
        self.exchange.invocation.is_some() && self.exchange.invocation == earlier.exchange.invocation
    }

    /// Returns whether another call has the same *target*: Region, operation, key and alias.
    pub(crate) fn has_target_of(&self, other: &Self) -> bool {
        let own = &self.summary;
        let other = &other.summary;
        own.region == other.region
            && own.operation == other.operation
            && own.key == other.key
            && own.alias == other.alias
    }
}

/// Tracks the keys, aliases and writes of one run, to resolve the keys and dependencies of later calls.
///
/// Pass each request to [`Self::observe`], and then to [`Self::record_success`] if the cluster has executed it. Each
/// run starts with a copy of the set-up program's tracker, on which [`Self::forget_creations`] has been called.
#[derive(Debug, Clone, Default)]
pub(crate) struct RunTracker {
    /// The CreateKey parameters of each key that the run created, by key ID.
    created: BTreeMap<String, Parameters>,
    /// The IDs of all created keys, oldest first. The first are those of the *set-up program* (`--setup`), a separate
    /// program that runs once per exploration, and creates the state from which all runs start.
    key_order: Vec<String>,
    /// The key ID of each alias, by Region and name.
    aliases: BTreeMap<(String, String), String>,
    /// The successful writes that may not have propagated, with their positions in the run.
    writes: Vec<(usize, CallSummary)>,
}

impl RunTracker {
    /// Describes a request, except for `agent` and `exchange`, which the caller fills in. The secrets in `input` must
    /// already be redacted.
    pub(crate) fn observe(&self, region: &str, operation: ApiAction, access_key: &str, input: &Value) -> ObservedCall {
        // Summarize the call, with an alias resolved to its key.
        let key_name = KEY_MEMBERS.iter().find_map(|member| input[member].as_str()).map(resource);
        let by_alias = key_name.filter(|name| name.starts_with("alias/"));
        let key = match by_alias {
            Some(alias) => self.aliases.get(&(region.to_owned(), alias.to_owned())).cloned(),
            None => key_name.map(str::to_owned),
        };
        let summary = CallSummary {
            region: region.to_owned(),
            operation,
            key,
            alias: input["AliasName"].as_str().or(by_alias).map(str::to_owned),
            access_key: access_key.to_owned(),
            has_grant_token: input["GrantToken"].is_string() || input["GrantTokens"][0].is_string(),
        };

        // Flatten the request. Keys that existed before the run go to `existing_keys`, so that the same call on two
        // such keys has one identity.
        let mut parameters = Parameters::new();
        let mut existing_keys = Parameters::new();
        for (member, value) in input.as_object().into_iter().flatten() {
            // An entry with an empty value records that the member is present.
            parameters.insert((member.clone(), String::new()));
            let key_name = if KEY_MEMBERS.contains(&member.as_str()) { value.as_str().map(resource) } else { None };
            match key_name {
                Some(alias) if alias.starts_with("alias/") => {
                    parameters.insert((member.clone(), alias.to_owned()));
                }
                // A new key's ID differs between runs, so describe the key by the parameters that created it.
                Some(id) if let Some(creation) = self.created.get(id) => {
                    parameters.extend(creation.iter().map(|(name, text)| (format!("{member}.{name}"), text.clone())));
                }
                Some(id) => {
                    existing_keys.insert((member.clone(), self.name_of_existing_key(id)));
                }
                None => collect_parameters(member, value, &mut parameters),
            }
        }

        // Find the latest write that affects this call.
        let dependency = self.writes.iter().rev().find(|(_, write)| summary.depends_on(write));
        ObservedCall {
            depends_on: dependency.map(|(position, write)| (*position, write.operation)),
            summary,
            parameters,
            existing_keys,
            agent: String::new(),
            exchange: Exchange::default(),
        }
    }

    /// Returns a name for a key that existed before the run. A key of the set-up program is numbered, because its ID
    /// differs between explorations. `id` is not in `created`, so it is in `key_order` only if it is such a key.
    fn name_of_existing_key(&self, id: &str) -> String {
        match self.key_order.iter().position(|key| key == id) {
            Some(index) => format!("set-up key {}", index + 1),
            None => id.to_owned(),
        }
    }

    /// Records a successful call. `position` is `None` for a call that the program has marked as only preparing a test.
    /// Such a call gets no fault, and its write counts as propagated.
    pub(crate) fn record_success(&mut self, position: Option<usize>, observed: &ObservedCall, response: &Value) {
        // Prefer the key in the response: CreateKey names none in its request, and an alias may have been unknown.
        let mut summary = observed.summary.clone();
        let returned_key = response["KeyMetadata"]["KeyId"].as_str().or(response["KeyId"].as_str());
        summary.key = returned_key.map(|key| resource(key).to_owned()).or(summary.key);

        // Remember what later calls need: the alias's key, a new key's parameters, and the write.
        if let (Some(alias), Some(key)) = (&summary.alias, &summary.key) {
            self.aliases.insert((summary.region.clone(), alias.clone()), key.clone());
        }
        if let (ApiAction::Kms(Operation::CreateKey), Some(key)) = (summary.operation, &summary.key) {
            let mut parameters = observed.parameters.clone();
            // This marker distinguishes a key that the run created without parameters from a key that already existed.
            parameters.insert(("new".to_owned(), String::new()));
            self.created.insert(key.clone(), parameters);
            self.key_order.push(key.clone());
        }
        if let Some(position) = position
            && summary.operation.is_write()
        {
            self.writes.push((position, summary));
        }
    }

    /// Treats all keys created so far as having always existed. This follows the set-up program, which runs only once,
    /// so there is no second run to show which of its CreateKey parameters are stable.
    pub(crate) fn forget_creations(&mut self) {
        self.created.clear();
        self.mark_propagated();
    }

    /// Records that every write so far has propagated.
    pub(crate) fn mark_propagated(&mut self) {
        self.writes.clear();
    }
}

/// Adds the field names, strings and Booleans in a member's value. Numbers are omitted, because they are often times or
/// sizes.
fn collect_parameters(member: &str, value: &Value, parameters: &mut Parameters) {
    match value {
        Value::String(text) => {
            parameters.insert((member.to_owned(), text.clone()));
        }
        Value::Bool(flag) => {
            parameters.insert((member.to_owned(), flag.to_string()));
        }
        Value::Array(items) => items.iter().for_each(|item| collect_parameters(member, item, parameters)),
        Value::Object(members) => {
            for (name, value) in members {
                parameters.insert((member.to_owned(), name.clone()));
                collect_parameters(member, value, parameters);
            }
        }
        Value::Null | Value::Number(_) => {}
    }
}

/// The properties that identify a call across runs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallIdentity {
    pub(crate) region: String,
    pub(crate) operation: ApiAction,
    /// The call's parameters, with variable words masked and unstable values blank.
    parameters: Parameters,
    /// The operation of the write that the call depends on.
    pub(crate) depends_on: Option<ApiAction>,
}

impl CallIdentity {
    /// Returns the ID by which users name the call: `REGION/OPERATION/HASH`, with a hash of four digits. The
    /// `distinct` and `plan` modules add a suffix where calls would share an ID.
    pub(crate) fn id(&self) -> String {
        format!("{}/{}/{}", self.region, self.operation, self.hash(ID_HASH_BYTES))
    }

    /// Returns the first `bytes` bytes of the hash of the dependency and the parameters, in hexadecimal.
    pub(crate) fn hash(&self, bytes: usize) -> String {
        let depends_on = self.depends_on.map_or("", ApiAction::name);
        short_hash(depends_on, &self.parameters, bytes)
    }

    /// Returns a short label that tells the call from others of its operation, such as `orders, after DisableKey`.
    /// `details` is the part of its [variant](StableValues::variant) to show, and replaces the same members' values.
    pub(crate) fn detail(&self, details: &Parameters) -> String {
        const SHOWN: [&str; 6] =
            ["RoleName", "AliasName", "KeyId", "Description", "KeyId.Description", "ReplicaRegion"];
        const CHARACTERS_MAX: usize = 32;

        let is_in_details = |member: &String| details.iter().any(|(other, _)| other == member);
        // The length test drops blank values and a lone `*`, which tell the reader nothing.
        let shown = self
            .parameters
            .iter()
            .filter(|(member, value)| SHOWN.contains(&member.as_str()) && value.len() > 1 && !is_in_details(member))
            .chain(details)
            .map(|(_, value)| value.chars().filter(|c| !c.is_control()).take(CHARACTERS_MAX).collect());
        let dependency = self.depends_on.iter().map(|operation| format!("after {operation}"));
        shown.chain(dependency).collect::<Vec<String>>().join(", ")
    }
}

/// Returns the suffix that tells the ID of a call with these [`details`] from those of other calls with its identity.
pub(crate) fn variant_suffix(details: &Parameters) -> String {
    // No prefix is needed, because the ID's main hash already covers the dependency.
    short_hash("", details, VARIANT_HASH_BYTES)
}

/// Returns the first `bytes` bytes of the hash of a text and parameters, in hexadecimal. Users keep IDs in flags and
/// files, so the hashed text must not change between releases, and neither must the flattening and masking behind it.
fn short_hash(prefix: &str, parameters: &Parameters, bytes: usize) -> String {
    let mut text = prefix.to_owned();
    let entry = |(member, value): &(String, String)| format!("\0{member}\0{value}");
    text.extend(parameters.iter().map(entry));
    hex(&digest(&SHA256, text.as_bytes()).as_ref()[..bytes])
}

/// The parameter values that do not change from run to run.
#[derive(Debug, Default)]
pub(crate) struct StableValues {
    /// The values that count for an identity, after [`mask_variable_words`]. Any member may have them.
    masked: BTreeSet<String>,
    /// The pairs from [`details`] that count for a variant.
    details: Parameters,
}

impl StableValues {
    /// Returns the values that occur in both baseline runs.
    pub(crate) fn from_baselines(first: &[ObservedCall], second: &[ObservedCall]) -> Self {
        let details_of = |run: &[ObservedCall]| run.iter().flat_map(details).collect::<Parameters>();
        let shared_details = &details_of(first) & &details_of(second);

        // Intersect before masking, so that two different random values do not become one stable `*`.
        let in_both = &all_parameters(first) & &all_parameters(second);
        let masked = in_both.into_iter().map(|(member, value)| mask_variable_words(member, value)).collect();
        Self { masked, details: shared_details }
    }

    /// Returns the shape of a call.
    pub(crate) fn shape(&self, observed: &ObservedCall) -> CallShape {
        let identity = CallIdentity { depends_on: None, ..self.identify(observed) };
        (identity, self.variant(observed))
    }

    /// Returns a call's *variant*: those of its [`details`] that occur in both baseline runs. It tells apart calls with
    /// one identity, such as the same Encrypt from two clients, or with two keys that existed before the run.
    pub(crate) fn variant(&self, observed: &ObservedCall) -> Parameters {
        let is_stable = |pair: &(String, String)| self.details.contains(pair);
        details(observed).filter(is_stable).collect()
    }

    /// Returns the identity of an observed call, in which unstable parameter values are blank.
    pub(crate) fn identify(&self, observed: &ObservedCall) -> CallIdentity {
        let stable = |(member, value): &(String, String)| {
            let masked = mask_variable_words(member, value);
            (member.clone(), if self.masked.contains(&masked) { masked } else { String::new() })
        };
        CallIdentity {
            region: observed.summary.region.clone(),
            operation: observed.summary.operation,
            parameters: observed.parameters.iter().map(stable).collect(),
            depends_on: observed.depends_on.map(|(_, operation)| operation),
        }
    }
}

/// Returns a call's *details*: its parameters, the keys that existed before the run, and its client. Numbers are
/// removed from parameters other than alias names, because they usually identify the items of a loop.
fn details(call: &ObservedCall) -> impl Iterator<Item = (String, String)> {
    let parameters = call.parameters.iter().map(|(member, value)| {
        let value = if value.starts_with("alias/") { value.clone() } else { without_numbers(value) };
        (member.clone(), value)
    });
    let client =
        [("access key".to_owned(), call.summary.access_key.clone()), ("user agent".to_owned(), call.agent.clone())];
    parameters.chain(call.existing_keys.iter().cloned()).chain(client)
}

/// Returns the letters of a text, without its hexadecimal words. Unlike [`mask_variable_words`], it keeps the letters
/// of a word with digits, so `s3` and `ec2` stay different, while `item-1` and `item-2` become equal.
fn without_numbers(text: &str) -> String {
    text.split(|c: char| !c.is_alphanumeric())
        .filter(|word| !is_hex(word))
        .flat_map(str::chars)
        .filter(|c| !c.is_ascii_digit())
        .collect()
}

/// Returns whether a word looks like a hexadecimal number.
fn is_hex(word: &str) -> bool {
    word.len() >= 4 && word.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn all_parameters(calls: &[ObservedCall]) -> BTreeSet<&(String, String)> {
    calls.iter().flat_map(|call| &call.parameters).collect()
}

/// Replaces the words that resemble counters, dates or random IDs with `*`, because two runs can agree on them by
/// coincidence. For example, `item-0` becomes `item-*`.
fn mask_variable_words(member: &str, value: &str) -> String {
    // The digit in a name such as `eu-west-1` is no counter.
    if member.ends_with("Region") {
        return value.to_owned();
    }

    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    // A token is a word with the separator that follows it.
    let mask = |token: &str| {
        let word = token.trim_end_matches(is_separator);
        // The API's own constants, such as AES_256, begin with a capital.
        let has_digit = word.contains(|c: char| c.is_ascii_digit()) && !word.starts_with(char::is_uppercase);
        if is_hex(word) || has_digit { format!("*{}", &token[word.len()..]) } else { token.to_owned() }
    };
    value.split_inclusive(is_separator).map(mask).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the calls of a run that creates and uses one key for each name, in this order.
    fn run(random: &str, names: [&str; 2]) -> Vec<ObservedCall> {
        let mut tracker = RunTracker::default();
        let mut calls = Vec::new();
        for name in names {
            let key = format!("{name}{random}");
            let arn = format!("arn:aws:kms:us-east-1:000000000000:key/{key}");
            let mut call = |operation, input: Value, response: Value| {
                let observed = tracker.observe("us-east-1", ApiAction::Kms(operation), "test", &input);
                tracker.record_success(Some(calls.len()), &observed, &response);
                calls.push(observed);
            };

            let tags = json!([{ "TagKey": "run", "TagValue": random }]);
            call(
                Operation::CreateKey,
                json!({ "Description": name, "Tags": tags }),
                json!({ "KeyMetadata": { "KeyId": key } }),
            );
            for item in 0..3 {
                let context = json!({ "item": format!("item-{item}") });
                call(Operation::Encrypt, json!({ "KeyId": arn, "EncryptionContext": context }), json!({}));
            }
            call(Operation::DescribeKey, json!({ "KeyId": key }), json!({}));
            call(Operation::DisableKey, json!({ "KeyId": key }), json!({}));
            call(Operation::DescribeKey, json!({ "KeyId": key }), json!({}));
        }
        calls
    }

    /// Catches an ID that depends on random values or on the order of calls, a loop that counts as many distinct calls,
    /// and two different calls that count as one.
    #[test]
    fn random_values_and_order_do_not_matter() {
        let first = run("xkqz", ["orders", "users"]);
        let second = run("pwmv", ["users", "orders"]);
        let stable = StableValues::from_baselines(&first, &second);
        let ids = |calls: &[ObservedCall]| -> BTreeSet<String> {
            calls.iter().map(|call| stable.identify(call).id()).collect()
        };

        // Each of the two keys has five distinct calls, because its three Encrypt calls count as one.
        assert_eq!(ids(&first).len(), 10);
        assert_eq!(ids(&first), ids(&second));
        assert_eq!(ids(&first), ids(&run("gghj", ["users", "orders"])));

        let describe_after_disable = &first[6];
        assert_eq!(stable.identify(describe_after_disable).detail(&Parameters::new()), "orders, after DisableKey");
    }
}
