//! Words why a case is `Unclear`, and how to resolve that in the language of its test. The `verdict` module decides.

use keyrum_control::test_protocol::Language;
use keyrum_server::ApiAction;
use serde::ser::{Serialize, SerializeStruct, Serializer};

use crate::reported_error::FailedAssertion;

/// The evidence that an unclear run lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    /// A program that reports no tests has failed.
    PlainProgram,
    /// A test was still running at the timeout.
    Timeout,
    /// A test or its runner has failed, and no error was reported.
    NoError,
    /// The error that failed the test has no cause from an AWS client. It may be an assertion.
    NoCause,
    /// The same while a call was still waiting for its response, as when the runner's own time limit ends the test.
    StillWaiting,
    /// A comparison has failed.
    Comparison,
    /// An AWS client's error has failed the test, but the fault did not inject it.
    OtherError,
    /// The test has got an error status, and nothing has looked for harm.
    UncheckedStatus,
    /// The test has failed with an injected error, but had gone on after a failed call of this operation.
    Swallowed(ApiAction),
    /// The test has stated fewer invariants than without faults.
    LateInvariant,
    /// The test has passed without the work of this operation, after it caught an error that has no link to the call.
    CaughtWithoutCause(ApiAction),
}

/// Why a run is unclear.
#[derive(Debug, Clone)]
pub(crate) struct Doubt {
    pub(crate) reason: Reason,
    pub(crate) language: Language,
    /// Whether `--strict=false` passes the run, because an invariant or the check has looked for harm.
    pub(crate) is_tolerable: bool,
    /// The error that raises the doubt, if a test has reported one.
    pub(crate) assertion: Option<FailedAssertion>,
}

/// The code that remedies show, in one language.
struct Idioms {
    /// Raises the application's own error with its cause.
    keep_cause: &'static str,
    may_fail: &'static str,
    invariant: &'static str,
}

impl Idioms {
    fn of(language: Language) -> Self {
        match language {
            Language::Python => Self {
                keep_cause: "`raise AppError(...) from error`",
                may_fail: "`with keyrum_cluster.may_fail():`",
                invariant: "`keyrum_invariant(lambda: ...)`",
            },
            Language::JavaScript => Self {
                keep_cause: "`throw new AppError(message, { cause: error })`",
                may_fail: "`await cluster.mayFail(() => ...)`",
                invariant: "`cluster.invariant(() => ...)`",
            },
            Language::Rust => Self {
                keep_cause: "`cluster.must(result)`, with the KMS error as a source",
                may_fail: "`cluster.may_fail(|| ...)`",
                invariant: "--check",
            },
            Language::Go => Self {
                keep_cause: "`fmt.Errorf(\"...: %w\", err)`, and pass it to `k.Must(err)`",
                may_fail: "`k.MayFail(func(t testing.TB) { ... })`",
                invariant: "`k.Invariant(...)`",
            },
            Language::Java => Self {
                keep_cause: "`throw new AppException(message, error)`",
                may_fail: "`k.mayFail(() -> ...)`",
                invariant: "`k.invariant(() -> ...)`",
            },
            Language::Other => Self {
                keep_cause: "the KMS error as its cause",
                may_fail: "your package's `may_fail` block",
                invariant: "an invariant or --check",
            },
        }
    }
}

impl Doubt {
    /// Returns a sentence that says what the explorer has seen.
    pub(crate) fn explanation(&self) -> String {
        match self.reason {
            Reason::PlainProgram => "The command failed, and its exit status does not say why.".to_owned(),
            Reason::Timeout => "The test exceeded --timeout in an outage, so it could not look for harm.".to_owned(),
            Reason::NoError => "The test or its runner failed without reporting an error.".to_owned(),
            Reason::NoCause => {
                "The test failed with an assertion, which may have found harm, or with an error that has no link to \
                 the KMS error."
                    .to_owned()
            }
            Reason::StillWaiting => "The test failed while its client was still waiting for KMS.".to_owned(),
            Reason::Comparison => "An assertion failed, which has found harm or only expects success.".to_owned(),
            Reason::OtherError => "The test failed with an AWS error that the fault did not inject.".to_owned(),
            Reason::UncheckedStatus => "The test got an error status, and nothing has looked for harm.".to_owned(),
            Reason::Swallowed(operation) => format!(
                "An earlier {operation} had failed without failing the test, so the application may have discarded its \
                 error."
            ),
            Reason::LateInvariant => "The test ended before it had stated all of its invariants.".to_owned(),
            Reason::CaughtWithoutCause(operation) => format!(
                "The test passed although {operation} never succeeded. It caught an error, which has no link to that call."
            ),
        }
    }

    /// Returns the change that makes the case clear, if the application is correct.
    pub(crate) fn remedy(&self) -> String {
        let Idioms { keep_cause, may_fail, invariant } = Idioms::of(self.language);
        match self.reason {
            Reason::PlainProgram => {
                "If it checks nothing itself, pass --may-fail. If it is a test, use Keyrum's package \
                                     for Python, Node.js, Rust, Go or Java, or the test protocol."
                    .to_owned()
            }
            Reason::Timeout => "Limit the application's retries, or raise --timeout.".to_owned(),
            Reason::NoError if self.language == Language::Rust => {
                format!("Replace `?` and `unwrap` with `cluster.must(result)`, or use {may_fail}.")
            }
            Reason::NoError => format!("Read the replay's output. Put code that only expects success in {may_fail}."),
            Reason::NoCause => format!(
                "Keep the cause of the application's error, with {keep_cause}. Put code that only expects success in \
                 {may_fail}."
            ),
            Reason::StillWaiting => format!(
                "Give the client a timeout that ends all of its attempts before the test's time limit. Put code that has \
                 its own deadline in {may_fail}."
            ),
            Reason::Comparison | Reason::OtherError => format!("If it only expects success, put it in {may_fail}."),
            Reason::UncheckedStatus => format!("State what must hold when KMS fails, with {invariant}."),
            Reason::Swallowed(_) => format!("If the application has handled it safely, put these calls in {may_fail}."),
            Reason::LateInvariant => format!("Move {invariant} before the test's first KMS call."),
            Reason::CaughtWithoutCause(_) => format!(
                "Keep the cause of the application's error, with {keep_cause}. Or catch the error outside {may_fail}."
            ),
        }
    }
}

impl Serialize for Doubt {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_struct("Doubt", 2)?;
        fields.serialize_field("reason", &self.explanation())?;
        fields.serialize_field("remedy", &self.remedy())?;
        fields.end()
    }
}

#[cfg(test)]
mod tests {
    use keyrum_types::Operation;

    use super::*;

    /// Catches a remedy for a missing cause that does not show the code of the test's language.
    #[test]
    fn a_remedy_is_in_the_language_of_the_test() {
        for reason in [Reason::NoCause, Reason::CaughtWithoutCause(ApiAction::Kms(Operation::Encrypt))] {
            for (language, cause, block) in [
                (Language::Python, "from error`", "may_fail():`"),
                (Language::JavaScript, "{ cause: error }", "mayFail("),
                (Language::Rust, "must(result)", "may_fail(||"),
                (Language::Go, "k.Must(err)", "k.MayFail("),
                (Language::Java, "(message, error)", "k.mayFail("),
            ] {
                let remedy = Doubt { reason, language, is_tolerable: false, assertion: None }.remedy();
                assert!(remedy.contains(cause) && remedy.contains(block), "{remedy}");
            }
        }
    }
}
