//! The minimum effective task granularity (METG): the task size below which overhead exceeds useful work.
//!
//! The method is that of the paper. A graph is run with smaller and smaller kernels. The granularity of a run is its
//! wall time times the number of threads, divided by the number of tasks. Its efficiency is the work that it did,
//! divided by the work that its threads can do in that time. METG(50%) is the smallest granularity with an efficiency
//! of at least one half, read off the curve through the runs.

/// The efficiency that counts as effective.
pub(super) const TARGET_EFFICIENCY: f64 = 0.5;
/// A sweep stops below this efficiency, so that one noisy run above the crossing does not stop it.
const STOP_EFFICIENCY: f64 = 0.4;
/// The first kernel of a sweep, in microseconds.
const FIRST_US: f64 = 256.0;
/// The largest kernel in microseconds. Larger ones are tried only if the first is too small.
const LARGEST_US: f64 = 65_536.0;

/// The granularity and efficiency of a run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Point {
    pub(super) granularity_us: f64,
    pub(super) efficiency: f64,
}

impl Point {
    /// The point of a run on `threads` threads, of tasks whose kernels take `kernel_us` microseconds each.
    pub(super) fn new(kernel_us: f64, tasks: u64, threads: u32, wall_s: f64) -> Point {
        let granularity_us = wall_s * 1e6 * f64::from(threads) / tasks as f64;
        Point { granularity_us, efficiency: kernel_us / granularity_us }
    }
}

/// A sweep of kernels: the runs so far, and the choice of the next kernel.
#[derive(Debug)]
pub(super) struct Sweep {
    /// The runs, from the largest kernel to the smallest.
    points: Vec<Point>,
    largest_us: f64,
    smallest_us: f64,
    /// The time of the smallest kernel.
    unit_us: f64,
}

impl Sweep {
    /// Starts a sweep. Kernels consist of units of `unit_us` microseconds.
    pub(super) fn new(unit_us: f64) -> Sweep {
        Sweep { points: Vec::new(), largest_us: FIRST_US, smallest_us: FIRST_US, unit_us }
    }

    /// The microseconds of the next kernel. `None` ends the sweep.
    pub(super) fn next(&self) -> Option<f64> {
        let points = self.points();
        let (Some(largest), Some(smallest)) = (points.first(), points.last()) else {
            return Some(FIRST_US);
        };
        if largest.efficiency < TARGET_EFFICIENCY {
            return (self.largest_us < LARGEST_US).then_some(self.largest_us * 2.0);
        }
        // If the sweep went up, the crossing lies between two points already.
        (smallest.efficiency >= STOP_EFFICIENCY && self.smallest_us > self.unit_us).then_some(self.smallest_us / 2.0)
    }

    /// Adds the run of the kernel that [`Sweep::next`] has returned.
    pub(super) fn add(&mut self, kernel_us: f64, point: Point) {
        if kernel_us > self.largest_us {
            self.largest_us = kernel_us;
            self.points.insert(0, point);
        } else {
            self.smallest_us = kernel_us;
            self.points.push(point);
        }
    }

    /// METG in microseconds. `None` if no run was efficient enough.
    pub(super) fn metg(&self) -> Option<f64> {
        metg(&self.points())
    }

    /// The efficiency of the largest kernel.
    pub(super) fn largest_efficiency(&self) -> Option<f64> {
        self.points().first().map(|point| point.efficiency)
    }

    /// The points, relative to the highest efficiency if that is above 1. The threads were then disturbed while they
    /// measured their rate, and the paper defines the peak as the speed that was reached.
    fn points(&self) -> Vec<Point> {
        let peak = self.points.iter().map(|point| point.efficiency).fold(1.0, f64::max);
        self.points.iter().map(|point| Point { efficiency: point.efficiency / peak, ..*point }).collect()
    }
}

/// The granularity at which the curve through the points, from the largest kernel to the smallest, last falls below the
/// goal. Between two points the curve is straight over the logarithm of the granularity. If it never falls below the
/// goal, this is the last point.
fn metg(points: &[Point]) -> Option<f64> {
    let above = points.iter().rposition(|point| point.efficiency >= TARGET_EFFICIENCY)?;
    let Point { granularity_us, efficiency } = points[above];
    let Some(below) = points.get(above + 1) else { return Some(granularity_us) };
    let fraction = (efficiency - TARGET_EFFICIENCY) / (efficiency - below.efficiency);
    let log = granularity_us.ln() + fraction * (below.granularity_us.ln() - granularity_us.ln());
    // A disturbed run may have a larger granularity than the one before it. The granularity that reached the goal is
    // then the answer.
    Some(log.exp().min(granularity_us))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point(granularity_us: f64, efficiency: f64) -> Point {
        Point { granularity_us, efficiency }
    }

    /// The sweep of a system with `overhead_us` microseconds of overhead per task.
    fn simulate_sweep(overhead_us: f64, unit_us: f64) -> (Vec<f64>, Sweep) {
        let mut sweep = Sweep::new(unit_us);
        let mut kernels = Vec::new();
        while let Some(kernel_us) = sweep.next() {
            kernels.push(kernel_us);
            sweep.add(kernel_us, Point::new(kernel_us, 1_000, 2, (kernel_us + overhead_us) * 1e-6 * 500.0));
        }
        (kernels, sweep)
    }

    #[test]
    fn equal_kernel_time_and_overhead_give_half_efficiency() {
        // 1,000 tasks on 2 threads in 10 ms are 20 us a task.
        assert_eq!(Point::new(10.0, 1_000, 2, 0.01), point(20.0, 0.5));
    }

    #[test]
    fn the_crossing_lies_between_the_two_points_around_it() {
        let points = [point(100.0, 0.9), point(40.0, 0.7), point(10.0, 0.3)];
        assert!((metg(&points).unwrap() - 20.0).abs() < 1e-9);
        assert_eq!(metg(&[point(40.0, 0.5), point(10.0, 0.3)]), Some(40.0));
    }

    #[test]
    fn the_last_crossing_counts_not_a_disturbed_run_above_it() {
        let points = [point(100.0, 0.9), point(90.0, 0.45), point(40.0, 0.6), point(20.0, 0.4)];
        let found = metg(&points).unwrap();
        assert!((20.0..40.0).contains(&found), "{found}");
    }

    #[test]
    fn a_slower_run_below_the_crossing_does_not_push_it_up() {
        assert_eq!(metg(&[point(40.0, 0.6), point(60.0, 0.2)]), Some(40.0));
    }

    #[test]
    fn a_curve_that_never_crosses_gives_its_end_or_nothing() {
        assert_eq!(metg(&[point(100.0, 0.9), point(10.0, 0.8)]), Some(10.0));
        assert_eq!(metg(&[point(100.0, 0.4)]), None);
        assert_eq!(metg(&[]), None);
    }

    #[test]
    fn a_sweep_descends_until_efficiency_is_well_below_the_goal() {
        let (kernels, sweep) = simulate_sweep(10.0, 0.01);
        assert_eq!(kernels, [256.0, 128.0, 64.0, 32.0, 16.0, 8.0, 4.0]);
        // The efficiency is one half at 10 us of kernel and 10 us of overhead.
        let found = sweep.metg().unwrap();
        assert!((19.0..21.0).contains(&found), "{found}");
        assert!((sweep.largest_efficiency().unwrap() - 256.0 / 266.0).abs() < 1e-9);
    }

    #[test]
    fn a_sweep_goes_up_where_the_first_kernel_is_too_small() {
        let (kernels, sweep) = simulate_sweep(1_000.0, 0.01);
        assert_eq!(kernels, [256.0, 512.0, 1024.0]);
        let found = sweep.metg().unwrap();
        assert!((1_900.0..2_100.0).contains(&found), "{found}");
    }

    #[test]
    fn efficiency_above_one_rescales_the_curve() {
        let mut sweep = Sweep::new(0.01);
        for (kernel_us, efficiency) in [(256.0, 1.5), (128.0, 1.2), (64.0, 0.75), (32.0, 0.63)] {
            assert_eq!(sweep.next(), Some(kernel_us));
            sweep.add(kernel_us, point(kernel_us, efficiency));
        }
        // 0.75 is half of 1.5. At 0.63 the sweep still goes on.
        assert!((sweep.metg().unwrap() - 64.0).abs() < 1e-9);
        assert_eq!(sweep.next(), Some(16.0));
        sweep.add(16.0, point(16.0, 0.3));
        assert_eq!(sweep.next(), None);
        assert_eq!(sweep.largest_efficiency(), Some(1.0));
    }

    #[test]
    fn a_sweep_ends_at_the_smallest_and_at_the_largest_kernel() {
        let (kernels, sweep) = simulate_sweep(0.0, 100.0);
        assert_eq!(kernels, [256.0, 128.0, 64.0]);
        assert_eq!(sweep.metg(), Some(64.0));
        let (kernels, sweep) = simulate_sweep(1e6, 1.0);
        assert_eq!(kernels.last(), Some(&LARGEST_US));
        assert_eq!(sweep.metg(), None);
    }
}
