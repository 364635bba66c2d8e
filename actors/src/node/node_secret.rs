//! Chooses the secret of a node whose configuration has none.
//!
//! | the node | its secret |
//! |---|---|
//! | is `insecure` | none |
//! | listens beyond loopback | an error, since other machines need a secret that the program has chosen |
//! | neither listens nor joins | a generated one, which is stored nowhere |
//! | any other | the user's default secret |

use starling_client::NodeError;
use starling_runtime::secret::{ClusterSecret, WeakSecret, defaults};
use tokio::sync::watch;

use crate::node_config::{MeshOptions, NodeConfig, Stopped};

/// The secret with which the node runs. It is `None` only if the program has said `insecure`.
pub(super) fn choose(config: &NodeConfig, options: &MeshOptions) -> Result<Option<ClusterSecret>, NodeError> {
    if config.secret.is_some() || options.is_insecure {
        return Ok(config.secret.clone());
    }
    if let Some(addr) = config.listen.iter().find(|addr| !defaults::is_on_loopback(addr)) {
        return Err(NodeError::NoSecret(addr.clone()));
    }
    let secret = if config.listen.is_empty() && config.join.is_empty() {
        ClusterSecret::generate()
    } else if config.join.is_empty() {
        defaults::for_new_cluster()?
    } else {
        defaults::for_joining(&config.join)?
    };
    Ok(Some(secret))
}

/// Fails if a new cluster must not have this secret. A cluster without a secret has been asked for, and passes.
pub(super) fn check_for_bootstrap(secret: Option<&ClusterSecret>) -> Result<(), WeakSecret> {
    secret.map_or(Ok(()), ClusterSecret::check_strength)
}

/// Waits until the node has stopped because it would have bootstrapped a cluster with a weak secret.
pub(super) async fn wait_for_refusal(mut stopped: watch::Receiver<Option<Stopped>>) -> WeakSecret {
    loop {
        if let Some(Stopped::WeakSecret(weakness)) = *stopped.borrow_and_update() {
            return weakness;
        }
        if stopped.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}
