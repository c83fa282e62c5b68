//! Creates the web console according to the command-line flags.

use std::sync::Arc;

use keyrum_console::{Access, Console};
use keyrum_control::controller::LocalCluster;
use keyrum_endpoint::console::ConsoleHandler;
use keyrum_node::data::DataDir;
use keyrum_node::topology::{Credentials, Topology};
use keyrum_peers::NodeName;
use keyrum_runtime::World;

use crate::{Failure, cli};

/// Returns the console's access rules, or `None` if the console is disabled. If the cluster accepts only the
/// credentials of declared identities, the console requires the admin token of `node`. The rules then hold the token's
/// path and value.
pub(crate) fn access(
    flags: &cli::Console,
    topology: &Topology,
    data_dir: &DataDir,
    node: &NodeName,
) -> Result<Option<Access>, Failure> {
    if flags.no_console {
        return Ok(None);
    }
    let admin_token = match topology.credentials {
        Credentials::Any => None,
        Credentials::Declared => {
            let file = std::path::absolute(data_dir.admin_token_file(node))?;
            let token = std::fs::read_to_string(&file).map_err(|error| format!("{}: {error}", file.display()))?;
            Some((file.display().to_string(), token))
        }
    };
    Ok(Some(Access { shared: flags.share_console, operator: admin_token, ..Access::default() }))
}

/// Creates the console of a cluster.
pub(crate) fn create(
    world: &World,
    topology: &Topology,
    cluster: &LocalCluster,
    access: Access,
) -> Arc<dyn ConsoleHandler> {
    let mock_stores = topology.key_stores.mocks.connection_settings();
    Arc::new(Console::new(world, cluster.clone(), mock_stores, access))
}
