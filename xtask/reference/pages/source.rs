//! Finds items in Keyrum's source files by name, so that moving a file does not break a page.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::path::Path;

use keyrum_reference::root;
use syn::visit::Visit;
use syn::{Attribute, Expr, Item, Lit, Meta};

/// Directories that hold build output or installed packages.
const SKIPPED: [&str; 4] = ["target", "node_modules", "__pycache__", ".keyrum"];

/// Returns the path and content of every text file at or below `path`, sorted by path. Paths are relative to the
/// repository's root.
pub(crate) fn text_files(path: &str) -> Vec<(String, String)> {
    let full = root().join(path);
    let Ok(entries) = std::fs::read_dir(&full) else {
        let text = std::fs::read_to_string(&full).ok();
        return Vec::from_iter(text.map(|text| (path.to_owned(), text)));
    };
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let mut names: Vec<_> = names.filter(|name| !SKIPPED.contains(&&**name)).collect();
    names.sort();
    let below = |name: &String| text_files(&format!("{path}/{name}"));
    names.iter().flat_map(below).collect()
}

/// A Rust file, which is parsed when it is first needed.
pub(crate) struct SourceFile {
    /// The path from the repository's root.
    pub(crate) path: String,
    /// The file's content.
    pub(crate) text: String,
    /// The names of the top-level structs, enums, constants and functions, found without parsing the file.
    item_names: BTreeSet<String>,
    syntax: OnceCell<syn::File>,
}

impl SourceFile {
    fn new(path: String, text: String) -> Self {
        let name_in = |line: &str| {
            let is_keyword = |word: &&str| ["struct", "enum", "const", "fn"].contains(word);
            let words = line.split(|c: char| !c.is_alphanumeric() && c != '_');
            words.skip_while(|word| !is_keyword(word)).find(|word| !is_keyword(word)).map(str::to_owned)
        };
        let unindented = text.lines().filter(|line| line.starts_with(char::is_alphabetic));
        Self { item_names: unindented.filter_map(name_in).collect(), path, text, syntax: OnceCell::new() }
    }

    /// Returns the file's top-level items.
    pub(crate) fn items(&self) -> &[Item] {
        let parse = || syn::parse_file(&self.text).unwrap_or_else(|error| panic!("{}: {error}", self.path));
        &self.syntax.get_or_init(parse).items
    }

    /// Returns how closely another file is related to this one: the number of leading path components that they share,
    /// and whether this file names the other's crate. A greater value is closer.
    fn closeness(&self, other: &Self) -> (usize, bool) {
        let [ours, theirs] = [self, other].map(|file| Path::new(&file.path).with_extension(""));
        let pairs = ours.iter().zip(&theirs);
        let shared = pairs.take_while(|(one, other)| one == other).count();
        let package = other.path.split('/').nth(1).unwrap_or_default();
        (shared, self.text.contains(&format!("keyrum_{package}::")))
    }
}

/// An item and the file that defines it.
#[derive(Clone, Copy)]
pub(crate) struct Definition<'s> {
    pub(crate) file: &'s SourceFile,
    pub(crate) item: &'s Item,
}

/// The source files of all crates, without their tests.
pub(crate) struct SourceTree {
    pub(crate) files: Vec<SourceFile>,
}

impl SourceTree {
    /// Reads the source files of all crates.
    pub(crate) fn read() -> Self {
        let is_source = |path: &str| path.contains("/src/") && path.ends_with(".rs") && !path.contains("tests");
        let files = text_files("crates").into_iter();
        let files = files.filter(|(path, _)| is_source(path));
        Self { files: files.map(|(path, text)| SourceFile::new(path, text)).collect() }
    }

    /// Returns every struct, enum, constant and function with this name.
    fn definitions_of(&self, name: &str) -> Vec<Definition<'_>> {
        let mut definitions = Vec::new();
        for file in &self.files {
            if file.item_names.contains(name) {
                let items = file.items().iter();
                let items = items.filter(|item| name_of(item).is_some_and(|own| own == name));
                definitions.extend(items.map(|item| Definition { file, item }));
            }
        }
        definitions
    }

    /// Returns the one struct or enum with this name that has this field or variant.
    pub(crate) fn type_having(&self, name: &str, member: &str) -> Definition<'_> {
        let mut definitions = self.definitions_of(name);
        definitions.retain(|definition| match definition.item {
            Item::Struct(item) => {
                let mut names = item.fields.iter().filter_map(|field| field.ident.as_ref());
                names.any(|name| name == member)
            }
            Item::Enum(item) => item.variants.iter().any(|variant| variant.ident == member),
            _ => false,
        });
        match definitions[..] {
            [one] => one,
            _ => panic!(
                "{} types are named {name} and have the member {member}: update the name in xtask/reference",
                definitions.len()
            ),
        }
    }

    /// Returns the item that a name in `from` most likely refers to: the one in the most closely related file.
    pub(crate) fn resolve(&self, name: &str, from: &SourceFile) -> Definition<'_> {
        let mut definitions = self.definitions_of(name);
        let best = definitions.iter().map(|one| from.closeness(one.file)).max();
        definitions.retain(|one| Some(from.closeness(one.file)) == best);
        match definitions[..] {
            [one] => one,
            _ => panic!(
                "{} uses {name}, which has {} equally likely definitions: if it is a scalar in the file format, add \
                 it to SCALARS in xtask/reference",
                from.path,
                definitions.len()
            ),
        }
    }
}

fn name_of(item: &Item) -> Option<&syn::Ident> {
    match item {
        Item::Struct(item) => Some(&item.ident),
        Item::Enum(item) => Some(&item.ident),
        Item::Const(item) => Some(&item.ident),
        Item::Fn(item) => Some(&item.sig.ident),
        _ => None,
    }
}

/// Returns the last segment of a path, such as `Crash` for `FaultKind::Crash`.
pub(crate) fn last_segment(path: &syn::Path) -> String {
    let segment = path.segments.last().expect("a path has a segment");
    segment.ident.to_string()
}

/// Returns the value of a string literal.
pub(crate) fn string_literal(expression: &Expr) -> Option<String> {
    match expression {
        Expr::Lit(syn::ExprLit { lit: Lit::Str(text), .. }) => Some(text.value()),
        _ => None,
    }
}

/// Returns a doc comment on one line, and fails the test if there is none. `owner` names the commented item.
pub(crate) fn doc(attributes: &[Attribute], file: &SourceFile, owner: &str) -> String {
    let lines = attributes.iter().filter_map(|attribute| match &attribute.meta {
        Meta::NameValue(pair) if pair.path.is_ident("doc") => string_literal(&pair.value),
        _ => None,
    });
    let text: String = lines.collect();
    assert!(
        !text.trim().is_empty(),
        "{}: {owner} needs a doc comment, which becomes its description in docs/reference",
        file.path
    );
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Collects the paths and string literals in a syntax tree, in source order.
#[derive(Default)]
pub(crate) struct ExpressionContents {
    /// The last segment of each path.
    pub(crate) names: Vec<String>,
    /// The value of each string literal outside attributes and macro calls.
    pub(crate) strings: Vec<String>,
}

impl ExpressionContents {
    /// Returns the paths and string literals in an expression.
    pub(crate) fn of(expression: &Expr) -> Self {
        let mut contents = Self::default();
        contents.visit_expr(expression);
        contents
    }
}

impl Visit<'_> for ExpressionContents {
    fn visit_attribute(&mut self, _: &Attribute) {}

    fn visit_path(&mut self, path: &syn::Path) {
        self.names.push(last_segment(path));
    }

    fn visit_lit_str(&mut self, text: &syn::LitStr) {
        self.strings.push(text.value());
    }
}

/// Returns the expression that ends a block.
pub(crate) fn tail_expression(block: &syn::Block) -> &Expr {
    match block.stmts.last() {
        Some(syn::Stmt::Expr(expression, None)) => expression,
        _ => panic!("expected a block that ends with an expression"),
    }
}
