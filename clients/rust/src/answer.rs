//! Injected errors, delays and broken responses.

/// A fault for [`Cluster::answer`](crate::Cluster::answer). By default, it affects every request that it can apply to.
#[derive(Debug, Clone)]
#[must_use]
pub struct Answer(
    /// The arguments of the `keyrum fault answer` command that injects the fault.
    Vec<String>,
);

impl Answer {
    /// Creates a fault from an error name, a delay such as `slow=300ms`, `silence` for no response, `reset` for a
    /// connection reset, or `truncate` for half of the response body.
    pub fn with(fault: &str) -> Self {
        Self(vec![fault.to_owned()])
    }

    fn with_argument(mut self, argument: String) -> Self {
        self.0.push(argument);
        self
    }

    /// Limits the fault to an operation, such as `Decrypt`. Call this method again to add more operations.
    pub fn to(self, operation: &str) -> Self {
        self.with_argument(operation.to_owned())
    }

    /// Limits the fault to the next `count` matching requests.
    pub fn times(self, count: u64) -> Self {
        self.with_argument(format!("--times={count}"))
    }

    /// Limits the fault to a fraction of the matching requests, such as 0.1.
    pub fn share(self, share: f64) -> Self {
        self.with_argument(format!("--share={share}"))
    }

    /// Limits the fault to requests for the key with this ID, ARN or alias.
    pub fn key(self, key: &str) -> Self {
        self.with_argument(format!("--key={key}"))
    }

    /// Limits the fault to requests from this principal (a name or an ARN), account or access key ID.
    pub fn caller(self, caller: &str) -> Self {
        self.with_argument(format!("--caller={caller}"))
    }

    /// Limits the fault to requests in this Region.
    pub fn region(self, region: &str) -> Self {
        self.with_argument(format!("--region={region}"))
    }

    /// Executes each request before injecting the fault, so that a write takes effect.
    pub fn after_change(self) -> Self {
        self.with_argument("--after-change".to_owned())
    }

    pub(crate) fn arguments(&self) -> Vec<&str> {
        self.0.iter().map(String::as_str).collect()
    }
}
