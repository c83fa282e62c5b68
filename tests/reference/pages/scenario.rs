//! Generates `scenario.md`: the fields of a scenario file, and its fault kinds, events and workloads.

use keyrum_reference::golden;
use syn::visit::Visit as _;
use syn::{Expr, ImplItem, Item};

use crate::schema::{self, Schema, Syntax};
use crate::serde_attributes::snake_case;
use crate::source::{self, Found, Leaves, Source};
use crate::text::{code, table};

const PAGE: &str = "docs/reference/scenario.md";

/// Returns the cells of each row of a constant array of tuples, which is defined in the same file as `owner`.
fn constant_rows<'s>(source: &'s Source, name: &str, owner: Found<'_>) -> Vec<Vec<&'s Expr>> {
    let Item::Const(item) = source.resolve(name, owner.file).item else {
        panic!("{name} is a constant");
    };
    let value = match &*item.expr {
        Expr::Block(block) => source::tail(&block.block),
        value => value,
    };
    let Expr::Array(rows) = value else {
        panic!("{name} is an array");
    };
    let cells = |row: &'s Expr| match row {
        Expr::Tuple(row) => row.elems.iter().collect(),
        _ => panic!("{name} holds tuples"),
    };
    rows.elems.iter().map(cells).collect()
}

/// Returns the doc comment of the variant that a path of variants such as `["Named", "Answer"]` leads to.
fn variant_doc(source: &Source, owner: Found<'_>, path: &[String]) -> String {
    let Item::Enum(item) = owner.item else {
        panic!("{path:?} is a path into an enum");
    };
    let variant = item.variants.iter().find(|one| one.ident == path[0]);
    let variant = variant.expect("the enum has the variant");
    let Some(inner) = variant.fields.iter().next() else {
        return source::doc(&variant.attrs, owner.file, &path[0]);
    };
    let mut leaves = Leaves::default();
    leaves.visit_type(&inner.ty);
    let inner = source.resolve(&leaves.names[0], owner.file);
    variant_doc(source, inner, &path[1..])
}

/// Returns the list of settings in the arm for `variant` of `NamedFault::settings`.
fn named_settings<'s>(source: &'s Source, variant: &str) -> &'s Expr {
    let items = source.with_member("NamedFault", variant).file.items();
    let mut members = items.iter().flat_map(|item| match item {
        Item::Impl(item) => &item.items[..],
        _ => &[],
    });
    let body = members.find_map(|member| match member {
        ImplItem::Fn(method) if method.sig.ident == "settings" => Some(source::tail(&method.block)),
        _ => None,
    });
    let Some(Expr::Match(body)) = body else {
        panic!("NamedFault::settings ends with a match");
    };
    let arm = body.arms.iter().find(|arm| {
        let mut leaves = Leaves::default();
        leaves.visit_pat(&arm.pat);
        leaves.names.iter().any(|name| name == variant)
    });
    &arm.expect("every variant has an arm").body
}

fn name(cell: &Expr) -> String {
    code(source::string(cell).expect("the second cell is the name"))
}

fn fault_kinds(source: &Source) -> String {
    let kinds = source.with_member("FaultKind", "Blackout");
    let row = |cells: Vec<&Expr>| {
        let settings = match cells[2] {
            Expr::MethodCall(call) => named_settings(source, &Leaves::of(&call.receiver).names[0]),
            list => list,
        };
        let settings = Leaves::of(settings).names;
        let settings: Vec<_> = settings.iter().map(|one| code(snake_case(one))).collect();
        let settings = match settings.is_empty() {
            true => "none".to_owned(),
            false => settings.join(", "),
        };
        let doc = variant_doc(source, kinds, &Leaves::of(cells[0]).names);
        vec![name(cells[1]), settings, doc]
    };
    let rows = constant_rows(source, "TABLE", kinds).into_iter().map(row);
    table(&["Kind", "Settings", "Effect"], &Vec::from_iter(rows))
}

fn events(source: &Source) -> String {
    let events = source.with_member("Event", "VoteWon");
    let row = |cells: Vec<&Expr>| {
        let doc = variant_doc(source, events, &Leaves::of(cells[0]).names);
        vec![name(cells[1]), doc]
    };
    let rows = constant_rows(source, "NAMES", events).into_iter().map(row);
    table(&["Event", "Occurs when"], &Vec::from_iter(rows))
}

fn workloads(source: &Source) -> String {
    let kinds = source.with_member("Kind", "KeyLifecycle");
    let Item::Enum(item) = kinds.item else {
        panic!("the kinds of workloads are an enum");
    };
    let rows = schema::variant_rows(kinds.file, item);
    table(&["Kind", "Requests"], &rows)
}

/// Catches a field, fault kind, event or workload that is undocumented, or that the page describes differently from
/// the code.
#[test]
fn the_page_is_current() {
    let source = Source::read();
    let mut schema = Schema::new(&source, Syntax::Toml);
    let root = source.with_member("Scenario", "title");
    golden(PAGE, "fields", &schema.sections(root));
    golden(PAGE, "values", &schema.values());
    golden(PAGE, "faults", &fault_kinds(&source));
    golden(PAGE, "events", &events(&source));
    golden(PAGE, "workloads", &workloads(&source));
}
