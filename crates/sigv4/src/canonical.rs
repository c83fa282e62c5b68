//! Builds the canonical request, the normalized form of an HTTP request that a signature covers. Source: AWS IAM User
//! Guide, "Create a signed AWS API request", step 1.

use std::borrow::Cow;

use hyper::HeaderMap;
use hyper::header::{self, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC};

use crate::hex;

/// Up to this many headers are searched linearly. With more, each name is looked up in the header map.
const LINEAR_SEARCH_HEADERS_MAX: usize = 24;

/// The maximum number of headers that a signature may cover. SDKs sign about ten.
const SIGNED_HEADERS_MAX: usize = 128;

/// The query parameter that holds the signature, and that the signature therefore cannot cover.
pub const SIGNATURE_PARAMETER: &str = "X-Amz-Signature";

/// The `x-amz-` headers that need not be signed. The AWS SDK for .NET does not sign them, and they do not affect how
/// Keyrum handles a request. Source: aws-sdk-net, `AWS4Signer`.
const UNSIGNED_HEADERS_ALLOWED: [&str; 1] = ["x-amz-user-agent"];

/// The parts of an HTTP request from which its canonical request is built.
pub struct CanonicalRequest<'a> {
    /// The HTTP method, such as `POST`.
    pub method: &'a str,
    /// The path, already in canonical form (see [`canonical_path`]).
    pub path: &'a str,
    /// The query string, as it was sent.
    pub query: &'a str,
    /// Whether the signature is in the query string, as in a presigned URL.
    pub signature_in_query: bool,
    /// All headers of the request, signed or not.
    pub headers: &'a HeaderMap,
    /// The authority of an HTTP/2 request, which takes the place of the `Host` header.
    pub authority: Option<&'a str>,
    /// The names of the signed headers.
    pub signed_headers: &'a SignedHeaders<'a>,
    /// The SHA-256 hash of the body.
    pub body_hash: [u8; 32],
}

/// The names of the headers that a signature covers.
pub struct SignedHeaders<'a> {
    /// The original list, separated by semicolons.
    text: &'a str,
    /// The names, split at semicolons. Splitting stops once there are more than `SIGNED_HEADERS_MAX`.
    names: Vec<&'a str>,
}

impl<'a> SignedHeaders<'a> {
    /// Splits the value of `SignedHeaders=` into names.
    pub fn parse(text: &'a str) -> Self {
        let mut names = Vec::with_capacity(16);
        let mut start = 0;
        // The names are short, so a simple loop finds the semicolons faster than a vectorized search.
        for (at, byte) in text.bytes().enumerate() {
            if byte == b';' && names.len() <= SIGNED_HEADERS_MAX {
                names.push(&text[start..at]);
                start = at + 1;
            }
        }
        names.push(&text[start..]);
        Self { text, names }
    }

    fn contains(&self, name: &str) -> bool {
        self.names.contains(&name)
    }

    /// Returns the first header that must be signed but is not. The required headers are `host` and all `x-amz-`
    /// headers of the request except `UNSIGNED_HEADERS_ALLOWED`.
    ///
    /// Deviation: AWS does not publish the list that it enforces. The guide states that a signature must include these
    /// headers, so Keyrum rejects a request that leaves one of them unsigned.
    pub fn first_unsigned_required<'h>(&self, headers: &'h HeaderMap) -> Option<&'h str> {
        if !self.contains(header::HOST.as_str()) {
            return Some("host");
        }
        let amz = headers.keys().map(HeaderName::as_str);
        amz.filter(|name| name.starts_with("x-amz-") && !UNSIGNED_HEADERS_ALLOWED.contains(name))
            .find(|name| !self.contains(name))
    }
}

/// The list of signed headers is not lower-case and sorted, is too long, or names a header that the request lacks.
#[derive(Debug, PartialEq, Eq)]
pub struct InvalidSignedHeaders;

impl CanonicalRequest<'_> {
    /// Appends the canonical request to `out`.
    ///
    /// The names of the signed headers must be lower-case and in ascending order, as SigV4 requires. Each request
    /// therefore has only one valid list of names.
    pub fn write_to(&self, out: &mut Vec<u8>) -> Result<(), InvalidSignedHeaders> {
        for line in [self.method, self.path] {
            out.extend_from_slice(line.as_bytes());
            out.push(b'\n');
        }
        canonical_query(self.query, self.signature_in_query, out);
        out.push(b'\n');

        let SignedHeaders { text, names } = self.signed_headers;
        // Unlike `any`, this fold has no early exit, so the compiler can vectorize it.
        let has_upper_case = text.bytes().fold(false, |any, byte| any | byte.is_ascii_uppercase());
        if has_upper_case || names.len() > SIGNED_HEADERS_MAX {
            return Err(InvalidSignedHeaders);
        }

        // For a few headers, a linear search is faster than hashing each name.
        let mut header_list = [("", None); LINEAR_SEARCH_HEADERS_MAX];
        let header_list = if self.headers.len() <= LINEAR_SEARCH_HEADERS_MAX {
            let all = header_list.iter_mut().zip(self.headers);
            all.for_each(|(slot, (name, value))| *slot = (name.as_str(), Some(value)));
            Some(&header_list[..self.headers.len()])
        } else {
            None
        };

        // Write one `name:value` line for each signed header.
        let mut previous = "";
        for &name in names {
            if name <= previous {
                return Err(InvalidSignedHeaders);
            }
            previous = name;
            out.extend_from_slice(name.as_bytes());
            out.push(b':');
            match header_list {
                Some(header_list) => {
                    let all = header_list.iter().filter(|(header, _)| *header == name);
                    self.write_header_values(name, all.filter_map(|(_, value)| *value), out)?;
                }
                None => self.write_header_values(name, self.headers.get_all(name).iter(), out)?,
            }
            out.push(b'\n');
        }

        out.push(b'\n');
        out.extend_from_slice(text.as_bytes());
        out.push(b'\n');
        out.extend_from_slice(&hex(&self.body_hash));
        Ok(())
    }

    /// Appends the values of one header, separated by commas. Fails if the request lacks the header.
    fn write_header_values<'h>(
        &self,
        name: &str,
        mut values: impl Iterator<Item = &'h HeaderValue>,
        out: &mut Vec<u8>,
    ) -> Result<(), InvalidSignedHeaders> {
        match (values.next(), self.authority) {
            (Some(first), _) => write_trimmed(first, out),
            (None, Some(authority)) if name == header::HOST.as_str() => {
                out.extend_from_slice(authority.as_bytes());
            }
            (None, _) => return Err(InvalidSignedHeaders),
        }
        for value in values {
            out.push(b',');
            write_trimmed(value, out);
        }
        Ok(())
    }
}

/// Appends a header value without leading or trailing whitespace, and with each run of spaces reduced to one.
fn write_trimmed(value: &HeaderValue, out: &mut Vec<u8>) {
    let value = value.as_bytes().trim_ascii();
    // Fast path: most values contain no spaces.
    if !value.contains(&b' ') || !value.windows(2).any(|pair| pair == b"  ") {
        out.extend_from_slice(value);
        return;
    }
    let mut after_space = false;
    for &byte in value {
        if !(after_space && byte == b' ') {
            out.push(byte);
        }
        after_space = byte == b' ';
    }
}

/// Decodes a query, sorts its pairs and encodes them again. A plus sign means a space, as it does when the parameters
/// are parsed, so that queries with different meanings never have the same signature.
fn canonical_query(query: &str, signature_in_query: bool, out: &mut Vec<u8>) {
    if query.is_empty() {
        return;
    }
    let mut pairs: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let name = reencode(name);
        if !(signature_in_query && name == SIGNATURE_PARAMETER.as_bytes()) {
            pairs.push((name, reencode(value)));
        }
    }
    pairs.sort_unstable();
    for (number, (name, value)) in pairs.iter().enumerate() {
        if number > 0 {
            out.push(b'&');
        }
        out.extend_from_slice(name);
        out.push(b'=');
        out.extend_from_slice(value);
    }
}

fn reencode(text: &str) -> Vec<u8> {
    percent_encode(url_decode(text)).into_bytes()
}

/// Percent-encodes every byte except the unreserved characters of RFC 3986.
pub fn percent_encode(text: impl AsRef<[u8]>) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    percent_encoding::percent_encode(text.as_ref(), RESERVED).collect()
}

/// Returns a request's path as every service except S3 signs it: normalized, with each segment encoded once more.
pub fn canonical_path(path: &str) -> Cow<'static, str> {
    if path == "/" {
        return Cow::Borrowed("/");
    }
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => _ = segments.pop(),
            _ => segments.push(percent_encode(segment)),
        }
    }
    if path.ends_with('/') {
        segments.push(String::new());
    }
    format!("/{}", segments.join("/")).into()
}

/// Decodes a URL-encoded name or value, including `+` for a space. An invalid escape sequence is kept unchanged.
pub fn url_decode(text: &str) -> Vec<u8> {
    percent_encoding::percent_decode_str(&text.replace('+', " ")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(text: &str, signature_in_query: bool) -> String {
        let mut out = Vec::new();
        canonical_query(text, signature_in_query, &mut out);
        String::from_utf8(out).unwrap()
    }

    /// Catches queries with different meanings that have the same canonical form, and equivalent queries that do not.
    #[test]
    fn equivalent_queries_have_one_canonical_form() {
        let header_signed = |text: &str| query(text, false);
        let presigned = |text: &str| query(text, true);
        assert_eq!(header_signed("b=2&a=1&a=0&A=3&&c"), "A=3&a=0&a=1&b=2&c=");
        assert_eq!(header_signed("a=%7e%2f+%20%E1%88%B4%zz%"), "a=~%2F%20%20%E1%88%B4%25zz%25");
        assert_eq!(header_signed("a=%2B"), "a=%2B");
        assert_eq!(header_signed("a=b=c"), "a=b%3Dc");
        assert_eq!(header_signed("a=%ff&a=%fe"), "a=%FE&a=%FF");
        // Pairs are sorted by name and then by value, so "a" comes before "a-" although "a=" would come after it.
        assert_eq!(header_signed("a-=1&a=2"), "a=2&a-=1");
        assert_eq!(presigned("X-Amz-Signature=1&x=2"), "x=2");
        assert_eq!(presigned("X-Amz-%53ignature=1&x=2"), "x=2");
        assert_eq!(header_signed("X-Amz-Signature=1&x=2"), "X-Amz-Signature=1&x=2");
    }

    /// Catches the acceptance of a list of signed headers that is not in canonical form, or that names an absent
    /// header.
    #[test]
    fn signed_headers_must_be_sorted_lower_case_and_present() {
        let mut headers = HeaderMap::new();
        headers.insert("host", "h".parse().unwrap());
        headers.insert("b", "  x \t  y  ".parse().unwrap());
        let canonical = |names: &str| {
            let request = CanonicalRequest {
                method: "GET",
                path: "/",
                query: "",
                signature_in_query: false,
                headers: &headers,
                authority: None,
                signed_headers: &SignedHeaders::parse(names),
                body_hash: [0; 32],
            };
            let mut out = Vec::new();
            request.write_to(&mut out).map(|()| String::from_utf8(out).unwrap())
        };
        let text = canonical("b;host").unwrap();
        assert!(text.starts_with("GET\n/\n\nb:x \t y\nhost:h\n\nb;host\n0000"), "{text}");
        let many = (0..=SIGNED_HEADERS_MAX).map(|n| format!("b{n:04}")).collect::<Vec<_>>();
        for names in ["", "host;b", "b;b;host", "B;host", "b;;host", "b;host;", "a;b;host", &many.join(";")] {
            assert_eq!(canonical(names), Err(InvalidSignedHeaders), "{names}");
        }
    }

    /// Catches a header that affects the request but may be left unsigned, so that it could be changed in transit.
    #[test]
    fn unsigned_required_headers_are_reported() {
        let mut headers = HeaderMap::new();
        headers.insert("x-amz-target", "t".parse().unwrap());
        headers.insert("x-amzn-trace-id", "t".parse().unwrap());
        let unsigned = |names| SignedHeaders::parse(names).first_unsigned_required(&headers);
        assert_eq!(unsigned("x-amz-target"), Some("host"));
        assert_eq!(unsigned("host"), Some("x-amz-target"));
        assert_eq!(unsigned("host;x-amz-target"), None);
    }

    /// Catches the rejection of requests from the AWS SDK for .NET, and an exemption that also matches similar header
    /// names.
    #[test]
    fn the_user_agent_header_may_be_unsigned() {
        let mut headers = HeaderMap::new();
        headers.insert("x-amz-user-agent", "aws-sdk-dotnet".parse().unwrap());
        assert_eq!(SignedHeaders::parse("host").first_unsigned_required(&headers), None);
        headers.insert("x-amz-user-agents", "a".parse().unwrap());
        let unsigned = SignedHeaders::parse("host").first_unsigned_required(&headers);
        assert_eq!(unsigned, Some("x-amz-user-agents"));
    }
}
