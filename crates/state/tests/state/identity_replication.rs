//! Tests the replication of identities (accounts, users and roles): random changes in the *home Region*, the only one
//! that may change them, and random deliveries to two other Regions.

use keyrum_state::codec::{decode_proposal, encode_proposal};
use keyrum_state::{Command, Feature, IdentityRow, Message, Proposal, RequestId, State, apply, command};
use keyrum_types::{Region, UnixMillis};
use proptest::prelude::*;

use crate::generate::put_or_delete;

/// One Region's state, and the number of commands that have been applied to it.
#[derive(Clone)]
pub(crate) struct TestRegion {
    pub(crate) state: State,
    sequence: u64,
}

impl TestRegion {
    pub(crate) fn new(name: &str, level: u32) -> Self {
        let mut region = Self { state: State::new(name.parse().unwrap()), sequence: 0 };
        assert!(region.apply(Command::RaiseFeatureLevel(command::RaiseFeatureLevel { level })));
        region
    }

    /// Applies a command without a caller, and returns whether it was accepted.
    pub(crate) fn apply(&mut self, command: Command) -> bool {
        self.sequence += 1;
        let proposal = Proposal {
            request: RequestId { node: 2, boot: 0, sequence: self.sequence },
            caller: None,
            now: UnixMillis(self.sequence),
            command,
        };
        let decoded = decode_proposal(&encode_proposal(&proposal)).unwrap();
        assert_eq!(decoded, proposal);
        apply(&mut self.state, &proposal).outcome.is_ok()
    }

    pub(crate) fn rows(&self) -> Vec<IdentityRow> {
        let rows = self.state.identities();
        rows.map(|row| IdentityRow::clone(row)).collect()
    }
}

/// Delivers up to `batch` pending messages, and returns whether there were any. With `loses_ack`, the sender does not
/// learn of the delivery, so it will send the messages again.
pub(crate) fn deliver_batch(sender: &mut TestRegion, to: &mut TestRegion, batch: usize, loses_ack: bool) -> bool {
    let (from, receiver): (Region, Region) = (sender.state.region().clone(), to.state.region().clone());
    let queued = sender.state.outbox(&receiver).take(batch);
    let messages: Vec<(u64, Message)> = queued.map(|(number, message)| (number, Message::clone(message))).collect();
    let Some((through, _)) = messages.last().cloned() else {
        return false;
    };
    let after = sender.state.channel(&receiver).delivered;
    let deliver = Command::Deliver(command::Deliver { from, after, messages });
    assert!(to.apply(deliver));
    if !loses_ack {
        assert!(sender.apply(Command::Delivered(command::Delivered { to: receiver, through })));
    }
    true
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    /// Catches a change that is lost or reverted because a newer change replaced its message, because it arrived twice,
    /// or because its Region subscribed late. Also catches an index that does not match the rows.
    #[test]
    fn identities_converge(level in Feature::Reconciliation.level()..=Feature::Enforcement.level(), steps in prop::collection::vec((0..12_u8, any::<u8>(), any::<u8>()), 1..150)) {
        let mut home = TestRegion::new("us-east-1", level);
        let mut others = [TestRegion::new("eu-west-1", level), TestRegion::new("ap-south-1", level)];
        // `kind` selects a subscription, a delivery or a change. The random bytes `a` and `b` select its parameters.
        for (kind, a, b) in steps {
            let other = &mut others[usize::from(a % 2)];
            match kind {
                0 => {
                    let with = other.state.region().clone();
                    home.apply(Command::ShareIdentities(command::ShareIdentities { with }));
                }
                1..=3 => {
                    let (batch_size, loses_ack) = (usize::from(b % 4) + 1, b.is_multiple_of(3));
                    deliver_batch(&mut home, other, batch_size, loses_ack);
                }
                _ => _ = home.apply(put_or_delete(kind % 4 == 0, a, b)),
            }
        }
        // Subscribe both Regions and deliver everything. Each must then have the home Region's identities.
        for other in &others {
            let with = other.state.region().clone();
            home.apply(Command::ShareIdentities(command::ShareIdentities { with }));
        }
        for other in &mut others {
            let (batch_size, loses_ack) = (7, false);
            while deliver_batch(&mut home, other, batch_size, loses_ack) {}
            prop_assert_eq!(other.rows(), home.rows());
            for row in home.rows() {
                for key in row.identity.access_keys() {
                    let found = other.state.access_key(&key.id);
                    let (found, _, revision) = found.expect("the index has every replicated access key");
                    prop_assert_eq!((found, revision), (key, row.revision));
                }
            }
            prop_assert_eq!(other.state.digest(), other.state.recompute_digest());
        }
        prop_assert_eq!(home.state.digest(), home.state.recompute_digest());
    }
}
