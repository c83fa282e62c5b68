//! Lists all identifiers of the keys in a request, so that injected API faults can match a key by any of them.

use keyrum_crypto::parse_ciphertext;
use keyrum_state::KeyRef;
use keyrum_types::{alias_arn, key_arn};

use crate::RequestContext;
use crate::faults::FaultEffects;
use crate::request::resolve::named_key;

impl FaultEffects {
    /// Returns the IDs, ARNs, alias names and alias ARNs of the keys that `key_ids` or a ciphertext name. The result
    /// includes `key_ids` themselves.
    ///
    /// This reads the node's possibly stale state. It is meant for matching injected faults, not for authorization.
    pub fn key_names(&self, ctx: &RequestContext, key_ids: &[&str], ciphertext: Option<&[u8]>) -> Vec<String> {
        let region = self.group.region();
        let state = self.group.state();
        let ciphertext_key = ciphertext.and_then(|blob| {
            let name = parse_ciphertext(blob).ok()?.name();
            Some(KeyRef { account: name.account, id: name.key })
        });
        let resolved_keys = key_ids.iter().filter_map(|key_id| named_key(&state, ctx.caller.account, key_id));
        let mut names: Vec<_> = key_ids.iter().map(|key_id| (*key_id).to_owned()).collect();
        for key in resolved_keys.chain(ciphertext_key) {
            names.push(key.id.to_string());
            names.push(key_arn(region, key.account, key.id));
            for (alias, _) in state.aliases_of(key, None) {
                names.push(alias.to_string());
                names.push(alias_arn(region, key.account, alias));
            }
        }
        names
    }
}
