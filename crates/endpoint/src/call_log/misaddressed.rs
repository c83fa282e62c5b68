//! Finds the clients whose host names another Region than their signature, such as a standby client that still has the
//! lost Region's VPC endpoint.
//!
//! AWS rejects such a request. A test package replaces the host with the cluster's, which routes by the signature, so the
//! request succeeds. The package therefore sends the replaced host in [`REPLACED_HOST_HEADER`].

use hyper::header::HeaderName;
use keyrum_server::ApiRequest;
use keyrum_types::{Region, escape_for_terminal};

/// The request header with the AWS host that the client was configured to call.
static REPLACED_HOST_HEADER: HeaderName = HeaderName::from_static("x-keyrum-replaced-host");

/// The maximum length of a host name. Source: RFC 1035.
const HOST_BYTES_MAX: usize = 255;

/// Returns a line that describes the request's client, if its host and its signature name different Regions.
pub(super) fn describe(request: &ApiRequest<'_>) -> Option<String> {
    let host = request.http.parts.headers.get(&REPLACED_HOST_HEADER)?.to_str().ok()?;
    describe_host(host, request.claim()?.region())
}

fn describe_host(host: &str, signed_region: &str) -> Option<String> {
    let addressed = host.to_ascii_lowercase().split('.').find_map(Region::from_aws_name)?;
    if addressed.as_str() == signed_region || host.len().max(signed_region.len()) > HOST_BYTES_MAX {
        return None;
    }

    let line = format!(
        "a client for {signed_region} has the endpoint {host}, which is in {addressed}: AWS rejects its requests; give \
         each Region's client that Region's endpoint"
    );
    Some(escape_for_terminal(&line).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a regional host that goes unnoticed, and a line about a correct or global one.
    #[test]
    fn only_a_host_of_another_region_is_described() {
        for (host, is_wrong) in [
            ("kms.us-east-1.amazonaws.com", true),
            ("KMS-FIPS.US-EAST-1.api.aws", true),
            ("vpce-0a1b-c2d3-us-east-1a.kms.us-east-1.vpce.amazonaws.com", true),
            ("vpce-0a1b-c2d3-eu-west-1a.kms.eu-west-1.vpce.amazonaws.com", false),
            ("sts.amazonaws.com", false),
        ] {
            assert_eq!(describe_host(host, "eu-west-1").is_some(), is_wrong, "{host}");
        }
    }
}
