//! Implements TagResource, UntagResource and ListResourceTags.

use std::sync::LazyLock;

use keyrum_state::{Command, Key, command};
use regex::Regex;

use crate::request::pagination::{LIST_RESOURCE_TAGS, Markers, Page, PageRequest};
use crate::request::resolve::{AccountScope, KeyAccessRequest};
use crate::{Operations, RequestContext, ServiceError};

/// The parameters of TagResource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TagResourceInput {
    /// The key's ID or ARN.
    pub key_id: String,
    /// The tags' keys and values, in request order. The state machine rejects duplicates.
    pub tags: Vec<(String, String)>,
}

/// The parameters of UntagResource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UntagResourceInput {
    /// The key's ID or ARN.
    pub key_id: String,
    /// The keys of the tags to remove. Tags that the KMS key does not have are ignored.
    pub tag_keys: Vec<String>,
}

/// The parameters of ListResourceTags.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListResourceTagsInput {
    /// The key's ID or ARN.
    pub key_id: String,
    /// The page to return.
    pub page: PageRequest,
}

impl Operations {
    /// Adds tags or replaces their values.
    pub async fn tag_resource(&self, ctx: &RequestContext, input: TagResourceInput) -> Result<(), ServiceError> {
        let mut tags = input.tags;
        self.drop_material_tag(&mut tags);
        let key = self.resolve_key_id(ctx, &input.key_id, AccountScope::Own)?;
        let validation = check_tag_characters(&tags);
        let mut command = Command::TagResource(command::TagResource { key, tags });
        if validation.is_err() {
            // Errors about the key or authorization take precedence over the invalid tag.
            self.log().preview(ctx, &mut command).await?;
            return validation;
        }
        self.log().propose(ctx, command).await.map(drop)
    }

    /// Removes tags.
    pub async fn untag_resource(&self, ctx: &RequestContext, input: UntagResourceInput) -> Result<(), ServiceError> {
        let key = self.resolve_key_id(ctx, &input.key_id, AccountScope::Own)?;
        let command = Command::UntagResource(command::UntagResource { key, tag_keys: input.tag_keys });
        self.log().propose(ctx, command).await.map(drop)
    }

    /// Lists a key's tags, sorted by tag key.
    pub async fn list_resource_tags(
        &self,
        ctx: &RequestContext,
        input: ListResourceTagsInput,
    ) -> Result<Page<(String, String)>, ServiceError> {
        let limit = LIST_RESOURCE_TAGS.for_request(&input.page);
        let access = KeyAccessRequest::new("ListResourceTags", &input.key_id);
        self.with_key(ctx, AccountScope::Own, access, |key| {
            let markers = Markers {
                key: self.secrets().token_key(),
                operation: "ListResourceTags",
                account: ctx.caller.account,
                filter: key.id.to_string(),
            };
            list_resource_tags(key, &input.page, limit, markers)
        })
        .await
    }
}

/// The characters that are allowed in tag keys and values: letters, digits and spaces of any script, and a few symbols.
/// Source: AWS General Reference, "Tag naming limits and requirements".
pub(super) static VALID_TAG_TEXT: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = Regex::new(r"\A[\p{L}\p{N}\p{Z}+\-=._:/@]*\z");
    pattern.expect("the pattern is a valid regular expression")
});

/// Rejects tags that contain invalid characters.
///
/// The receiving node checks this, not the state machine, because the set of letters differs between Unicode versions,
/// and so between builds. Existing tags are not affected.
pub(crate) fn check_tag_characters(tags: &[(String, String)]) -> Result<(), ServiceError> {
    let mut texts = tags.iter().flat_map(|(name, value)| [name, value]);
    if texts.all(|text| VALID_TAG_TEXT.is_match(text)) { Ok(()) } else { Err(ServiceError::TagCharacters) }
}

fn list_resource_tags(
    key: &Key,
    page: &PageRequest,
    limit: usize,
    markers: Markers<'_>,
) -> Result<Page<(String, String)>, ServiceError> {
    let after = markers.position(page).map_err(|error| match &page.marker {
        Some(marker) => ServiceError::InvalidTagMarker { marker: marker.clone() },
        None => error,
    })?;
    let remaining = key.tags.iter().filter(|(name, _)| match &after {
        None => true,
        Some(after) => name.as_bytes() > after.as_slice(),
    });
    let tags = remaining.map(|(name, value)| (name.to_string(), value.to_string()));
    Ok(markers.page(tags, limit, |(name, _)| name.clone().into_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{OWN, TestRegion};

    /// Catches an accepted tag that AWS KMS rejects, and a rejected non-Latin tag that AWS KMS accepts.
    #[test]
    fn tags_have_letters_digits_and_blanks() {
        let check = |text: &str| {
            let good = "a".to_owned();
            let as_name = check_tag_characters(&[(text.to_owned(), good.clone())]);
            assert_eq!(check_tag_characters(&[(good, text.to_owned())]), as_name);
            as_name
        };
        for text in [
            "",
            "My Team+-=._:/@1",
            "Equipe\u{e9}",
            "\u{7d44}\u{7e54}",
            "\u{43a}\u{43e}\u{43c}\u{430}\u{43d}\u{434}\u{430}\u{a0}\u{664}",
        ] {
            assert_eq!(check(text), Ok(()), "{text}");
        }
        for text in ["My & My Team", "a,b", "100%", "a\tb", "a\nb", "\u{20ac}", "\u{1f600}", "a\u{200b}"] {
            assert_eq!(check(text), Err(ServiceError::TagCharacters), "{text:?}");
        }
    }

    /// Catches a tag that is skipped or repeated between pages.
    #[test]
    fn tags_are_listed_by_name() {
        let mut region = TestRegion::new();
        let key = region.key(1);
        let tags: Vec<(String, String)> =
            ["b", "a", "é", "c", "A"].map(|name| (name.to_owned(), format!("is {name}"))).into();
        region.apply(Command::TagResource(command::TagResource { key, tags }));
        let mut seen = Vec::new();
        let mut page = PageRequest::default();
        loop {
            let markers = Markers {
                key: &region.tokens,
                operation: "ListResourceTags",
                account: OWN.parse().unwrap(),
                filter: key.id.to_string(),
            };
            let (tagged_key, limit) = (region.state.key(key).unwrap(), 2);
            let listed = list_resource_tags(tagged_key, &page, limit, markers).unwrap();
            seen.extend(listed.items.into_iter().map(|(name, value)| format!("{name} {value}")));
            match listed.next_marker {
                None => break,
                marker => page = PageRequest { limit: None, marker },
            }
        }
        assert_eq!(seen, ["A is A", "a is a", "b is b", "c is c", "é is é"]);
    }
}
