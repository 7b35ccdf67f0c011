//! `keygen`: generates a gossip encryption key.

use crate::exit::Failure;
use crate::peer::invitation::format_key_file;
use crate::system::entropy;
use ringrift_wire::Key;

/// Returns the contents of a key file with one new key.
///
/// # Errors
/// Exit status 69 if the system's random number generator fails.
pub fn run() -> Result<String, Failure> {
    let mut bytes = [0; Key::LEN];
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&entropy::random_u64()?.to_le_bytes());
    }
    Ok(format_key_file(&Key::new(bytes), &hex::encode(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_distinct() {
        let keys = [run().unwrap(), run().unwrap()].map(|text| {
            let line = text.lines().last().unwrap().to_owned();
            assert!(text.contains(&line.parse::<Key>().unwrap().id().to_string()));
            line
        });
        assert_ne!(keys[0], keys[1]);
    }
}
