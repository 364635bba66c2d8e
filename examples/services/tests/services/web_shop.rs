//! The carts of `web_shop` under load, while its processes are killed and paused, and while its disk is full.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use starling::ClusterSecret;
use starling_testing::reserve_port;
use tempfile::TempDir;

use crate::service::{SECRET, Service, TEST_TIMEOUT, example, try_request};

const USERS: usize = 12;

struct Shop {
    directory: TempDir,
    secret: ClusterSecret,
    /// The address of each node for other nodes.
    nodes: Vec<String>,
    /// The address of each node for requests, once it has started.
    addresses: Mutex<[String; 3]>,
}

impl Shop {
    fn new(count: usize) -> Shop {
        let nodes = (0..count).map(|_| format!("127.0.0.1:{}", reserve_port())).collect();
        Shop {
            directory: tempfile::tempdir().unwrap(),
            secret: ClusterSecret::generate(),
            nodes,
            addresses: Mutex::default(),
        }
    }

    fn data_dir(&self, number: usize) -> PathBuf {
        self.directory.path().join(number.to_string())
    }

    fn start(&self, number: usize) -> Service {
        let mut command = Command::new(example("web_shop"));
        command.env(SECRET, self.secret.to_text()).arg("--data-dir").arg(self.data_dir(number));
        command.args(["--node", &self.nodes[number]]);
        command.args((self.nodes.len() > 1).then(|| format!("--join={}", self.nodes.join(","))));
        let service =
            Service::run(command.stderr(File::create(self.directory.path().join(format!("{number}.log"))).unwrap()));
        self.addresses.lock().unwrap()[number] = service.address.clone();
        service
    }

    fn start_all(&self) -> Vec<Option<Service>> {
        let nodes = scope(|threads| {
            let starting = Vec::from_iter((0..3).map(|number| threads.spawn(move || self.start(number))));
            starting.into_iter().map(|node| Some(node.join().unwrap())).collect()
        });
        wait_until("all nodes are ready", || (0..3).all(|number| self.has_logged(number, "the node is ready")));
        nodes
    }

    fn has_logged(&self, number: usize, text: &str) -> bool {
        std::fs::read_to_string(self.directory.path().join(format!("{number}.log"))).unwrap().contains(text)
    }

    fn request(&self, number: usize, request: &str) -> anyhow::Result<serde_json::Value> {
        let address = self.addresses.lock().unwrap()[number % 3].clone();
        try_request(&address, request)
    }

    fn items(&self, number: usize, user: usize) -> anyhow::Result<Vec<String>> {
        Ok(serde_json::from_value(self.request(number, &format!("GET /carts/{user}"))?)?)
    }

    /// Adds unique items through each node in turn, and returns the acknowledged ones with their positions.
    fn fill_cart(&self, user: usize, acknowledged: &AtomicUsize, is_done: &AtomicBool) -> Vec<(usize, String)> {
        let (mut added, mut seen) = (Vec::new(), Vec::new());
        for number in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            // Requests fail with the process that serves them.
            if let Ok(count) = self.request(number, &format!("POST /carts/{user}/{number}")) {
                added.push((count.as_u64().unwrap() as usize - 1, number.to_string()));
                acknowledged.fetch_add(1, Ordering::Relaxed);
            }
            if let Ok(items) = self.items(number + 1, user) {
                assert!(items.starts_with(&seen), "a read went back from {seen:?} to {items:?}");
                assert_contains(&items, &added);
                seen = items;
            }
            sleep(Duration::from_millis(50));
        }
        added
    }
}

fn assert_contains(items: &[String], added: &[(usize, String)]) {
    assert!(added.iter().all(|(position, item)| items.get(*position) == Some(item)), "{items:?} lacks {added:?}");
    assert_eq!(BTreeSet::from_iter(items).len(), items.len(), "an item was added twice: {items:?}");
}

fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out before {what}");
        sleep(Duration::from_millis(20));
    }
}

/// Stops the customers even if the test fails.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn carts_survive_the_loss_of_each_node_a_pause_and_the_loss_of_all() {
    let (shop, acknowledged, is_done) = (&Shop::new(3), &AtomicUsize::new(0), &AtomicBool::new(false));
    let mut nodes = shop.start_all();
    let wait_for_progress = || {
        let target = acknowledged.load(Ordering::Relaxed) + 4 * USERS;
        wait_until("more items were added", || acknowledged.load(Ordering::Relaxed) >= target);
    };
    scope(|threads| {
        let stop = SetOnDrop(is_done);
        let customers =
            Vec::from_iter((0..USERS).map(|user| threads.spawn(move || shop.fill_cart(user, acknowledged, is_done))));
        for (number, node) in nodes.iter_mut().enumerate() {
            wait_for_progress();
            *node = None;
            wait_for_progress();
            *node = Some(shop.start(number));
        }
        wait_for_progress();

        // The paused node still has its carts in memory when it resumes, while others have changed them.
        let paused = nodes[0].as_ref().unwrap();
        paused.signal(Signal::SIGSTOP);
        (0..USERS).for_each(|user| drop(shop.request(1, &format!("POST /carts/{user}/meanwhile")).unwrap()));
        paused.signal(Signal::SIGCONT);
        wait_for_progress();

        nodes.iter().flatten().for_each(|node| node.signal(Signal::SIGKILL));
        nodes.clear();
        nodes = shop.start_all();
        wait_for_progress();

        drop(stop);
        for (user, customer) in customers.into_iter().enumerate() {
            let added = customer.join().unwrap();
            let items = shop.items(user, user).unwrap();
            assert_contains(&items, &added);
            assert!(items.contains(&"meanwhile".to_owned()), "{items:?}");
        }
    });

    wait_until("another node logs an order", || {
        shop.request(0, "POST /checkout/0").unwrap();
        shop.has_logged(2, "\"0\" has ordered")
    });
    assert_eq!(shop.items(1, 0).unwrap(), [""; 0]);
}

#[test]
fn transfers_neither_lose_nor_double_items_while_nodes_are_killed_stopped_and_wiped() {
    let (shop, transfers, is_done) = (&Shop::new(3), &AtomicUsize::new(0), &AtomicBool::new(false));
    let mut nodes = shop.start_all();
    (0..USERS).for_each(|user| drop(shop.request(0, &format!("POST /carts/{user}/{user}")).unwrap()));
    let transfer = move |user: usize| {
        for number in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            let moved = shop.request(number, &format!("POST /transfers/{user}/{}", (user + number) % USERS));
            transfers.fetch_add(moved.is_ok_and(|count| count != 0).into(), Ordering::Relaxed);
            sleep(Duration::from_millis(20));
        }
    };
    let wait_for_progress = || {
        let target = transfers.load(Ordering::Relaxed) + 5;
        wait_until("more items were moved", || transfers.load(Ordering::Relaxed) >= target);
    };
    scope(|threads| {
        let _stop = SetOnDrop(is_done);
        (0..USERS).for_each(|user| drop(threads.spawn(move || transfer(user))));
        for (number, node) in nodes.iter_mut().enumerate().rev() {
            wait_until("the node may stop", || shop.request(number, "GET /safe-to-stop").is_ok());
            wait_for_progress();
            node.take_if(|_| number == 1).into_iter().for_each(|node| node.stop(Signal::SIGTERM));
            *node = None;
            if number == 0 {
                std::fs::remove_dir_all(shop.data_dir(0)).unwrap();
            }
            *node = Some(shop.start(number));
        }
        wait_for_progress();
    });
    let stopped_at = Instant::now();
    wait_until("each item is in one cart", || {
        let mut items = Vec::from_iter((0..USERS).flat_map(|user| shop.items(0, user).unwrap()));
        items.sort_by_key(|item| item.parse::<usize>().unwrap());
        // After a failure, this tells slow reads from missing or doubled items.
        eprintln!("after {:?}, the carts have {items:?}", stopped_at.elapsed());
        items.into_iter().eq((0..USERS).map(|user| user.to_string()))
    });
}

#[test]
fn a_full_disk_is_a_clear_error_and_loses_nothing() {
    let shop = Shop::new(1);
    let node = shop.start(0);
    assert_eq!(shop.request(0, "POST /carts/0/tea").unwrap(), 1);
    let limit_files = |bytes| {
        prlimit(Pid::from_raw(node.child.id() as i32), Resource::Fsize, Rlimit { current: bytes, maximum: None })
            .unwrap();
    };
    limit_files(Some(1));
    scope(|threads| {
        let blocked = threads.spawn(|| shop.request(0, "POST /carts/0/milk").unwrap());
        // A read may get stuck behind the write, before the node has heard of the disk.
        wait_until("a call is refused", || {
            let attempt = threads.spawn(|| shop.items(0, 1));
            sleep(Duration::from_millis(200));
            attempt.is_finished()
                && attempt.join().unwrap().is_err_and(|error| error.to_string().contains("disk is full"))
        });
        limit_files(None);
        assert_eq!(blocked.join().unwrap(), 2);
    });
    drop(node);
    let _node = shop.start(0);
    assert_eq!(shop.items(0, 0).unwrap(), ["tea", "milk"]);
}
