//! A node's decision as typed values. Every call of a test pays for these, so nothing is formatted until somebody lists
//! the call, and what few calls have is boxed.

use keyrum_authz::VIA_SERVICE;
use keyrum_consensus::ReadMode;
use keyrum_service::{CallTrace, UsedView};
use keyrum_state::{Caller, KeyRef};
use keyrum_types::{AccountId, Region, account_id_of, key_arn, key_id_of};

use super::{CallDecision, Denial, FailureContext, TransientKey, key_identifier};
use crate::ApiRequest;
use crate::protocol::model::OperationModel;
use crate::service_call::SOURCE_ARN;

/// What a node found out about one call. [`CallDecision`] is its printed form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallFacts {
    /// The caller's ARN, or a service principal.
    pub principal: String,
    pub(super) account: AccountId,
    /// The call's key. For ReEncrypt, the source key.
    pub key: Option<KeyRef>,
    pub(super) view: Option<UsedView>,
    /// The value of [`CallDecision::material_version`].
    pub material_version: Option<usize>,
    pub(super) rare: Option<Box<RareFacts>>,
}

/// The facts that a direct and successful call usually lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "`CallDecision` documents the same fields")]
pub struct RareFacts {
    pub undeclared_role: Option<String>,
    pub via_service: Option<String>,
    pub source_arn: Option<String>,
    pub destination_key: Option<KeyRef>,
    pub has_session_policy: bool,
    pub role_from_url: bool,
    pub transient_key: Option<TransientKey>,
    pub denial: Option<Denial>,
    pub failure: Option<Box<FailureContext>>,
}

static NO_RARE_FACTS: RareFacts = RareFacts {
    undeclared_role: None,
    via_service: None,
    source_arn: None,
    destination_key: None,
    has_session_policy: false,
    role_from_url: false,
    transient_key: None,
    denial: None,
    failure: None,
};

impl RareFacts {
    fn boxed_if_any(self) -> Option<Box<Self>> {
        if self == NO_RARE_FACTS { None } else { Some(Box::new(self)) }
    }

    fn size(&self) -> usize {
        let names = [&self.undeclared_role, &self.via_service, &self.source_arn].into_iter().flatten();
        let mut bytes = size_of::<Self>() + names.map(String::len).sum::<usize>();
        if let Some(denial) = &self.denial {
            let texts = [&denial.action, &denial.resource, &denial.policy, &denial.sid].into_iter().flatten();
            bytes += denial.reason.len() + texts.chain(&denial.advice).map(String::len).sum::<usize>();
        }
        if let Some(failure) = &self.failure {
            bytes += failure.caller.size();
        }
        bytes
    }
}

impl CallFacts {
    /// Collects the facts of an executed call. `resolve` parses a key ID or key ARN for the caller's account.
    pub fn new(
        operation: &OperationModel,
        request: &ApiRequest<'_>,
        caller: &Caller,
        trace: &CallTrace,
        resolve: impl FnOnce(&str) -> Option<KeyRef>,
    ) -> Self {
        let mut key = trace.authorization.key;
        if !operation.id.is_read_only() {
            // A write that failed before its log entry has still named its key by ID, which means the same in every state.
            let named = || resolve(&key_identifier(request).filter(|name| !name.contains("alias/"))?);
            key = trace.written_key().or_else(named).or(key);
        }

        let condition = |key: &str| caller.conditions.get(key)?.first().cloned();
        let rare = RareFacts {
            undeclared_role: caller.undeclared_role().map(str::to_owned),
            via_service: condition(VIA_SERVICE),
            source_arn: condition(SOURCE_ARN),
            destination_key: trace.authorization.destination_key,
            has_session_policy: !caller.details.session_policies.is_empty(),
            transient_key: trace.transient_key().map(|(key, state)| TransientKey { id: key.id.to_string(), state }),
            ..RareFacts::default()
        };
        Self {
            principal: caller.arn.clone(),
            account: caller.account,
            key,
            view: trace.view(),
            material_version: trace.material_version(),
            rare: rare.boxed_if_any(),
        }
    }

    /// Returns the facts that most calls lack.
    pub fn rare(&self) -> &RareFacts {
        self.rare.as_deref().unwrap_or(&NO_RARE_FACTS)
    }

    /// Returns those facts, so that one can be added.
    pub fn rare_mut(&mut self) -> &mut RareFacts {
        self.rare.get_or_insert_default()
    }

    /// Returns the key of the call's output, which for ReEncrypt is the destination key.
    pub fn output_key(&self) -> Option<KeyRef> {
        self.rare().destination_key.or(self.key)
    }

    /// Returns roughly how much memory the facts take, in bytes.
    pub fn size(&self) -> usize {
        size_of::<Self>() + self.principal.len() + self.rare.as_deref().map_or(0, RareFacts::size)
    }

    pub(crate) fn read_mode(&self) -> Option<ReadMode> {
        self.view.map(|view| match view {
            UsedView::Read(mode) => mode,
            UsedView::Lag => ReadMode::Eventual,
        })
    }

    pub(crate) fn is_lagging(&self) -> bool {
        self.view == Some(UsedView::Lag)
    }

    /// Returns the printed form for a call in this Region, without its summary and its `failure`.
    pub fn to_decision(&self, region: &Region) -> CallDecision {
        let arn = |key: KeyRef| key_arn(region, key.account, key.id);
        let rare = self.rare();
        CallDecision {
            principal: self.principal.clone(),
            account: self.account.to_string(),
            undeclared_role: rare.undeclared_role.clone(),
            via_service: rare.via_service.clone(),
            source_arn: rare.source_arn.clone(),
            key_arn: self.key.map(arn),
            destination_key_arn: rare.destination_key.map(arn),
            read_mode: self.read_mode(),
            lag: self.is_lagging(),
            has_session_policy: rare.has_session_policy,
            role_from_url: rare.role_from_url,
            transient_key: rare.transient_key.clone(),
            material_version: self.material_version,
            denial: rare.denial.clone(),
            summary: Vec::new(),
            failure: None,
        }
    }

    /// Parses the printed form. Returns `None` if its account is invalid.
    pub fn from_decision(decision: CallDecision) -> Option<Self> {
        let rare = RareFacts {
            undeclared_role: decision.undeclared_role,
            via_service: decision.via_service,
            source_arn: decision.source_arn,
            destination_key: decision.destination_key_arn.as_deref().and_then(key_in),
            has_session_policy: decision.has_session_policy,
            role_from_url: decision.role_from_url,
            transient_key: decision.transient_key,
            denial: decision.denial,
            failure: decision.failure,
        };
        Some(Self {
            principal: decision.principal,
            account: decision.account.parse().ok()?,
            key: decision.key_arn.as_deref().and_then(key_in),
            view: if decision.lag { Some(UsedView::Lag) } else { decision.read_mode.map(UsedView::Read) },
            material_version: decision.material_version,
            rare: rare.boxed_if_any(),
        })
    }
}

fn key_in(arn: &str) -> Option<KeyRef> {
    Some(KeyRef { account: account_id_of(arn)?, id: key_id_of(arn)?.parse().ok()? })
}
