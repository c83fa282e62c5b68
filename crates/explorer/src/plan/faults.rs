//! Chooses the faults for one occurrence of a call, in two steps.
//!
//! 1. [`FaultRules`] says whether a fault makes sense there. It changes nothing.
//! 2. [`OneTimeFaults`] gives `silence` and `key-rotated` only to the first call of a client or key that asks for them.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_server::ApiAction;
use keyrum_types::Operation;

use crate::ExploreOptions;
use crate::distinct::DistinctCall;
use crate::fault::Fault;
use crate::identity::{ObservedCall, StableValues};
use crate::pattern::any_matches;
use crate::properties::{Properties, Work, properties};

/// The maximum number of connections that count as separate SDK clients, which may be configured differently. There is
/// a limit because a program may open a connection for every call.
pub(super) const CONNECTIONS_MAX: usize = 2;

/// One of the times that a run made a distinct call.
#[derive(Clone, Copy)]
pub(super) struct Occurrence<'r> {
    /// All calls of the run.
    pub(super) run: &'r [ObservedCall],
    /// The index of this call in `run`.
    pub(super) position: usize,
    /// Its number among the occurrences of its distinct call, counted from 1.
    pub(super) number: usize,
}

impl<'r> Occurrence<'r> {
    /// Returns the occurrences of a call, in the order of the run.
    pub(super) fn all_of(call: &DistinctCall<'r>) -> impl Iterator<Item = Self> {
        (1..).zip(&call.positions).map(move |(number, &position)| Self { run: call.run, position, number })
    }

    pub(super) fn call(self) -> &'r ObservedCall {
        &self.run[self.position]
    }

    /// Returns whether a test made the call to set itself up, as opposed to the application under test.
    pub(super) fn is_test_setup(self) -> bool {
        self.call().test_setup_line().is_some()
    }

    /// Returns the call's connection, if it identifies a client. It does not if any calls of the run overlap, because
    /// one client then opens several connections. All calls with `None` count as one client.
    pub(super) fn connection(self) -> Option<u64> {
        let connection = self.call().exchange.connection?;
        if self.run.iter().any(|call| call.exchange.overlaps) { None } else { Some(connection) }
    }
}

/// Decides which faults apply to one occurrence. `Fault::description` says what each fault does.
pub(super) struct FaultRules<'a> {
    pub(super) options: &'a ExploreOptions,
    pub(super) stable_values: &'a StableValues,
    /// The ID of the occurrence's row.
    pub(super) id: &'a str,
    pub(super) occurrence: Occurrence<'a>,
}

impl<'a> FaultRules<'a> {
    pub(super) fn applies(&self, fault: Fault) -> bool {
        let options = self.options;
        let ObservedCall { summary, exchange, .. } = self.occurrence.call();
        match fault {
            // A lost response to the test's own set-up says nothing about the application, so it needs `--fault`.
            Fault::Reset | Fault::ErrorAfter if self.occurrence.is_test_setup() => options.faults.contains(&fault),
            Fault::Throttle | Fault::ErrorBefore | Fault::Reset | Fault::Burst | Fault::Slow | Fault::Outage => true,
            // This variant of `Outage` resets connections instead of responding with status 503.
            Fault::OutageRefused => options.check.is_some() || any_matches(&options.must_fail_over, self.id),
            Fault::ErrorAfter => summary.operation.is_write(),
            Fault::StaleRead => self.hidden_write().is_some(),
            // The call must start a temporary state, such as `Creating`, that the fault can prolong.
            Fault::SlowTransition => self.properties().starts_transition,
            Fault::SessionExpired => self.uses_own_session(),
            // The response must be a page of a list, which the fault can empty.
            Fault::ShortPage => exchange.can_shorten_page,
            // A case that will be skipped must not use up its client's only silence.
            Fault::Silence => !exchange.is_self_managed,

            // In these faults, a simulated operator changes a key or alias that the call has used.
            Fault::AliasMoved => exchange.succeeded && self.alias_may_move(),
            Fault::KeyRotated => exchange.succeeded && self.key_may_rotate(),
            Fault::PrimaryMoved => exchange.succeeded && self.primary_may_move(),
            Fault::KeyDisabled => exchange.succeeded && self.properties().uses_key(),
        }
    }

    /// Returns the write that a stale read could hide, such as the CreateAlias before a call by that alias. A write
    /// that `--exclude` names counts as set-up, which has propagated before the test begins.
    pub(super) fn hidden_write(&self) -> Option<&'a ObservedCall> {
        let (position, _) = self.occurrence.call().depends_on?;
        let write = &self.occurrence.run[position];
        if self.is_excluded(write) { None } else { Some(write) }
    }

    fn alias_may_move(&self) -> bool {
        let properties = self.properties();
        let depends_on_key = properties.uses_key() || matches!(properties.work, Work::DescribesKey | Work::ExportsKey);
        // A call that reverses an earlier one, such as Decrypt, needs the old key and so notices the move itself.
        let is_noticeable = self.is_change_noticeable() || properties.work == Work::Reverses;

        self.occurrence.call().summary.alias.is_some()
            && depends_on_key
            && is_noticeable
            && !self.program_calls(|other| other == Operation::CreateAlias || other == Operation::UpdateAlias)
    }

    fn key_may_rotate(&self) -> bool {
        self.properties().work == Work::Encrypts
            && self.is_change_noticeable()
            && !self.program_calls(|other| properties(other).concerns_rotation)
    }

    fn primary_may_move(&self) -> bool {
        let is_multi_region = self.occurrence.call().summary.key.as_ref().is_some_and(|key| key.starts_with("mrk-"));

        self.properties().needs_primary
            && is_multi_region
            && !self.program_calls(|other| other == Operation::CreateKey || other == Operation::UpdatePrimaryRegion)
    }

    /// Returns whether a later call or the `--check` program can notice a change that follows the call.
    fn is_change_noticeable(&self) -> bool {
        self.occurrence.position + 1 < self.occurrence.run.len() || self.options.check.is_some()
    }

    /// Returns whether the program calls such an operation, apart from its excluded calls. If the program manages its
    /// aliases, rotation or primary keys itself, no operator would change them.
    fn program_calls(&self, is_match: fn(ApiAction) -> bool) -> bool {
        self.occurrence.run.iter().any(|call| is_match(call.summary.operation) && !self.is_excluded(call))
    }

    /// Returns whether the call uses a role session that the program may have assumed itself, and could therefore
    /// renew. The access keys of temporary credentials start with `ASIA`.
    fn uses_own_session(&self) -> bool {
        let earlier = &self.occurrence.run[..self.occurrence.position];
        let has_assumed = earlier.iter().any(|call| properties(call.summary.operation).work == Work::AssumesRole);
        has_assumed && self.occurrence.call().summary.access_key.starts_with("ASIA")
    }

    fn is_excluded(&self, call: &ObservedCall) -> bool {
        any_matches(&self.options.exclude, &self.stable_values.identify(call).id())
    }

    fn properties(&self) -> Properties {
        properties(self.occurrence.call().summary.operation)
    }
}

/// The clients and keys that already have a case of a fault that each of them gets only once.
pub(super) struct OneTimeFaults<'r> {
    first_baseline: &'r [ObservedCall],
    /// The connections that have a `silence` case, by Region, access key and user agent.
    silenced: BTreeMap<[String; 3], BTreeSet<Option<u64>>>,
    /// The keys that have a `key-rotated` case, by alias, or else by key ID.
    rotated: BTreeSet<Option<String>>,
}

impl<'r> OneTimeFaults<'r> {
    pub(super) fn new(first_baseline: &'r [ObservedCall]) -> Self {
        Self { first_baseline, silenced: BTreeMap::new(), rotated: BTreeSet::new() }
    }

    /// Records that an occurrence gets a fault. Returns false if an earlier call has used the fault up.
    pub(super) fn try_reserve(&mut self, fault: Fault, occurrence: Occurrence<'_>) -> bool {
        let summary = &occurrence.call().summary;
        match fault {
            Fault::Silence => self.try_reserve_silence(occurrence),
            Fault::KeyRotated => self.rotated.insert(summary.alias.clone().or(summary.key.clone())),
            _ => true,
        }
    }

    /// A silence, in which no response ever comes, is slow and tests a client's timeout. Each SDK client gets it once.
    fn try_reserve_silence(&mut self, occurrence: Occurrence<'_>) -> bool {
        let call = occurrence.call();
        let client = [&call.summary.region, &call.summary.access_key, &call.agent].map(String::clone);
        let connections = self.silenced.entry(client).or_default();

        // A connection's number means something only within one run, so only the first baseline run may add a second.
        let limit = if std::ptr::eq(occurrence.run, self.first_baseline) { CONNECTIONS_MAX } else { 1 };
        if connections.len() >= limit {
            return false;
        }
        connections.insert(occurrence.connection())
    }
}
