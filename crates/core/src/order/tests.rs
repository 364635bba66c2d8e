//! Graphs of the shapes that arrays and frames have, and the number of outputs that their order keeps.

use proptest::prelude::*;

use super::low_memory;

/// The largest number of outputs that exist at a time if the tasks run in this order and each output is dropped after
/// its last user.
pub(super) fn alive_max(graph: &[Vec<u32>], places: &[u32]) -> usize {
    let mut by_place: Vec<usize> = (0..graph.len()).collect();
    by_place.sort_by_key(|at| places[*at]);
    let mut users = vec![0; graph.len()];
    graph.iter().flatten().for_each(|input| users[*input as usize] += 1);
    let (mut alive, mut most) = (0, 0);
    for at in by_place {
        alive += 1;
        most = most.max(alive);
        for input in &graph[at] {
            users[*input as usize] -= 1;
            alive -= usize::from(users[*input as usize] == 0);
        }
    }
    most
}

/// A graph that is built level by level, which is the worst order.
#[derive(Default)]
struct Levels(Vec<Vec<u32>>);

impl Levels {
    fn add(&mut self, inputs: &[u32]) -> u32 {
        self.0.push(inputs.to_vec());
        self.0.len() as u32 - 1
    }

    fn level(&mut self, count: usize, inputs: impl Fn(usize) -> Vec<u32>) -> Vec<u32> {
        (0..count).map(|at| self.add(&inputs(at))).collect()
    }

    fn reduce(&mut self, mut level: Vec<u32>) -> u32 {
        while level.len() > 1 {
            level = level.chunks(4).map(|inputs| self.add(inputs)).collect();
        }
        level[0]
    }

    fn places(&self) -> Vec<u32> {
        let graph = &self.0;
        low_memory(0, graph.len(), |at| &graph[at]).unwrap_or_else(|| (0..graph.len() as u32).collect())
    }

    /// The largest number of these outputs that exist at a time.
    fn alive_max_of(&self, outputs: &[u32]) -> usize {
        let places = self.places();
        let mut ends = places.clone();
        for (inputs, place) in self.0.iter().zip(&places) {
            inputs.iter().for_each(|input| ends[*input as usize] = ends[*input as usize].max(*place));
        }
        let alive_at = |now: u32| {
            outputs.iter().filter(|output| (places[**output as usize]..=ends[**output as usize]).contains(&now)).count()
        };
        outputs.iter().map(|output| alive_at(places[*output as usize])).max().unwrap()
    }
}

#[test]
fn reductions_over_shared_blocks_advance_together() {
    let mut graph = Levels::default();
    let [u, v] = [(); 2].map(|()| graph.level(256, |_| vec![]));
    for (left, right) in [(&u, &u), (&v, &v), (&u, &v)] {
        let products = graph.level(256, |at| vec![left[at], right[at]]);
        graph.reduce(products);
    }
    assert_eq!(graph.alive_max_of(&[u, v].concat()), 2);
}

#[test]
fn sums_that_take_all_their_terms_at_once_advance_together() {
    let mut graph = Levels::default();
    let [u, v] = [(); 2].map(|()| graph.level(60, |_| vec![]));
    for (left, right) in [(&u, &u), (&v, &v), (&u, &v)] {
        let products = graph.level(60, |at| vec![left[at], right[at]]);
        graph.add(&products);
    }
    assert_eq!(graph.alive_max_of(&[u, v].concat()), 2);
}

#[test]
fn a_stencil_is_swept_whatever_the_order_of_its_results() {
    let mut graph = Levels::default();
    let blocks = graph.level(211, |_| vec![]);
    // 211 is a prime, so this is a permutation.
    let centre = |at: usize| at * 97 % 211;
    graph.level(211, |at| blocks[centre(at).saturating_sub(1)..(centre(at) + 2).min(211)].to_vec());
    assert_eq!(graph.alive_max_of(&blocks), 3);
}

#[test]
fn a_matrix_product_finishes_each_sum_before_the_next() {
    let mut graph = Levels::default();
    let [a, b] = [(); 2].map(|()| graph.level(64, |_| vec![]));
    let products = graph.level(512, |at| vec![a[at / 64 * 8 + at % 8], b[at % 8 * 8 + at / 8 % 8]]);
    let sums = graph.level(64, |at| products[at * 8..][..8].to_vec());
    graph.reduce(sums);
    assert!(graph.alive_max_of(&products) <= 32, "{}", graph.alive_max_of(&products));
}

#[test]
fn blocks_that_share_a_setting_are_not_all_loaded_at_once() {
    for count in [16, 1_000] {
        let mut graph = Levels::default();
        let file = graph.add(&[]);
        let blocks = graph.level(count, |_| vec![file]);
        graph.reduce(blocks.clone());
        assert_eq!(graph.alive_max_of(&blocks), 4, "{count}");
    }
}

#[test]
fn an_order_that_is_good_stays() {
    let graph: [&[u32]; 5] = [&[], &[0], &[0], &[], &[3]];
    assert_eq!(low_memory(0, graph.len(), |at| graph[at]), None);
}

#[test]
fn a_ladder_of_a_hundred_thousand_rungs_costs_no_stack() {
    let mut graph = Levels::default();
    let mut rung = graph.level(2, |_| vec![]);
    for _ in 0..100_000 {
        rung = graph.level(2, |_| rung.clone());
    }
    assert_eq!(alive_max(&graph.0, &graph.places()), 4);
}

proptest! {
    #[test]
    fn every_task_has_a_place_of_its_own_after_its_inputs(
        seeds in proptest::collection::vec(proptest::collection::vec(any::<u32>(), 0..5), 1..120),
        first in 0..5_u32,
    ) {
        let inputs_of = |(seeds, index): (&Vec<u32>, u32)| seeds.iter().filter_map(|seed| seed.checked_rem(index)).collect();
        let graph: Vec<Vec<u32>> = seeds.iter().zip(first..).map(inputs_of).collect();
        if let Some(places) = low_memory(first, graph.len(), |at| &graph[at]) {
            let mut sorted = places.clone();
            sorted.sort_unstable();
            prop_assert_eq!(sorted, (0..graph.len() as u32).collect::<Vec<_>>());
            for (at, inputs) in graph.iter().enumerate() {
                for input in inputs.iter().filter_map(|input| input.checked_sub(first)) {
                    prop_assert!(places[input as usize] < places[at]);
                }
            }
        }
    }
}
