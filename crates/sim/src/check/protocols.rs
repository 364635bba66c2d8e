//! Mixed clusters: the scheduler sends a worker only the orders that its protocol has.

use starling_core::protocol::{V11, V14, V15, WorkerOrder};

/// Fails if a worker of this protocol could not decode the order.
pub(crate) fn check_order(order: &WorkerOrder, protocol: u32) -> Result<(), String> {
    if first_protocol(order) > protocol {
        return Err(format!("a worker of protocol {protocol} cannot decode {order:?}"));
    }
    Ok(())
}

/// The first protocol that has an order.
fn first_protocol(order: &WorkerOrder) -> u32 {
    match order {
        WorkerOrder::Base(_)
        | WorkerOrder::DescribeSet { .. }
        | WorkerOrder::UpdateSet { .. }
        | WorkerOrder::ForgetSet { .. }
        | WorkerOrder::Discard { .. } => V11,
        WorkerOrder::LetCallFinish { .. } | WorkerOrder::StopCalls { .. } => V14,
        WorkerOrder::LetWriteFinish { .. } | WorkerOrder::Warning { .. } | WorkerOrder::Trace { .. } => V15,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_of_a_later_protocol_is_a_violation() {
        let order = WorkerOrder::Warning { text: String::new() };
        assert!(check_order(&order, V14).is_err() && check_order(&order, V15).is_ok());
    }
}
