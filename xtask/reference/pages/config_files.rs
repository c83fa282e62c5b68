//! Generates the pages of the topology, seed and identity files.

use keyrum_reference::check_generated;

use crate::schema::{Schema, Syntax};
use crate::source::SourceTree;

/// Catches a field of the topology file that is undocumented, or that the page describes differently from the code.
#[test]
fn the_topology_page_is_current() {
    let (page, source) = ("docs/reference/topology.md", SourceTree::read());
    let mut schema = Schema::new(&source, Syntax::Toml);
    let root = source.type_having("Topology", "credentials");
    check_generated(page, "fields", &schema.sections(root));
    check_generated(page, "values", &schema.values());
}

/// Catches a field of Keyrum's seed format that is undocumented, or that the page describes differently from the code.
#[test]
fn the_seed_page_is_current() {
    let (page, source) = ("docs/reference/seed.md", SourceTree::read());
    let keyrum_format = source.type_having("File", "keys");
    let fields = Schema::new(&source, Syntax::Yaml).sections(keyrum_format);
    check_generated(page, "fields", &fields);
}

/// Catches a field of the identity file that is undocumented, or that the page describes differently from the code.
#[test]
fn the_identities_page_is_current() {
    let source = SourceTree::read();
    let root = source.type_having("IdentitiesForm", "accounts");
    let fields = Schema::new(&source, Syntax::Toml).sections(root);
    check_generated("docs/reference/identities.md", "fields", &fields);
}
