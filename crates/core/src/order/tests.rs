//! Tests of the peak number of live outputs, on typical array and dataframe graphs.

use proptest::prelude::*;

use super::low_memory;

/// The peak number of live outputs if the tasks run in this order and each output is freed after its last dependent.
pub(super) fn peak_live_outputs(graph: &[Vec<u32>], positions: &[u32]) -> usize {
    let mut order: Vec<usize> = (0..graph.len()).collect();
    order.sort_by_key(|index| positions[*index]);
    let mut dependents = vec![0; graph.len()];
    graph.iter().flatten().for_each(|input| dependents[*input as usize] += 1);
    let (mut live, mut peak) = (0, 0);
    for index in order {
        live += 1;
        peak = peak.max(live);
        for input in &graph[index] {
            dependents[*input as usize] -= 1;
            live -= usize::from(dependents[*input as usize] == 0);
        }
    }
    peak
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
        (0..count).map(|index| self.add(&inputs(index))).collect()
    }

    fn reduce(&mut self, mut level: Vec<u32>) -> u32 {
        while level.len() > 1 {
            level = level.chunks(4).map(|inputs| self.add(inputs)).collect();
        }
        level[0]
    }

    fn positions(&self) -> Vec<u32> {
        let graph = &self.0;
        low_memory(0, graph.len(), |index| &graph[index]).unwrap_or_else(|| (0..graph.len() as u32).collect())
    }

    /// The maximum number of these outputs that exist at a time.
    fn peak_live_among(&self, outputs: &[u32]) -> usize {
        let positions = self.positions();
        let mut ends = positions.clone();
        for (inputs, position) in self.0.iter().zip(&positions) {
            inputs.iter().for_each(|input| ends[*input as usize] = ends[*input as usize].max(*position));
        }
        let alive_at = |now: u32| {
            outputs
                .iter()
                .filter(|output| (positions[**output as usize]..=ends[**output as usize]).contains(&now))
                .count()
        };
        outputs.iter().map(|output| alive_at(positions[*output as usize])).max().unwrap()
    }
}

#[test]
fn reductions_over_shared_blocks_advance_together() {
    let mut graph = Levels::default();
    let [u, v] = [(); 2].map(|()| graph.level(256, |_| vec![]));
    for (left, right) in [(&u, &u), (&v, &v), (&u, &v)] {
        let products = graph.level(256, |index| vec![left[index], right[index]]);
        graph.reduce(products);
    }
    assert_eq!(graph.peak_live_among(&[u, v].concat()), 2);
}

#[test]
fn flat_sums_advance_together() {
    let mut graph = Levels::default();
    let [u, v] = [(); 2].map(|()| graph.level(60, |_| vec![]));
    for (left, right) in [(&u, &u), (&v, &v), (&u, &v)] {
        let products = graph.level(60, |index| vec![left[index], right[index]]);
        graph.add(&products);
    }
    assert_eq!(graph.peak_live_among(&[u, v].concat()), 2);
}

#[test]
fn a_stencil_is_swept_whatever_the_order_of_its_results() {
    let mut graph = Levels::default();
    let blocks = graph.level(211, |_| vec![]);
    // 211 is a prime, so this is a permutation.
    let centre = |index: usize| index * 97 % 211;
    graph.level(211, |index| blocks[centre(index).saturating_sub(1)..(centre(index) + 2).min(211)].to_vec());
    assert_eq!(graph.peak_live_among(&blocks), 3);
}

#[test]
fn a_matrix_product_finishes_each_sum_before_the_next() {
    let mut graph = Levels::default();
    let [a, b] = [(); 2].map(|()| graph.level(64, |_| vec![]));
    let products = graph.level(512, |index| vec![a[index / 64 * 8 + index % 8], b[index % 8 * 8 + index / 8 % 8]]);
    let sums = graph.level(64, |index| products[index * 8..][..8].to_vec());
    graph.reduce(sums);
    assert!(graph.peak_live_among(&products) <= 32, "{}", graph.peak_live_among(&products));
}

#[test]
fn blocks_with_a_shared_constant_are_not_all_loaded_together() {
    for count in [16, 1_000] {
        let mut graph = Levels::default();
        let file = graph.add(&[]);
        let blocks = graph.level(count, |_| vec![file]);
        graph.reduce(blocks.clone());
        assert_eq!(graph.peak_live_among(&blocks), 4, "{count}");
    }
}

#[test]
fn good_order_is_kept() {
    let graph: [&[u32]; 5] = [&[], &[0], &[0], &[], &[3]];
    assert_eq!(low_memory(0, graph.len(), |index| graph[index]), None);
}

#[test]
fn long_ladder_does_not_overflow_the_stack() {
    let mut graph = Levels::default();
    let mut rung = graph.level(2, |_| vec![]);
    for _ in 0..100_000 {
        rung = graph.level(2, |_| rung.clone());
    }
    assert_eq!(peak_live_outputs(&graph.0, &graph.positions()), 4);
}

proptest! {
    #[test]
    fn order_is_a_topological_permutation(
        seeds in proptest::collection::vec(proptest::collection::vec(any::<u32>(), 0..5), 1..120),
        first in 0..5_u32,
    ) {
        let inputs_of = |(seeds, index): (&Vec<u32>, u32)| seeds.iter().filter_map(|seed| seed.checked_rem(index)).collect();
        let graph: Vec<Vec<u32>> = seeds.iter().zip(first..).map(inputs_of).collect();
        if let Some(positions) = low_memory(first, graph.len(), |at| &graph[at]) {
            let mut sorted = positions.clone();
            sorted.sort_unstable();
            prop_assert_eq!(sorted, (0..graph.len() as u32).collect::<Vec<_>>());
            for (at, inputs) in graph.iter().enumerate() {
                for input in inputs.iter().filter_map(|input| input.checked_sub(first)) {
                    prop_assert!(positions[input as usize] < positions[at]);
                }
            }
        }
    }
}
