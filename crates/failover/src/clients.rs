//! Holds what `--client-context` states about the clients of one Region.
//!
//! For example, a policy denies all requests from outside two VPCs, and the context names each Region's VPC. A request
//! that fails over then arrives from the surviving Region's VPC, so the check can decide it. Without that value, the
//! check tries every location, and the use is unchecked if they differ.
//!
//! The context describes only direct calls. A call that an AWS service makes comes from AWS's own network.

use std::collections::BTreeMap;

use keyrum_server::client_context::{self, ClientCondition, is_network_key};
use keyrum_types::Region;

use crate::probe::Probe;

/// The way in which a request reaches KMS.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    /// A client sends it.
    Direct,
    /// An AWS service sends it, for itself or for a principal.
    Service,
}

/// The client context of one Region.
pub(crate) struct Clients {
    /// The value of each known condition key, by its lowercase name. `None` if requests are known to lack the key.
    values: BTreeMap<String, Option<String>>,
    /// Whether any Region has a context.
    is_given: bool,
    /// Whether the context has the network of any Region.
    has_networks: bool,
}

impl Clients {
    pub(crate) fn new(context: &[ClientCondition], region: &Region) -> Self {
        Self {
            values: client_context::values_in(context, region),
            is_given: !context.is_empty(),
            has_networks: context.iter().any(|condition| is_network_key(condition.key())),
        }
    }

    /// Returns the routes that the context tells apart.
    pub(crate) fn routes(&self) -> &'static [Route] {
        if self.is_given { &[Route::Direct, Route::Service] } else { &[Route::Direct] }
    }

    /// Returns whether the context determines a lowercase condition key for the requests on a route.
    pub(crate) fn knows(&self, key: &str, route: Route) -> bool {
        match route {
            Route::Direct => self.values.contains_key(key),
            Route::Service => self.has_networks && is_network_key(key),
        }
    }

    /// Returns a request as the Region receives it on a route.
    pub(crate) fn locate(&self, mut probe: Probe, route: Route) -> Probe {
        probe.conditions.retain(|key, _| !self.knows(key, route));
        if route == Route::Direct {
            let present = self.values.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?)));
            probe.conditions.extend(present);
        }
        probe
    }
}
