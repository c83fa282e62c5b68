//! Works out which keys, principals and operations the user wants `keyrum failover check` to examine.
//!
//! A *selector* is a name or a pattern in the [`Request`], such as `alias/orders*` or `role/orders`. A selector that
//! matches nothing is an error, so that a misspelled name cannot make the check pass.
//!
//! The user can *accept* that some uses work in no surviving Region, so that they do not fail the check.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::matches_wildcards;
use keyrum_server::client_context::ClientCondition;
use keyrum_state::{Key, KeyRef};
use keyrum_types::{GrantOperation, PrincipalError, PrincipalName, Region, alias_arn, key_arn, similar_names};
use serde::{Deserialize, Serialize};

use crate::acceptances::Acceptances;
use crate::flag::Flag;
use crate::notes::{Gap, GapKind, SPLIT_REGIONS, UNSEEN_USERS, UnknownValue};
use crate::operations::Operations;
use crate::policy_names;
use crate::recorded::RecordedCalls;
use crate::regional_key::RegionalKey;
use crate::report::{Outage, Status, Unreachable};
use crate::site::{Site, UNNAMED_ROLE, root_of_unnamed_role};
use crate::text::list;

/// The names that `--accept-gap` accepts for any deployment.
const BUILT_IN_GAPS: [&str; 2] = [UNSEEN_USERS, SPLIT_REGIONS];

/// The body of `POST /_keyrum/failover/check`. A selector can have the wildcards `*` and `?`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Request {
    /// The Region to lose. By default, each in turn.
    pub lose: Option<Region>,
    /// The Region in which uses must survive. By default, any.
    pub to: Option<Region>,
    /// The keys to check, with their replicas. By default, all.
    pub keys: Vec<String>,
    /// The principals to check. By default, all.
    pub principals: Vec<String>,
    /// The operations to check. By default, all cryptographic ones, CreateGrant and DescribeKey.
    pub operations: Vec<String>,
    /// The keys whose uses may break without failing the check.
    pub accept_keys: Vec<String>,
    /// The aliases that need not work in another Region.
    pub accept_aliases: Vec<String>,
    /// The principals whose uses may break without failing the check.
    pub accept_principals: Vec<String>,
    /// The gaps, parts of the deployment that Keyrum does not have, and the policies that it cannot decide, which
    /// need not be checked.
    pub accept_gaps: Vec<String>,
    /// Whether the values that a plan knows only after its apply are left to a later check.
    pub defer_unknown: bool,
    /// Maps a role to its *standby role*, which makes its requests after a failover, as in `role/app` to `role/app-dr`.
    pub standby: BTreeMap<String, String>,
    /// Where the clients are. By default, where the cluster's own client context puts them.
    pub client_context: Vec<ClientCondition>,
    /// The reasons for accepting selectors. A selector with a reason may match nothing.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub reasons: BTreeMap<Flag, BTreeMap<String, String>>,
    /// Whether to ignore the table `[failover]` of the project file with which the cluster was started.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_project: bool,
}

/// The reason why nothing was checked.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// The request is wrong.
    #[error("{0}")]
    Invalid(String),
    /// There is no key to check.
    #[error("{0}")]
    NoKeys(String),
}

impl CheckError {
    /// Appends the unreachable Regions to the message, because a selector might have matched something there. This is
    /// for the errors of [`Selection::resolve`], which are all `Invalid`.
    pub(crate) fn mentioning(self, unreachable: &[Unreachable]) -> Self {
        match unreachable {
            [] => self,
            _ => Self::Invalid(format!("{self} (unreachable: {})", list(unreachable.iter().map(|down| &down.region)))),
        }
    }
}

fn invalid(error: impl ToString) -> CheckError {
    CheckError::Invalid(error.to_string())
}

impl Request {
    /// Returns the Regions whose loss is checked, one at a time: `lose`, or by default all of them, but never `to`.
    pub(crate) fn lost_regions<'r>(&self, regions: &'r [Region], gaps: &[Gap]) -> Result<Vec<&'r Region>, CheckError> {
        // A Region is missing from the cluster if the plan does not know any of its replicas yet.
        let planned = || gaps.iter().filter(|gap| gap.kind == GapKind::Key && gap.is_known_after_apply());
        let to = self.to.iter().filter(|to| !planned().any(|gap| gap.region.as_ref() == Some(*to)));
        if let Some(unknown) = self.lose.iter().chain(to).find(|region| !regions.contains(region)) {
            let known = Vec::from_iter(regions.iter().map(Region::as_str)).join(", ");
            return Err(invalid(format!("the deployment has no Region {unknown}; choose from {known}")));
        }

        let is_lost = |region: &&Region| {
            self.to.as_ref() != Some(*region) && self.lose.as_ref().is_none_or(|lose| lose == *region)
        };
        let lost = Vec::from_iter(regions.iter().filter(is_lost));
        if lost.is_empty() {
            return Err(invalid("a Region cannot fail over to itself; choose another Region for --to"));
        }
        Ok(lost)
    }

    /// Rejects a check that would pass only because it has looked at nothing.
    pub(crate) fn require_results(&self, outages: &[Outage]) -> Result<(), CheckError> {
        let copies = outages.iter().flat_map(|outage| &outage.copies);
        if copies.flat_map(|copy| [&copy.source, &copy.target]).any(|end| end.key_arn.is_some()) {
            return Ok(());
        }

        let keys = Vec::from_iter(outages.iter().flat_map(|outage| &outage.keys));
        let all_unused = keys.iter().all(|key| key.status == Status::Unused);
        let regions = list(outages.iter().map(|outage| &outage.lost));
        // Unused keys are a valid result, unless the user's choice of principals or operations may be the reason.
        let is_narrowed = !self.principals.is_empty() || !self.operations.is_empty();
        match keys.first() {
            None if self.keys.is_empty() => Err(CheckError::NoKeys(format!(
                "there are no keys to check in {regions}; name a Region or a file that has some, or create them first"
            ))),
            None => {
                Err(invalid(format!("none of the selected keys is in {regions}; select other keys or another Region")))
            }
            Some(_) if is_narrowed && all_unused => Err(invalid(format!(
                "the selected principals and operations match no use of a key in {regions}; select others"
            ))),
            Some(_) => Ok(()),
        }
    }
}

/// A request whose selectors are resolved. Principals are ARNs or service names.
#[derive(Clone)]
pub(crate) struct Selection {
    /// The selected keys. Empty if the request has no key selector, and so selects all.
    keys: BTreeSet<KeyRef>,
    /// Whether a key selector matches only what is deferred. An empty `keys` then selects none.
    pub(crate) has_deferred_key: bool,
    /// The selected principals. Empty if the request has no principal selector, and so selects all.
    principals: BTreeSet<String>,
    /// Those of `principals` that were selected by more than their own name, such as a root user by its account's ID.
    broad_principals: BTreeSet<String>,
    pub(crate) operations: Operations,
    accepted_keys: BTreeSet<KeyRef>,
    accepted_aliases: BTreeSet<String>,
    accepted_principals: BTreeSet<String>,
    accepted_gaps: BTreeSet<String>,
    /// All selectors of `--accept-gap`.
    pub(crate) gap_selectors: Vec<String>,
    /// What each accepting selector matches, and why.
    pub(crate) acceptances: Acceptances,
    pub(crate) defers_unknown: bool,
    /// The aliases that `--accept-key` matches, but whose keys the plan does not know.
    accepted_targets: BTreeSet<String>,
    /// The standby role of each role that has one.
    standby: BTreeMap<String, String>,
    /// Whether `--lose` is set. Only then is it certain that the failover goes from a role to its standby role.
    /// Otherwise each Region is lost in turn, including the standby's, whose work then returns to the original role.
    pub(crate) has_direction: bool,
}

impl Selection {
    /// Resolves every selector of a request. Fails if one matches nothing. The callers in `calls` can be selected too.
    /// `resources` has the names that `--accept-gap` may match, even if they are not gaps.
    pub(crate) fn resolve(
        request: &Request,
        sites: &[Site<'_>],
        calls: &RecordedCalls,
        gaps: &[Gap],
        resources: &[&String],
    ) -> Result<Self, CheckError> {
        // Listing the principals reads every key's rules, so do it only if a selector needs them.
        let selectable = std::cell::LazyCell::new(|| selectable_principals(sites, calls, gaps));
        let principals = |selector: &str| select_principals(selector, &selectable, sites);
        let keys = |selector: &str| select_keys(selector, sites);
        // Each half of a standby mapping must match exactly one role or user. Sessions are dropped first. Of the
        // remaining names, only those of roles and users have a slash.
        let one_principal = |selector: &str| {
            let mut matched = principals(selector)?;
            matched.retain(|name| !name.contains(":assumed-role/"));
            match &matched[..] {
                [only] if only.contains('/') => Ok(only.clone()),
                _ => Err(invalid(format!(
                    "a standby mapping needs one role or user, but {selector:?} matches {}",
                    list(&matched)
                ))),
            }
        };

        // The request's map has each selector once, but two selectors can match the same role.
        let mut standby = BTreeMap::new();
        for (role, standby_role) in &request.standby {
            if standby.insert(one_principal(role)?, one_principal(standby_role)?).is_some() {
                return Err(invalid(format!("{role} has two standby roles; check one at a time, with --to")));
            }
        }

        // An alias or replica whose key is unknown is not loaded, but a selector for it is no mistake.
        let is_planned = |selector: &str| {
            let mut unloaded = gaps.iter().filter(|gap| gap.kind == GapKind::Key && gap.is_known_after_apply());
            unloaded.any(|gap| matches_wildcards(selector, &gap.name)) || !planned_aliases(selector, gaps).is_empty()
        };
        let (deferred_keys, loaded_keys): (Vec<_>, Vec<_>) = request
            .keys
            .iter()
            .cloned()
            .partition(|selector| request.defer_unknown && is_planned(selector) && keys(selector).is_err());
        let or_planned_key = |selector: &str| match keys(selector) {
            Err(_) if is_planned(selector) => Ok(Vec::new()),
            result => result,
        };
        let policies = std::cell::LazyCell::new(|| policy_names::all(sites, &selectable));
        let matches_resource = |selector: &str| {
            resources.iter().any(|name| matches_wildcards(selector, name))
                || policies.iter().any(|name| matches_wildcards(selector, name))
        };

        let mut acceptances = Acceptances::default();
        let own_name = |name: &String| vec![name.clone()];
        let gap_names = |selector: &str| select_gaps(selector, gaps, matches_resource);
        let aliases = |selector: &str| select_aliases(selector, sites, gaps);
        let accepted_gaps = acceptances.select(request, Flag::Gap, gap_names, own_name)?;

        let operations = Operations::from_iter(select_all(&request.operations, select_operations)?);
        let broad = Vec::from_iter(request.principals.iter().filter(|selector| !selector.ends_with("root")).cloned());
        Ok(Self {
            keys: select_all(&loaded_keys, keys)?,
            has_deferred_key: !deferred_keys.is_empty(),
            principals: select_all(&request.principals, principals)?,
            broad_principals: select_all(&broad, principals)?,
            operations: if operations.is_empty() { Operations::examined() } else { operations },
            accepted_keys: acceptances.select(request, Flag::Key, or_planned_key, |key| key_names(*key, sites))?,
            accepted_targets: request.accept_keys.iter().flat_map(|selector| planned_aliases(selector, gaps)).collect(),
            accepted_aliases: acceptances.select(request, Flag::Alias, aliases, own_name)?,
            accepted_principals: acceptances.select(request, Flag::Principal, principals, own_name)?,
            accepted_gaps,
            gap_selectors: request.accept_gaps.clone(),
            acceptances,
            defers_unknown: request.defer_unknown,
            standby,
            has_direction: request.lose.is_some(),
        })
    }

    /// Narrows the selection to some roles, and those from which they may take over. Returns `None` if none is selected.
    pub(crate) fn narrowed_to<'r>(&'r self, roles: impl Iterator<Item = &'r String>) -> Option<Self> {
        let related = roles.chain(self.standby.keys()).chain(self.standby.values());
        let principals = BTreeSet::from_iter(related.filter(|name| self.includes_principal(name)).cloned());
        (!principals.is_empty()).then(|| Self { principals, broad_principals: BTreeSet::new(), ..self.clone() })
    }

    pub(crate) fn includes_all_keys(&self) -> bool {
        self.keys.is_empty() && !self.has_deferred_key
    }

    pub(crate) fn includes_key(&self, key: &Key) -> bool {
        self.includes_reference(key.reference())
    }

    pub(crate) fn includes_reference(&self, key: KeyRef) -> bool {
        self.includes_all_keys() || self.keys.contains(&key)
    }

    pub(crate) fn includes_all_principals(&self) -> bool {
        self.principals.is_empty()
    }

    pub(crate) fn includes_principal(&self, name: &str) -> bool {
        self.principals.is_empty()
            || self.principals.contains(name)
            || root_of_unnamed_role(name).is_some_and(|root| self.includes_account_of(&root))
    }

    /// Returns whether all callers of the account with this root user are selected, and not only that user.
    pub(crate) fn includes_account_of(&self, root: &str) -> bool {
        self.principals.is_empty() || self.broad_principals.contains(root)
    }

    /// Returns whether a gap may concern one of the selected keys.
    pub(crate) fn includes_keys_of(&self, gap: &Gap) -> bool {
        self.includes_all_keys() || self.keys.iter().any(|key| gap.keys.contains(&key.id.to_string()))
    }

    /// Returns whether a principal is selected, and its failures are not accepted.
    pub(crate) fn checks_principal(&self, name: &str) -> bool {
        self.includes_principal(name) && !self.accepts_principal(name)
    }

    /// Returns whether a principal has a standby role, or is one.
    pub(crate) fn has_mapping(&self, name: &str) -> bool {
        self.standby.iter().any(|(role, standby)| role == name || standby == name)
    }

    pub(crate) fn accepts_gap(&self, gap: &Gap) -> bool {
        self.accepted_gaps.contains(&gap.name)
    }

    /// Returns whether `--accept-gap` has the name of a policy or a copy. A wildcard matches only gaps, because it
    /// would also accept every policy that is added later.
    pub(crate) fn accepts_name(&self, name: &str) -> bool {
        self.gap_selectors.iter().any(|selector| selector == name)
    }

    /// Returns whether `--accept-gap` accepts a finding about a consumer or a copy. One that breaks needs the exact name.
    pub(crate) fn accepts_consumer(&self, name: &str, breaks: bool) -> bool {
        self.accepts_name(name) || (!breaks && self.gap_selectors.iter().any(|it| matches_wildcards(it, name)))
    }

    pub(crate) fn accepts_unseen_users(&self) -> bool {
        self.gap_selectors.iter().any(|selector| matches_wildcards(selector, UNSEEN_USERS))
    }

    /// Returns whether a gap is left to a check after the apply.
    pub(crate) fn defers(&self, gap: &Gap) -> bool {
        self.defers_unknown && gap.is_known_after_apply() && !self.accepts_gap(gap)
    }

    /// Returns whether the user accepts the key that an alias will have after the apply.
    pub(crate) fn accepts_target_of(&self, alias: &str) -> bool {
        self.accepted_targets.contains(alias)
    }

    /// Returns whether a gap names its keys, and the user accepts all of them.
    pub(crate) fn accepts_keys_of(&self, gap: &Gap) -> bool {
        let is_accepted = |id: &String| self.accepted_keys.iter().any(|key| key.id.to_string() == *id);
        !gap.keys.is_empty() && gap.keys.iter().all(is_accepted)
    }

    pub(crate) fn accepts_alias(&self, alias: &str) -> bool {
        self.accepted_aliases.contains(alias)
    }

    pub(crate) fn accepts_key(&self, key: &Key) -> bool {
        self.accepted_keys.contains(&key.reference())
    }

    pub(crate) fn accepts_principal(&self, name: &str) -> bool {
        self.accepted_principals.contains(name)
            || root_of_unnamed_role(name).is_some_and(|root| self.accepted_principals.contains(&root))
    }

    /// Returns the principals that may make the requests of `name` in a surviving Region, the expected one first.
    /// `has_primary` says whether that Region has the primary key.
    ///
    /// If `app-dr` is the standby role of `app`, the results are:
    ///
    /// | `name` | Result | Reason |
    /// |---|---|---|
    /// | `app` | `app-dr` | The standby role takes over. |
    /// | `app`, with `has_primary` and no `--lose` | `app`, `app-dr` | That Region may be where `app` normally runs. |
    /// | `app-dr` | `app`, `app-dr` | The work may return to the original role. |
    /// | Any other principal | That principal | Nothing takes over from it. |
    pub(crate) fn successors<'a>(&'a self, name: &'a String, has_primary: bool) -> impl Iterator<Item = &'a String> {
        let standby = self.standby.get(name);
        let may_act_itself = standby.is_none() || (has_primary && !self.has_direction);
        // The roles for which `name` is the standby. They count only if `name` does not hand its work on in turn.
        let originals =
            self.standby.iter().filter(move |(_, standby)| may_act_itself && *standby == name).map(|(role, _)| role);
        originals.chain(may_act_itself.then_some(name)).chain(standby)
    }
}

/// Returns everything that any of the selectors matches.
fn select_all<T: Ord>(
    selectors: &[String],
    select: impl Fn(&str) -> Result<Vec<T>, CheckError>,
) -> Result<BTreeSet<T>, CheckError> {
    let mut all = BTreeSet::new();
    for selector in selectors {
        all.extend(select(selector)?);
    }
    Ok(all)
}

/// Returns the operations that match a selector such as `Decrypt`, `kms:Generate*` or `re-encrypt`.
fn select_operations(selector: &str) -> Result<Vec<GrantOperation>, CheckError> {
    let pattern = selector.to_ascii_lowercase().replace('-', "");
    // ReEncrypt is authorized as two operations, ReEncryptFrom and ReEncryptTo.
    let pattern = match pattern.trim_start_matches("kms:") {
        "reencrypt" => "reencrypt*",
        // No wildcard selects these, because they are not cryptographic.
        "creategrant" => return Ok(vec![GrantOperation::CreateGrant]),
        "describekey" => return Ok(vec![GrantOperation::DescribeKey]),
        pattern => pattern,
    };
    let matched = Vec::from_iter(
        Operations::key_uses()
            .iter()
            .filter(|operation| matches_wildcards(pattern, &operation.name().to_ascii_lowercase())),
    );
    if matched.is_empty() {
        return Err(invalid(format!(
            "{selector:?} matches no cryptographic operation; use a name such as Decrypt or Sign, or CreateGrant or \
             DescribeKey"
        )));
    }
    Ok(matched)
}

/// Returns the keys that a selector matches in any Region, by ID, ARN, alias, alias ARN or *logical ID* (a resource's
/// name in a CloudFormation template, or its Terraform address).
fn select_keys(selector: &str, sites: &[Site<'_>]) -> Result<Vec<KeyRef>, CheckError> {
    let mut matched = Vec::new();
    let mut all_aliases = BTreeSet::new();
    for site in sites {
        let state = site.state;
        let region = site.region();
        // Any member of a multi-Region key gives the same key ID.
        let preferred_region = None;
        let by_logical_id =
            state.stacks().key(selector, preferred_region).map_err(invalid)?.and_then(|resource| resource.key_id());
        for key in state.all_keys() {
            let mut names = vec![key.id.to_string(), key_arn(region, key.account, key.id)];
            let is_addressed = has_address(site, &names[1], selector);
            for alias in site.aliases_of(key) {
                names.extend([alias.as_str().to_owned(), alias_arn(region, key.account, alias)]);
                all_aliases.insert(alias.as_str());
            }
            if is_addressed
                || by_logical_id == Some(key.id)
                || names.iter().any(|name| matches_wildcards(selector, name))
            {
                matched.push(key.reference());
            }
        }
    }

    if matched.is_empty() {
        let alias = format!("alias/{}", selector.trim_start_matches("alias/"));
        let hint = match &similar_names(&alias, all_aliases)[..] {
            [] => "use a key ID, an ARN, alias/NAME or a logical ID".to_owned(),
            similar => format!("did you mean {}?", similar.join(" or ")),
        };
        return Err(invalid(format!("{selector:?} matches no key; {hint}")));
    }
    Ok(matched)
}

/// Returns whether the resource with an ARN has a Terraform address that a selector matches.
fn has_address(site: &Site<'_>, arn: &str, selector: &str) -> bool {
    let address = site.state.stacks().logical_id(arn).filter(|id| id.contains('.'));
    address.is_some_and(|address| selector.contains('.') && matches_wildcards(selector, address))
}

/// Returns a key's ID, and its name in each Region.
fn key_names(key: KeyRef, sites: &[Site<'_>]) -> Vec<String> {
    let names = sites.iter().filter_map(|site| Some(site.name_of(site.state.key(key)?)));
    names.chain([key.id.to_string()]).collect()
}

/// Returns the names of the gaps that a selector matches. There are none if it matches only a resource.
fn select_gaps(
    selector: &str,
    gaps: &[Gap],
    matches_resource: impl Fn(&str) -> bool,
) -> Result<Vec<String>, CheckError> {
    if BUILT_IN_GAPS.contains(&selector) {
        return Ok(vec![selector.to_owned()]);
    }

    let names = BTreeSet::from_iter(gaps.iter().map(|gap| &gap.name));
    let matched = Vec::from_iter(names.iter().copied().filter(|name| matches_wildcards(selector, name)).cloned());
    if !matched.is_empty() || matches_wildcards(selector, UNSEEN_USERS) || matches_resource(selector) {
        return Ok(matched);
    }

    let hint = if let Some(similar) = similar_names(selector, BUILT_IN_GAPS).first() {
        format!("did you mean {similar}?")
    } else if names.is_empty() {
        "there is none to accept, and no policy has that name".to_owned()
    } else {
        format!("there are {}", list(names))
    };
    Err(invalid(format!("{selector:?} matches no gap; {hint}")))
}

/// Returns the aliases that a selector matches among those whose keys a plan does not know.
fn planned_aliases(selector: &str, gaps: &[Gap]) -> Vec<String> {
    Vec::from_iter(gaps.iter().filter_map(|gap| match &gap.value {
        Some(UnknownValue::Alias(Some(name))) if matches_wildcards(selector, name) => Some(name.clone()),
        _ => None,
    }))
}

fn select_aliases(selector: &str, sites: &[Site<'_>], gaps: &[Gap]) -> Result<Vec<String>, CheckError> {
    let aliases = sites.iter().flat_map(|site| site.state.all_keys().flat_map(|key| site.aliases_of(key)));
    let names = aliases.map(|name| name.as_str().to_owned()).chain(planned_aliases(selector, gaps));
    let matched = Vec::from_iter(names.filter(|name| matches_wildcards(selector, name)));
    if matched.is_empty() {
        return Err(invalid(format!("{selector:?} matches no alias; use alias/NAME")));
    }
    Ok(matched)
}

/// Returns the principals that a selector can match: the existing users and roles, those that a key's policy or grants
/// or a gap name, and the other recorded callers of a key (root users, services and roles that nobody has created).
fn selectable_principals(sites: &[Site<'_>], calls: &RecordedCalls, gaps: &[Gap]) -> Vec<String> {
    let mut names = BTreeSet::from_iter(gaps.iter().filter_map(|gap| gap.principal.clone()));
    for site in sites {
        names.extend(site.state.principal_arns());
        for regional in site.state.all_keys().map(|key| RegionalKey::new(site, key)) {
            names.extend(regional.principals(|_| true));
            names.extend(calls.other_callers(&regional.arn));
        }
    }
    names.into_iter().collect()
}

/// Returns those of the `selectable` principals that a selector matches.
fn select_principals(selector: &str, selectable: &[String], sites: &[Site<'_>]) -> Result<Vec<String>, CheckError> {
    // Read the selector as an exact name. If it is the logical ID of a role or user, `expand` gives the real name.
    // Ask the first Region, because one that joined after the templates were loaded has no logical IDs.
    let mut name = selector.parse::<PrincipalName>().ok();
    if let Some(site) = sites.first() {
        name = name.map(|name| site.state.stacks().expand(name, selectable)).transpose().map_err(invalid)?;
    }

    // Match it as that name, or as a pattern. The `forms` that a pattern can match are, in order, the ARN,
    // `111122223333:role/orders`, `role/orders` and `orders`.
    let is_selected = |principal: &&String| {
        let short = principal.parse::<PrincipalName>().map_or_else(|_| (*principal).clone(), |name| name.to_string());
        let forms = [Some(principal.as_str()), Some(&short), short.rsplit(':').next(), short.split('/').nth(1)];
        name.as_ref().is_some_and(|name| name.matches(principal))
            || sites.first().is_some_and(|site| has_address(site, principal, selector))
            || forms.into_iter().flatten().any(|form| matches_wildcards(selector, form))
    };
    let mut matched = Vec::from_iter(selectable.iter().filter(is_selected).cloned());

    // A report can name an account's unnamed role, which is selectable only by its exact name.
    if matched.is_empty() && selector.ends_with(&format!("role/{UNNAMED_ROLE}")) {
        let roles =
            selectable.iter().filter_map(|arn| Some(format!("{}role/{UNNAMED_ROLE}", arn.strip_suffix("root")?)));
        matched.extend(roles.filter(|arn| is_selected(&arn)));
    }

    if matched.is_empty() {
        // Resolve the name only for the similar names in its error.
        let hint = match name.map(|name| name.resolve(selectable)) {
            Some(Err(PrincipalError::Unknown(_, similar))) if !similar.is_empty() => {
                format!("did you mean {}?", similar.join(" or "))
            }
            _ => "use role/NAME, user/NAME, an ARN, an account ID, a service principal or a logical ID".to_owned(),
        };
        return Err(invalid(format!("{selector:?} matches no principal; {hint}")));
    }
    Ok(matched)
}
