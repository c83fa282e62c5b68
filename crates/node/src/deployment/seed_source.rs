//! The value of `--seed-file`: a path, optionally preceded by `STACK=`, `@REGION=` or `STACK@REGION=`.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use keyrum_types::Region;
use serde::{Deserialize, Deserializer, de};

/// The length of the longest stack name. Source: AWS CloudFormation API Reference, CreateStack, `StackName`.
const STACK_NAME_CHARS_MAX: usize = 128;

/// A seed file or `cdk.out` directory, and where to deploy it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeedSource {
    /// The file or directory.
    pub path: PathBuf,
    /// The name of a template's stack, if the user chose one.
    pub stack: Option<String>,
    /// The Region of the resources that name none, if the user chose one.
    pub region: Option<Region>,
}

impl SeedSource {
    /// Parses an argument. The name of an existing file is always a plain path, even if it contains `=`.
    pub fn parse(argument: OsString) -> Result<Self, String> {
        let mut sides = argument.as_bytes().splitn(2, |byte| *byte == b'=');
        let target = String::from_utf8_lossy(sides.next().unwrap_or_default());
        let is_plain = target.contains(['/', '.']) || Path::new(&argument).exists();
        let path = match sides.next() {
            Some(path) if !is_plain => path,
            _ => return Self::from(PathBuf::from(&argument)).require_path(),
        };
        let (stack, region) = match target.split_once('@') {
            Some((stack, region)) => (Some(stack).filter(|name| !name.is_empty()), Some(region)),
            None => (Some(&*target), None),
        };
        let parse_region = |name: &str| {
            name.parse().map_err(|_| format!("{name:?} is not a Region name; write a name such as @eu-west-1=FILE"))
        };
        let source = Self {
            path: OsStr::from_bytes(path).into(),
            stack: stack.map(parse_stack_name).transpose()?,
            region: region.map(parse_region).transpose()?,
        };
        source.require_path()
    }

    /// Makes the path relative to `directory`, in which an existing file's name is again always a plain path.
    pub(crate) fn resolve_from(&mut self, directory: &Path) {
        let whole = directory.join(self.to_argument());
        if whole.exists() {
            *self = whole.into();
        } else {
            self.path = directory.join(&self.path);
        }
    }

    fn require_path(self) -> Result<Self, String> {
        if self.path.is_empty() {
            return Err("the file name is missing; write FILE or STACK@REGION=FILE".to_owned());
        }
        Ok(self)
    }

    /// Returns the argument that [`parse`](Self::parse) reads as this source.
    pub fn to_argument(&self) -> OsString {
        let mut target = self.stack.clone().unwrap_or_default();
        target.extend(self.region.as_ref().map(|region| format!("@{region}")));
        if !target.is_empty() {
            target.push('=');
        }
        OsString::from_iter([OsStr::new(&target), self.path.as_os_str()])
    }
}

fn parse_stack_name(name: &str) -> Result<String, String> {
    if Region::from_aws_name(name).is_some() {
        return Err(format!("{name} is a Region, but stands in the place of the stack name; write @{name}=FILE"));
    }
    let is_valid = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
        && name.len() <= STACK_NAME_CHARS_MAX;
    is_valid.then(|| name.to_owned()).ok_or_else(|| {
        format!("{name:?} is not a stack name; use up to {STACK_NAME_CHARS_MAX} letters, digits and hyphens, and begin with a letter")
    })
}

impl From<PathBuf> for SeedSource {
    fn from(path: PathBuf) -> Self {
        Self { path, stack: None, region: None }
    }
}

impl fmt::Display for SeedSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_argument().to_string_lossy())
    }
}

impl<'de> Deserialize<'de> for SeedSource {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Self::parse(String::deserialize(from)?.into()).map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a path that is mistaken for a stack name, a mistyped target that is accepted, and a source that changes
    /// on its way to a child process.
    #[test]
    fn targets_are_told_from_paths() {
        for (text, stack, region, path) in [
            ("a@b.yaml", None, None, "a@b.yaml"),
            ("out/env=test/a.yaml", None, None, "out/env=test/a.yaml"),
            ("keys=a=b.yaml", Some("keys"), None, "a=b.yaml"),
            ("@eu-west-1=a", None, Some("eu-west-1"), "a"),
            ("keys@eu-west-1=/a", Some("keys"), Some("eu-west-1"), "/a"),
        ] {
            let source = SeedSource::parse(text.into()).unwrap();
            assert_eq!(source.stack.as_deref(), stack);
            assert_eq!(source.region.as_ref().map(Region::as_str), region);
            assert_eq!(source.path, Path::new(path));
            assert_eq!(source.to_string(), text);
        }
        for text in ["", "=a", "keys=", "keys@=a", "my_keys=a", "eu-west-1=a"] {
            assert!(SeedSource::parse(text.into()).is_err(), "{text}");
        }
    }
}
