//! Defines a [`Problem`], one reason why a copy does not work or may not, and finds the problems of an end's key.

use keyrum_service::check_state;
use keyrum_types::{KeySpec, KeyState, Region};

use super::graph::{End, Missing};
use super::key_names::{EndKey, KeyAt};
use super::scene::Scene;
use crate::findings::{Diagnosis, Fix, unreachable};
use crate::kind::Kind;
use crate::notes::GapCause;
use crate::place::Place;
use crate::report::Cause;

/// A cause, before the gaps and the user's acceptances are applied.
#[derive(Clone)]
pub(super) struct Problem {
    /// Its `problem` is worded later, once all affected principals are known.
    pub(super) diagnosis: Diagnosis,
    /// The key whose unknown settings may remove it.
    pub(super) key: Option<KeyAt>,
    /// Whether it is a value that a plan knows only after the apply.
    pub(super) is_known_after_apply: bool,
    /// The policies that leave it undecided. Accepting them all accepts it.
    pub(super) policies: Vec<Place>,
}

impl Problem {
    pub(super) fn new(diagnosis: Diagnosis) -> Self {
        Self { diagnosis, key: None, is_known_after_apply: false, policies: Vec::new() }
    }

    /// Returns a problem that certainly stops the copy at an end.
    pub(super) fn certain(kind: Kind, end: &End, reason: String, fix: impl Into<String>) -> Self {
        let (region, fix) = (end.region.clone(), Fix::Text(fix.into()));
        Self::new(Diagnosis { cause: Cause::NotCopied, kind, region, place: None, problem: None, reason, fix })
    }

    /// Returns a problem that no source settles.
    pub(super) fn unverified(kind: Kind, end: &End, reason: String, fix: impl Into<String>) -> Self {
        let mut problem = Self::certain(kind, end, reason, fix);
        problem.diagnosis.cause = Cause::UnverifiedCopy;
        problem
    }

    /// Returns the problem of a value that the files do not show, such as `the key of aws_s3_bucket.main`.
    pub(super) fn unknown(end: &End, value: &str, cause: GapCause) -> Self {
        let is_known_after_apply = cause == GapCause::KnownAfterApply;
        let (reason, fix) = if is_known_after_apply {
            (
                format!("The plan knows {value} only after the apply."),
                "Use --defer-unknown before the apply, and check a fresh plan without that flag after it.",
            )
        } else {
            (
                format!("The files do not show {value}."),
                "Check a state that has it, or give the template its parameters.",
            )
        };
        Self { is_known_after_apply, ..Self::unverified(Kind::UnknownCopyValue, end, reason, fix) }
    }

    pub(super) fn breaks(&self) -> bool {
        self.diagnosis.cause.breaks()
    }
}

impl Scene<'_> {
    /// Returns why nothing can be decided about an end, if that is so.
    pub(super) fn end_problem(&self, end: &End) -> Option<Problem> {
        match (end.missing, &end.region) {
            (Some(Missing::Link(cause)), _) => Some(Problem::unknown(end, "where the data goes", cause)),
            (Some(Missing::Resource), _) => {
                let reason = format!("No file defines {}, so its key is unknown.", end.title());
                Some(Problem::unverified(Kind::UndefinedEnd, end, reason, "Add the state or template that has it."))
            }
            (None, None) => Some(Problem::unknown(end, &format!("the Region of {}", end.name), GapCause::NotLoaded)),
            (None, Some(region)) if self.site_of(end).is_none() => {
                Some(Problem::new(unreachable(region, String::new())))
            }
            (None, Some(_)) => None,
        }
    }

    /// Returns why a service cannot keep an end's data under a key, or why that is unknown.
    pub(super) fn key_problem(&self, end: &End, key: &EndKey) -> Option<Problem> {
        let own = end.region.as_ref()?;
        if let Some(other) = key.region().filter(|other| other != own) {
            let reason = format!(
                "In {own}, {} names a key in {other}. A service can use only the keys of its own Region.",
                end.name
            );
            return Some(Problem::certain(Kind::CopyKeyInOtherRegion, end, reason, give_own_key(own)));
        }

        match key {
            EndKey::None | EndKey::Managed => None,
            EndKey::Unknown(cause) => Some(Problem::unknown(end, &format!("the key of {} in {own}", end.name), *cause)),
            EndKey::Undefined(name) if self.gaps.may_get_key_from_apply() => {
                Some(Problem::unknown(end, &format!("the key {name}"), GapCause::KnownAfterApply))
            }
            EndKey::Undefined(name) => {
                let reason = format!("In {own}, {} is under {name}, which no file defines.", end.name);
                let fix = "Add the state or template that has that key, or for an AWS managed key, a data source with its alias.";
                Some(Problem::unverified(Kind::UndefinedCopyKey, end, reason, fix))
            }
            EndKey::Loaded(at) => self.loaded_key_problem(end, key).map(|it| Problem { key: Some(at.clone()), ..it }),
        }
    }

    fn loaded_key_problem(&self, end: &End, key: &EndKey) -> Option<Problem> {
        let regional = self.regional(key)?;
        let (state, stored) = (regional.site.state, regional.key);
        let title = format!("The key {} in {}", regional.name(), regional.region());

        let mut problem = if stored.spec != KeySpec::SymmetricDefault {
            let reason = format!("{title} is not a symmetric encryption key.");
            Problem::certain(Kind::AsymmetricCopyKey, end, reason, "Use a key of the spec SYMMETRIC_DEFAULT.")
        } else if stored.state == KeyState::PendingImport && stored.materials.is_empty() {
            let reason = format!("{title} has no key material yet.");
            Problem::unverified(Kind::Plain, end, reason, "Check a running cluster after the import.")
        } else if check_state(state, stored).is_err() {
            let key_state = state.effective_state(stored).to_string();
            let reason = format!("{title} is {key_state}.");
            let mut problem =
                Problem::certain(Kind::Unusable(key_state), end, reason, "Enable it, or name another key.");
            problem.diagnosis.cause = Cause::KeyState;
            problem
        } else {
            return None;
        };
        problem.diagnosis.place = Some(Place::of(&regional.arn));
        Some(problem)
    }
}

/// Returns the fix for an end that lacks a key of its Region.
pub(super) fn give_own_key(region: &Region) -> String {
    format!("Give the copy the ARN of your key in {region}.")
}

impl End {
    /// Returns the end's name in a sentence. One that only a fragment configures is named by its ARN.
    fn title(&self) -> String {
        match (self.arn.as_str(), &self.source) {
            ("", Some(_)) => format!("the resource that {} configures", self.name),
            ("", None) => self.name.clone(),
            (arn, _) => arn.to_owned(),
        }
    }
}
