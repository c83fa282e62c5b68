//! Checks that a Region shows the shared properties of a multi-Region key in the order in which its primaries wrote them.
//!
//! A write reaches the key's other Regions at an unknown time, so the search for a linearization lets such writes arrive
//! in any order. But if every write of one value was acknowledged before any write of another began, the second value is
//! the newer one everywhere. A Region may skip the older value, but must not return to it.
//!
//! The other shared properties either only advance, which the search checks, or alternate between two values.

use std::collections::BTreeMap;

use crate::experiment::{Call, Mismatch};
use crate::model::{ObjectHistory, ObjectId, ObjectOp, Property};
use crate::spec::{Effect, ObjectState, Precondition, UNOBSERVED};
use crate::{History, ResultBuilder};

/// A value, with the numbers of a call that wrote it and of one that read it.
#[derive(Clone, Copy)]
struct Sighting {
    value: ObjectState,
    write: usize,
    read: usize,
}

/// Reports the first read of each shared property that goes back, among the reads that `is_checked` selects.
pub(super) fn check(builder: &mut ResultBuilder, history: &History<'_>, is_checked: impl Fn(&ObjectOp) -> bool) {
    let model = history.model();
    for (object, object_history) in &model.objects {
        let is_shared = matches!(object.id, ObjectId::Key(_, Property::RotationPeriod | Property::PrimaryRegion));
        if !is_shared || object_history.spec.initial() == UNOBSERVED {
            continue;
        }
        let Some((newer, older)) = find_regression(object_history, &history.calls, &is_checked) else {
            continue;
        };
        // The search has already reported a violation that one Region's calls prove.
        if builder.findings.iter().any(|violation| violation.offender == Some(older.read)) {
            continue;
        }
        let name = |value| format!("{:?}", model.values.text(value).unwrap_or_default());
        let mismatch = Mismatch::stale(name(older.value), format!("{} or a newer value", name(newer.value)));
        let message = format!("{object}: it went back from the value of #{} to that of #{}", newer.write, older.write);
        let calls = vec![older.write, newer.write, newer.read, older.read];
        builder.report_stale_call(history, message, calls, Some(older.read), Some(mismatch));
    }
}

/// Returns a read of a newer value, and a later read of an older one.
fn find_regression(
    object: &ObjectHistory,
    calls: &[Call],
    is_checked: impl Fn(&ObjectOp) -> bool,
) -> Option<(Sighting, Sighting)> {
    let end_us = |call: usize| calls[call].latest_effect_us();
    let mut writes = BTreeMap::<ObjectState, Vec<usize>>::new();
    for op in &object.ops {
        if let Effect::Access(_, Some(value)) = op.effect {
            writes.entry(value).or_default().push(op.call);
        }
    }

    // Each value's first write, and the read of it that ended first.
    let mut shown = BTreeMap::<ObjectState, Sighting>::new();
    for op in object.ops.iter().filter(|op| is_checked(op)) {
        let (Effect::Access(Precondition::Is(value), None), read) = (&op.effect, op.call) else {
            continue;
        };
        let value = *value;
        let all_writes = writes.get(&value).into_iter().flatten().copied();
        let mut sources = all_writes.filter(|write| calls[*write].start_us <= end_us(read));
        let (Some(write), Some(first_write)) = (sources.clone().max_by_key(|write| end_us(*write)), sources.next())
        else {
            continue;
        };

        let is_newer = |other: &&Sighting| {
            end_us(other.read) < calls[read].start_us && end_us(write) < calls[other.write].start_us
        };
        if let Some(newer) = shown.values().find(is_newer) {
            return Some((*newer, Sighting { value, write, read }));
        }

        let ends_first = shown.get(&value).is_none_or(|known| end_us(read) < end_us(known.read));
        if ends_first && value != object.spec.initial() {
            shown.insert(value, Sighting { value, write: first_write, read });
        }
    }
    None
}
