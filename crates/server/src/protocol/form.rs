//! Decodes forms and query strings.

/// The `Version` parameter by which a request without a valid signature selects IAM.
pub(crate) const IAM_API_VERSION: &str = "2010-05-08";

/// Returns the decoded name-value pairs of a form or query string. Invalid UTF-8 becomes replacement characters.
pub fn form_pairs(form: &str) -> impl Iterator<Item = (String, String)> {
    form_urlencoded::parse(form.as_bytes()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a form whose escapes are not decoded, or that makes decoding fail.
    #[test]
    fn forms_are_decoded() {
        let pairs: Vec<_> = form_pairs("a=b%2Fc+d&&e&f=%zz%4&g=%ff=").collect();
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        assert_eq!(pairs, [pair("a", "b/c d"), pair("e", ""), pair("f", "%zz%4"), pair("g", "\u{fffd}=")]);
    }
}
