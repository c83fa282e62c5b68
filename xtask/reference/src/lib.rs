//! Keeps the generated parts of the manual's pages up to date.
//!
//! A generated part is the text between `<!-- NAME -->` and `<!-- end of NAME -->`. The rest of a page is handwritten.
//! The tests in `pages/` generate the parts of `docs/reference`.

use std::path::Path;

// Shared by path, because the package of the end-to-end tests depends on all of Keyrum.
#[path = "../../../tests/src/binary.rs"]
pub mod binary;

/// Returns the repository's root directory.
pub fn root() -> &'static Path {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let root = package.ancestors().nth(2);
    root.expect("the package is two levels below the root")
}

/// Returns a Markdown table.
pub fn markdown_table(columns: &[&str], rows: &[Vec<String>]) -> String {
    let line = |cells: &mut dyn Iterator<Item = &str>| {
        let cells: Vec<_> = cells.collect();
        format!("| {} |\n", cells.join(" | "))
    };
    let mut text = line(&mut columns.iter().copied());
    text += &line(&mut columns.iter().map(|_| "---"));
    for row in rows {
        text += &line(&mut row.iter().map(String::as_str));
    }
    text
}

/// Checks that a generated part of a page equals `generated`. With `KEYRUM_UPDATE_GOLDEN=1`, rewrites the part instead.
///
/// `page` is relative to the repository's root.
pub fn check_generated(page: &str, part: &str, generated: &str) {
    let path = root().join(page);
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{page}: {error}"));
    let (begin, end) = (format!("<!-- {part} -->\n"), format!("<!-- end of {part} -->"));
    let parts = text.split_once(&begin).and_then(|(before, rest)| {
        let (current, after) = rest.split_once(&end)?;
        Some((before, current, after))
    });
    let (before, current, after) = parts.unwrap_or_else(|| panic!("{page} lacks the markers {begin}{end}"));
    if current == generated {
        return;
    }
    if std::env::var_os("KEYRUM_UPDATE_GOLDEN").is_some_and(|value| value == "1") {
        let text = format!("{before}{begin}{generated}{end}{after}");
        std::fs::write(&path, text).expect("the page can be written");
        return;
    }
    // Report the first line that differs. Its number counts the opening marker, and starts at 1.
    let pairs = current.lines().zip(generated.lines());
    let equal_lines = pairs.take_while(|(old, new)| old == new).count();
    let [old, new] = [current, generated].map(|text| text.lines().nth(equal_lines).unwrap_or("(end)"));
    panic!(
        "{page} is stale in its part \"{part}\". Run this test with KEYRUM_UPDATE_GOLDEN=1 to regenerate it \
         (`make reference` does so for the package keyrum-reference), and review the diff.\n\
         The first difference is on line {}:\n     page: {old}\ngenerated: {new}",
        before.lines().count() + equal_lines + 2
    );
}
