//! The AWS Query protocol, which STS and IAM use. A request is a form. A response is XML or, for STS, JSON with the same
//! members under the same names.

use std::borrow::Cow;
use std::collections::BTreeMap;

use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::http::request::Parts;
pub use keyrum_sigv4::percent_encode;
use keyrum_types::UnixMillis;

use crate::http::{RequestUid, build_response, mark_outcome};
use crate::protocol::error::ApiError;
use crate::protocol::form::form_pairs;
use crate::protocol::json::ObjectWriter;
use crate::sigv4::iso_date;

const XML: HeaderValue = HeaderValue::from_static("text/xml");
const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// The root element of an error in XML.
const ERROR_ROOT: &str = "ErrorResponse";

/// The internal name of the error for an expired web identity token.
pub(crate) const EXPIRED_WEB_IDENTITY: &str = "ExpiredWebIdentityToken";

/// The errors that have status 403 instead of 400.
const FORBIDDEN_ERRORS: [&str; 6] = [
    "AccessDenied",
    "ExpiredToken",
    "IncompleteSignature",
    "InvalidClientTokenId",
    "MissingAuthenticationToken",
    "SignatureDoesNotMatch",
];

/// The parameters of a request, by name.
pub(crate) type Form = BTreeMap<String, String>;

/// Returns the parameters in a request's body or, for a presigned URL, in its query.
pub(crate) fn form(parts: &Parts, body: &[u8]) -> Form {
    let form = if body.is_empty() { parts.uri.query().unwrap_or_default().as_bytes() } else { body };
    form_pairs(&String::from_utf8_lossy(form)).collect()
}

/// Returns the values of the parameters `LIST.member.N`, followed by `suffix`, ordered by N.
pub(crate) fn parse_list(form: &Form, list: &str, suffix: &str) -> Result<Vec<String>, ApiError> {
    let mut values = BTreeMap::new();
    let prefix = format!("{list}.");
    for (name, value) in form {
        let Some(rest) = name.strip_prefix(&prefix) else {
            continue;
        };
        let number = || -> Option<u32> { rest.strip_circumfix("member.", suffix)?.parse().ok() };
        let invalid = || ApiError::client("MalformedInput", format!("{name} is not a valid member of {list}."));
        values.insert(number().ok_or_else(invalid)?, value.clone());
    }
    Ok(values.into_values().collect())
}

/// Returns the tags in `Tags.member.N.Key` and `Tags.member.N.Value`, ordered by N.
pub(crate) fn parse_tags(form: &Form) -> Result<Vec<(String, String)>, ApiError> {
    let mut tags: BTreeMap<u32, (Option<String>, String)> = BTreeMap::new();
    for (name, value) in form {
        let Some(rest) = name.strip_prefix("Tags.member.") else {
            continue;
        };
        let number_and_field = rest.split_once('.').and_then(|(number, field)| Some((number.parse().ok()?, field)));
        match number_and_field {
            Some((number, "Key")) => tags.entry(number).or_default().0 = Some(value.clone()),
            Some((number, "Value")) => tags.entry(number).or_default().1.clone_from(value),
            _ => {
                let text = format!("{name} is not a valid member of Tags.");
                return Err(ApiError::client("MalformedInput", text));
            }
        }
    }
    let tag = |(key, value): (Option<String>, String)| Some((key?, value));
    let tags: Option<_> = tags.into_values().map(tag).collect();
    tags.ok_or_else(|| ApiError::validation("Each member of Tags must have a Key."))
}

/// The format of an STS response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// XML, which is the default.
    Xml,
    /// JSON, for a request that asks for it.
    Json,
}

impl Format {
    /// Returns the first supported format in the request's `Accept` header, or XML if there is none.
    pub fn from_accept_header(headers: &HeaderMap) -> Self {
        let accepted = headers.get_all(header::ACCEPT).iter();
        let accepted = accepted.filter_map(|value| value.to_str().ok());
        let kinds = accepted.flat_map(|value| value.split(','));
        let mut formats = kinds.filter_map(|kind| {
            let kind = kind.split(';').next().unwrap_or_default().trim();
            match &*kind.to_ascii_lowercase() {
                "application/json" => Some(Self::Json),
                "text/xml" | "application/xml" => Some(Self::Xml),
                _ => None,
            }
        });
        formats.next().unwrap_or(Self::Xml)
    }
}

/// The value of one member of a response.
pub(crate) enum MemberValue<'a> {
    Text(Cow<'a, str>),
    Number(u64),
    Boolean(bool),
    Date(UnixMillis),
    Group(Vec<(&'static str, MemberValue<'a>)>),
    List(Vec<MemberValue<'a>>),
}

/// The members of a structure, by name.
pub(crate) type Members = Vec<(&'static str, MemberValue<'static>)>;

impl MemberValue<'static> {
    pub(crate) fn text(text: impl ToString) -> Self {
        Self::Text(text.to_string().into())
    }
}

/// Returns the contents of the member `ResponseMetadata`.
pub(crate) fn request_id(id: RequestUid) -> MemberValue<'static> {
    MemberValue::Group(vec![("RequestId", MemberValue::Text(id.to_string().into()))])
}

/// Returns an error response.
pub(crate) fn error_response(
    error: &ApiError,
    id: RequestUid,
    format: Format,
    namespace: &str,
) -> Response<Full<Bytes>> {
    let error_type = if error.status < 500 { "Sender" } else { "Receiver" };
    // STS and IAM use different names for the errors that they share with KMS.
    let code = match error.code {
        "InvalidSignatureException" => "SignatureDoesNotMatch",
        "ValidationException" => "ValidationError",
        "UnrecognizedClientException" => "InvalidClientTokenId",
        // These two keep their suffix. `ExpiredToken` without it is the error for an expired session.
        EXPIRED_WEB_IDENTITY => "ExpiredTokenException",
        "RegionDisabledException" => "RegionDisabledException",
        code => code.trim_suffix("Exception"),
    };
    let status = match error.status {
        400 if FORBIDDEN_ERRORS.contains(&code) => 403,
        status => status,
    };

    let text = |text| MemberValue::Text(Cow::Borrowed(text));
    let details = vec![("Type", text(error_type)), ("Code", text(code)), ("Message", text(&*error.message))];
    let members = vec![("Error", MemberValue::Group(details)), ("RequestId", MemberValue::Text(id.to_string().into()))];
    let mut response = formatted_response(status, format, namespace, ERROR_ROOT, &members);
    mark_outcome(&mut response, error);
    response
}

/// Returns a response whose root element is `name`.
pub(crate) fn formatted_response(
    status: u16,
    format: Format,
    namespace: &str,
    name: &'static str,
    members: &[(&'static str, MemberValue<'_>)],
) -> Response<Full<Bytes>> {
    match format {
        Format::Xml => xml_response(status, namespace, name, members),
        Format::Json => {
            let mut body = ObjectWriter::new();
            match name {
                // In JSON, an error has no root element.
                ERROR_ROOT => write_json(&mut body, members),
                name => _ = body.object(name, |body| write_json(body, members)),
            }
            build_response(status, JSON, body.finish())
        }
    }
}

/// Returns an XML response whose root element is `name`.
pub(crate) fn xml_response(
    status: u16,
    namespace: &str,
    name: &str,
    members: &[(&str, MemberValue<'_>)],
) -> Response<Full<Bytes>> {
    let mut body = format!("<{name} xmlns=\"{namespace}\">\n");
    members.iter().for_each(|(name, member)| write_xml(&mut body, name, member, 1));
    body += &format!("</{name}>\n");
    build_response(status, XML, body.into_bytes())
}

fn write_xml(to: &mut String, name: &str, member: &MemberValue<'_>, depth: usize) {
    let indent = "  ".repeat(depth);
    *to += &format!("{indent}<{name}>");
    let text = match member {
        MemberValue::Text(text) => escape(text),
        MemberValue::Number(number) => number.to_string(),
        MemberValue::Boolean(value) => value.to_string(),
        MemberValue::Date(UnixMillis(at)) => iso_date(at / 1000),
        MemberValue::Group(members) => {
            to.push('\n');
            members.iter().for_each(|(name, child)| write_xml(to, name, child, depth + 1));
            indent
        }
        MemberValue::List(items) => {
            to.push('\n');
            items.iter().for_each(|item| write_xml(to, "member", item, depth + 1));
            indent
        }
    };
    *to += &format!("{text}</{name}>\n");
}

fn write_json(to: &mut ObjectWriter, members: &[(&'static str, MemberValue<'_>)]) {
    for (name, member) in members {
        match member {
            MemberValue::Text(text) => to.text(name, text),
            MemberValue::Number(number) => to.number(name, *number),
            MemberValue::Boolean(value) => to.boolean(name, *value),
            MemberValue::List(_) => {
                unreachable!("only IAM responses have lists, and they are always XML")
            }
            MemberValue::Date(UnixMillis(at)) => to.number(name, at / 1000),
            MemberValue::Group(members) => to.object(name, |to| write_json(to, members)),
        };
    }
}

/// Escapes text for XML. Characters that XML does not allow become `?`.
pub fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            '\'' => out.push_str("&apos;"),
            // A parser would turn a literal carriage return into a line feed.
            '\r' => out.push_str("&#xD;"),
            '\t' | '\n' => out.push(c),
            c if c < ' ' || matches!(c, '\u{fffe}' | '\u{ffff}') => out.push('?'),
            c => out.push(c),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a client that requests JSON, as those without an SDK do, but gets XML. Also catches the reverse.
    #[test]
    fn json_is_returned_only_on_request() {
        let format_for = |accept: &'static str| {
            let accept = HeaderValue::from_static(accept);
            Format::from_accept_header(&HeaderMap::from_iter([(header::ACCEPT, accept)]))
        };
        for accept in ["application/json", "Application/JSON;q=1, text/plain, */*"] {
            assert_eq!(format_for(accept), Format::Json, "{accept}");
        }
        for accept in ["*/*", "", "text/xml, application/json", "application/x-json"] {
            assert_eq!(format_for(accept), Format::Xml, "{accept}");
        }
        assert_eq!(Format::from_accept_header(&HeaderMap::new()), Format::Xml);
    }

    /// Catches a caller's text that breaks out of the XML.
    #[test]
    fn text_is_escaped() {
        assert_eq!(escape("a<b>&\"'\u{1}\u{e9}"), "a&lt;b&gt;&amp;&quot;&apos;?\u{e9}");
    }
}
