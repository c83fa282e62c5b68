//! Seals, and the bounded map that keeps them.

use std::collections::BTreeMap;
use std::sync::Mutex;

use keyrum_runtime::lock;
use keyrum_server::http::RequestUid;
use keyrum_types::Region;

/// The memory limit for all seals, in bytes. About 50,000 typical ones fit. A forgotten seal's data counts as data that
/// Keyrum never saw.
pub(super) const SEAL_BYTES_MAX: usize = 64 << 20;

/// An estimate of what the maps' nodes and the allocator add to an entry, in bytes.
const ENTRY_OVERHEAD_BYTES: usize = 256;

/// An encryption context.
pub(super) type Context = Vec<(String, String)>;

/// What one version of a resource is encrypted under.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Seal {
    pub(super) region: Region,
    /// The key as the writer named it, until there is a ciphertext. It is then the key's ARN, because an alias can move,
    /// or the alias ARN of an AWS managed key, because a reset erases that key.
    pub(super) key: String,
    pub(super) context: Context,
    /// `None` until a KMS call has succeeded, as for a placeholder.
    pub(super) ciphertext: Option<Ciphertext>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Ciphertext {
    pub(super) base64: String,
    /// The generation of the cluster that can decrypt it.
    pub(super) generation: u64,
}

/// The seals of one version, oldest first. Any of them opens it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Sealed {
    pub(super) seals: Vec<Seal>,
    /// A parameter's `LastModifiedDate`, once a read has shown it. A parameter that is created again repeats its versions.
    pub(super) modified: Option<String>,
    /// For a version that a replica secret lacks, the KMS call that refused its replication. There are no seals then.
    pub(super) refused_call: Option<RequestUid>,
    /// Whether a multipart upload was created with a checksum algorithm.
    pub(super) has_checksum: bool,
}

impl From<Seal> for Sealed {
    fn from(seal: Seal) -> Self {
        Self { seals: vec![seal], ..Self::default() }
    }
}

/// Joins the names that identify a version. The ID of its first names is a prefix of the result.
pub(super) fn id_of(names: &[&str]) -> String {
    names.iter().flat_map(|name| [*name, "\0"]).collect()
}

/// A value that a [`Bounded`] can hold.
pub(super) trait Weigh: Clone {
    /// Returns the size of the value's own allocations.
    fn heap_bytes(&self) -> usize;
}

impl Weigh for u64 {
    fn heap_bytes(&self) -> usize {
        0
    }
}

impl Weigh for Sealed {
    fn heap_bytes(&self) -> usize {
        let of_seal = |seal: &Seal| {
            let pairs = seal.context.iter().map(|(name, value)| 2 * size_of::<String>() + name.len() + value.len());
            let ciphertext = seal.ciphertext.as_ref().map_or(0, |ciphertext| ciphertext.base64.len());
            size_of::<Seal>() + seal.key.len() + pairs.sum::<usize>() + ciphertext
        };
        self.seals.iter().map(of_seal).sum()
    }
}

/// A map that stays within a memory limit by dropping the entries that were used least recently.
pub(super) struct Bounded<V> {
    bytes_max: usize,
    state: Mutex<Entries<V>>,
}

struct Entries<V> {
    /// Each value, with the number of its last use.
    by_id: BTreeMap<String, (V, u64)>,
    by_use: BTreeMap<u64, String>,
    uses: u64,
    bytes: usize,
}

impl<V: Weigh> Entries<V> {
    fn bytes_of(id: &str, value: &V) -> usize {
        ENTRY_OVERHEAD_BYTES + 2 * id.len() + size_of::<V>() + value.heap_bytes()
    }

    fn insert(&mut self, id: &str, value: V) {
        self.remove(id);
        self.uses += 1;
        self.bytes += Self::bytes_of(id, &value);
        self.by_use.insert(self.uses, id.to_owned());
        self.by_id.insert(id.to_owned(), (value, self.uses));
    }

    fn remove(&mut self, id: &str) -> Option<V> {
        let (value, last_use) = self.by_id.remove(id)?;
        self.by_use.remove(&last_use);
        self.bytes -= Self::bytes_of(id, &value);
        Some(value)
    }
}

impl<V: Weigh> Bounded<V> {
    pub(super) fn new(bytes_max: usize) -> Self {
        let entries = Entries { by_id: BTreeMap::new(), by_use: BTreeMap::new(), uses: 0, bytes: 0 };
        Self { bytes_max, state: Mutex::new(entries) }
    }

    pub(super) fn get(&self, id: &str) -> Option<V> {
        let mut entries = lock(&self.state);
        let value = entries.remove(id)?;
        entries.insert(id, value.clone());
        Some(value)
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        lock(&self.state).by_id.contains_key(id)
    }

    pub(super) fn insert(&self, id: &str, value: V) {
        let mut entries = lock(&self.state);
        entries.insert(id, value);
        while entries.bytes > self.bytes_max
            && let Some((_, oldest)) = entries.by_use.pop_first()
        {
            entries.remove(&oldest);
        }
    }

    pub(super) fn remove(&self, id: &str) -> Option<V> {
        lock(&self.state).remove(id)
    }

    pub(super) fn remove_prefix(&self, prefix: &str) {
        let mut entries = lock(&self.state);
        let ids = entries.by_id.range(prefix.to_owned()..).map(|(id, _)| id);
        let ids = Vec::from_iter(ids.take_while(|id| id.starts_with(prefix)).cloned());
        for id in ids {
            entries.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches memory that grows with each write, and a limit that drops a seal which is still being read.
    #[test]
    fn the_least_recently_used_seal_is_forgotten() {
        let context = vec![("tenant".to_owned(), "a".repeat(10_000))];
        let sealed =
            Sealed::from(Seal { region: "us-east-1".parse().unwrap(), key: String::new(), context, ciphertext: None });
        let seals = Bounded::new(35_000);

        for number in 0..100 {
            seals.insert(&id_of(&["a", &number.to_string()]), sealed.clone());
            assert!(seals.get(&id_of(&["a", "0"])).is_some());
        }
        let kept = (0..100).filter(|number| seals.contains(&id_of(&["a", &number.to_string()])));
        assert_eq!(Vec::from_iter(kept), [0, 98, 99]);

        seals.insert(&id_of(&["ab", "0"]), sealed);
        seals.remove_prefix(&id_of(&["a"]));
        assert_eq!(lock(&seals.state).by_id.len(), 1);
        seals.remove_prefix("");
        assert_eq!(lock(&seals.state).bytes, 0);
    }
}
