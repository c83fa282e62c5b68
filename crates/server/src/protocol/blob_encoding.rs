//! The Base64 engine for the binary values of requests and responses.

use std::sync::LazyLock;

use base64::engine::general_purpose::PAD;

/// The standard Base64 engine. It uses SIMD instructions if the CPU has them.
#[cfg(any(target_arch = "x86_64", all(target_arch = "aarch64", target_feature = "neon")))]
pub(crate) static BASE64: LazyLock<base64::engine::Simd> = LazyLock::new(|| base64::engine::Simd::standard(PAD));

#[cfg(not(any(target_arch = "x86_64", all(target_arch = "aarch64", target_feature = "neon"))))]
pub(crate) static BASE64: LazyLock<base64::engine::GeneralPurpose> =
    LazyLock::new(|| base64::engine::GeneralPurpose::new(&base64::alphabet::STANDARD, PAD));

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    /// Catches an engine that accepts, rejects or writes anything differently from the scalar one.
    #[test]
    fn the_engine_agrees_with_the_scalar_one() {
        for length in 0..130_u8 {
            let bytes: Vec<u8> = (0..length).map(|at| at.wrapping_mul(167)).collect();
            let text = STANDARD.encode(&bytes);
            assert_eq!(BASE64.encode(&bytes), text);
            assert_eq!(BASE64.decode(&text), Ok(bytes));
            // Corrupt each position with padding, a character of the URL-safe alphabet, whitespace, another valid
            // character and a byte that is not ASCII.
            for at in 0..text.len() {
                for byte in [b'=', b'-', b'\n', b'B', 0xc1] {
                    let mut changed = text.clone().into_bytes();
                    changed[at] = byte;
                    assert_eq!(BASE64.decode(&changed).ok(), STANDARD.decode(&changed).ok());
                }
            }
        }
    }
}
