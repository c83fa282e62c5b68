//! Adapts Keyrum's source of randomness to the RNG traits that the RustCrypto libraries and `hpke` require.

use hpke::rand_core::{TryCryptoRng, TryRng};
use keyrum_types::Entropy;

/// Implements the `rand_core` traits on top of an [`Entropy`].
pub(crate) struct EntropyRng<'e>(pub(crate) &'e dyn Entropy);

impl TryRng for EntropyRng<'_> {
    type Error = !;

    fn try_next_u32(&mut self) -> Result<u32, Self::Error> {
        let mut bytes = [0; 4];
        self.0.fill(&mut bytes);
        Ok(u32::from_le_bytes(bytes))
    }

    fn try_next_u64(&mut self) -> Result<u64, Self::Error> {
        let mut bytes = [0; 8];
        self.0.fill(&mut bytes);
        Ok(u64::from_le_bytes(bytes))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Self::Error> {
        self.0.fill(bytes);
        Ok(())
    }
}

impl TryCryptoRng for EntropyRng<'_> {}
