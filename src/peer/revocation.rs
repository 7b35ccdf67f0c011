//! Tells a connection when the gossip key that authenticated it is rotated out.

use core::future::pending;
use ringrift_wire::KeyId;
use tokio::sync::watch;

/// The keys on which a connection depends. The default depends on none, and is never revoked.
#[derive(Clone, Debug, Default)]
pub struct Revocation {
    keys: Vec<KeyId>,
    keyring: Option<watch::Receiver<Vec<KeyId>>>,
}

impl Revocation {
    pub(super) const fn new(keys: Vec<KeyId>, keyring: watch::Receiver<Vec<KeyId>>) -> Self {
        Self { keys, keyring: Some(keyring) }
    }

    /// Returns whether one of the keys has been removed from the keyring.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        self.keyring.as_ref().is_some_and(|keyring| self.lacks_key(&keyring.borrow()))
    }

    /// Completes once one of the keys has been removed from the keyring.
    pub async fn revoked(&self) {
        self.wait_for(|keyring| self.lacks_key(keyring)).await;
    }

    /// Completes once this node opens its connections with another key.
    pub async fn superseded(&self) {
        self.wait_for(|keyring| keyring.first() != self.keys.first()).await;
    }

    fn lacks_key(&self, keyring: &[KeyId]) -> bool {
        self.keys.iter().any(|key| !keyring.contains(key))
    }

    async fn wait_for(&self, condition: impl Fn(&[KeyId]) -> bool) {
        let Some(mut keyring) = self.keyring.clone() else { return pending().await };
        if keyring.wait_for(|keyring| condition(keyring)).await.is_err() {
            pending::<()>().await;
        }
    }
}
