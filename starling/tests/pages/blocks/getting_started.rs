//! docs/getting-started.md

mod first_program {
    use starling::Cluster;

    #[starling::task]
    fn square(x: i64) -> i64 { x * x }

    #[starling::task]
    fn total(parts: &[i64]) -> i64 { parts.iter().sum() }

    #[tokio::main]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let cluster = Cluster::local(2).await?;
        let parts = cluster.map((0..100).map(square::task));
        println!("{}", cluster.submit(total::task(parts)).result().await?);
        Ok(())
    }
}

mod tasks_of_yours {
    use std::process::ExitCode;

    use starling::Cluster;

    #[starling::task]
    fn square(x: i64) -> i64 { x * x }

    #[starling::task]
    fn total(parts: &[i64]) -> i64 { parts.iter().sum() }

    fn main() -> Result<ExitCode, Box<dyn std::error::Error>> {
        let is_client = std::env::args().nth(1).is_some_and(|word| word == "compute");
        if is_client { compute() } else { Ok(starling::main()) }
    }

    #[tokio::main]
    async fn compute() -> Result<ExitCode, Box<dyn std::error::Error>> {
        let cluster = Cluster::connect("127.0.0.1:8786").await?;
        let parts = cluster.map((0..100).map(square::task));
        println!("{}", cluster.submit(total::task(parts)).result().await?);
        Ok(ExitCode::SUCCESS)
    }
}
