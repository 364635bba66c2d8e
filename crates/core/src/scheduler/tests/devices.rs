//! Tests of devices that suspended tasks and actors keep.

use std::sync::Arc;

use super::env::{Env, spec, task};
use crate::allocation::{GPU, declare_devices};
use crate::ids::{Attempt, NodeId, WorkerId};
use crate::protocol::{Input, WorkerMessage};
use crate::spec::{Amount, Requirements};
use crate::wire::{FromWorker, PROTOCOL_VERSION, PinKind, WorkerInfo};

/// This many workers, each with one device and one thread.
fn with_workers(count: u8) -> Env {
    let mut env = Env::with(&[], |_| {});
    for worker in 1..=count {
        let mut info = WorkerInfo { node: NodeId([worker; 32]), nthreads: 1, ..WorkerInfo::default() };
        declare_devices(&mut info.resources, &["0".to_owned()]);
        env.input(Input::WorkerJoined { worker: WorkerId(worker.into()), info, protocol: PROTOCOL_VERSION });
    }
    env
}

/// Submits a task that needs these thousandths of a device.
fn submit(env: &mut Env, index: u32, share: u64) {
    let resources = [(GPU.to_owned(), Amount(share))].into();
    let mut spec = spec(index, &[]);
    spec.options.requirements = Some(Arc::new(Requirements { resources, ..Requirements::default() }));
    env.submit(vec![spec]);
}

#[test]
fn tasks_that_a_suspended_task_blocks_leave_the_thread_to_its_subtask() {
    let mut env = with_workers(1);
    env.discarding_effects(|env| submit(env, 0, 600));
    env.worker(1, FromWorker::Suspended { task: task(0), attempt: Attempt(1) });
    submit(&mut env, 1, 1000);
    submit(&mut env, 2, 500);
    env.submit(vec![spec(3, &[])]);
    env.expect(&["w1 < compute 3#1", "c0 < accepted", "c0 < accepted", "c0 < accepted"]);
    env.discarding_effects(|env| env.finish(1, 3, 1));
    env.worker(1, FromWorker::Resumed { task: task(0), attempt: Attempt(1) });
    env.expect(&["w1 < compute 1#1"]);
}

#[test]
fn actors_go_to_the_devices_of_different_workers() {
    let mut env = with_workers(2);
    env.discarding_effects(|env| {
        submit(env, 0, 1000);
        env.worker(1, WorkerMessage::Pin { task: task(0), kind: Some(PinKind::Handle) });
        env.finish(1, 0, 1);
    });
    submit(&mut env, 1, 1000);
    env.expect(&["w2 < compute 1#1", "c0 < accepted"]);
}
