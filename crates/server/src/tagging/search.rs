//! GetResources, GetTagKeys, GetTagValues and ListRequiredTags.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use keyrum_service::{Page, RequestContext, Service, ServiceError, TagFilter, TaggedKeysInput};
use keyrum_state::Key;
use keyrum_types::{AccountId, Arn, KeyId, Region, Resource, TaggingOperation, key_arn};

use super::{invalid_parameter, parse_arn};
use crate::ApiError;
use crate::protocol::fields::Fields;
use crate::protocol::json::ObjectWriter;

/// Deviation: AWS does not publish the default page size. Keyrum uses the maximum.
const RESOURCES_PER_PAGE: RangeInclusive<usize> = 1..=100;
const TAGS_PER_PAGE: RangeInclusive<usize> = 100..=500;

/// A request that reads tags.
pub struct Search {
    subject: Subject,
    /// The previous page's token.
    token: Option<String>,
}

enum Subject {
    Resources { selection: Selection, with_compliance: bool },
    TagKeys,
    TagValues(String),
    RequiredTags,
}

/// The keys that GetResources asks for.
enum Selection {
    Matching(TaggedKeysInput),
    /// The keys among these ARNs. A request that excludes all keys has none.
    Listed(Vec<String>),
}

impl Search {
    pub(super) fn tag_keys(input: &mut Fields<'_>) -> Self {
        Self { subject: Subject::TagKeys, token: token(input) }
    }

    pub(super) fn tag_values(input: &mut Fields<'_>) -> Self {
        Self { subject: Subject::TagValues(input.required_text("Key")), token: token(input) }
    }

    pub(super) fn required_tags(input: &mut Fields<'_>) -> Self {
        Self { subject: Subject::RequiredTags, token: input.text("NextToken").filter(|token| !token.is_empty()) }
    }

    /// Parses GetResources. The messages about combinations of parameters are Keyrum's own.
    pub(super) fn resources(input: &mut Fields<'_>) -> Result<Self, ApiError> {
        let token = token(input);
        let keys_max = page_size(input, "ResourcesPerPage", RESOURCES_PER_PAGE)?;
        let tags_max = page_size(input, "TagsPerPage", TAGS_PER_PAGE)?;
        let filters = input.structures("TagFilters").unwrap_or_default().into_iter().map(tag_filter);
        let filters = filters.collect::<Result<Vec<_>, _>>()?;
        let types = input.texts("ResourceTypeFilters").unwrap_or_default();
        let arns = input.texts("ResourceARNList");
        let with_compliance = input.boolean("IncludeComplianceDetails") == Some(true);
        let excludes_compliant = input.boolean("ExcludeCompliantResources") == Some(true);

        let is_paged = token.is_some() || keys_max.is_some() || tags_max.is_some();
        if arns.is_some() && (is_paged || !filters.is_empty() || !types.is_empty()) {
            return Err(invalid_parameter("ResourceARNList cannot be used with filters or pagination parameters"));
        }
        if excludes_compliant && !with_compliance {
            return Err(invalid_parameter("ExcludeCompliantResources requires IncludeComplianceDetails"));
        }

        // Without tag policies, every key is compliant.
        let includes_keys = types.is_empty() || types.iter().any(|name| name == "kms" || name == "kms:key");
        let selection = match arns {
            _ if excludes_compliant || !includes_keys => Selection::Listed(Vec::new()),
            Some(arns) => Selection::Listed(arns),
            None => Selection::Matching(TaggedKeysInput {
                filters,
                keys_max: keys_max.unwrap_or(*RESOURCES_PER_PAGE.end()),
                tags_max: tags_max.unwrap_or(usize::MAX),
                token: token.clone(),
            }),
        };
        Ok(Self { subject: Subject::Resources { selection, with_compliance }, token })
    }

    pub(crate) fn operation(&self) -> TaggingOperation {
        match self.subject {
            Subject::Resources { .. } => TaggingOperation::GetResources,
            Subject::TagKeys => TaggingOperation::GetTagKeys,
            Subject::TagValues(_) => TaggingOperation::GetTagValues,
            Subject::RequiredTags => TaggingOperation::ListRequiredTags,
        }
    }

    /// Executes the search, and returns the body of its response.
    pub(crate) async fn execute(
        &self,
        service: &Service,
        context: &RequestContext,
        to_api_error: impl Fn(ServiceError) -> ApiError,
    ) -> Result<Vec<u8>, ApiError> {
        let token = self.token.clone();
        let region = service.region();
        let body = match &self.subject {
            Subject::TagKeys => service.tag_names(context, None, token).await.map(|page| write_names("TagKeys", &page)),
            Subject::TagValues(name) => {
                let page = service.tag_names(context, Some(name.clone()), token).await;
                page.map(|page| write_names("TagValues", &page))
            }
            Subject::RequiredTags => {
                service.check_required_tags(context, token).await.map(|()| br#"{"RequiredTags":[]}"#.to_vec())
            }
            Subject::Resources { selection, with_compliance } => {
                let page = match selection {
                    Selection::Matching(input) => service.tagged_keys(context, input.clone()).await,
                    Selection::Listed(arns) => {
                        let ids = own_key_ids(arns, region, context.caller.account)?;
                        service.tagged_keys_by_id(context, &ids).await.map(|items| Page { items, next_marker: None })
                    }
                };
                page.map(|page| write_resources(region, &page, *with_compliance))
            }
        };

        body.map_err(|error| match (error, &self.token) {
            (ServiceError::InvalidMarker, Some(token)) => {
                invalid_parameter(format!("Pagination token is invalid={token}"))
            }
            (error, _) => to_api_error(error),
        })
    }
}

/// Returns a request's token. The last page has an empty one, with which many loops also start.
fn token(input: &mut Fields<'_>) -> Option<String> {
    input.text("PaginationToken").filter(|token| !token.is_empty())
}

fn page_size(input: &mut Fields<'_>, name: &str, range: RangeInclusive<usize>) -> Result<Option<usize>, ApiError> {
    if input.get(name).is_none() {
        return Ok(None);
    }
    match input.integer(name).and_then(|size| usize::try_from(size).ok()) {
        Some(size) if range.contains(&size) => Ok(Some(size)),
        _ => {
            Err(invalid_parameter(format!("{name} is not in the valid range of {} and {}", range.start(), range.end())))
        }
    }
}

fn tag_filter(mut filter: Fields<'_>) -> Result<TagFilter, ApiError> {
    // Keyrum's own message.
    let name = filter.text("Key").ok_or_else(|| invalid_parameter("Each of the TagFilters must have a Key"))?;
    Ok(TagFilter { name, values: filter.texts("Values").unwrap_or_default() })
}

/// Returns the different IDs in those ARNs that can name a key of this Region and account.
fn own_key_ids(arns: &[String], region: &Region, account: AccountId) -> Result<Vec<KeyId>, ApiError> {
    let mut ids = BTreeSet::new();
    for text in arns {
        parse_arn(text, region)?;
        if let Some(Arn { resource: Resource::Key(id), .. }) = Arn::parse(text)
            && let Ok(id) = id.parse::<KeyId>()
            && key_arn(region, account, id) == *text
        {
            ids.insert(id);
        }
    }
    Ok(ids.into_iter().collect())
}

/// Starts a response with its token, which is empty on the last page.
fn page_writer<T>(page: &Page<T>) -> ObjectWriter {
    let mut response = ObjectWriter::new();
    response.text("PaginationToken", page.next_marker.as_deref().unwrap_or_default());
    response
}

fn write_names(member: &'static str, page: &Page<String>) -> Vec<u8> {
    let mut response = page_writer(page);
    response.texts(member, &page.items);
    response.finish()
}

fn write_resources(region: &Region, page: &Page<Arc<Key>>, with_compliance: bool) -> Vec<u8> {
    let mut response = page_writer(page);
    response.objects("ResourceTagMappingList", &page.items, |resource, key| {
        resource.text("ResourceARN", &key_arn(region, key.account, key.id));
        resource.objects("Tags", &key.tags, |tag, (name, value)| {
            tag.text("Key", name).text("Value", value);
        });
        if with_compliance {
            resource.raw(
                "ComplianceDetails",
                br#"{"NoncompliantKeys":[],"KeysWithNoncompliantValues":[],"ComplianceStatus":true}"#,
            );
        }
    });
    response.finish()
}
