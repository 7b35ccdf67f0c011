//! Random numbers from the kernel, for boot nonces and the protocol's seed.
//!
//! The protocol itself uses a seeded generator, so that runs are reproducible.

use std::io;

/// Returns 64 random bits.
///
/// # Errors
/// The kernel's random number generator is unavailable.
pub fn random_u64() -> io::Result<u64> {
    let mut bytes = [0_u8; 8];
    fill(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

fn fill(bytes: &mut [u8; 8]) -> io::Result<()> {
    use rustix::rand::{GetRandomFlags, getrandom};
    // Reads of up to 256 bytes are never short once the kernel's pool is initialised.
    let bytes_read = getrandom(bytes.as_mut_slice(), GetRandomFlags::empty())?;
    if bytes_read == bytes.len() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_draws_differ() {
        assert_ne!(random_u64().unwrap(), random_u64().unwrap());
    }
}
