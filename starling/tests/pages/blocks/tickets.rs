//! docs/tickets.md

use std::time::Duration;

use starling::{Cluster, RotateOptions, TicketRole};

async fn run(ticket: String) -> Result<(), Box<dyn std::error::Error>> {
    let cluster = Cluster::connect(&ticket).await?;

    let access = cluster.access_control();
    let ticket = access.issue_ticket(TicketRole::Worker, Duration::from_hours(12))?;
    let confirmation = access.revoke_ticket(ticket.id()).await?;
    let rotation = access.rotate_secret(RotateOptions::default()).await?;
    Ok(())
}
