//! Where only a name or a number connects a writer and a reader, a value is never read as another type.

use serde::{Deserialize, Serialize};
use starling::{Call, ClientError, Cluster, Graph, Node, NodeRole, Value, key};

use crate::common::{connect, node, with_timeout};

#[starling::task]
fn signed_rows(rows: i64) -> i64 {
    rows
}

#[starling::task]
fn unsigned_rows(rows: u64) -> u64 {
    rows
}

/// A leader that runs tasks, and two clients.
async fn writer_and_reader() -> (Node, Cluster, Cluster) {
    let leader = node(NodeRole::Auto, "leader", &[]).await;
    let (writer, reader) = (connect(&leader).await, connect(&leader).await);
    (leader, writer, reader)
}

fn assert_names_both_types(error: &ClientError) {
    assert!(error.to_string().contains("has the type i64") && error.to_string().contains("as u64"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_variable_is_read_only_as_its_type() {
    let (_leader, writer, reader) = writer_and_reader().await;
    writer.variable("batch-size").set(&500_i32).await.unwrap();
    let error = reader.variable::<u32>("batch-size").get().await.unwrap_err().to_string();
    assert!(error.contains("u32") && error.contains("written as another type"), "{error}");
    assert_eq!(reader.variable::<i32>("batch-size").get().await.unwrap(), 500);
    assert_eq!(reader.variable::<i64>("batch-size").get().await.unwrap(), 500);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_its_reader_cannot_decode_stays_in_its_queue() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Earlier {
        Ship,
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Later {
        Ship,
        Refund,
    }
    let (_leader, writer, reader) = writer_and_reader().await;
    let orders = writer.queue::<Later>("orders", 0);
    for order in [Later::Refund, Later::Refund, Later::Ship] {
        orders.put(&order).await.unwrap();
    }
    let earlier = reader.queue::<Earlier>("orders", 0);
    with_timeout(reader.queue::<u32>("orders", 0).get()).await.unwrap_err();
    with_timeout(earlier.get()).await.unwrap_err();
    assert_eq!(orders.len().await.unwrap(), 3);
    assert_eq!(with_timeout(orders.get()).await.unwrap(), Later::Refund);
    assert!(earlier.discard_first().await.unwrap());
    assert_eq!(with_timeout(earlier.get()).await.unwrap(), Earlier::Ship);
    assert!(!earlier.discard_first().await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_result_of_a_detached_job_is_read_only_as_its_type() {
    let (_leader, writer, reader) = writer_and_reader().await;
    let by_name = Call::from_json("signed_rows", "[21]").unwrap();
    let mut graph = Graph::new();
    graph.add("rows", signed_rows::task(21)).unwrap();
    let jobs = [
        writer.submit_detached(signed_rows::task(21)).await.unwrap().job(),
        writer.submit_detached(by_name).await.unwrap().job(),
        writer.submit_graph_detached::<i64>(graph, ["rows"]).await.unwrap().job(),
    ];
    for job in jobs {
        let mistyped = reader.detached::<u64>(job).await.unwrap().remove(0);
        assert_names_both_types(&with_timeout(mistyped.result()).await.unwrap_err());
        let dependent = reader.submit(unsigned_rows::task(&mistyped));
        assert_names_both_types(&with_timeout(dependent.result()).await.unwrap_err());
        assert_eq!(with_timeout(reader.detached::<i64>(job).await.unwrap()[0].result()).await.unwrap(), 21);
        with_timeout(reader.detached::<Value>(job).await.unwrap()[0].value()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_set_keeps_its_type_when_its_name_is_refused_to_another() {
    let (_leader, writer, reader) = writer_and_reader().await;
    let (signed, unsigned) = (writer.submit(signed_rows::task(21)), writer.submit(unsigned_rows::task(5_u64)));
    writer.publish("rows", [&signed, &signed]).await.unwrap();
    writer.publish("rows", [&unsigned]).await.unwrap_err();
    for mistyped in reader.data_set::<u64>("rows").await.unwrap() {
        assert_names_both_types(&with_timeout(mistyped.result()).await.unwrap_err());
    }
    assert_eq!(with_timeout(reader.gather(&reader.data_set::<i64>("rows").await.unwrap())).await.unwrap(), [21, 21]);

    reader.unpublish("rows").await.unwrap();
    writer.publish("rows", [&unsigned]).await.unwrap();
    assert_eq!(with_timeout(reader.gather(&reader.data_set::<u64>("rows").await.unwrap())).await.unwrap(), [5]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_record_of_a_type_ends_with_its_job() {
    let (_leader, writer, reader) = writer_and_reader().await;
    for is_cancelled in [false, true] {
        let job = writer.submit_detached(signed_rows::task(21).workers(["absent"])).await.unwrap().job();
        let record = reader.variable::<()>(format!("$types {}", job.0));
        assert_eq!(record.try_get().await.unwrap(), Some(()));
        if is_cancelled {
            assert_eq!(reader.cancel_job(job).await.unwrap(), Some(1));
        } else {
            reader.forget(job).await.unwrap();
        }
        assert_eq!(record.try_get().await.unwrap(), None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_output_of_a_graph_is_read_only_as_its_type() {
    let (_leader, cluster, _) = writer_and_reader().await;
    let graph = || {
        let mut graph = Graph::new();
        graph.add("rows", signed_rows::task(21)).unwrap();
        graph
    };
    let mistyped = cluster.submit_graph::<u64>(graph(), ["rows"]).unwrap();
    assert_names_both_types(&with_timeout(mistyped[0].result()).await.unwrap_err());

    let mut graph = graph();
    graph.add("copy", unsigned_rows::task(key("rows"))).unwrap();
    assert_names_both_types(&cluster.submit_graph::<u64>(graph, ["copy"]).unwrap_err());
}
