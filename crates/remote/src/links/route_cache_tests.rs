use actix::Actor;

use super::*;
use crate::tests::{Echo, node, wait_until};

const ECHO: &str = "Echo";

#[actix::test]
async fn a_holder_is_trusted_only_while_its_node_shows_its_lease() {
    let (host, host_actors) = node(None).await;
    let (_mesh, actors) = node(Some(&host)).await;
    let (_, actor) = host_actors.register("echo", Echo.start()).await.unwrap().location();
    let (cache, target, found_at) = (actors.routes(), actors.target(host.node(), actor).unwrap(), Instant::now());
    cache.insert("echo", ECHO, target.clone(), found_at);

    assert!(cache.get("echo", ECHO, found_at).is_some());
    assert!(cache.get("echo", "Other", found_at).is_none());
    let later = found_at + TRUST_TIMEOUT;
    assert!(cache.get("echo", ECHO, later).is_none());
    target.peer().note_lease(later);
    assert!(cache.get("echo", ECHO, later).is_some());
    assert!(cache.get("echo", ECHO, later + TRUST_TIMEOUT).is_none());
}

#[actix::test]
async fn a_holder_is_evicted_when_it_ends_drains_or_loses_its_link() {
    let (host, host_actors) = node(None).await;
    let (_mesh, actors) = node(Some(&host)).await;
    let (cache, now) = (actors.routes(), Instant::now());
    for name in ["ends", "drains", "stays"] {
        let (_, actor) = host_actors.register(name, Echo.start()).await.unwrap().location();
        cache.insert(name, ECHO, actors.target(host.node(), actor).unwrap(), now);
    }
    let is_cached = |name| cache.get(name, ECHO, now).is_some();

    host_actors.unregister("ends");
    host_actors.named("drains").unwrap().begin_drain(false);
    wait_until(|| !is_cached("ends") && !is_cached("drains")).await;
    assert!(is_cached("stays"));
    host_actors.reply_queues().iter().for_each(|queue| queue.close());
    wait_until(|| !is_cached("stays")).await;
    assert!(cache.state.lock().routes.is_empty());
}

#[actix::test]
async fn the_cache_is_bounded_and_releases_idle_routes() {
    let (host, host_actors) = node(None).await;
    let (_mesh, actors) = node(Some(&host)).await;
    let (_, actor) = host_actors.register("echo", Echo.start()).await.unwrap().location();
    let (cache, target, now) = (actors.routes(), actors.target(host.node(), actor).unwrap(), Instant::now());
    for number in 0..=ROUTES_MAX {
        cache.insert(&number.to_string(), ECHO, target.clone(), now);
    }
    assert_eq!(Arc::strong_count(&target), ROUTES_MAX + 1);
    assert!(cache.get("0", ECHO, now).is_none());

    let used_at = now + TRUST_TIMEOUT / 2;
    assert!(cache.get("1", ECHO, used_at).is_some());
    assert!(cache.state.lock().evict_idle(now + IDLE_TIMEOUT));
    assert_eq!(Arc::strong_count(&target), 2);
    assert!(!cache.state.lock().evict_idle(used_at + IDLE_TIMEOUT));
    assert_eq!(Arc::strong_count(&target), 1);
}
