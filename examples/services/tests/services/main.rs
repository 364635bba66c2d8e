//! Two processes of each service form one cluster, submit tasks from their handlers, and share an actor. The
//! processes of `rolling_upgrade` are replaced under load.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

mod deploy;
mod order_service;
mod service;
mod web_shop;

use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use nix::sys::signal::Signal;
use starling::mesh::parse_addr;
use starling::{ClusterSecret, DataDir, Node, NodeConfig, NodeRole, Ticket, TicketRole};

use self::service::{Service, example};

fn two_services_share_an_actor(name: &str) {
    let program = example(name);
    let secret = ClusterSecret::generate();
    let first = Service::start(&program, None, secret.to_text());
    assert_eq!(first.words("to+be+or+not+to+be"), serde_json::json!({ "words": 6, "total": 6 }));
    let second = Service::start(&program, first.node.as_deref(), secret.to_text());
    assert_eq!(second.words("that+is"), serde_json::json!({ "words": 2, "total": 8 }));
    assert_eq!(first.words("the+question"), serde_json::json!({ "words": 2, "total": 10 }));
    second.stop(Signal::SIGTERM);
    assert_eq!(first.words("whether"), serde_json::json!({ "words": 1, "total": 11 }));
    first.interrupt();
}

#[test]
fn an_axum_service_is_a_node() {
    two_services_share_an_actor("axum_service");
}

#[test]
fn an_actix_web_service_is_a_node() {
    two_services_share_an_actor("actix_web_service");
}

/// Reserves seats round-robin, like a load balancer, until the services are dropped. Each guest must get the next
/// seat, so no acknowledged reservation may be lost or duplicated.
fn reserve_seats(services: &Weak<Mutex<Vec<Service>>>, reserved: &AtomicUsize) {
    for guest in 1.. {
        let Some(services) = services.upgrade() else { return };
        let services = services.lock().unwrap();
        assert_eq!(services[guest % services.len()].request(&format!("POST /seats/guest-{guest}")), guest);
        drop(services);
        reserved.store(guest, Ordering::Relaxed);
        // The lock is not fair.
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn a_named_actor_keeps_answering_while_all_processes_are_replaced() {
    let program = example("rolling_upgrade");
    let (runtime, directory) = (tokio::runtime::Runtime::new().unwrap(), tempfile::tempdir().unwrap());
    let secret = ClusterSecret::generate();
    let start_scheduler = |listen| {
        let (secret, data_dir) = (Some(secret.clone()), Some(DataDir::At(directory.path().to_owned())));
        let config = NodeConfig { listen, secret, data_dir, ..NodeConfig::new(NodeRole::Scheduler) };
        runtime.block_on(Node::start(config)).unwrap()
    };
    let scheduler = start_scheduler(vec![parse_addr("/ip4/127.0.0.1/tcp/0").unwrap()]);
    let addrs = scheduler.listen_addrs();
    let ticket = Ticket::issue(&secret, TicketRole::Worker, Duration::from_hours(1), &addrs).unwrap();
    let start_service = || Service::run(Command::new(&program).env("TICKET", ticket.to_text()));
    let reserved = &AtomicUsize::new(0);
    // After a failure, too, the services are dropped and the requests end.
    std::thread::scope(|scope| {
        let services = Arc::new(Mutex::new(vec![start_service(), start_service()]));
        let weak_services = Arc::downgrade(&services);
        let guests = scope.spawn(move || reserve_seats(&weak_services, reserved));
        let wait_for_more_seats = || {
            let target = reserved.load(Ordering::Relaxed) + 20;
            while reserved.load(Ordering::Relaxed) < target {
                assert!(!guests.is_finished(), "a request has failed");
                std::thread::sleep(Duration::from_millis(10));
            }
        };
        let replace_services = || {
            for _ in 0..2 {
                let replacement = start_service();
                let old = {
                    let mut services = services.lock().unwrap();
                    services.push(replacement);
                    services.remove(0)
                };
                old.interrupt();
                wait_for_more_seats();
            }
        };

        wait_for_more_seats();
        replace_services();
        runtime.block_on(scheduler.shutdown());
        let scheduler = start_scheduler(addrs.clone());
        wait_for_more_seats();
        replace_services();

        drop(services);
        guests.join().unwrap();
        runtime.block_on(scheduler.shutdown());
    });
}
