//! Handles `POST /recovery`, through which a node serves backups, the removal of Regions, and reconciliations, which
//! repair Regions whose multi-Region keys or identities have diverged.
//!
//! Requests and responses carry the state machine's own types, so both are binary values in `{"record": BASE64}`.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyrum_consensus::ReadMode;
use keyrum_peers::codec;
use keyrum_service::Service;
use keyrum_state::recovery::{IdentityVersions, KeyQuery, KeyView, RecoveryStep};
use keyrum_state::{IdentityName, KeyRef, Message};
use keyrum_types::{Region, byte_string};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::AdminError;

/// A recovery request. Each variant's comment names the type of its response. Add new variants only at the end.
#[derive(Debug, Serialize, Deserialize)]
pub enum RecoveryRequest {
    /// Returns the `RegionView`.
    Region,
    /// Returns a `KeyView` for each key, in a body that [`decode_key_views`] reads.
    Keys(KeyQuery),
    /// Commits a recovery step to the Region's log.
    Step(RecoveryStep),
    /// Pauses or resumes the deliveries from other Regions.
    PauseDeliveries(bool),
    /// *Pins* the state for a backup, which keeps an immutable copy of it on the node. Returns a `PinnedState` with the
    /// handle for reading that copy.
    Pin,
    /// Returns the next [`Chunk`] of the pinned state that has this handle, or `None` after the last.
    Chunk(u64),
    /// Accepts a jump of the system clock.
    AcceptClock,
    /// Returns the `IdentityVersions`.
    IdentityVersions,
    /// Returns these identities as numbered messages, with their secrets wrapped for another Region.
    ExportIdentities(Region, Vec<IdentityName>),
    /// Merges the identities that another Region has exported, and returns the names of those that were stored.
    MergeIdentities(Region, Vec<(u64, Message)>),
    /// Like `Pin`, but pins the state that results from the node's whole log. This does not need a quorum.
    PinLog,
    /// Like `MergeIdentities`, but only stages the identities; see [`RecoveryStep::StageIdentities`].
    StageIdentities {
        /// The exporting Region.
        from: Region,
        /// Its response to `ExportIdentities`.
        exported: Vec<(u64, Message)>,
        /// Whether this is the first part of the merge.
        is_first: bool,
    },
    /// Returns those of these keys that lack some of their material, as a `Vec<KeyRef>`.
    KeysLackingMaterial(Vec<KeyRef>),
}

impl RecoveryRequest {
    /// Returns whether the request only inspects the Region's state, and so may be repeated.
    pub fn is_read(&self) -> bool {
        matches!(self, Self::Region | Self::Keys(_) | Self::IdentityVersions | Self::KeysLackingMaterial(_))
    }
}

/// A part of an encoded state.
#[derive(Serialize, Deserialize)]
pub struct Chunk(#[serde(with = "byte_string")] pub Arc<[u8]>);

/// Encodes a value in binary, and returns the JSON body that carries it.
pub fn recovery_body<T: Serialize>(value: &T) -> Value {
    json!({ "record": STANDARD.encode(codec::encode(value)) })
}

/// Decodes the binary value in a JSON body.
pub fn decode_recovery_body<T: DeserializeOwned>(body: &Value) -> Result<T, String> {
    let bytes = STANDARD.decode(body["record"].as_str().unwrap_or_default());
    codec::decode(&bytes.map_err(|error| error.to_string())?).map_err(|error| error.to_string())
}

/// Returns the JSON body that carries key views, and beside them the shared hash of each member, in order.
fn key_views_body(views: &BTreeMap<KeyRef, KeyView>) -> Value {
    let members = views.values().filter_map(|view| view.member.as_ref());
    let mut body = recovery_body(views);
    body["shared_hashes"] = members.map(|member| member.shared_hash).collect();
    body
}

/// Decodes the response to [`RecoveryRequest::Keys`].
pub fn decode_key_views(body: &Value) -> Result<BTreeMap<KeyRef, KeyView>, String> {
    let mut views: BTreeMap<KeyRef, KeyView> = decode_recovery_body(body)?;
    let members = views.values_mut().filter_map(|view| view.member.as_mut());
    for (position, member) in members.enumerate() {
        member.shared_hash = body["shared_hashes"][position].as_u64();
    }
    Ok(views)
}

/// Decodes and executes a [`RecoveryRequest`], and returns the encoded response.
pub(super) async fn respond(service: &Service, body: &Value) -> Result<Value, AdminError> {
    let request: RecoveryRequest =
        decode_recovery_body(body).map_err(|error| AdminError(400, format!("invalid request body: {error}")))?;
    let unavailable = |error: &dyn ToString| AdminError(503, error.to_string());

    // These requests inspect the local state, so first wait until it contains every committed write.
    if request.is_read() {
        service.group().read(ReadMode::Linearizable).await.map_err(|error| unavailable(&error))?;
    }

    Ok(match request {
        RecoveryRequest::Region => service.inspect_state(|state| recovery_body(&state.region_view())).await,
        RecoveryRequest::Keys(query) => {
            service.inspect_state(move |state| key_views_body(&state.key_views(&query))).await
        }
        RecoveryRequest::KeysLackingMaterial(mut keys) => {
            let state = service.group().state();
            keys.retain(|key| state.lacks_material(*key));
            recovery_body(&keys)
        }
        RecoveryRequest::Step(step) => service.replication().recover(step).await.map(|_| recovery_body(&()))?,
        RecoveryRequest::IdentityVersions => {
            let is_joining = !service.identities().is_admitted();
            let versions = service.inspect_state(|state| state.identity_versions()).await;
            recovery_body(&IdentityVersions { is_joining, ..versions })
        }
        RecoveryRequest::ExportIdentities(to, names) => {
            let exported = service.replication().export_identities(&to, &names).await;
            recovery_body(&exported.map_err(|error| unavailable(&error))?)
        }
        RecoveryRequest::MergeIdentities(from, exported) => {
            let step = |from, versions| RecoveryStep::MergeIdentities { from, versions };
            let merged = service.replication().merge_identities(from, exported, step).await;
            recovery_body(&merged.map_err(|error| unavailable(&error))?)
        }
        RecoveryRequest::StageIdentities { from, exported, is_first } => {
            let step = |from, versions| RecoveryStep::StageIdentities { from, versions, is_first };
            let staged = service.replication().merge_identities(from, exported, step);
            recovery_body(&staged.await.map_err(|error| unavailable(&error))?)
        }
        RecoveryRequest::PinLog => {
            recovery_body(&service.replication().pin_log().await.map_err(|error| unavailable(&error))?)
        }
        RecoveryRequest::PauseDeliveries(is_paused) => {
            service.replication().pause_deliveries(is_paused);
            recovery_body(&())
        }
        RecoveryRequest::Pin => recovery_body(&service.replication().pin_state().await?),
        RecoveryRequest::Chunk(handle) => {
            let chunk = service.replication().next_chunk(handle).await.map_err(|error| unavailable(&error))?;
            recovery_body(&chunk.map(|bytes| Chunk(bytes.into())))
        }
        RecoveryRequest::AcceptClock => {
            service.group().accept_clock().await.map_err(|error| unavailable(&error))?;
            recovery_body(&())
        }
    })
}
