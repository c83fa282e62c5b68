//! Remembers what each accepting selector matches, so that the report can give its reason, or call it unused.
//!
//! For example, `accept_keys = { "alias/cache-*" = "Rebuilt at start" }` matches two keys. The check accepts the failures
//! of one, so the report lists that key with the reason. If neither key fails, the report calls the selector unused.
//!
//! A flag that matches nothing is an error. A selector with a reason comes from the project file, which serves checks of
//! different files and clusters, so it only causes a warning. A misspelled one accepts nothing, and cannot cause a pass.

use std::collections::BTreeSet;

use keyrum_authz::matches_wildcards;
use keyrum_types::text::shell_quote;

use crate::flag::Flag;
use crate::footnotes::Footnotes;
use crate::notes::{Gap, GapKind};
use crate::selection::{CheckError, Request};
use crate::site::root_of_unnamed_role;

/// One selector of an accepting flag.
#[derive(Clone)]
struct Acceptance {
    flag: Flag,
    selector: String,
    reason: Option<String>,
    /// The names under which [`Footnotes`] may record its matches, or why it has none.
    names: Result<BTreeSet<String>, String>,
}

impl Acceptance {
    fn covers(&self, flag: Flag, name: &str) -> bool {
        let has = |name: &str| self.names.as_ref().is_ok_and(|names| names.contains(name));
        flag == self.flag
            && match flag {
                // Policies and copies are no gaps, so they are not among the names.
                Flag::Gap => self.names.is_ok() && matches_wildcards(&self.selector, name),
                Flag::Principal => has(name) || root_of_unnamed_role(name).is_some_and(|root| has(&root)),
                Flag::Key | Flag::Alias => has(name),
            }
    }

    /// Returns the selector as the user wrote it.
    fn spelling(&self) -> String {
        match self.reason {
            Some(_) => format!("{:?} in {}", self.selector, self.flag.setting()),
            None => format!("{} {}", self.flag.name(), shell_quote(&self.selector)),
        }
    }
}

/// The accepting selectors of a request.
#[derive(Clone, Default)]
pub(crate) struct Acceptances(Vec<Acceptance>);

impl Acceptances {
    /// Returns everything that the selectors of a flag match. `names_of` returns the names of a match in the report.
    pub(crate) fn select<T: Ord>(
        &mut self,
        request: &Request,
        flag: Flag,
        select: impl Fn(&str) -> Result<Vec<T>, CheckError>,
        names_of: impl Fn(&T) -> Vec<String>,
    ) -> Result<BTreeSet<T>, CheckError> {
        let selectors = match flag {
            Flag::Key => &request.accept_keys,
            Flag::Alias => &request.accept_aliases,
            Flag::Principal => &request.accept_principals,
            Flag::Gap => &request.accept_gaps,
        };

        let mut all = BTreeSet::new();
        for selector in selectors {
            let reason = request.reasons.get(&flag).and_then(|reasons| reasons.get(selector)).cloned();
            let names = match select(selector) {
                Ok(matched) => {
                    let names = matched.iter().flat_map(&names_of).collect();
                    all.extend(matched);
                    Ok(names)
                }
                Err(error) if reason.is_some() => Err(error.to_string()),
                Err(error) => return Err(error),
            };
            self.0.push(Acceptance { flag, selector: selector.clone(), reason, names });
        }
        Ok(all)
    }

    /// Returns the reasons for which a key, an alias, a principal or a gap is accepted.
    pub(crate) fn reasons(&self, flag: Flag, name: &str) -> Vec<String> {
        self.0.iter().filter(|it| it.covers(flag, name)).filter_map(|it| it.reason.clone()).collect()
    }

    /// Returns the report's lines with the reason of each selector that has accepted something, and a warning about
    /// each other selector.
    pub(crate) fn lines(&self, notes: &Footnotes, gaps: &[Gap]) -> Vec<String> {
        // Accepting a key also accepts the gaps that may hide its replicas, which leaves no note.
        let hidden = gaps.iter().filter(|gap| gap.kind == GapKind::Key).flat_map(|gap| &gap.keys);
        let accepted = Vec::from_iter(notes.accepted().chain(hidden.map(|key_id| (Flag::Key, key_id))));

        let mut reasons = Vec::new();
        let mut warnings = Vec::new();
        for acceptance in &self.0 {
            let Acceptance { flag, selector, reason, names } = acceptance;
            let is_used = accepted.iter().any(|(flag, name)| acceptance.covers(*flag, name));
            match names {
                Err(error) => {
                    let period = if error.ends_with('?') { "" } else { "." };
                    warnings.push(format!("Warning: in {}, {error}{period}", flag.setting()));
                }
                Ok(_) if is_used => {
                    reasons.extend(reason.iter().map(|reason| format!("Reason for accepting {selector}: {reason}")));
                }
                // The key of such an alias is known only after the apply.
                Ok(names) if *flag == Flag::Key && names.is_empty() => {}
                Ok(names) if names.is_empty() => {
                    warnings
                        .push(format!("Warning: {} has no effect, because that is not a gap.", acceptance.spelling()));
                }
                Ok(_) => warnings.push(format!("Warning: {} is unused in this check.", acceptance.spelling())),
            }
        }
        [reasons, warnings].concat()
    }
}
