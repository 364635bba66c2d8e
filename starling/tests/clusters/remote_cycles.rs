//! Asynchronous handlers that flush each other's actors.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling::actix::fut::wrap_future;
use starling::actix::{Actor, ActorResponse, Context, Handler, Message, Response, ResponseActFuture, ResponseFuture};
use starling::{Node, RemoteAddr, RemoteMessage};
use tokio::time::sleep;

use crate::common::{eventually, with_timeout};
use crate::remote_delivery::two_nodes;

/// Counts the handlers that have ended.
struct Player(Arc<AtomicU64>);

impl Actor for Player {
    type Context = Context<Player>;
}

/// Defines a message whose handler tells the next actor of a route, flushes, and counts itself. The last one sleeps.
macro_rules! ball {
    ($message:ident -> $response:ty, $wrap:expr) => {
        #[derive(Serialize, Deserialize, Message, RemoteMessage)]
        #[rtype(result = "()")]
        #[remote(Player)]
        struct $message(Vec<RemoteAddr<Player>>);

        impl Handler<$message> for Player {
            type Result = $response;

            fn handle(&mut self, $message(mut route): $message, _: &mut Context<Player>) -> $response {
                let ended = Arc::clone(&self.0);
                $wrap(async move {
                    match route.pop() {
                        Some(next) => {
                            next.tell($message(route)).await.unwrap();
                            next.flush().await.unwrap();
                        }
                        None => sleep(Duration::from_millis(100)).await,
                    }
                    ended.fetch_add(1, SeqCst);
                })
            }
        }
    };
}

ball!(InFuture -> ResponseFuture<()>, Box::pin);
ball!(InResponse -> Response<()>, Response::fut);
ball!(InActFuture -> ResponseActFuture<Player, ()>, |future| Box::pin(wrap_future(future)));
ball!(InActorResponse -> ActorResponse<Player, ()>, |future| ActorResponse::r#async(wrap_future(future)));

async fn player(host: &Node, name: &str, ended: &Arc<AtomicU64>) -> RemoteAddr<Player> {
    let ended = Arc::clone(ended);
    host.register(name, host.start_actor(|_| Player(ended)).unwrap()).await.unwrap();
    host.lookup(name).await.unwrap()
}

#[starling::actix::test]
async fn a_flush_waits_for_handlers_unless_that_closes_a_cycle() {
    let ((first, second), ended) = (two_nodes().await, &Arc::default());
    let (a, b, c) =
        (player(&first, "a", ended).await, player(&first, "b", ended).await, player(&second, "c", ended).await);
    let all_end = async |count| {
        eventually(async || (ended.load(SeqCst) == count).then_some(())).await;
        ended.store(0, SeqCst);
    };
    for route in [vec![&b, &a, &b, &a, &b], vec![&c, &a, &c, &a, &c], vec![&b, &a, &c, &b, &a, &c, &b]] {
        let route = || Vec::from_iter(route.iter().copied().cloned());
        a.tell(InFuture(route())).await.unwrap();
        a.tell(InResponse(route())).await.unwrap();
        a.tell(InActFuture(route())).await.unwrap();
        all_end(3 * (route().len() as u64 + 1)).await;
    }
    let c_from_first = first.lookup("c").await.unwrap();
    for other in [&b, &c_from_first] {
        a.tell(InActorResponse([other, &a, other, &a, other].map(RemoteAddr::clone).into())).await.unwrap();
        all_end(6).await;
    }

    a.tell(InFuture(vec![b.clone(), c.clone()])).await.unwrap();
    with_timeout(a.flush()).await.unwrap();
    assert_eq!(ended.load(SeqCst), 3);
}
