//! Compares run-based selections, and their mapping to blocks, with explicit index lists.

use starling_kernels::copy::Target;

use super::places::{Origin, Places, among, behind, joined};
use crate::axis_map::{AxisMap, AxisRun};
use crate::grid::Cuts;
use crate::test_rng::TestRng;
use crate::view::{Steps, View};

/// Random chunks, including empty ones.
fn cuts(rng: &mut TestRng, len: usize) -> Cuts {
    if rng.one_in(2) {
        return Cuts::regular(len, rng.below(len + 2));
    }
    let mut starts: Vec<usize> = (0..rng.below(4)).map(|_| rng.below(len + 1)).collect();
    starts.extend([0, len]);
    starts.sort_unstable();
    Cuts::Irregular(starts.into())
}

/// Random runs of indices below `len`, which may reach the ends of the axis.
fn places(rng: &mut TestRng, len: usize) -> Places {
    let runs = (0..rng.below(4)).map(|_| run(rng, len)).collect::<Vec<_>>();
    Places::of_runs(runs)
}

fn run(rng: &mut TestRng, len: usize) -> Steps {
    let start = rng.below(len);
    let step = rng.below(7) as isize - 3;
    let room = match step {
        0 => 3,
        step if step > 0 => (len - 1 - start) / step as usize + 1,
        step => start / step.unsigned_abs() + 1,
    };
    Steps { start, step, len: rng.below(room + 1) }
}

fn listed(places: &Places) -> Vec<usize> {
    places.iter().collect()
}

fn positions(target: &Target, len: usize) -> Vec<usize> {
    match target {
        Target::From(start) => (*start..start + len).collect(),
        Target::List(positions) => positions.to_vec(),
    }
}

#[test]
fn runs_have_the_places_of_which_they_were_made() {
    let mut rng = TestRng::new(1);
    for _ in 0..500 {
        let runs: Vec<Steps> = (0..rng.below(5)).map(|_| run(&mut rng, 9)).collect();
        let places = Places::of_runs(runs.clone());
        let expected = runs.iter().flat_map(|run| {
            (0..run.len).map(|number| run.start.checked_add_signed(number as isize * run.step).unwrap())
        });
        assert_eq!(listed(&places), expected.collect::<Vec<_>>());
        let span = places.span();
        assert!(places.iter().all(|place| (span.start..span.start + span.len).contains(&place)));
        assert_eq!(places.len(), listed(&places).len());
    }
    assert_eq!(Places::of_runs([3, 4, 5, 6].map(|start| Steps { start, step: 1, len: 1 })), Places::run(3, 1, 4));
}

#[test]
fn each_wanted_place_lies_in_one_part() {
    let mut rng = TestRng::new(2);
    for _ in 0..1000 {
        let len = rng.below(12) + 1;
        let (cuts, wanted) = (cuts(&mut rng, len), places(&mut rng, len));
        let mut found = vec![usize::MAX; wanted.len()];
        let parts = wanted.parts(&cuts);
        for part in &parts {
            let span = cuts.span(part.block);
            for (place, position) in part.from.iter().zip(positions(&part.to, part.from.len())) {
                assert!(place < span.len);
                assert_eq!(std::mem::replace(&mut found[position], span.start + place), usize::MAX);
            }
        }
        assert_eq!(found, listed(&wanted), "{cuts:?}");
        assert!(parts.windows(2).all(|pair| pair[0].block < pair[1].block));
    }
}

#[test]
fn origins_are_found_through_runs_and_lists() {
    let mut rng = TestRng::new(3);
    for _ in 0..1000 {
        let behind = rng.below(8) + 1;
        let runs: Vec<AxisRun> = (0..rng.below(4) + 1)
            .map(|_| {
                let Steps { start, step, len } = run(&mut rng, behind);
                if rng.one_in(4) { AxisRun { len, from: None } } else { AxisRun { len, from: Some((start, step)) } }
            })
            .collect();
        let expected: Vec<Option<usize>> = runs
            .iter()
            .flat_map(|run| {
                let place = |number: usize| {
                    run.from.map(|(start, step)| start.checked_add_signed(number as isize * step).unwrap())
                };
                (0..run.len).map(place).collect::<Vec<_>>()
            })
            .collect();
        if expected.is_empty() {
            continue;
        }
        let wanted = places(&mut rng, expected.len());
        let mut maps = vec![AxisMap::Runs(runs.into())];
        if let Some(list) = expected.iter().copied().collect::<Option<Vec<usize>>>() {
            maps.push(AxisMap::List(list.into()));
        }
        for map in maps {
            let (origins, present) = wanted.through(&Origin::from(&map));
            let mut found = vec![None; wanted.len()];
            let present = present.map_or_else(|| (0..wanted.len()).collect(), |to| positions(&to, origins.len()));
            assert_eq!(present.len(), origins.len());
            present.into_iter().zip(origins.iter()).for_each(|(position, origin)| found[position] = Some(origin));
            assert_eq!(found, wanted.iter().map(|place| expected[place]).collect::<Vec<_>>());
        }
    }
}

#[test]
fn a_joined_area_has_the_places_of_both() {
    let mut rng = TestRng::new(4);
    let mut count = 0;
    for _ in 0..2000 {
        let one = [Places::of_runs([run(&mut rng, 30)])].into_iter().collect();
        let other = [Places::of_runs([run(&mut rng, 30)])].into_iter().collect();
        let Some(both) = joined(&one, &other) else { continue };
        for area in [&one, &other] {
            let positions = among(area, &both).unwrap();
            let both = listed(&both[0]);
            assert_eq!(positions[0].iter().map(|at| both[at]).collect::<Vec<_>>(), listed(&area[0]));
            count += 1;
        }
    }
    assert!(count > 20);
}

#[test]
fn rolled_places_join_to_a_chain_in_which_they_follow_each_other() {
    let rolled = |runs: [(usize, usize); 2]| {
        [Places::of_runs(runs.map(|(start, len)| Steps { start, step: 1, len }))].into_iter().collect()
    };
    let (before, behind) = (rolled([(98, 2), (0, 28)]), rolled([(2, 28), (30, 2)]));
    let both = joined(&before, &behind).unwrap();
    let positions = [&before, &behind].map(|area| among(area, &both).unwrap()[0].single());
    assert_eq!(positions, [(0, 30), (4, 30)].map(|(start, len)| Some(Steps { start, step: 1, len })));
}

#[test]
fn places_behind_a_view_are_those_that_it_shows() {
    let view = View::whole(&[6, 9]).sliced(1, 8, -2, 4).permuted(&[1, 0]).with_axis(1);
    let area = [Places::run(1, 1, 2), Places::run(0, 1, 1), Places::run(5, -5, 2)].into_iter().collect();
    let found = behind(&view, &area);
    assert_eq!(found.iter().map(listed).collect::<Vec<_>>(), [vec![5, 0], vec![6, 4]]);
    let repeated = behind(
        &View::broadcast(&[1], &[3, 4]).unwrap(),
        &[Places::run(0, 1, 3), Places::run(1, 1, 2)].into_iter().collect(),
    );
    assert_eq!(repeated.as_slice(), [Places::run(0, 1, 1)]);
}
