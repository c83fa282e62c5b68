//! Determines why a user's program failed in a run of `keyrum lab explore`, and explains it to the user.
//!
//! [`Cause::diagnose`] finds the causes that follow from the program's exit and from the keys and grants that it left.
//! The `verdict` module adds the others, such as a failed check, and discards those that the fault excuses.
//!
//! For example, the response to CreateAlias is lost, the SDK retries, and the program fails on AlreadyExistsException.
//! The cause is [`Cause::RetryRejected`], and its advice is that the first attempt had already taken effect.

use keyrum_server::ApiAction;
use keyrum_types::Operation;

use crate::exploration::Verdict;
use crate::fault::Fault;
use crate::observations::SLOW_DELAY;
use crate::plan::PlannedCall;
use crate::properties::{Work, properties};
use crate::session::{Leftovers, ProgramRun};

/// The reason why a run with a fault failed. Runs with equal causes are reported as one finding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A retry created a second key or grant.
    Duplicate(ApiAction),
    /// The program never received the ID of a key or grant that it created.
    Orphan(ApiAction),
    /// The program created a key that it does not create without faults.
    ExtraKeyAfter(ApiAction),
    NoRetry,
    RetryRejected {
        operation: ApiAction,
        error: String,
    },
    FailedDespiteRetry(ApiAction),
    UnseenWrite(ApiAction),
    UnawaitedTransition(ApiAction),
    FailoverRejected {
        operation: ApiAction,
        error: String,
    },
    HangAfter(ApiAction),
    /// A lasting fault stopped this [`task`]. It counts only under `--must-fail-over`, so its advice names that flag.
    NoFailover(&'static str),
    /// The program stopped at a key that an operator had disabled. This too counts only under `--must-fail-over`.
    StoppedByDisabledKey,
    ExpectsFixedAlias,
    ExpectsFixedMaterial,
    ExpectsFixedPrimary,
    /// The program failed although it read on after an empty first page.
    ExpectsSinglePage,
    CheckFailedAfter(ApiAction),
    ViolatedInvariant(String),
    /// The program reported success, although the operation never succeeded.
    IgnoredFailure(ApiAction),
    /// The program kept running after the fault had healed, but did not work again.
    NoRecovery,
    UnreadPage(ApiAction),
    NoTimeout,
    EndlessRetry,
}

impl Cause {
    /// Returns the cause of a run's failure, or `None` if the run passed.
    pub(crate) fn diagnose(run: &ProgramRun, call: &PlannedCall, fault: Fault, usual: Leftovers) -> Option<Self> {
        // A duplicate from a retry takes precedence, and always counts. Any other orphan counts only if the program
        // succeeded, because otherwise its failure is the cause to report.
        let leftovers = Leftovers::of(run);
        if leftovers.orphans > usual.orphans
            && let Some(orphan) = run.orphans.iter().max_by_key(|orphan| orphan.is_duplicate)
        {
            if orphan.is_duplicate {
                return Some(Self::Duplicate(orphan.operation));
            }
            if run.succeeded() {
                return Some(Self::Orphan(orphan.operation));
            }
        }
        if !run.succeeded() {
            return Some(Self::of_failure(run, call, fault));
        }

        // The program succeeded. A key that it knows of is extra only if it both created and kept more keys than usual,
        // so one that it cleaned up does not count. In an outage, a new key can be part of a failover.
        let has_extra_key = leftovers.keys_created > usual.keys_created && leftovers.keys_kept > usual.keys_kept;
        (has_extra_key && !fault.is_outage()).then_some(Self::ExtraKeyAfter(call.operation()))
    }

    /// Returns why a program failed or exceeded the timeout. The first cause that fits wins.
    fn of_failure(run: &ProgramRun, call: &PlannedCall, fault: Fault) -> Self {
        let operation = call.operation();
        let observations = &run.observations;

        // These faults inject no error, so the program failed on the change itself.
        match fault {
            Fault::ShortPage if observations.has_unread_page => return Self::UnreadPage(operation),
            Fault::ShortPage => return Self::ExpectsSinglePage,
            Fault::AliasMoved => return Self::ExpectsFixedAlias,
            Fault::KeyRotated => return Self::ExpectsFixedMaterial,
            Fault::PrimaryMoved => return Self::ExpectsFixedPrimary,
            _ => {}
        }

        // A last error in another Region shows a failover. A slow transition can cause such an error without one.
        if let Some(error) = observations.errors_since_fault.last() {
            let failed = &observations.calls[error.position].summary;
            if failed.region != call.region() && fault != Fault::SlowTransition {
                return Self::FailoverRejected { operation: failed.operation, error: error.error.name.clone() };
            }
        }

        match fault {
            // In an outage, a timeout is a missing failover and not a hang.
            _ if run.has_timed_out() && !fault.is_outage() => Self::HangAfter(operation),
            Fault::KeyDisabled => Self::StoppedByDisabledKey,
            _ if fault.is_lasting() => Self::NoFailover(task(operation)),
            // Only a call that depends on a write gets this fault.
            Fault::StaleRead => Self::UnseenWrite(call.matcher.identity.depends_on.unwrap_or(operation)),
            Fault::SlowTransition => Self::UnawaitedTransition(operation),
            _ => Self::of_single_error(run, operation),
        }
    }

    fn of_single_error(run: &ProgramRun, operation: ApiAction) -> Self {
        let calls = &run.observations.calls;
        let retry_of =
            |faulted: usize| (faulted + 1..calls.len()).find(|&later| calls[faulted].has_target_of(&calls[later]));
        let Some(retry) = run.observations.faulted_call.and_then(retry_of) else {
            return Self::NoRetry;
        };
        match run.observations.error_at(retry) {
            Some(error) => Self::RetryRejected { operation, error: error.to_owned() },
            None => Self::FailedDespiteRetry(operation),
        }
    }

    /// Returns the verdict on a run for which [`Self::diagnose`] has returned this cause.
    pub(crate) fn verdict(&self, run: &ProgramRun) -> Verdict {
        match self {
            Self::Duplicate(_) | Self::Orphan(_) | Self::ExtraKeyAfter(_) => Verdict::Duplicate,
            _ if run.has_timed_out() => Verdict::Hung,
            _ => Verdict::Failed,
        }
    }

    /// Returns the line of the test's own body that made the write behind this cause.
    pub(crate) fn test_line<'r>(&self, run: &'r ProgramRun) -> Option<&'r str> {
        let calls = &run.observations.calls;
        let faulted = &calls[run.observations.faulted_call?];
        let call = match (self, faulted.depends_on) {
            (Self::UnseenWrite(_), Some((write_position, _))) => &calls[write_position],
            _ => faulted,
        };
        call.test_setup_line()
    }

    /// Returns the title of the finding.
    pub(crate) fn title(&self) -> String {
        match self {
            Self::Duplicate(operation) => {
                format!("a retry of {operation} leaves a duplicate {}", created_resource(*operation))
            }
            Self::Orphan(operation) => format!(
                "a failed {operation} leaves a {} that the command does not know of",
                created_resource(*operation)
            ),
            Self::ExtraKeyAfter(operation) => {
                format!("a fault in {operation} makes the command create a duplicate key")
            }
            Self::NoRetry => "a transient error is not retried".to_owned(),
            Self::RetryRejected { operation, error } => {
                format!("a retry of {operation} fails with {error}")
            }
            Self::FailedDespiteRetry(operation) => {
                format!("the command fails although its retry of {operation} succeeded")
            }
            Self::UnseenWrite(write) => format!("the command expects {write} to be visible at once"),
            Self::UnawaitedTransition(operation) => {
                format!("the command does not wait for {operation} to finish")
            }
            Self::FailoverRejected { operation, error } => {
                format!("after a failover, {operation} fails with {error}")
            }
            Self::NoFailover(task) => format!("{task} does not fail over to another Region"),
            Self::StoppedByDisabledKey => "the command fails when an operator disables its key".to_owned(),
            Self::ExpectsFixedAlias => "the command expects an alias to keep its key".to_owned(),
            Self::ExpectsFixedMaterial => "the command fails after a key rotation".to_owned(),
            Self::ExpectsFixedPrimary => "the command expects the primary Region to stay the same".to_owned(),
            Self::ExpectsSinglePage => "the command fails on a list with several pages".to_owned(),
            Self::CheckFailedAfter(operation) => format!("the check fails after a fault in {operation}"),
            Self::ViolatedInvariant(invariant) => format!("an invariant does not hold: {invariant}"),
            Self::IgnoredFailure(operation) => {
                format!("the command reports success although {operation} never succeeded")
            }
            Self::NoRecovery => "the command does not recover when KMS does".to_owned(),
            Self::UnreadPage(operation) => {
                format!("the command stops at a truncated page of {operation}")
            }
            Self::NoTimeout => "the client waits for a response without a timeout".to_owned(),
            Self::EndlessRetry => "the command does not give up on a call that keeps failing".to_owned(),
            Self::HangAfter(operation) => {
                format!("the command hangs after a transient fault in {operation}")
            }
        }
    }

    /// Returns a paragraph that describes the fault, the program's reaction, and how to fix the program.
    pub(crate) fn explanation(&self, run: &ProgramRun, call: &PlannedCall, fault: Fault) -> String {
        let fault_description = describe_fault(call, fault);

        // Name the last error, unless it is the single injected one, which the fault's description already names.
        let is_injected = |position: usize| run.observations.faulted_call == Some(position) && fault.is_single_error();
        let other_error = run.observations.errors_since_fault.last().filter(|error| !is_injected(error.position));
        let last_error = other_error.map(|error| {
            let summary = &run.observations.calls[error.position].summary;
            format!(" The last error was {}, from {} in {}.", error.error.name, summary.operation, summary.region)
        });

        let exit_description = match run.status {
            Some(_) if run.succeeded() => "The command reported success.".to_owned(),
            // The program is a test suite, which has failed outside the test that got the fault.
            Some(_) if run.reports_success() => "The test that made the call passed.".to_owned(),
            Some(status) if status.success() => "A test failed, although the command exited with status 0.".to_owned(),
            Some(status) => format!("The command failed ({status})."),
            None => format!("The command was still running after {:.0} s (--timeout).", run.duration.as_secs_f64()),
        };

        let parent = call
            .parent
            .as_ref()
            .map(|parent| format!("The fault {} at {} led to this call. ", parent.fault, parent.call.id));
        format!(
            "{}{fault_description}{} {exit_description} {}",
            parent.unwrap_or_default(),
            last_error.unwrap_or_default(),
            self.advice(fault)
        )
    }

    /// Returns advice on how to fix the program.
    fn advice(&self, fault: Fault) -> &'static str {
        match self {
            Self::Duplicate(operation) | Self::Orphan(operation) if *operation == Operation::CreateGrant => {
                "A grant that nobody tracks is never revoked. Give the grant a Name, which makes CreateGrant idempotent."
            }
            Self::Duplicate(_) | Self::Orphan(_) => {
                "CreateKey is not idempotent, and AWS SDKs retry it automatically. Tag the key with a unique value, and \
                 after a failure look for that tag and delete the extra keys."
            }
            Self::ExtraKeyAfter(_) => {
                "It left more keys than without faults. A failed or stale lookup does not prove that a key is missing, so \
                 retry the lookup before you create a key, or keep the ID of the key that you created."
            }
            Self::NoRetry => "It never repeated the call. Enable the SDK's retries, or retry with backoff.",
            // Only `ErrorAfter` and `Reset` let the first attempt execute, and only a write then changes anything.
            Self::RetryRejected { operation, .. }
                if !operation.is_write() || !matches!(fault, Fault::ErrorAfter | Fault::Reset) =>
            {
                "The first attempt changed nothing, so the retry's error has another cause. Check that the retry sends \
                 the same request, and that it handles the same errors as the first attempt."
            }
            Self::RetryRejected { .. } => {
                "The first attempt had already taken effect. After this error, check whether the state is the one you wanted."
            }
            Self::FailedDespiteRetry(operation) if !operation.is_write() => {
                "Check that the command uses the result of the retry, and forgets the first error."
            }
            Self::FailedDespiteRetry(_) => "Check for code that assumes that each call is executed exactly once.",
            Self::UnseenWrite(write) if *write == Operation::CreateGrant => {
                "AWS KMS is eventually consistent. Pass the grant token until the grant has propagated, or retry with backoff."
            }
            Self::UnseenWrite(_) => {
                "AWS KMS is eventually consistent, and SDKs do not retry these errors. Retry with backoff until the write is \
                 visible. If the write only prepares a test, mark it as set-up or --exclude it."
            }
            Self::UnawaitedTransition(_) => {
                "On AWS this takes an unknown time. Poll the state until it is final, instead of sleeping."
            }
            Self::FailoverRejected { error, .. } => failover_advice(error),
            Self::NoFailover(_) if fault == Fault::OutageRefused => {
                "SDKs report this with another exception type than an error response. Fail over on connection errors too."
            }
            Self::NoFailover(_) => {
                "--must-fail-over selects this call. On each of this finding's faults, continue with a replica key in \
                 another Region. A keyring that encrypts with the keys of several Regions needs all of them."
            }
            Self::StoppedByDisabledKey => {
                "--must-fail-over requires this call to succeed even then. An operator usually disables a key to stop \
                 its use, so failing can be right. If it is, pass --skip-fault key-disabled."
            }
            Self::ExpectsFixedAlias => {
                "Store the key ARN from the response with the ciphertext or signature, and use that ARN to decrypt or \
                 verify."
            }
            Self::ExpectsFixedMaterial => {
                "KMS keeps the old key material. Do not compare key material IDs, or depend on the current material."
            }
            Self::ExpectsFixedPrimary => {
                "When KMS rejects the call, look up the primary Region with DescribeKey, and repeat the call there."
            }
            Self::ExpectsSinglePage | Self::UnreadPage(_) => {
                "A page can have fewer items than the limit, or none. Pass NextMarker as Marker until Truncated is \
                 false, and use the items of all pages. The SDK's paginators do this."
            }
            Self::ViolatedInvariant(_) => {
                "Look for a handler that discards the error, and at what the code writes before this call has succeeded."
            }
            Self::CheckFailedAfter(_) => {
                "Then the check failed. Look at what the command writes or deletes before this call has succeeded, and at \
                 what it does after the fault."
            }
            Self::IgnoredFailure(_) => {
                "Look for a handler that discards the error, and continues with plaintext or without the data. If the \
                 command handles the failure safely, let the error reach its test or exit status, or accept the finding."
            }
            Self::NoRecovery => {
                "It kept running, but did not use KMS again. Look for a cached error, a rejected promise that is reused, \
                 or a circuit breaker that never closes."
            }
            Self::NoTimeout => {
                "Set a timeout on the client. The AWS SDKs for JavaScript and Go have none by default. In JavaScript, \
                 pass an abortSignal, or set requestTimeout and throwOnRequestTimeout. If the client's timeout is only \
                 longer than this run, raise --timeout."
            }
            Self::EndlessRetry => {
                "Limit the number of retries, and do not retry errors such as DisabledException. If the command does \
                 give up later, raise --timeout."
            }
            Self::HangAfter(_) => {
                "Check for a wait or a retry loop without a limit. If the command is only slow, raise --timeout."
            }
        }
    }
}

/// Returns the sentence that says what a fault did to a call.
fn describe_fault(call: &PlannedCall, fault: Fault) -> String {
    let operation = call.operation();
    match fault {
        Fault::Throttle => format!("{operation} was throttled once."),
        Fault::ErrorBefore => {
            format!("{operation} failed once with status 500, and was not executed.")
        }
        Fault::ErrorAfter => {
            format!("{operation} was executed, but its response was status 500.")
        }
        Fault::Reset => format!("{operation} was executed, but its connection was reset before the response."),
        Fault::StaleRead => {
            // Only a call that depends on a write gets this fault, so the name is never empty.
            let write = call.matcher.identity.depends_on.map_or("", ApiAction::name);
            format!("{operation} did not see the {write} before it, until the command had waited.")
        }
        Fault::SlowTransition => {
            format!("The transient state after {operation} lasted until the command had met it and waited.")
        }
        Fault::ShortPage => format!("The first page of {operation} was empty and truncated."),
        Fault::AliasMoved => {
            format!("An operator pointed the alias of {operation} at a new key.")
        }
        Fault::KeyRotated => format!("The key was rotated after {operation}."),
        Fault::PrimaryMoved => {
            format!("An operator moved the primary Region before {operation}.")
        }
        Fault::KeyDisabled => format!("An operator disabled the key before {operation}."),
        Fault::SessionExpired => {
            format!("The command's role session expired before {operation}.")
        }
        Fault::Burst => {
            format!("{operation} was throttled for longer than an SDK retries, and then KMS recovered.")
        }
        Fault::Slow => format!("The response to {operation} took {} s.", SLOW_DELAY.as_secs()),
        Fault::Silence => format!("{operation} got no response."),
        Fault::OutageRefused => {
            format!("{} reset every connection from {operation} on.", call.region())
        }
        Fault::Outage => format!("{} responded with status 503 from {operation} on.", call.region()),
    }
}

/// Returns the name under which an operation's missing failover is reported. An Encryption SDK keyring calls
/// GenerateDataKey in one Region and Encrypt in the others. These fail for one reason, so they share a name.
fn task(operation: ApiAction) -> &'static str {
    if properties(operation).work == Work::Encrypts {
        return "encryption";
    }
    operation.name()
}

/// Returns advice for an error of the Region that the program failed over to.
fn failover_advice(error: &str) -> &'static str {
    match error {
        "AccessDeniedException" => {
            "A replica key has its own key policy and grants, which KMS does not synchronize. Allow the caller in the \
             replica's policy, and check that its IAM policy covers the replica's ARN."
        }
        "NotFoundException" => {
            "Keys and aliases belong to one Region. Replicate the key and create its alias in the other Region, and use \
             the ARN of the replica key there."
        }
        "IncorrectKeyException" | "InvalidCiphertextException" => {
            "Only a replica of the same multi-Region key can decrypt the data. Use the ARN of the replica key in the other \
             Region, and the same encryption context."
        }
        "DisabledException" | "KMSInvalidStateException" => {
            "A replica key has its own state. Check that it is enabled, and no longer being created."
        }
        _ => {
            "The failover reached the other Region, so look for the cause of this error in the request that it sent there."
        }
    }
}

/// Returns the kind of resource that an operation creates.
fn created_resource(operation: ApiAction) -> &'static str {
    match operation {
        ApiAction::Kms(Operation::CreateGrant) => "grant",
        _ => "key",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches advice about connections or ARNs for a failover that reached a replica and was denied.
    #[test]
    fn the_advice_fits_the_error_after_a_failover() {
        for (error, expected) in [("AccessDeniedException", "replica's policy"), ("NotFoundException", "its alias")] {
            let cause =
                Cause::FailoverRejected { operation: ApiAction::Kms(Operation::Decrypt), error: error.to_owned() };
            assert!(cause.advice(Fault::OutageRefused).contains(expected), "{error}");
        }
    }

    /// Catches advice to bypass an operator's decision through another Region.
    #[test]
    fn the_advice_for_a_disabled_key_is_to_skip_the_fault() {
        let advice = Cause::StoppedByDisabledKey.advice(Fault::KeyDisabled);
        assert!(advice.contains("--skip-fault key-disabled") && !advice.contains("Region"), "{advice}");
    }
}
