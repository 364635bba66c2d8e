//! docs/sharing.md

async fn run(cluster: starling::Cluster) -> Result<(), Box<dyn std::error::Error>> {
    cluster.set_weight(3)?;
    for share in cluster.shares().await? {
        println!("job {} uses {:.1} threads", share.job.0, share.threads);
    }
    Ok(())
}
