//! Splits the path of a request to a role URL into its selection and its route.

use hyper::Uri;

/// The start of every role URL's path.
pub(super) const PREFIX: &str = "/_keyrum/role/";

/// Returns the encoded selection of a request to a role URL.
pub fn selection(uri: &Uri) -> Option<&str> {
    Some(split(uri.path())?.0)
}

/// Returns the path that determines a request's route: its own, or the part below a role URL.
pub fn route_path(uri: &Uri) -> &str {
    split(uri.path()).map_or(uri.path(), |(_, rest)| rest)
}

/// Returns the path and query that a request to a role URL would have at the plain endpoint.
pub fn plain_target(uri: &Uri) -> Option<Uri> {
    let (_, rest) = split(uri.path())?;
    let query = uri.query().map_or_default(|query| format!("?{query}"));
    format!("{rest}{query}").parse().ok()
}

fn split(path: &str) -> Option<(&str, &str)> {
    let below = path.strip_prefix(PREFIX)?;
    Some(below.find('/').map_or((below, "/"), |end| below.split_at(end)))
}
