//! Messages that crash their process. The hosts are further processes of this test.

use std::process::{Child, Stdio};
use std::time::Duration;

use futures::TryStreamExt;
use starling::entities::EntityError;
use starling::mesh::parse_addr;
use starling::{MeshOptions, Node, NodeConfig, NodeRole};

use crate::common::{eventually, node};
use crate::program::{Account, Command};

/// The variable with the address that a host joins.
const JOIN: &str = "ENTITY_HOST_JOINS";
const HOSTS: usize = 7;

struct Host(Child);

impl Drop for Host {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start_host(leader: &Node) -> Host {
    let mut command = std::process::Command::new("sh");
    command.args(["-c", r#"ulimit -c 0; exec "$@""#, "sh"]).arg(std::env::current_exe().unwrap());
    command.arg("crashes::").env(JOIN, leader.listen_addrs()[0].to_string());
    Host(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_crashes_its_process_is_set_aside() {
    if let Ok(join) = std::env::var(JOIN) {
        let (listen, join) = (vec![parse_addr("127.0.0.1:0").unwrap()], vec![parse_addr(&join).unwrap()]);
        let _node = Node::start_with(
            NodeConfig { listen, join, ..NodeConfig::new(NodeRole::Service) },
            MeshOptions::default().insecure(),
        )
        .await
        .unwrap();
        return tokio::time::sleep(Duration::from_secs(300)).await;
    }
    let directory = tempfile::tempdir().unwrap();
    let leader = node(NodeRole::Scheduler, Some(directory.path()), None).await;
    let mut hosts = Vec::from_iter((0..HOSTS).map(|_| start_host(&leader)));
    let (account, admin) =
        (leader.entity::<Account>("ada").deadline(Duration::from_secs(60)), leader.entities().admin());
    let letters = async || admin.dead_letters().try_collect::<Vec<_>>().await.unwrap();
    let mut assert_dead = async |count: usize| {
        eventually(async || {
            hosts.retain_mut(|host| host.0.try_wait().unwrap().is_none());
            hosts.len() <= HOSTS - count
        })
        .await;
        assert_eq!(account.send(Command::Read).await.unwrap().entries, [1]);
        hosts.retain_mut(|host| host.0.try_wait().unwrap().is_none());
        assert_eq!(hosts.len(), HOSTS - count);
    };
    account.send(Command::Push(1)).await.unwrap();

    assert!(matches!(account.send(Command::Overflow).await, Err(EntityError::Crashed(_))));
    assert_dead(1).await;
    let remind = Command::Remind { name: "overflow".to_owned(), after: Duration::from_millis(100), is_periodic: true };
    account.send(remind).await.unwrap();
    assert_dead(2).await;
    assert!(matches!(account.send(Command::KillProcess).await, Err(EntityError::Crashed(_))));
    assert_dead(5).await;
    let trapped = leader.entity::<Account>("bob");
    trapped.send(Command::Push(1)).await.unwrap();
    trapped.send(Command::SetTrap).await.unwrap_err();
    for _ in 0..3 {
        assert!(matches!(trapped.send(Command::Read).await, Err(EntityError::Load(_))));
    }
    assert_dead(6).await;

    assert_eq!(
        Vec::from_iter(letters().await.into_iter().map(|letter| letter.name)),
        ["Command", "overflow", "Command"]
    );
    assert!(admin.show("account", "ada").await.unwrap().unwrap().reminders.is_empty());
    assert_eq!(admin.retry_all(None).await.unwrap().skipped, 3);
    assert!(admin.discard(&letters().await[0].id).await.unwrap());
    assert_eq!(letters().await.len(), 2);
}
