//! A payment provider on loopback. Like a real one, it charges once for each idempotency key, whatever the reference is.
//!
//! | order | fault |
//! |---|---|
//! | `cents % 3 == 1` | the first attempt fails with 503, before the charge |
//! | `cents % 3 == 2` | the first attempt is charged, and its answer is lost |
//! | [`UNANSWERED`] | it is charged, and every answer is lost |
//! | [`DECLINED`] | it is declined with 402 |
//!
//! The first cancellation of each reference fails with 503.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use anyhow::Context;
use serde_json::{Value, json};

pub(super) const UNANSWERED: &str = "unanswered";
pub(super) const DECLINED: &str = "declined";

pub(super) struct Provider {
    pub(super) url: String,
    ledger: Mutex<Ledger>,
    released: Condvar,
}

#[derive(Default)]
pub(super) struct Ledger {
    /// The charge of each idempotency key.
    charges: BTreeMap<String, Charge>,
    /// The keys of the charges whose answers are being held.
    held_keys: BTreeSet<String>,
    /// The paths and references that have had a request.
    attempted: BTreeSet<(String, String)>,
    is_holding: bool,
    /// The references that were cancelled, with or without a charge.
    pub(super) cancelled: BTreeSet<String>,
    /// While true, all requests fail with 503.
    pub(super) is_down: bool,
    /// The number of requests that have failed because of `is_down`.
    pub(super) refused_requests: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Charge {
    pub(super) id: String,
    pub(super) reference: String,
    pub(super) cents: u64,
}

struct Request {
    path: String,
    key: String,
    reference: String,
    cents: u64,
}

impl Provider {
    /// Starts a provider that runs until the process ends.
    pub(super) fn start() -> Arc<Provider> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let provider = Arc::new(Provider { url, ledger: Mutex::default(), released: Condvar::new() });
        let server = Arc::clone(&provider);
        std::thread::spawn(move || {
            loop {
                let Ok((stream, _)) = listener.accept() else { continue };
                let server = Arc::clone(&server);
                // A connection fails when its node is killed.
                std::thread::spawn(move || server.serve(&stream).ok());
            }
        });
        provider
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap()
    }

    /// Keeps charging, but answers no charge until [`release_answers`](Provider::release_answers).
    pub(super) fn hold_answers(&self) {
        self.ledger().is_holding = true;
    }

    pub(super) fn release_answers(&self) {
        self.ledger().is_holding = false;
        self.released.notify_all();
    }

    pub(super) fn held_answers(&self) -> usize {
        self.ledger().held_keys.len()
    }

    pub(super) fn charges_of(&self, order_id: &str) -> Vec<Charge> {
        self.ledger().charges.values().filter(|charge| order_id_of(&charge.reference) == order_id).cloned().collect()
    }

    pub(super) fn charge_count(&self) -> usize {
        self.ledger().charges.len()
    }

    fn serve(&self, mut stream: &TcpStream) -> anyhow::Result<()> {
        if let Some((status, body)) = self.answer(read_request(stream)?) {
            let body = body.to_string();
            let head = format!("HTTP/1.1 {status} Mock\r\nContent-Length: {}\r\nConnection: close", body.len());
            stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
        }
        Ok(())
    }

    /// Returns the status and the body, or `None` if the answer is lost.
    fn answer(&self, Request { path, key, reference, cents }: Request) -> Option<(u16, Value)> {
        let mut ledger = self.ledger();
        if ledger.is_down {
            ledger.refused_requests += 1;
            return Some((503, Value::Null));
        }
        let is_first_attempt = ledger.attempted.insert((path.clone(), reference.clone()));
        if is_first_attempt && (path == "/cancellations" || cents % 3 == 1) {
            return Some((503, Value::Null));
        }
        if path == "/cancellations" {
            ledger.cancelled.insert(reference);
            return Some((200, Value::Null));
        }
        if order_id_of(&reference) == DECLINED || ledger.cancelled.contains(&reference) {
            return Some((402, Value::Null));
        }

        let new_charge = Charge { id: format!("charge-{}", ledger.charges.len()), reference: reference.clone(), cents };
        let charge = ledger.charges.entry(key.clone()).or_insert(new_charge).clone();
        if charge.reference != reference || charge.cents != cents {
            return Some((422, Value::Null));
        }
        if !ledger.held_keys.insert(key.clone()) {
            // An earlier request with this key is still running.
            return Some((409, Value::Null));
        }
        let mut ledger = self.released.wait_while(ledger, |ledger| ledger.is_holding).unwrap();
        ledger.held_keys.remove(&key);
        let is_lost = order_id_of(&reference) == UNANSWERED || (is_first_attempt && cents % 3 == 2);
        (!is_lost).then(|| (200, json!({ "id": charge.id })))
    }
}

fn order_id_of(reference: &str) -> &str {
    reference.rsplit_once('@').unwrap().0
}

fn read_request(stream: &TcpStream) -> anyhow::Result<Request> {
    let mut reader = BufReader::new(stream);
    let mut line = String::new();
    reader.read_line(&mut line)?;
    let path = line.split(' ').nth(1).context("no path")?.to_owned();
    let mut headers = BTreeMap::new();
    loop {
        line.clear();
        reader.read_line(&mut line)?;
        let Some((name, value)) = line.split_once(':') else { break };
        headers.insert(name.to_lowercase(), value.trim().to_owned());
    }
    let body_bytes: usize = headers.get("content-length").context("no length")?.parse()?;
    let mut body = vec![0; body_bytes];
    reader.read_exact(&mut body)?;
    let body: Value = serde_json::from_slice(&body)?;
    Ok(Request {
        path,
        key: headers.remove("idempotency-key").context("no key")?,
        reference: body["reference"].as_str().context("no reference")?.to_owned(),
        cents: body["cents"].as_u64().unwrap_or(0),
    })
}
