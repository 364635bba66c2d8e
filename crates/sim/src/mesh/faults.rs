//! Fault injection for membership. After healing, all views must converge and stay stable.

use std::time::Duration;

use starling_membership::{Departure, MemberKind};

use super::network::SimMesh;

const FAULTS: usize = 12;

/// Runs one seed. Returns the milliseconds from healing to convergence.
pub fn run_seed(seed: u64) -> Result<u64, String> {
    let mut mesh = SimMesh::new(seed);
    mesh.start(MemberKind::Candidate, true);
    for _ in 0..mesh.rng.between(2, 30) {
        start_random_node(&mut mesh);
    }
    for _ in 0..FAULTS {
        inject_fault(&mut mesh);
        let pause = Duration::from_millis(mesh.rng.below(12_000));
        mesh.run(pause);
    }

    (mesh.loss_percent, mesh.drop_percent) = (0, 0);
    mesh.cut_pairs.clear();
    mesh.nodes.iter_mut().for_each(|node| node.side = 0);
    let convergence_time = mesh.converge()?;
    // Stalls and suspicions from before may still be running.
    mesh.run(Duration::from_secs(40));
    (mesh.suspicions, mesh.verdicts) = (0, Vec::new());
    mesh.run(Duration::from_secs(20));
    if mesh.suspicions > 0 || !mesh.verdicts.is_empty() || mesh.converge()? > Duration::ZERO {
        return Err(format!("the healed mesh is not stable: {} suspicions, {:?}", mesh.suspicions, mesh.verdicts));
    }
    Ok(convergence_time.as_millis() as u64)
}

fn start_random_node(mesh: &mut SimMesh) {
    let kind = match mesh.rng.below(6) {
        0 => MemberKind::Client,
        1 => MemberKind::Candidate,
        _ => MemberKind::Follower,
    };
    let is_dialable = kind != MemberKind::Client && mesh.rng.chance(80);
    mesh.start(kind, is_dialable);
}

fn inject_fault(mesh: &mut SimMesh) {
    // The first node never stops, since it is the others' seed node.
    let node = mesh.rng.between(1, mesh.nodes.len() as u64 - 1) as usize;
    let older_node = mesh.rng.below(node as u64) as usize;
    match mesh.rng.below(8) {
        0 => start_random_node(mesh),
        1 | 2 if mesh.nodes[node].is_running => {
            let departure = [Departure::Left, Departure::Ended, Departure::Silent][mesh.rng.below(3) as usize];
            mesh.end(node, departure);
        }
        3 => mesh.nodes[older_node].stalled_until = mesh.now + Duration::from_millis(mesh.rng.below(20_000)),
        4 => drop(mesh.cut_pairs.insert((older_node, node))),
        5 => (mesh.loss_percent, mesh.drop_percent) = (mesh.rng.below(11), mesh.rng.below(40)),
        _ => {
            let sides = mesh.rng.between(1, 3);
            mesh.nodes.iter_mut().for_each(|node| node.side = mesh.rng.below(sides) as u8);
        }
    }
}
