//! What a clone of `NodeHandle` reaches: resources, and the end of its node.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use starling::actix::{Actor, Context, Handler, Message, ResponseFuture};
use starling::{
    ActorEnv, BoxError, MeshOptions, Node, NodeConfig, NodeHandle, NodeRole, RemoteActor, RemoteError, RemoteMessage,
    Stopped,
};

use crate::common::with_timeout;

struct Greeting(&'static str);

struct Porter {
    node: Arc<NodeHandle>,
    greeting: Arc<Greeting>,
}

impl Actor for Porter {
    type Context = Context<Porter>;
}

#[starling::actor(threads = Shared)]
impl RemoteActor for Porter {
    type Args = ();

    fn create((): (), env: &ActorEnv) -> Result<Porter, BoxError> {
        Ok(Porter { node: env.resource().ok_or("no handle")?, greeting: env.resource().ok_or("no greeting")? })
    }
}

#[starling::task]
fn shout(text: String) -> String {
    text.to_uppercase()
}

/// Answers with the greeting, after a task.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "String")]
#[remote(Porter)]
struct Greet {
    shuts_down: bool,
}

impl Handler<Greet> for Porter {
    type Result = ResponseFuture<String>;

    fn handle(&mut self, Greet { shuts_down }: Greet, _: &mut Context<Porter>) -> Self::Result {
        let (node, greeting) = (self.node.clone(), self.greeting.0.to_owned());
        Box::pin(async move {
            let shouted = node.cluster().await.unwrap().submit(shout::task(greeting)).result().await.unwrap();
            if shuts_down {
                node.shutdown().await;
            }
            shouted
        })
    }
}

async fn start() -> Node {
    let options = MeshOptions::default().resource(Greeting("hello"));
    with_timeout(Node::start_with(NodeConfig::new(NodeRole::Auto), options)).await.unwrap()
}

#[tokio::test]
async fn a_spawned_actor_gets_resources_and_can_shut_its_node_down_after_its_answer() {
    let node = start().await;
    let porter = node.handle().spawn::<Porter>("porter", ()).await.unwrap();
    assert_eq!(with_timeout(porter.send(Greet { shuts_down: false })).await.unwrap(), "HELLO");

    assert_eq!(with_timeout(porter.send(Greet { shuts_down: true })).await.unwrap(), "HELLO");
    assert_eq!(with_timeout(node.stopped()).await, Stopped::Shutdown);
    assert_eq!(porter.send(Greet { shuts_down: false }).await, Err(RemoteError::Closed));
}

#[tokio::test]
async fn handles_and_the_owner_share_one_shutdown() {
    let node = start().await;
    let (first, second) = (node.handle(), node.handle());
    with_timeout(async { tokio::join!(first.shutdown(), second.shutdown(), node.shutdown()) }).await;
    assert!(first.mesh().is_closed());
    with_timeout(first.shutdown()).await;
    assert_eq!(with_timeout(second.stopped()).await, Stopped::Shutdown);
}

#[tokio::test]
async fn a_resource_that_holds_the_handle_is_dropped_with_the_node() {
    struct AppState {
        _node: NodeHandle,
    }

    let node = start().await;
    let handle = node.handle();
    handle.insert_resource(AppState { _node: handle.clone() });
    let state = Arc::downgrade(&handle.resource::<AppState>().unwrap());

    drop(node);
    assert!(state.upgrade().is_none() && handle.resource::<NodeHandle>().is_none());
    assert_eq!(with_timeout(handle.stopped()).await, Stopped::Shutdown);
}
