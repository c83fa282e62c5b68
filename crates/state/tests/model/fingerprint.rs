//! Computes the fingerprint by which the model checker recognizes equivalent states. A `World` is one such state: all
//! Regions, with one multi-Region key, and the messages between them.
//!
//! The fingerprint covers everything that can affect future behavior. It omits clocks, request IDs, and the absolute
//! values of stamps and message numbers. It is the hash of a text that is never parsed, so the letters in that text are
//! arbitrary tags that only keep its fields apart.
//!
//! [`Family`](keyrum_state::Family) defines the terms for a multi-Region key. An *awaited* import is a version of
//! imported material that every member must have before the family can rotate to it.

use std::collections::BTreeSet;
use std::fmt::Write;

use keyrum_state::{AwaitedImport, FamilyDefinition, MaterialVersion, Message, Stamp, Transition};

use crate::world::{Delivery, REGIONS, World, key_ref, region};

/// All stamps of a world, sorted. The protocol only compares and increments stamps, so the fingerprint uses a stamp's
/// rank instead of its value.
struct Ranks(Vec<Stamp>);

impl Ranks {
    fn rank(&self, stamp: Stamp) -> usize {
        self.0.binary_search(&stamp).expect("`rank_stamps` collects every stamp of the world")
    }
}

fn stamps_of_definition(definition: &FamilyDefinition, stamps: &mut BTreeSet<Stamp>) {
    stamps.insert(definition.stamp);
    stamps.extend(definition.roster.values().map(|entry| entry.incarnation));
}

fn stamps_of_awaited(awaited: Option<&AwaitedImport>, stamps: &mut BTreeSet<Stamp>) {
    if let Some(awaited) = awaited {
        stamps.insert(awaited.since);
        stamps.extend(awaited.held_by.values());
    }
}

fn stamps_of_message(message: &Message, stamps: &mut BTreeSet<Stamp>) {
    match message {
        Message::Definition { definition, .. }
        | Message::MoveRequest { definition, .. }
        | Message::Contribution { definition, .. } => {
            stamps_of_definition(definition, stamps);
        }
        Message::Confirmation { incarnation, .. }
        | Message::Tombstone { incarnation, .. }
        | Message::Ended { incarnation, .. } => {
            stamps.insert(*incarnation);
        }
        Message::MoveResponse { at, .. } => _ = stamps.insert(*at),
        Message::ImportedDefinition { definition, imports, .. }
        | Message::FirstDefinition { definition, imports, .. } => {
            stamps_of_definition(definition, stamps);
            stamps_of_awaited(imports.awaited.as_ref(), stamps);
        }
        Message::ImportReport { incarnation, since, .. } => stamps.extend([*incarnation, *since]),
        Message::Identity(_) => {}
    }
}

/// Collects every stamp in the Regions' states and in undelivered messages.
fn rank_stamps(world: &World) -> Ranks {
    let mut stamps = BTreeSet::new();
    for state in &world.regions {
        stamps.extend(state.member_tombstones(key_ref()));
        stamps_of_awaited(state.awaited_import(key_ref()).as_ref(), &mut stamps);
        if let Some(family) = state.family(key_ref()) {
            stamps.insert(family.stamp);
            stamps.insert(family.incarnation);
            stamps.extend(family.roster.values().map(|entry| entry.incarnation));
            if let Transition::Requested { at, .. } = &family.transition {
                stamps.insert(*at);
            }
        }
        for to in 0..REGIONS.len() {
            for (_, message) in state.outbox(&region(to)) {
                stamps_of_message(message, &mut stamps);
            }
        }
    }
    for delivery in world.links.values().filter_map(|link| link.late.as_ref()) {
        for (_, message) in &delivery.messages {
            stamps_of_message(message, &mut stamps);
        }
    }
    Ranks(stamps.into_iter().collect())
}

/// Writes each version as the first byte of its ID, which is enough to tell the model's versions apart.
fn write_materials(text: &mut String, materials: &[MaterialVersion]) {
    for material in materials {
        let missing_marker = if material.has_bytes() { "" } else { "-" };
        write!(text, "m{}{missing_marker}", material.id.0[0]).unwrap();
    }
}

fn write_awaited(text: &mut String, ranks: &Ranks, awaited: Option<&AwaitedImport>) {
    if let Some(awaited) = awaited {
        let since = ranks.rank(awaited.since);
        write!(text, "W{}s{since}", awaited.material.0[0]).unwrap();
        for (region, incarnation) in &awaited.held_by {
            write!(text, "h{region}{}", ranks.rank(*incarnation)).unwrap();
        }
    }
}

fn write_roster<'a>(
    text: &mut String,
    ranks: &Ranks,
    roster: impl Iterator<Item = (&'a keyrum_types::Region, &'a keyrum_state::RosterEntry)>,
) {
    for (region, entry) in roster {
        let incarnation = ranks.rank(entry.incarnation);
        write!(text, "[{region}{incarnation}").unwrap();
        for id in &entry.confirmed {
            write!(text, "c{}", id.0[0]).unwrap();
        }
        text.push(if entry.initial_settings.is_some() { 'i' } else { ']' });
    }
}

fn write_record(text: &mut String, ranks: &Ranks, definition: &FamilyDefinition) {
    write!(text, "{}p{}", ranks.rank(definition.stamp), definition.primary).unwrap();
    write_roster(text, ranks, definition.roster.iter());
    for id in &definition.materials {
        write!(text, "m{}", id.0[0]).unwrap();
    }
    if let Some((id, ..)) = definition.rotation.pending {
        write!(text, "P{}", id.0[0]).unwrap();
    }
}

fn write_message(text: &mut String, ranks: &Ranks, message: &Message) {
    match message {
        Message::Definition { definition, materials } | Message::Contribution { definition, materials } => {
            // Version 0 marks a definition of a family that is being repaired.
            text.push(if definition.stamp.version == 0 { 'Y' } else { 'R' });
            write_record(text, ranks, definition);
            write_materials(text, materials);
        }
        Message::MoveRequest { definition, materials, .. } => {
            text.push('M');
            write_record(text, ranks, definition);
            write_materials(text, materials);
        }
        Message::Confirmation { incarnation, materials, .. } => {
            write!(text, "C{}", ranks.rank(*incarnation)).unwrap();
            for id in materials {
                write!(text, "c{}", id.0[0]).unwrap();
            }
        }
        Message::Tombstone { incarnation, .. } | Message::Ended { incarnation, .. } => {
            write!(text, "T{}", ranks.rank(*incarnation)).unwrap();
        }
        Message::ImportedDefinition { definition, imports, request } => {
            text.push(if request.is_some() { 'M' } else { 'R' });
            write_record(text, ranks, definition);
            write_awaited(text, ranks, imports.awaited.as_ref());
        }
        Message::FirstDefinition { definition, materials, imports, .. } => {
            text.push('F');
            write_record(text, ranks, definition);
            write_materials(text, materials);
            write_awaited(text, ranks, imports.awaited.as_ref());
        }
        Message::ImportReport { incarnation, epoch, since, has_material, .. } => {
            let (incarnation, since) = (ranks.rank(*incarnation), ranks.rank(*since));
            write!(text, "I{incarnation}e{epoch}s{since}{has_material}").unwrap();
        }
        Message::Identity(_) => unreachable!("the model sends no identity messages"),
        Message::MoveResponse { at, refusal, .. } => {
            write!(text, "A{}{}", ranks.rank(*at), refusal.is_some()).unwrap();
        }
    }
}

/// Writes a delivery that may still arrive late. Only the messages after `cursor`, the number of the last message that
/// the receiver has applied, can still have an effect.
fn write_delivery(text: &mut String, ranks: &Ranks, cursor: u64, delivery: &Delivery) {
    let is_contiguous = delivery.after <= cursor;
    write!(text, "L{is_contiguous}").unwrap();
    for (number, message) in delivery.messages.iter().filter(|(n, _)| *n > cursor) {
        write!(text, "+{}", number - cursor).unwrap();
        write_message(text, ranks, message);
    }
}

/// Returns the fingerprint of a world.
pub(crate) fn of(world: &World) -> u128 {
    let ranks = rank_stamps(world);
    let mut text = String::with_capacity(512);
    write!(text, "{:?}", world.requests).unwrap();
    for (index, state) in world.regions.iter().enumerate() {
        write!(text, "/{index}x{}", state.removed_regions().count()).unwrap();
        for tombstone in state.member_tombstones(key_ref()) {
            write!(text, "b{}", ranks.rank(tombstone)).unwrap();
        }
        // The Region's key, with its material and its pending rotation or import.
        if let Some(key) = world.key(index) {
            let due = key.deletion.is_some();
            let policy = key.policy.is_some();
            write!(text, "k{:?}{:?}{due}{policy}", key.state, key.multi_region).unwrap();
            write_materials(&mut text, &key.materials);
            if let Some(pending) = state.rotation(key_ref()).and_then(|r| r.pending.as_ref()) {
                write!(text, "P{}", pending.material.id.0[0]).unwrap();
            }
            if let Some(pending) = state.imports(key_ref()).and_then(|i| i.pending.as_ref()) {
                write_materials(&mut text, std::slice::from_ref(pending));
            }
            write_awaited(&mut text, &ranks, state.awaited_import(key_ref()).as_ref());
        }
        // The Region's copy of the family.
        if let Some(family) = state.family(key_ref()) {
            let (stamp, incarnation) = (ranks.rank(family.stamp), ranks.rank(family.incarnation));
            write!(text, "f{stamp}p{}o{incarnation}", family.primary).unwrap();
            write_roster(&mut text, &ranks, family.roster.iter());
            match &family.transition {
                Transition::Settled => text.push('s'),
                Transition::Requested { to, at: request_stamp } => {
                    write!(text, "q{to}{}", ranks.rank(*request_stamp)).unwrap();
                }
                Transition::Reserved { from } => write!(text, "r{from}").unwrap(),
                Transition::SteppedDown => text.push('d'),
                Transition::Recovering { .. } => text.push('y'),
            }
            write!(text, "w{}", family.wait_days.is_some()).unwrap();
        }
        // The Region's outgoing messages, each marked with whether the receiver has already applied it.
        for to in (0..REGIONS.len()).filter(|to| *to != index) {
            let cursor = world.regions[to].channel(&region(index)).cursor;
            write!(text, ">{to}").unwrap();
            for (number, message) in state.outbox(&region(to)) {
                write_message(&mut text, &ranks, message);
                text.push(if number <= cursor { 't' } else { 'n' });
            }
            let link = &world.links[&(index, to)];
            write!(text, "u{}", link.lost_acks_left).unwrap();
            if let Some(late) = &link.late {
                write_delivery(&mut text, &ranks, cursor, late);
            }
        }
    }
    twox_hash::XxHash3_128::oneshot(text.as_bytes())
}
