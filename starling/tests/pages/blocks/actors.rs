//! docs/actors.md

mod registered {
    use actix::{Actor, Context, Handler, Message};
    use serde::{Deserialize, Serialize};
    use starling::RemoteMessage;

    struct Counter(u64);

    impl Actor for Counter {
        type Context = Context<Counter>;
    }

    #[derive(Clone, Serialize, Deserialize, Message, RemoteMessage)]
    #[rtype(result = "u64")]
    #[remote(Counter)]
    struct Add(u64);

    impl Handler<Add> for Counter {
        type Result = u64;

        fn handle(&mut self, Add(number): Add, _: &mut Context<Counter>) -> u64 {
            self.0 += number;
            self.0
        }
    }

    async fn names(node: starling::Node) -> Result<(), Box<dyn std::error::Error>> {
        let counter = node.start_actor(|_| Counter(0))?;
        node.register("hits", counter).await?;

        let hits = node.lookup::<Counter>("hits").await?;
        let total = hits.send(Add(1)).await?;

        Ok(())
    }

    async fn groups(node: starling::Node, counter: actix::Addr<Counter>) -> Result<(), Box<dyn std::error::Error>> {
        node.actors().join_group("counters", counter)?;
        let told = node.actors().group::<Counter>("counters").broadcast(Add(1)).await;
        println!("{} were reached, {} were not", told.reached.len(), told.failed.len());

        Ok(())
    }
}

mod spawned {
    use actix::{Actor, Context, Handler, Message};
    use serde::{Deserialize, Serialize};
    use starling::RemoteMessage;

    struct Counter(u64);

    impl Actor for Counter {
        type Context = Context<Counter>;
    }

    #[derive(Serialize, Deserialize, Message, RemoteMessage)]
    #[rtype(result = "u64")]
    #[remote(Counter)]
    struct Add(u64);

    impl Handler<Add> for Counter {
        type Result = u64;

        fn handle(&mut self, Add(number): Add, _: &mut Context<Counter>) -> u64 {
            self.0 += number;
            self.0
        }
    }

    use std::time::Duration;

    use starling::{ActorEnv, BoxError, RemoteActor, Snapshot};

    #[starling::actor(snapshot)]
    impl RemoteActor for Counter {
        type Args = u64;

        fn create(from: u64, _: &ActorEnv) -> Result<Counter, BoxError> {
            Ok(Counter(from))
        }
    }

    impl Snapshot for Counter {
        type State = u64;
        const EVERY: Duration = Duration::from_secs(1);

        fn snapshot(&self) -> u64 {
            self.0
        }

        fn restore(_: u64, total: u64, _: &ActorEnv) -> Result<Counter, BoxError> {
            Ok(Counter(total))
        }
    }

    async fn run(cluster: starling::Cluster) -> Result<(), Box<dyn std::error::Error>> {
        use std::time::Duration;

        use starling::{Placement, Restart};

        let counter = cluster
            .spawn::<Counter>("hits", 0)
            .placement(Placement::Any)
            .restart(Restart::OnFailure { max: 5, within: Duration::from_secs(60) })
            .await?;
        counter.send(Add(1)).await?;
        cluster.stop_actor("hits").await?;

        Ok(())
    }
}

mod services {
    async fn run() -> Result<(), Box<dyn std::error::Error>> {
        use starling::mesh::parse_addr;
        use starling::{ClusterSecret, Node, NodeConfig, NodeRole};

        let config = NodeConfig {
            listen: vec![parse_addr("/ip4/0.0.0.0/tcp/0")?],
            join: vec![parse_addr("10.12.0.10:8786")?],
            secret: Some(ClusterSecret::find(None, None)?.0),
            ..NodeConfig::new(NodeRole::Service)
        };
        let node = Node::start(config).await?;
        let cluster = node.cluster().await?;

        Ok(())
    }
}

mod services_with_tickets {
    async fn run() -> Result<(), Box<dyn std::error::Error>> {
        use starling::{Node, NodeConfig, NodeRole, Ticket};

        let ticket: Ticket = std::env::var("TICKET")?.parse()?;         // from `node ticket --role worker`
        let node = Node::start(NodeConfig::new(NodeRole::Service).with_ticket(&ticket)).await?;

        Ok(())
    }
}
