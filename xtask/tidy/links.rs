//! Checks that links and mentions of the manual's pages point to files and sections that exist.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use crate::repository;

/// Returns the lines of a Markdown page that are outside code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    let mut in_code_block = false;
    page.lines().filter(move |line| {
        let fence = line.trim_start().starts_with("```");
        in_code_block ^= fence;
        !in_code_block && !fence
    })
}

/// Returns the anchor that GitHub gives to a heading.
fn anchor(heading: &str) -> String {
    let allowed = heading.trim().chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    allowed.collect::<String>().to_lowercase().replace(' ', "-")
}

/// Returns the target of every link on a page, except external URLs.
fn targets(page: &str) -> Vec<String> {
    let text = prose(page).collect::<Vec<_>>().join("\n");
    let ends = text.split("](").skip(1);
    let targets = ends.filter_map(|rest| Some(rest.split_once(')')?.0.to_owned()));
    targets.filter(|target| !target.contains("://")).collect()
}

/// Resolves the `..` components of a path. Panics if it leaves the repository.
fn normalize(path: &Path) -> PathBuf {
    let mut normalized = PathBuf::new();
    for component in path.components() {
        match component {
            Component::ParentDir => assert!(normalized.pop(), "{} is outside the repository", path.display()),
            component => normalized.push(component),
        }
    }
    normalized
}

/// Catches a link to a page, file or section that no longer exists.
#[test]
fn every_link_has_a_target() {
    let texts = repository::texts().into_iter();
    let pages: BTreeMap<PathBuf, String> =
        texts.filter(|(name, _)| name.ends_with(".md")).map(|(name, text)| (PathBuf::from(name), text)).collect();
    let mut count = 0;
    for (name, text) in &pages {
        for target in targets(text) {
            count += 1;
            let (file, section) = target.split_once('#').unwrap_or((&target, ""));
            let path = match file {
                "" => name.clone(),
                file => normalize(&name.with_file_name(file)),
            };
            let exists = repository::root().join(&path).exists();
            assert!(exists, "{}: the link target {target} does not exist", name.display());
            if !section.is_empty() {
                let mut headings = prose(&pages[&path]).filter(|line| line.starts_with('#'));
                let exists = headings.any(|heading| anchor(heading.trim_start_matches('#')) == section)
                    || pages[&path].contains(&format!("<a id=\"{section}\">"));
                assert!(exists, "{}: the section {target} does not exist", name.display());
            }
        }
    }
    assert!(count > 50, "the check found only {count} links");
}

/// Catches a comment or message that names a page or a section which is not there any more, such as
/// docs/guides/lab.md, "Run a simulation".
#[test]
fn every_mentioned_page_exists() {
    let texts = repository::texts();
    let is_path = |c: char| c.is_alphanumeric() || "/-_.".contains(c);
    let mut sections = 0;
    for (name, text) in &texts {
        // Check the paths of pages. A path inside a URL belongs to another project.
        for (offset, _) in text.match_indices("docs/") {
            let word_before = text[..offset].rsplit(|c: char| c.is_whitespace() || c == '(').next();
            if word_before.is_some_and(|word| word.contains("://")) {
                continue;
            }

            let path: String = text[offset..].chars().take_while(|c| is_path(*c)).collect();
            let path = path.trim_end_matches('.');
            let exists = !path.ends_with(".md") || repository::root().join(path).exists();
            assert!(exists, "{name} mentions the missing page {path}");
        }
        // Check the section titles that follow a page's path in quotes.
        for (offset, mark) in text.match_indices(".md, \"") {
            let page = text[..offset].rsplit(|c| !is_path(c)).next().unwrap_or_default();
            let section = text[offset + mark.len()..].split('"').next().unwrap_or_default();
            let page_text = texts.iter().find(|(name, _)| *name == format!("{page}.md"));
            let (_, page_text) = page_text.unwrap_or_else(|| panic!("{name} mentions the missing page {page}.md"));
            let exists =
                prose(page_text).any(|line| line.starts_with('#') && line.trim_start_matches('#').trim() == section);
            assert!(exists, "{name} mentions a missing section of {page}.md: {section}");
            sections += 1;
        }
    }
    assert!(sections > 2, "the check found only {sections} sections");
}
