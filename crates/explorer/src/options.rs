//! The settings of `keyrum lab explore`, which the `keyrum` binary fills in from the flags.
//!
//! The explorer reruns the user's program against a private `keyrum dev` cluster, whose state it restores before each
//! run. Each run tests one *case*, which is one fault at one KMS call. This module also builds two command lines from
//! the settings: the one that starts that cluster, and the one that replays a case.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use keyrum_control::role_session::SessionRequest;
use keyrum_endpoint::forward::{ServiceCalls, UpstreamUrl};
use keyrum_lab::formatting::shell_quote;
use keyrum_lab::outputs::ReportFiles;

use crate::fault::Fault;
use crate::pattern::CallPattern;
use crate::rerun;

/// The options of `keyrum lab explore`. Most fields hold the flag with the same name.
#[derive(Debug, Clone, Default)]
#[expect(missing_docs, reason = "the command line describes the fields")]
pub struct ExploreOptions {
    pub program: Vec<OsString>,
    pub setup: Option<String>,
    pub check: Option<String>,
    pub role: Option<SessionRequest>,
    pub exclude: Vec<CallPattern>,
    pub calls: Vec<CallPattern>,
    pub faults: Vec<Fault>,
    pub skip_faults: Vec<Fault>,
    pub jobs: usize,
    pub bind: Option<IpAddr>,
    pub port: Option<u16>,
    pub repeats: usize,
    pub must_fail_over: Vec<CallPattern>,
    pub accept: Option<PathBuf>,
    pub may_fail: bool,
    pub strict: bool,
    pub no_fork: bool,
    pub budget: Option<Duration>,
    pub timeout: Option<Duration>,
    pub reports: ReportFiles,
    pub forward: Option<UpstreamUrl>,
    /// Whether an outage leaves the forwarded services up, as with `--all-services=false`.
    pub spares_forwarded: bool,
    /// The project file, whose settings are among `cluster_flags`.
    pub project: Option<PathBuf>,
    /// The flags that `keyrum dev` and the explorer have in common, each as one `--NAME=VALUE`.
    pub cluster_flags: Vec<OsString>,
    /// The flags with which another exploration in this directory gets the same `cluster_flags`.
    pub replay_flags: Vec<OsString>,
    /// The account of undeclared access keys.
    pub account: Option<keyrum_types::AccountId>,
    pub dev_args: Vec<OsString>,
}

impl ExploreOptions {
    /// Returns the arguments of `keyrum dev`.
    pub(crate) fn dev_arguments(&self) -> Vec<OsString> {
        let mut arguments = [&self.cluster_flags[..], &self.dev_args].concat();
        // The flags replace all of the file's settings but `[failover]`. A pipe cannot be read again.
        arguments.push(match self.project.as_ref().filter(|file| file.is_file()) {
            Some(file) => OsString::from_iter(["--project=".as_ref(), file.as_os_str()]),
            None => "--no-project".into(),
        });
        // `--forward` names the *upstream*, which serves the other AWS services. The cluster needs it too, for the
        // requests that concern both, such as AssumeRole.
        arguments.extend(self.forward.iter().map(|url| format!("--forward={url}").into()));
        if !arguments.iter().any(|argument| argument.to_string_lossy().starts_with("--nodes")) {
            arguments.push("--nodes=1".into());
        }

        // Requests reach the cluster through the explorer and look local, so other machines would see the console.
        let is_shared = self.bind.is_some_and(|bind| !bind.is_loopback());
        let is_console_flag = |flag: &OsString| flag == "--no-console" || flag == "--share-console";
        if is_shared && !arguments.iter().any(is_console_flag) {
            arguments.push("--no-console".into());
        }
        arguments
    }

    /// Returns the cluster's `--service-calls`, which the explorer's endpoint carries out in its place.
    pub(crate) fn service_calls(&self) -> ServiceCalls {
        // The cluster has started, so the value is valid.
        let is_true = |value: &str| !["=false", "=f", "=no", "=n", "=off", "=0"].contains(&&*value.to_lowercase());
        let mut arguments = self.dev_args.iter().rev();
        arguments.find_map(|argument| argument.to_str()?.strip_prefix("--service-calls")).map(is_true).into()
    }

    /// Returns whether the program is a client of a service that keeps running between the runs. A fixed `--port`
    /// implies that, because such a service must know the endpoint in advance.
    pub(crate) fn has_service(&self) -> bool {
        self.port.is_some_and(|port| port != 0)
    }

    /// Returns the command line of the fork server, if runs may be forked. That is safe only on Linux. The recovery of
    /// a service is timed with new processes, so its client is never forked.
    pub(crate) fn fork_launcher(&self) -> Option<Vec<OsString>> {
        let may_fork = cfg!(target_os = "linux") && !self.no_fork && !self.has_service();
        if may_fork { rerun::launcher(&self.program) } else { None }
    }

    /// Returns whether the flags select a fault. An explicit `--fault` list overrides every reason to leave one out.
    pub(crate) fn selects(&self, fault: Fault) -> bool {
        if !self.faults.is_empty() {
            return self.faults.contains(&fault);
        }

        // A service could cache the new key material, which the restore before the next run removes.
        let outlives_run = self.has_service() && matches!(fault, Fault::AliasMoved | Fault::KeyRotated);
        !self.skip_faults.contains(&fault) && !outlives_run
    }

    /// Returns the user's program, quoted for a shell.
    pub(crate) fn command_line(&self) -> String {
        let words: Vec<String> = self.program.iter().map(|word| shell_quote(&word.to_string_lossy())).collect();
        words.join(" ")
    }

    /// Returns the command line that runs only one case. If its call appears only under another fault, as a call to a
    /// second Region does during an outage, that other case is its `parent`, and runs too.
    pub(crate) fn replay_command(&self, call: &str, fault: Fault, parent: Option<(&str, Fault)>) -> String {
        // Repeat the flags that define the cluster and the program's environment.
        let mut flags: Vec<String> = self.replay_flags.iter().map(|flag| flag.to_string_lossy().into_owned()).collect();
        flags.extend(self.dev_args.iter().map(|argument| format!("--dev-arg={}", argument.to_string_lossy())));
        flags.extend(self.forward.iter().map(|url| format!("--forward={url}")));
        if self.spares_forwarded {
            flags.push("--all-services=false".to_owned());
        }
        flags.extend(self.setup.iter().map(|setup| format!("--setup={setup}")));
        flags.extend(self.check.iter().map(|check| format!("--check={check}")));
        if let Some(SessionRequest { role, source_arn, .. }) = &self.role {
            flags.push(format!("--role={role}"));
            flags.extend(source_arn.iter().map(|arn| format!("--role-source-arn={arn}")));
        }
        flags.extend(self.bind.map(|bind| format!("--bind={bind}")));
        flags.extend(self.port.map(|port| format!("--port={port}")));

        // Select the parent, and repeat the flags that affect the case's ID or its verdict.
        if let Some((parent_call, parent_fault)) = parent {
            flags.extend([format!("--call={parent_call}"), format!("--fault={parent_fault}")]);
        }
        flags.extend(self.timeout.map(|limit| format!("--timeout={}ms", limit.as_millis())));
        if self.may_fail {
            flags.push("--may-fail".to_owned());
        }
        if !self.strict {
            flags.push("--strict=false".to_owned());
        }
        if self.repeats > 1 {
            flags.push(format!("--repeats={}", self.repeats));
        }
        if fault.is_lasting() || parent.is_some() {
            flags.extend(self.must_fail_over.iter().map(|pattern| format!("--must-fail-over={pattern}")));
        }

        let flags: String = flags.iter().map(|flag| shell_quote(flag) + " ").collect();
        format!("keyrum lab explore {flags}--call {} --fault {fault} -- {}", shell_quote(call), self.command_line())
    }
}
