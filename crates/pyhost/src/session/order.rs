//! Task ordering for a client's graph before submission, like `dask.order`.

use starling_core::order::low_memory;

use super::replies::Failure;
use crate::value::PyValue;

/// The submission order of a graph's tasks, or an empty value if they are already ordered. The graph is an adjacency
/// list in two `u32` buffers: each task's end offset into the second buffer, and the dependencies.
pub(super) fn order_of(graph: &PyValue) -> Result<PyValue, Failure> {
    let malformed = || Failure::other("cannot order a malformed graph".to_owned());
    let [end_offsets, inputs] = graph.pieces() else { return Err(malformed()) };
    let numbers = |bytes: &[u8]| bytes.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect::<Vec<u32>>();
    let (end_offsets, inputs) = (numbers(end_offsets), numbers(inputs));
    let starts = std::iter::once(&0).chain(&end_offsets);
    let lists = starts.zip(&end_offsets).map(|(start, end)| inputs.get(*start as usize..*end as usize));
    let lists: Vec<&[u32]> = lists.collect::<Option<_>>().ok_or_else(malformed)?;
    let positions = low_memory(0, lists.len(), |index| lists[index]).unwrap_or_default();
    let mut order = vec![[0; 4]; positions.len()];
    (0_u32..).zip(positions).for_each(|(task, position)| order[position as usize] = task.to_le_bytes());
    Ok(PyValue::of(order.concat().into()))
}

#[cfg(test)]
mod tests {
    use starling_runtime::value::Buffer;

    use super::*;
    use crate::value::write_pieces;

    fn ordered(end_offsets: &[u32], inputs: &[u32]) -> Result<Vec<u8>, Failure> {
        let piece = |numbers: &[u32]| Buffer(numbers.iter().flat_map(|number| number.to_le_bytes()).collect());
        let mut body = Vec::new();
        write_pieces(&[piece(end_offsets), piece(inputs)], &mut body);
        let order = order_of(&PyValue::read(body.into(), None).unwrap())?;
        Ok(order.pieces()[0].iter().step_by(4).copied().collect())
    }

    #[test]
    fn each_task_follows_its_input() {
        assert_eq!(ordered(&[0, 0, 0, 1, 2, 3], &[0, 1, 2]), Ok(vec![0, 3, 1, 4, 2, 5]));
    }

    #[test]
    fn inputs_beyond_their_list_are_refused() {
        assert!(ordered(&[0, 2], &[0]).is_err());
    }
}
