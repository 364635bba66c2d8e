//! Secrets that a client's tasks need, such as the keys of a bucket.
//!
//! The scheduler records tasks, and may store them. So a task has only a [`SecretRef`], with which its worker fetches
//! the secret from the client over a link of its own. That needs no leader, and works for workers that join later.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use starling_core::ids::NodeId;
use starling_link::Hello;
use starling_link::question;
use starling_runtime::mesh::{Link, Mesh, MeshError};

use crate::Cluster;

/// The number of secrets of one client. Beyond it, the one that was offered longest ago is withdrawn.
const SECRETS_MAX: usize = 1024;

/// The delays between attempts to reach a client, of which a new worker may not have heard yet.
const RETRY_DELAYS_MS: [u64; 4] = [100, 400, 1500, 4000];

/// The secrets that the clients in this process offer, by their ids.
static OFFERED: Mutex<BTreeMap<u64, String>> = Mutex::new(BTreeMap::new());

/// The node of the client that has a secret, and a random id. It reveals nothing of the secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SecretRef {
    node: NodeId,
    id: u64,
}

/// The ids of one client's secrets, the latest last. They are withdrawn when the client is dropped.
#[derive(Default)]
struct Offers(Mutex<VecDeque<u64>>);

impl Drop for Offers {
    fn drop(&mut self) {
        OFFERED.lock().retain(|id, _| !self.0.get_mut().contains(id));
    }
}

impl SecretRef {
    /// The number of hexadecimal digits with which a reference is displayed.
    pub const DIGITS: usize = 80;

    /// Lets the workers fetch a secret for as long as the client lives. The same secret gets the same reference.
    pub fn offer(cluster: &Cluster, secret: String) -> SecretRef {
        let offers = cluster.extension(Offers::default);
        let (mut ids, mut offered) = (offers.0.lock(), OFFERED.lock());
        let index = ids.iter().position(|id| offered.get(id) == Some(&secret));
        let id = index.and_then(|index| ids.remove(index)).unwrap_or_else(rand::random);
        ids.push_back(id);
        offered.insert(id, secret);
        if ids.len() > SECRETS_MAX
            && let Some(oldest) = ids.pop_front()
        {
            offered.remove(&oldest);
        }
        SecretRef { node: cluster.mesh().node(), id }
    }

    /// Parses a displayed reference.
    pub fn parse(text: &str) -> Option<SecretRef> {
        if text.len() != SecretRef::DIGITS || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return None;
        }
        let mut node = [0; 32];
        for (index, byte) in node.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&text[2 * index..2 * index + 2], 16).ok()?;
        }
        Some(SecretRef { node: NodeId(node), id: u64::from_str_radix(&text[64..], 16).ok()? })
    }

    /// The secret, if its client is in this process.
    pub fn local(self) -> Option<String> {
        OFFERED.lock().get(&self.id).cloned()
    }

    /// Fetches the secret from its client. `None` if it has been withdrawn.
    pub fn fetch(self, mesh: &Mesh) -> BoxFuture<'_, Result<Option<String>, MeshError>> {
        Box::pin(async move {
            let hello = Hello::Secret { id: self.id };
            for delay_ms in RETRY_DELAYS_MS {
                match question::ask(mesh, self.node, &hello).await {
                    Err(_) if !mesh.has_left(self.node) => tokio::time::sleep(Duration::from_millis(delay_ms)).await,
                    answer => return answer,
                }
            }
            question::ask(mesh, self.node, &hello).await
        })
    }

    /// Answers a [`Hello::Secret`] whose opener has been checked.
    pub async fn serve(link: Link, id: u64) {
        question::answer(link, async move { OFFERED.lock().get(&id).cloned() }).await;
    }
}

impl fmt::Display for SecretRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{:016x}", self.node.hex(), self.id)
    }
}
