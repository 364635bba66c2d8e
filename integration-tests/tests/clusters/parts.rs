//! Partitioned outputs, as in a shuffle: a task receives its part of each output, and only that part is fetched.

use starling::{Buffer, Cluster, Future, LocalOptions, MemoryConfig, Parts};
use starling_integration_tests::processes::{ProcessCluster, eventually};
use starling_integration_tests::tasks::{self, PartsGiven};

const NODE: &str = env!("CARGO_BIN_EXE_test-node");
const PRODUCERS: usize = 4;
const PARTS: usize = 8;

fn submit_producers(cluster: &Cluster, length: u64) -> Vec<Future<Parts>> {
    cluster.map((0..PRODUCERS).map(|number| tasks::split::task(10 * number as u8, PARTS as u8, length)))
}

fn submit_consumers(cluster: &Cluster, outputs: &[Future<Parts>], millis: u64) -> Vec<Future<Vec<PartsGiven>>> {
    let consumer_call = |part| tasks::take_part::task(outputs.to_vec(), part as u64, millis).part(part, PARTS, 0);
    cluster.map((0..PARTS).map(consumer_call))
}

/// Asserts that each task received its part of each output. Returns the number of parts fetched individually.
fn check_parts(results: &[Vec<PartsGiven>], length: usize) -> usize {
    let mut fetched_individually = 0;
    assert_eq!(results.len(), PARTS);
    for (part, received) in results.iter().enumerate() {
        assert_eq!(received.len(), PRODUCERS);
        for (producer, received) in received.iter().enumerate() {
            assert_eq!((received.parts, received.part), (PARTS, Some(((10 * producer + part) as u8, length))));
            assert!(received.here == PARTS || received.here == 1, "{received:?}");
            fetched_individually += usize::from(received.here == 1);
        }
    }
    fetched_individually
}

/// Runs a shuffle. Returns the number of bytes that were only on disk when the tasks read their parts.
async fn shuffle(memory: MemoryConfig, length: u64) -> u64 {
    let cluster = Cluster::local_with(LocalOptions { memory, nthreads: 1, ..LocalOptions::new(3) }).await.unwrap();
    let outputs = submit_producers(&cluster, length);
    for output in &outputs {
        output.wait().await.unwrap();
    }
    let spilled = cluster.nodes().iter().map(|node| node.store().spilled_bytes()).sum();
    let consumers = submit_consumers(&cluster, &outputs, 20);
    let results = cluster.gather(&consumers).await.unwrap();
    let fetched_individually = check_parts(&results, length as usize);
    assert!(
        spilled == 0 || fetched_individually == PRODUCERS * PARTS,
        "spilled outputs must be read part by part: {fetched_individually}"
    );
    // The tasks run on several workers, and each output is on one of them.
    assert!(fetched_individually >= PARTS, "{fetched_individually} parts were fetched individually");
    let holders = cluster.who_has(&outputs).await.unwrap();
    assert!(holders.iter().all(|(_, holders, _)| holders.len() == 1), "a fetched part must not count as a replica");
    // Fetched parts are dropped, so that only outputs are left.
    let stored = || cluster.nodes().iter().map(|node| node.store().len()).sum::<usize>();
    eventually("stores without parts", || stored() == PRODUCERS + PARTS).await;
    drop((outputs, consumers));
    eventually("empty stores", || stored() == 0).await;
    spilled
}

#[tokio::test(flavor = "multi_thread")]
async fn each_task_gets_its_part_of_each_output_and_only_that_is_fetched() {
    assert_eq!(shuffle(MemoryConfig::default(), 100_000).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn parts_of_spilled_outputs_are_read_individually() {
    const MIB: u64 = 1 << 20;
    // An output is larger than the memory limit, but a part is not.
    let directory = tempfile::tempdir().unwrap();
    let memory = MemoryConfig { spill_directory: Some(directory.path().to_owned()), ..MemoryConfig::limited(6 * MIB) };
    let spilled = shuffle(memory, MIB).await;
    assert_eq!(spilled / MIB, (PRODUCERS * PARTS) as u64);
}

#[tokio::test(flavor = "multi_thread")]
async fn leading_and_unpartitioned_inputs_are_passed_in_full() {
    let cluster = Cluster::local_with(LocalOptions { nthreads: 1, ..LocalOptions::new(2) }).await.unwrap();
    let large = cluster.submit(tasks::bytes::task(1_000_000_u64, 7_u8));
    let output = cluster.submit(tasks::split::task(0_u8, 4_u8, 1_000_u64));
    for part in 0..4 {
        let call = tasks::take_after::task(&large, &output, part as u64).part(part, 4, 1);
        let (length, received) = cluster.submit(call).result().await.unwrap();
        assert_eq!((length, received.part), (1_000_000, Some((part as u8, 1_000))));
        // The first input is not partitioned, so it is passed in full.
        let call = tasks::take_after::task(&large, &output, part as u64).part(part, 4, 0);
        let (length, received) = cluster.submit(call).result().await.unwrap();
        assert_eq!((length, received.part), (1_000_000, Some((part as u8, 1_000))));
    }
    let full_output = output.result().await.unwrap();
    assert_eq!(*full_output.get::<Buffer>(3).unwrap().unwrap(), Buffer::from(vec![3; 1_000]));
    let refused = cluster.submit(tasks::take_after::task(&large, &output, 0_u64).part(0, 4, 3)).result().await;
    assert!(refused.unwrap_err().to_string().contains("from input 3 on, and there are 2"));
}

#[tokio::test(flavor = "multi_thread")]
async fn parts_of_a_killed_worker_are_recomputed() {
    let mut processes = ProcessCluster::start(NODE, 3).unwrap();
    let cluster = processes.connect().await.unwrap();
    let outputs = submit_producers(&cluster, 100_000);
    let consumers: Vec<_> = (0..6).flat_map(|_| submit_consumers(&cluster, &outputs, 20)).collect();
    consumers[2].wait().await.unwrap();
    processes.workers[1].kill().unwrap();
    let results = cluster.gather(&consumers).await.unwrap();
    let fetched_individually: usize = results.chunks(PARTS).map(|results| check_parts(results, 100_000)).sum();
    assert!(fetched_individually >= PARTS, "{fetched_individually} parts were fetched individually");
}
