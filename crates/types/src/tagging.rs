//! The operations of the Resource Groups Tagging API that Keyrum serves.

use std::fmt;

use serde::{Deserialize, Serialize};

wire_names! {
    /// An operation of the tagging API. Its policy action has the same name, and the prefix `tag`.
    TaggingOperation {
        /// Lists resources with their tags.
        GetResources = "GetResources",
        /// Lists the tag keys in use.
        GetTagKeys = "GetTagKeys",
        /// Lists the values in use for one tag key.
        GetTagValues = "GetTagValues",
        /// Adds tags to several resources.
        TagResources = "TagResources",
        /// Removes tags from several resources.
        UntagResources = "UntagResources",
        /// Lists the tags that tag policies require.
        ListRequiredTags = "ListRequiredTags",
    }
}

impl TaggingOperation {
    /// Returns whether the operation can change the state.
    pub fn is_write(self) -> bool {
        match self {
            Self::GetResources | Self::GetTagKeys | Self::GetTagValues | Self::ListRequiredTags => false,
            Self::TagResources | Self::UntagResources => true,
        }
    }
}
