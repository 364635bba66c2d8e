//! A room goes on when its replica is lost, and has each line once.

use std::time::Duration;

use anyhow::Result;
use chat::room::Say;
use chat::store::Line;
use starling::testing::round_trip;

use crate::service::Service;

#[tokio::test(flavor = "multi_thread")]
async fn a_room_survives_a_kill_a_partition_and_a_shutdown_of_its_replica() -> Result<()> {
    let mut service = Service::start().await?;
    let mut host = service.nodes.wait_for_leader().await?;
    let mut first = service.enter(host, "kitchen").await?;
    first.say("see https://example.org").await?;
    let mut expected = first.hear(1).await?;
    assert_eq!(expected, ["see [link]"]);

    for failure in ["kill", "partition", "shutdown"] {
        assert_eq!(service.host_of("kitchen", host).await?, host);
        let (writer_at, reader_at) = ((host + 1) % 3, (host + 2) % 3);
        let mut writer = service.enter(writer_at, "kitchen").await?;
        let mut reader = service.enter(reader_at, "kitchen").await?;
        assert_eq!(reader.hear(expected.len()).await?, expected, "the lines so far");

        let lines: Vec<String> = (0..20).map(|number| format!("{failure} {number}")).collect();
        for line in &lines[..10] {
            writer.say(line).await?;
        }
        let mut heard = reader.hear(1).await?;
        match failure {
            "kill" => service.nodes.kill(host).await,
            "partition" => service.nodes.isolate(host),
            _ => service.nodes.shutdown(host).await,
        }
        for line in &lines[10..] {
            writer.say(line).await?;
        }
        heard.extend(reader.hear(lines.len() - 1).await?);
        assert_eq!(heard, lines);

        expected.extend(lines);
        service.restart(host).await?;
        host = writer_at;
    }
    let mut last = service.enter(host, "kitchen").await?;
    last.say("kill 0").await?;
    last.say("the end").await?;
    expected.push("the end".to_owned());
    assert_eq!(last.hear(expected.len()).await?, expected, "a repeated id is ignored");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_stall_of_redis_closes_no_socket() -> Result<()> {
    let service = Service::start().await?;
    service.stall_redis(Duration::from_secs(2))?;
    let mut guest = service.enter(0, "kitchen").await?;
    guest.say("hello").await?;
    assert_eq!(guest.hear(1).await?, ["hello"]);
    Ok(())
}

#[test]
fn a_line_can_travel() -> Result<()> {
    let line = Line { id: "1".to_owned(), author: "guest".to_owned(), text: "hello".to_owned() };
    Ok(round_trip(&Say(line))?)
}
