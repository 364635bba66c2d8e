//! The ed25519 signing key derived from the cluster's secret. It signs tickets and admission proofs. Its public key,
//! the [`Authority`], lets a ticket holder verify both without being able to forge them.

use hmac::{Hmac, KeyInit, Mac};
use libp2p::identity::ed25519;
use serde::{Deserialize, Serialize};
use sha2::Sha256;

use super::ClusterSecret;

/// The public key of a cluster's secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Authority(pub(crate) PublicKey);

/// An ed25519 public key, not necessarily a valid curve point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct PublicKey(pub(crate) [u8; 32]);

/// An ed25519 signature, in two halves because serde supports arrays of at most 32 elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Signature([[u8; 32]; 2]);

/// An ed25519 private key.
#[derive(Clone)]
pub(crate) struct Signer(ed25519::Keypair);

impl PublicKey {
    pub(crate) fn verifies(&self, message: &[u8], signature: &Signature) -> bool {
        ed25519::PublicKey::try_from_bytes(&self.0).is_ok_and(|key| key.verify(message, signature.0.as_flattened()))
    }
}

impl Signer {
    pub(crate) fn of_seed(seed: [u8; 32]) -> Signer {
        Signer(ed25519::SecretKey::try_from_bytes(seed).expect("any 32 bytes are a key").into())
    }

    /// The key of a secret. Nodes without one agree on a key that everybody knows.
    pub(crate) fn of_secret(secret: Option<&ClusterSecret>) -> Signer {
        Signer::of_seed(derive_key(secret, b"starling authority key 1"))
    }

    pub(crate) fn public(&self) -> PublicKey {
        PublicKey(self.0.public().to_bytes())
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Signature {
        let mut signature = Signature([[0; 32]; 2]);
        signature.0.as_flattened_mut().copy_from_slice(&self.0.sign(message));
        signature
    }
}

/// A key for one purpose, from which the secret cannot be computed.
fn derive_key(secret: Option<&ClusterSecret>, purpose: &[u8]) -> [u8; 32] {
    let mut mac = hmac(secret.map_or("insecure", ClusterSecret::to_text).as_bytes());
    mac.update(purpose);
    mac.finalize().into_bytes().into()
}

pub(crate) fn hmac(key: &[u8]) -> Hmac<Sha256> {
    Hmac::new_from_slice(key).expect("hmac takes keys of every length")
}
