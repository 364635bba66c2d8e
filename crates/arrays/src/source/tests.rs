//! Compares run-based selections, and their mapping to blocks, with explicit index lists.

use starling_kernels::copy::AxisTarget;

use super::selection::{AxisSelection, Origin, positions_in, to_base, union};
use crate::axis_map::{AxisMap, AxisRun};
use crate::grid::Cuts;
use crate::test_rng::TestRng;
use crate::view::{StridedRange, View};

/// Random chunks, including empty ones.
fn random_chunks(rng: &mut TestRng, len: usize) -> Cuts {
    if rng.one_in(2) {
        return Cuts::regular(len, rng.below(len + 2));
    }
    let mut starts: Vec<usize> = (0..rng.below(4)).map(|_| rng.below(len + 1)).collect();
    starts.extend([0, len]);
    starts.sort_unstable();
    Cuts::Irregular(starts.into())
}

/// Random runs of indices below `len`, which may reach the ends of the axis.
fn indices(rng: &mut TestRng, len: usize) -> AxisSelection {
    let runs = (0..rng.below(4)).map(|_| run(rng, len)).collect::<Vec<_>>();
    AxisSelection::of_runs(runs)
}

fn run(rng: &mut TestRng, len: usize) -> StridedRange {
    let start = rng.below(len);
    let step = rng.below(7) as isize - 3;
    let max_len = match step {
        0 => 3,
        step if step > 0 => (len - 1 - start) / step as usize + 1,
        step => start / step.unsigned_abs() + 1,
    };
    StridedRange { start, step, len: rng.below(max_len + 1) }
}

fn to_list(indices: &AxisSelection) -> Vec<usize> {
    indices.iter().collect()
}

fn positions(target: &AxisTarget, len: usize) -> Vec<usize> {
    match target {
        AxisTarget::From(start) => (*start..start + len).collect(),
        AxisTarget::List(positions) => positions.to_vec(),
    }
}

#[test]
fn a_selection_keeps_the_indices_of_its_runs() {
    let mut rng = TestRng::new(1);
    for _ in 0..500 {
        let runs: Vec<StridedRange> = (0..rng.below(5)).map(|_| run(&mut rng, 9)).collect();
        let indices = AxisSelection::of_runs(runs.clone());
        let expected = runs.iter().flat_map(|run| {
            (0..run.len).map(|number| run.start.checked_add_signed(number as isize * run.step).unwrap())
        });
        assert_eq!(to_list(&indices), expected.collect::<Vec<_>>());
        let span = indices.span();
        assert!(indices.iter().all(|index| (span.start..span.start + span.len).contains(&index)));
        assert_eq!(indices.len(), to_list(&indices).len());
    }
    assert_eq!(
        AxisSelection::of_runs([3, 4, 5, 6].map(|start| StridedRange { start, step: 1, len: 1 })),
        AxisSelection::run(3, 1, 4)
    );
}

#[test]
fn each_selected_index_is_in_exactly_one_part() {
    let mut rng = TestRng::new(2);
    for _ in 0..1000 {
        let len = rng.below(12) + 1;
        let (chunks, selected) = (random_chunks(&mut rng, len), indices(&mut rng, len));
        let mut found = vec![usize::MAX; selected.len()];
        let parts = selected.parts(&chunks);
        for part in &parts {
            let span = chunks.span(part.block);
            for (index, position) in part.from.iter().zip(positions(&part.to, part.from.len())) {
                assert!(index < span.len);
                assert_eq!(std::mem::replace(&mut found[position], span.start + index), usize::MAX);
            }
        }
        assert_eq!(found, to_list(&selected), "{chunks:?}");
        assert!(parts.windows(2).all(|pair| pair[0].block < pair[1].block));
    }
}

#[test]
fn selections_map_through_runs_and_lists() {
    let mut rng = TestRng::new(3);
    for _ in 0..1000 {
        let base = rng.below(8) + 1;
        let runs: Vec<AxisRun> = (0..rng.below(4) + 1)
            .map(|_| {
                let StridedRange { start, step, len } = run(&mut rng, base);
                if rng.one_in(4) { AxisRun { len, from: None } } else { AxisRun { len, from: Some((start, step)) } }
            })
            .collect();
        let expected: Vec<Option<usize>> = runs
            .iter()
            .flat_map(|run| {
                let index = |number: usize| {
                    run.from.map(|(start, step)| start.checked_add_signed(number as isize * step).unwrap())
                };
                (0..run.len).map(index).collect::<Vec<_>>()
            })
            .collect();
        if expected.is_empty() {
            continue;
        }
        let selected = indices(&mut rng, expected.len());
        let mut maps = vec![AxisMap::Runs(runs.into())];
        if let Some(list) = expected.iter().copied().collect::<Option<Vec<usize>>>() {
            maps.push(AxisMap::List(list.into()));
        }
        for map in maps {
            let (origins, present) = selected.map_through(&Origin::from(&map));
            let mut found = vec![None; selected.len()];
            let present = present.map_or_else(|| (0..selected.len()).collect(), |to| positions(&to, origins.len()));
            assert_eq!(present.len(), origins.len());
            present.into_iter().zip(origins.iter()).for_each(|(position, origin)| found[position] = Some(origin));
            assert_eq!(found, selected.iter().map(|index| expected[index]).collect::<Vec<_>>());
        }
    }
}

#[test]
fn a_union_contains_both_areas() {
    let mut rng = TestRng::new(4);
    let mut count = 0;
    for _ in 0..2000 {
        let one = [AxisSelection::of_runs([run(&mut rng, 30)])].into_iter().collect();
        let other = [AxisSelection::of_runs([run(&mut rng, 30)])].into_iter().collect();
        let Some(merged) = union(&one, &other) else { continue };
        for area in [&one, &other] {
            let positions = positions_in(area, &merged).unwrap();
            let merged = to_list(&merged[0]);
            assert_eq!(positions[0].iter().map(|at| merged[at]).collect::<Vec<_>>(), to_list(&area[0]));
            count += 1;
        }
    }
    assert!(count > 20);
}

#[test]
fn rolled_selections_merge_into_a_chain_that_contains_each_contiguously() {
    let rolled = |runs: [(usize, usize); 2]| {
        [AxisSelection::of_runs(runs.map(|(start, len)| StridedRange { start, step: 1, len }))].into_iter().collect()
    };
    let (before, base) = (rolled([(98, 2), (0, 28)]), rolled([(2, 28), (30, 2)]));
    let merged = union(&before, &base).unwrap();
    let positions = [&before, &base].map(|area| positions_in(area, &merged).unwrap()[0].single());
    assert_eq!(positions, [(0, 30), (4, 30)].map(|(start, len)| Some(StridedRange { start, step: 1, len })));
}

#[test]
fn a_view_maps_a_selection_to_its_base_indices() {
    let view = View::identity(&[6, 9]).sliced(1, 8, -2, 4).permuted(&[1, 0]).with_axis(1);
    let area =
        [AxisSelection::run(1, 1, 2), AxisSelection::run(0, 1, 1), AxisSelection::run(5, -5, 2)].into_iter().collect();
    let found = to_base(&view, &area);
    assert_eq!(found.iter().map(to_list).collect::<Vec<_>>(), [vec![5, 0], vec![6, 4]]);
    let repeated = to_base(
        &View::broadcast(&[1], &[3, 4]).unwrap(),
        &[AxisSelection::run(0, 1, 3), AxisSelection::run(1, 1, 2)].into_iter().collect(),
    );
    assert_eq!(repeated.as_slice(), [AxisSelection::run(0, 1, 1)]);
}
