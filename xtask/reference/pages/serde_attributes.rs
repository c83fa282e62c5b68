//! Reads `#[serde(...)]` attributes.

use syn::{Attribute, Ident, LitStr, Token};

/// The serde options of a type, field or variant, each with its value. An option without a value has an empty one.
pub(crate) struct SerdeOptions(Vec<(String, String)>);

/// The options that the generator supports, or that do not change the file format.
const SUPPORTED: [&str; 11] = [
    "alias",
    "default",
    "deny_unknown_fields",
    "deserialize_with",
    "expecting",
    "rename",
    "rename_all",
    "serialize_with",
    "skip",
    "skip_serializing_if",
    "untagged",
];

impl SerdeOptions {
    /// Parses the attributes. Fails the test on an option that would make a page wrong, such as `flatten`.
    pub(crate) fn parse(attributes: &[Attribute]) -> Self {
        let mut options = Vec::new();
        for attribute in attributes.iter().filter(|candidate| candidate.path().is_ident("serde")) {
            let parsed = attribute.parse_nested_meta(|option| {
                let name = crate::source::last_segment(&option.path);
                assert!(SUPPORTED.contains(&name.as_str()), "xtask/reference does not support #[serde({name})] yet");
                let value = if option.input.peek(Token![=]) {
                    option.value()?.parse::<LitStr>()?.value()
                } else {
                    String::new()
                };
                options.push((name, value));
                Ok(())
            });
            parsed.expect("a serde attribute is a list of options");
        }
        Self(options)
    }

    /// Returns every value of an option.
    pub(crate) fn all(&self, option: &str) -> impl Iterator<Item = &str> {
        let matching = self.0.iter().filter(move |(name, _)| name == option);
        matching.map(|(_, value)| value.as_str())
    }

    /// Returns the value of an option, if the option is present.
    pub(crate) fn get(&self, option: &str) -> Option<&str> {
        self.all(option).next()
    }

    /// Returns the name that a file uses for the field or variant with these options.
    pub(crate) fn name(&self, member: &Ident, container: &Self) -> String {
        if let Some(name) = self.get("rename") {
            return name.to_owned();
        }
        let name = member.to_string();
        match container.get("rename_all") {
            None => name,
            Some("lowercase") => name.to_lowercase(),
            Some("snake_case") => snake_case(&name),
            Some("kebab-case") => snake_case(&name).replace('_', "-"),
            Some("PascalCase") => {
                let capitalize = |word: &str| word[..1].to_uppercase() + &word[1..];
                name.split('_').map(capitalize).collect()
            }
            Some(rule) => panic!("xtask/reference does not support rename_all = {rule:?} yet"),
        }
    }
}

/// Converts a name such as `AfterSyncs` to `after_syncs`.
pub(crate) fn snake_case(name: &str) -> String {
    let mut converted = String::new();
    for character in name.chars() {
        if character.is_uppercase() && !converted.is_empty() {
            converted.push('_');
        }
        converted.push(character.to_ascii_lowercase());
    }
    converted
}
