//! States which feature a Region needs before a caller's command may enter its log. An older node could not decode the
//! command.

use keyrum_state::Command::{self, *};
use keyrum_state::Feature;

pub(super) fn required_by(command: &Command) -> Option<Feature> {
    match command {
        CreateCustomKeyStore(_)
        | UpdateCustomKeyStore(_)
        | DeleteCustomKeyStore(_)
        | ConnectCustomKeyStore(_)
        | DisconnectCustomKeyStore(_)
        | CreateKeyInStore(_) => Some(Feature::KeyStores),
        StartHeldRotation(_) => Some(Feature::HeldRotations),
        RecordStackResources(_) => Some(Feature::Stacks),
        SeedKeySettings(_) | SeedIdentities(_) => Some(Feature::SeededSettings),
        UpdateVpcService(_) => Some(Feature::PartialVpcServiceUpdates),
        // Every supported release knows these. A new command does not belong here.
        CreateKey(_)
        | EnableKey(_)
        | DisableKey(_)
        | ScheduleKeyDeletion(_)
        | CancelKeyDeletion(_)
        | UpdateKeyDescription(_)
        | CreateAlias(_)
        | UpdateAlias(_)
        | DeleteAlias(_)
        | TagResource(_)
        | UntagResource(_)
        | PutKeyPolicy(_)
        | EnableKeyRotation(_)
        | DisableKeyRotation(_)
        | RotateKeyOnDemand(_)
        | ReplicateKey(_)
        | UpdatePrimaryRegion(_)
        | ImportKeyMaterial(_)
        | DeleteImportedKeyMaterial(_)
        | CreateManagedKey(_)
        | CreateGrant(_)
        | RetireGrant(_)
        | RevokeGrant(_) => None,
        // These have no caller. The task that proposes one checks the feature level itself.
        Tick(_)
        | AdvanceClock(_)
        | ConfirmClock(_)
        | RaiseFeatureLevel(_)
        | RotateKeys(_)
        | CompleteRotations(_)
        | Deliver(_)
        | DeliverWithBacklog(_)
        | Delivered(_)
        | RecordKeyUses(_)
        | SeedKey(_)
        | PutIdentity(_)
        | DeleteIdentity(_)
        | ShareIdentities(_)
        | AnnounceDomainKey(_)
        | ConfirmDomainKey(_)
        | ActivateDomainKey(_)
        | AbandonDomainKey(_)
        | ResealSecrets(_)
        | WithdrawDomainKey(_)
        | DestroyDomainKey(_)
        | FinishKeyStoreAttempt(_)
        | FinishBackingKeyCleanup(_)
        | ResumeChannel(_)
        | ResendKeys(_)
        | Recover(_)
        | DeferMessages(_)
        | ChangeIdentities(_) => None,
    }
}
