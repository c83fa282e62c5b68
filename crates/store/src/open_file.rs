//! Describes the files that the log has open, so that the `presence` module can check them.

use std::io;
use std::sync::Arc;

use crate::StoreError;
use crate::disk::{DiskFile, FileChange};
use crate::error::IoContext;

/// A file that the log has open for writing, and what it must look like.
#[derive(Clone)]
pub(crate) struct OpenFile {
    pub(crate) file: Arc<dyn DiskFile>,
    /// The path relative to the store's directory.
    pub(crate) name: String,
    /// Some bytes that the file must have, which may be none.
    pub(crate) expected: Vec<u8>,
    /// The offset of those bytes.
    pub(crate) offset: u64,
}

impl OpenFile {
    /// Fails if the file has been changed. `dir` is the path of the store's directory.
    pub(crate) fn check(&self, dir: &str) -> Result<(), StoreError> {
        let change = self.file.find_change(&self.name, self.offset, &self.expected);
        require_unchanged(change, dir, &self.name)
    }
}

/// Fails unless the file `name` in the directory `dir` was found unchanged.
pub(crate) fn require_unchanged(
    change: io::Result<Option<FileChange>>,
    dir: &str,
    name: &str,
) -> Result<(), StoreError> {
    match change.io_context(format_args!("{dir}/{name}"), "checking")? {
        None => Ok(()),
        Some(change) => Err(StoreError::Lost { file: format!("{dir}/{name}"), change }),
    }
}

/// The log's open files, as of its last acknowledged frame.
#[derive(Clone)]
pub(crate) struct OpenFiles {
    /// The newest segment.
    pub(crate) segment: Arc<OpenFile>,
    pub(crate) mark: Option<Arc<OpenFile>>,
}
