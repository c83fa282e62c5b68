//! Keeps a cluster's requests from the HTTP proxy in the environment, which still gets those of other hosts.
//!
//! botocore does not exempt even the loopback address, and would send the proxy each request with its plaintext.

use std::collections::BTreeMap;

use hyper::Uri;

use super::user_environment::UserEnvironment;

/// The two spellings that clients read.
const NO_PROXY_VARIABLES: [&str; 2] = ["NO_PROXY", "no_proxy"];

/// The variables that name a proxy, in any mix of cases.
const PROXY_VARIABLES: [&str; 3] = ["http_proxy", "https_proxy", "all_proxy"];

/// Returns both variables, each extended by the host of `endpoint`, if this process's environment names a proxy.
pub fn no_proxy_variables(endpoint: &str) -> Vec<(&'static str, String)> {
    extend(endpoint, &UserEnvironment::read().variables)
}

/// Returns both variables for an environment that has no empty values.
pub(super) fn extend(endpoint: &str, environment: &BTreeMap<String, String>) -> Vec<(&'static str, String)> {
    // On macOS, NO_PROXY alone would turn off the system's proxy for all hosts.
    let has_proxy = environment.keys().any(|name| PROXY_VARIABLES.contains(&&*name.to_ascii_lowercase()));
    if !has_proxy {
        return Vec::new();
    }
    let uri = endpoint.parse::<Uri>().ok();
    let Some(host) = uri.as_ref().and_then(Uri::host) else {
        return Vec::new();
    };

    // Clients prefer different spellings, so a new variable must not hide the hosts of the existing one.
    let existing = environment.iter().find(|(name, _)| name.eq_ignore_ascii_case("no_proxy")).map(|(_, hosts)| hosts);
    let extended = |name| {
        let mut hosts = Vec::from_iter(environment.get(name).or(existing).iter().flat_map(|list| list.split(',')));
        // Clients disagree on whether an IPv6 address has brackets. `*` matches all hosts only if it is the whole value.
        for spelling in [host.trim_matches(['[', ']']), host] {
            if hosts != ["*"] && !hosts.iter().any(|listed| listed.trim() == spelling) {
                hosts.push(spelling);
            }
        }
        (name, hosts.join(","))
    };
    NO_PROXY_VARIABLES.map(extended).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(endpoint: &str, variables: &[(&str, &str)]) -> Vec<String> {
        let environment = variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        extend(endpoint, &environment).into_iter().map(|(_, value)| value).collect()
    }

    /// Catches a cluster that stays behind the proxy, a lost or repeated exemption, and a change without a proxy.
    #[test]
    fn the_cluster_joins_the_exempt_hosts() {
        let (local, proxy) = ("http://127.0.0.1:4599", ("HTTP_PROXY", "http://proxy"));
        assert_eq!(values(local, &[proxy]), ["127.0.0.1"; 2]);
        assert_eq!(values(local, &[proxy, ("no_proxy", ".corp")]), [".corp,127.0.0.1"; 2]);
        assert_eq!(values(local, &[proxy, ("NO_PROXY", "a, 127.0.0.1"), ("no_proxy", "*")]), ["a, 127.0.0.1", "*"]);
        assert_eq!(values("http://[::1]:4599", &[proxy]), ["::1,[::1]"; 2]);
        assert!(values(local, &[("NO_PROXY", ".corp")]).is_empty());
    }
}
