//! Random sequences of calls, compared with a model of the contents and the placement of every array.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::file_is_filled_with;
use super::lender::Answer;
use super::process::{Array, Process};
use crate::arrays::{ARRAY_BYTES_MIN, ARRAYS_MAX, SIZES_MAX};

#[derive(Clone, Copy, PartialEq)]
enum Placement {
    Heap,
    Segment,
    DetachedSegment,
}

struct LiveArray<'a> {
    array: Array<'a>,
    byte: u8,
    placement: Placement,
}

/// The arrays are too small to reach the limit on freed bytes, which has a test of its own.
#[derive(Default)]
struct Model<'a> {
    live: Vec<LiveArray<'a>>,
    /// The latest comes first.
    expected_sizes: Vec<usize>,
    freed_sizes: Vec<usize>,
    is_refused: bool,
}

impl<'a> Model<'a> {
    fn count(&self, placement: Placement) -> usize {
        self.live.iter().filter(|live| live.placement == placement).count()
    }

    fn segments(&self) -> usize {
        self.live.len() - self.count(Placement::Heap) + self.freed_sizes.len()
    }

    fn place(&mut self, nbytes: usize) -> Placement {
        if nbytes < ARRAY_BYTES_MIN || !self.expected_sizes.contains(&nbytes) {
            return Placement::Heap;
        }
        if let Some(index) = self.freed_sizes.iter().position(|freed| *freed == nbytes) {
            self.freed_sizes.remove(index);
            return Placement::Segment;
        }
        self.freed_sizes.clear();
        if self.is_refused || self.segments() == ARRAYS_MAX { Placement::Heap } else { Placement::Segment }
    }

    fn add(&mut self, mut array: Array<'a>, byte: u8, placement: Placement) {
        array.fill(byte);
        self.live.push(LiveArray { array, byte, placement });
    }

    /// Removes an array that is about to be freed or resized.
    fn remove(&mut self, index: usize) -> (Array<'a>, u8) {
        let LiveArray { array, byte, placement } = self.live.swap_remove(index);
        assert!(array.is_filled_with(byte));
        if placement == Placement::Segment {
            self.freed_sizes.push(array.nbytes);
        }
        (array, byte)
    }

    fn step(&mut self, process: &'a Process, rng: &mut StdRng) {
        // One size is below the threshold, and most are not multiples of a page.
        let nbytes = ARRAY_BYTES_MIN - 1000 + 1000 * rng.random_range(0..SIZES_MAX + 3);
        let index = (!self.live.is_empty()).then(|| rng.random_range(0..self.live.len()));
        match (rng.random_range(0..20), index) {
            (0..5, _) => {
                let placement = self.place(nbytes);
                self.add(process.malloc(nbytes).unwrap(), rng.random(), placement);
            }
            (5..8, _) => {
                let (placement, array) = (self.place(nbytes), process.calloc(nbytes / 8, 8).unwrap());
                assert!(array.is_filled_with(0));
                self.add(array, rng.random(), placement);
            }
            (8..13, Some(index)) => drop(self.remove(index)),
            (13, Some(index)) => {
                let (mut array, byte) = self.remove(index);
                let kept_bytes = array.nbytes.min(nbytes);
                assert!(array.realloc(nbytes) && array.starts_with(kept_bytes, byte));
                self.add(array, rng.random(), Placement::Heap);
            }
            (14, Some(index)) => {
                let live = &mut self.live[index];
                let segment = live.array.detach(live.array.nbytes);
                assert_eq!(segment.is_some(), live.placement == Placement::Segment);
                if let Some(segment) = segment {
                    live.array.fill(!live.byte);
                    assert!(file_is_filled_with(&segment, live.array.nbytes, live.byte));
                    (live.byte, live.placement) = (!live.byte, Placement::DetachedSegment);
                }
            }
            (15, _) => {
                process.release();
                self.freed_sizes.clear();
            }
            (16, _) => {
                self.is_refused = rng.random_ratio(1, 5);
                process.lender.answer_with(if self.is_refused { Answer::Refusal } else { Answer::Segment });
            }
            _ => {
                process.expect(nbytes);
                self.expected_sizes.retain(|expected| *expected != nbytes);
                self.expected_sizes.insert(0, nbytes);
                self.expected_sizes.truncate(SIZES_MAX);
            }
        }
    }
}

#[test]
fn random_calls_agree_with_the_model() {
    let mut segments_max = 0;
    for seed in 0..4 {
        eprintln!("seed {seed}");
        let (process, mut rng) = (Process::expecting(&[]), StdRng::seed_from_u64(seed));
        let mut model = Model::default();
        for step in 0..600 {
            model.step(&process, &mut rng);
            assert_eq!(process.lender.loans(), model.segments(), "step {step}");
            assert_eq!(process.heap_arrays(), model.count(Placement::Heap) as isize, "step {step}");
            segments_max = segments_max.max(model.segments());
        }
        assert!(model.live.drain(..).all(|live| live.array.is_filled_with(live.byte)));
        process.release();
        assert_eq!((process.lender.loans(), process.heap_arrays()), (0, 0));
    }
    assert_eq!(segments_max, ARRAYS_MAX, "no sequence reaches the limit");
}
