//! Decides what `keyrum cluster up` runs, from its topology file or the defaults of `keyrum dev`, and from its flags.

use std::path::{Path, PathBuf};

use keyrum_node::data::{DataDir, TOPOLOGY};
use keyrum_node::deployment::default_account;
use keyrum_node::topology::{Topology, TopologyError};
use keyrum_provision::contents::InitialContents;
use keyrum_types::Region;

use crate::serve::data_dir::require_stored_protections;
use crate::serve::layout::{Layout, LayoutFlags, add_missing};
use crate::{Failure, cli, selection};

/// The line that marks the topology of a cluster that was started without a file.
pub(super) const GENERATED: &str = "# `keyrum cluster up` without --config generates this file at each start.\n";

/// Returns the text of a user's file, which may have begun as a generated one, with the same line numbers.
pub(super) fn without_marker(text: &str) -> String {
    text.replace(GENERATED, "\n")
}

/// The cluster to start.
pub(super) struct Plan {
    pub(super) topology: Topology,
    /// The text from which the nodes read `topology`.
    pub(super) text: String,
    pub(super) contents: InitialContents,
}

impl Plan {
    /// Reads and checks the topology, the identities and the seed files.
    pub(super) fn read(args: &cli::Up) -> Result<Self, Failure> {
        let mut settings = args.deployment.to_toml();
        settings.extend(args.port.map(|port| format!("port = {port}\n")));
        settings.extend(args.require_waits.map(|is_on| format!("require_waits = {is_on}\n")));
        match &args.config {
            Some(file) => Self::from_file(args, file, &settings),
            None => Self::from_flags(args, &settings),
        }
    }

    fn from_file(args: &cli::Up, file: &Path, settings: &str) -> Result<Self, Failure> {
        let text = without_marker(&Topology::read_text(file)?);
        let (topology, text) = Topology::parse_with(file, &text, settings)?;
        let (mut deployment, file) = (topology.deployment(), file.display());
        if !args.deployment.regions.is_empty() && args.deployment.regions != deployment.regions {
            let listed = Vec::from_iter(deployment.regions.iter().map(Region::as_str)).join(",");
            return Err(format!("--regions differs from the Regions of {file}, which are {listed}; edit the file's [[region]] tables, or omit --config").into());
        }
        // The cluster also runs the Regions that were added later.
        let data = selection::data_dir_to_start(args.data.as_deref(), &topology);
        if let Ok(data_dir) = DataDir::read(&data) {
            let recorded = data_dir.manifest().regions.iter();
            add_missing(&mut deployment.regions, recorded.map(|region| region.name.clone()));
        }
        let contents = InitialContents::read_for_any_region(&deployment, Some(data), args.seed_options.clone())?;
        contents.require_regions(&deployment.regions, &format!("add a [[region]] table to {file}"))?;
        Ok(Self { topology, text, contents })
    }

    fn from_flags(args: &cli::Up, settings: &str) -> Result<Self, Failure> {
        let data = args.data.clone().unwrap_or_else(|| PathBuf::from(cli::DEFAULT_DATA_DIR));
        let copy = data.join(TOPOLOGY);
        // The defaults accept any access key and allow a reset, so they must not replace an operator's settings.
        if copy.exists() && !Topology::read_text(&copy)?.contains(GENERATED) {
            return Err(format!(
                "the cluster in {} has a topology file, and would become an open test cluster without it; pass that file \
                 or its copy {} with --config, or choose another directory with --data",
                data.display(),
                copy.display()
            ).into());
        }

        let layout = Layout::from_flags(&LayoutFlags {
            deployment: &args.deployment,
            seed_options: args.seed_options.clone(),
            nodes: args.nodes,
            data: Some(data.clone()),
        })?;
        let mut text = format!("{GENERATED}credentials = \"any\"\ntest_clock = true\n");
        if args.deployment.account.is_none() && layout.account != default_account() {
            text += &format!("account = \"{}\"\n", layout.account);
        }
        for (region, nodes) in &layout.regions {
            let nodes = Vec::from_iter(nodes.iter().map(|id| format!("{{ id = {id} }}"))).join(", ");
            text += &format!("\n[[region]]\nname = \"{region}\"\nnodes = [{nodes}]\n");
        }

        let (topology, text) = Topology::parse_with(&copy, &text, settings).map_err(|error| match error {
            TopologyError::Invalid { what, .. } => TopologyError::Flags(what),
            other => other,
        })?;
        // The user may have edited the generated file.
        require_stored_protections(&data, &topology)?;
        Ok(Self { topology, text, contents: layout.contents })
    }
}
