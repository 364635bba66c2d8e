//! The example `order_service`, with clients that repeat requests, a provider that fails, killed nodes and a deploy.

mod deployment;
mod provider;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::scope;

use serde_json::{Value, json};

use self::deployment::{Deployment, FIRST_BUILD, NEXT_BUILD, Order, wait_until};
use self::provider::{DECLINED, UNANSWERED};

const NODES: usize = 3;
const CUSTOMERS: usize = 6;
/// No charge is retried for this long in a test.
const LONG_RETRY_SECONDS: u64 = 3600;

/// Customers who each place an order, wait until their card is charged, and place the next one.
#[derive(Default)]
struct Load {
    next_number: AtomicUsize,
    sends_notes: AtomicBool,
    has_ended: AtomicBool,
    acknowledged: Mutex<BTreeMap<String, PlacedOrder>>,
}

#[derive(Clone)]
struct PlacedOrder {
    request: Value,
    answer: Order,
}

impl Load {
    fn place_orders(&self, service: &Deployment) {
        while !self.has_ended.load(Ordering::Relaxed) {
            let number = self.next_number.fetch_add(1, Ordering::Relaxed);
            let id = format!("order-{number}");
            let mut request = json!({ "cents": 100 + number });
            if self.sends_notes.load(Ordering::Relaxed) && number.is_multiple_of(2) {
                request["note"] = json!(format!("the note of {id}"));
            }
            // The amount selects the provider's fault, which should not depend on the node.
            let node = number / 3;
            let answer = scope(|threads| {
                let repeat = threads.spawn(|| service.place(node + 1, &id, &id, &request).order());
                let answer = service.place(node, &id, &id, &request).order();
                assert_eq!(repeat.join().unwrap(), answer);
                answer
            });
            self.acknowledged.lock().unwrap().insert(id.clone(), PlacedOrder { request, answer });
            wait_until(&format!("the charge of {id}"), || !service.provider.charges_of(&id).is_empty());
        }
    }

    fn count(&self, matches: fn(&PlacedOrder) -> bool) -> usize {
        self.acknowledged.lock().unwrap().values().filter(|placed| matches(placed)).count()
    }

    fn wait_for_more(&self, count: usize, matches: fn(&PlacedOrder) -> bool) {
        let target = self.count(matches) + count;
        wait_until("more orders", || self.count(matches) >= target);
    }

    fn wait_for_more_orders(&self) {
        self.wait_for_more(CUSTOMERS + 1, |_| true);
    }
}

/// Ends the load, also after a panic.
struct Ending<'a>(&'a Load);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.has_ended.store(true, Ordering::Relaxed);
    }
}

fn interrupt_provider(service: &Deployment) {
    service.provider.ledger().is_down = true;
    wait_until("failed charges", || service.provider.ledger().refused_requests >= 2 * CUSTOMERS);
    service.provider.ledger().is_down = false;
}

/// Kills nodes while cards are charged, and the cluster does not know it yet.
fn kill_during_charges(service: &Deployment, kill: impl FnOnce()) {
    service.provider.hold_answers();
    wait_until("charges in progress", || service.provider.held_answers() >= CUSTOMERS);
    kill();
    service.provider.release_answers();
}

fn kill_each_node_and_then_all(service: &Deployment, load: &Load) {
    for node in 0..NODES {
        kill_during_charges(service, || service.kill_node(node));
        load.wait_for_more_orders();
        service.start_node(node, FIRST_BUILD);
    }
    kill_during_charges(service, || service.kill_all());
    service.start_all();
    load.wait_for_more_orders();
}

fn deploy_next_build(service: &Deployment, load: &Load) {
    for node in 0..NODES {
        service.stop_node(node);
        service.start_node(node, NEXT_BUILD);
        // Until the last old node has stopped, a note first reaches a host that does not know the field.
        load.sends_notes.store(true, Ordering::Relaxed);
        load.wait_for_more(CUSTOMERS, |placed| placed.request["note"].is_string());
    }
}

#[test]
fn each_order_is_charged_once_through_repeats_outages_kills_and_a_deploy() {
    let (service, load) = (&Deployment::start(NODES, LONG_RETRY_SECONDS), &Load::default());

    let logs_before_deploy = scope(|threads| {
        let _ending = Ending(load);
        for _ in 0..CUSTOMERS {
            threads.spawn(|| load.place_orders(service));
        }
        load.wait_for_more_orders();
        interrupt_provider(service);
        kill_each_node_and_then_all(service, load);
        let logs = service.read_logs();
        deploy_next_build(service, load);
        logs
    });

    // The orders of both builds still have their idempotency keys.
    let acknowledged = load.acknowledged.lock().unwrap().clone();
    for (node, (id, placed)) in acknowledged.iter().step_by(5).enumerate() {
        assert_eq!(service.place(node, id, id, &placed.request).order(), placed.answer);
    }
    wait_until("all payments", || service.request("GET /report").json()["charging"].is_null());
    let orders = service.scan();
    assert_eq!(Vec::from_iter(orders.keys()), Vec::from_iter(acknowledged.keys()));
    for (id, PlacedOrder { request, answer }) in &acknowledged {
        let charges = service.provider.charges_of(id);
        assert_eq!(charges.len(), 1, "{charges:?}");
        let expected = Order {
            status: "paid".to_owned(),
            cents: request["cents"].as_u64().unwrap(),
            placed_at_ms: answer.placed_at_ms,
            charge_id: Some(charges[0].id.clone()),
            note: request["note"].as_str().map(str::to_owned),
        };
        assert_eq!(orders[id], expected, "{id}");
        assert_eq!(charges[0].cents, expected.cents, "{id}");
    }
    assert_eq!(service.provider.charge_count(), orders.len());
    assert!(service.provider.ledger().cancelled.is_empty());
    let cents: u64 = orders.values().map(|order| order.cents).sum();
    assert_eq!(service.request("GET /report").json(), json!({ "paid": { "orders": orders.len(), "cents": cents } }));
    service.wait_for_projection(&orders);
    for (log, earlier_log) in service.read_logs().iter().zip(&logs_before_deploy) {
        let new_lines = Vec::from_iter(log.lines().skip(earlier_log.lines().count()));
        assert!(!new_lines.is_empty(), "the service has no subscriber");
        let errors = Vec::from_iter(new_lines.into_iter().filter(|line| line.contains("ERROR")));
        assert!(errors.is_empty(), "the deploy has logged {errors:#?}");
    }
}

#[test]
fn an_order_is_readable_during_its_charge_and_bad_requests_are_refused() {
    let service = Deployment::start(1, LONG_RETRY_SECONDS);
    let request = json!({ "cents": 300 });
    service.provider.hold_answers();

    let placed = service.place(0, "tea", "key", &request);
    wait_until("the charge", || service.provider.held_answers() == 1);

    assert_eq!(placed.status, 202);
    assert_eq!(service.request("GET /orders/tea").order(), placed.order());
    assert_eq!(service.request("DELETE /orders/tea").status, 409);
    assert_eq!(service.request("GET /orders/milk").status, 404);
    assert_eq!(service.place(0, "tea", "key", &json!({ "cents": 600 })).status, 422);
    assert_eq!(service.place(0, "tea", "another-key", &request).status, 409);
    assert_eq!(service.place(0, "milk", "key", &json!({ "cents": 0 })).status, 422);
    assert_eq!(service.place(0, "milk", "", &request).status, 400);
    assert_eq!(service.send(0, "POST /orders/milk", "", &request.to_string()).status, 400);

    service.provider.release_answers();
    service.wait_for_status("tea", "paid");
    assert_eq!(service.request("DELETE /orders/tea").status, 204);
    // The key outlives the order, so a late repeat does not place it again.
    assert_eq!(service.place(0, "tea", "key", &request).order(), placed.order());
    assert_eq!(service.request("GET /report").json(), json!({}));
    assert_eq!(service.provider.charge_count(), 1);
}

#[test]
fn a_declined_order_is_cancelled_without_waiting_for_retries() {
    let service = Deployment::start(1, LONG_RETRY_SECONDS);

    service.place(0, DECLINED, "key", &json!({ "cents": 300 })).order();

    assert_eq!(service.wait_for_status(DECLINED, "cancelled").charge_id, None);
    assert_eq!(service.provider.charge_count(), 0);
}

#[test]
fn a_charge_whose_answers_are_all_lost_is_refunded() {
    let service = Deployment::start(1, 1);

    service.place(0, UNANSWERED, "key", &json!({ "cents": 300 })).order();

    service.wait_for_status(UNANSWERED, "cancelled");
    let charges = service.provider.charges_of(UNANSWERED);
    assert_eq!(charges.len(), 1, "{charges:?}");
    assert!(service.provider.ledger().cancelled.contains(&charges[0].reference));
}

#[test]
fn the_projection_recovers_from_failed_writes_a_removed_feed_and_a_lost_file() {
    let service = Deployment::start(1, LONG_RETRY_SECONDS);
    let buy = |id| {
        service.place(0, id, "key", &json!({ "cents": 300 })).order();
        service.wait_for_status(id, "paid");
    };
    buy("tea");
    service.wait_for_projection(&service.scan());

    service.execute_sql("CREATE TRIGGER fault BEFORE INSERT ON orders BEGIN SELECT RAISE(ABORT, 'injected'); END");
    buy("milk");
    wait_until("a failed write", || service.read_logs()[0].contains("injected"));
    service.execute_sql("DROP TRIGGER fault");
    assert_eq!(service.request("DELETE /orders/tea").status, 204);
    let orders = service.scan();
    assert_eq!(Vec::from_iter(orders.keys()), ["milk"]);
    service.wait_for_projection(&orders);

    // As after a restore, the projection has an order that the cluster lacks, and the feed starts again.
    service.execute_sql("INSERT INTO orders (id, state) SELECT 'stale', state FROM orders");
    assert!(service.administer(async |admin| admin.remove_feed("order", "sqlite").await.unwrap()));
    service.wait_for_projection(&orders);

    service.kill_node(0);
    std::fs::remove_file(service.projection_path()).unwrap();
    service.start_node(0, FIRST_BUILD);
    service.wait_for_projection(&orders);
}
