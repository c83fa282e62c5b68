//! Compares the settings with which two topologies protect a cluster.

use super::{Credentials, Topology};

impl Topology {
    /// Returns this topology with none of the settings that protect a cluster.
    pub(crate) fn without_protections(&self) -> Self {
        Self {
            credentials: Credentials::Any,
            test_clock: true,
            tls_cert: None,
            tls_key: None,
            weakest_reads: None,
            audit: None,
            ..self.clone()
        }
    }

    /// Returns the settings that protect a cluster with this topology, and that `other` lacks or weakens.
    pub fn protections_missing_from(&self, other: &Self) -> Vec<&'static str> {
        let verifies = |topology: &Self| topology.credentials == Credentials::Declared;
        let weakest = |topology: &Self| topology.weakest_reads_at(topology.reads());
        let requires_audit = |topology: &Self| topology.audit.as_ref().is_some_and(|audit| audit.required);
        let settings = [
            ("`credentials = \"declared\"`", verifies(self) && !verifies(other)),
            ("`test_clock = false`", !self.test_clock && other.test_clock),
            ("`tls_cert`", self.tls_cert.is_some() && other.tls_cert.is_none()),
            ("`weakest_reads`", self.weakest_reads.is_some() && weakest(other) > weakest(self)),
            ("`[audit]`", self.audit.is_some() && other.audit.is_none()),
            ("`audit.required`", requires_audit(self) && other.audit.is_some() && !requires_audit(other)),
        ];
        settings.into_iter().filter_map(|(setting, is_missing)| is_missing.then_some(setting)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// Catches a protection that a start can drop unnoticed, and a stricter topology that counts as weaker.
    #[test]
    fn each_dropped_protection_is_found() {
        let parse = |settings: &str| {
            let base = "credentials = 'any'\ntest_clock = true\n[[region]]\nname = 'us-east-1'\nnodes = 1";
            Topology::parse_with(Path::new("x.toml"), base, &format!("{settings}\n")).unwrap().0
        };
        for (strict, weak, setting) in [
            ("credentials = 'declared'\nidentities = 'i.toml'", "", "`credentials = \"declared\"`"),
            ("test_clock = false", "", "`test_clock = false`"),
            ("tls_cert = 'a'\ntls_key = 'b'", "", "`tls_cert`"),
            ("weakest_reads = 'lease'", "weakest_reads = 'local'", "`weakest_reads`"),
            ("audit = { folder = 'a', required = true }", "", "`[audit]`"),
            ("audit = { folder = 'a', required = true }", "audit = { folder = 'a' }", "`audit.required`"),
        ] {
            let (strict, weak) = (parse(strict), parse(weak));
            assert_eq!(strict.protections_missing_from(&weak), [setting]);
            assert!(weak.protections_missing_from(&strict).is_empty(), "{setting}");
            assert!(strict.protections_missing_from(&strict).is_empty(), "{setting}");
        }
    }
}
