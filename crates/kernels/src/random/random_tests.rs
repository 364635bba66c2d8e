use super::philox::philox;
use super::*;

fn floats(distribution: Distribution, counter: u64, step: i64, count: usize) -> Vec<f64> {
    let source = Source { seed: 42, distribution, start: 0, steps: SmallVec::new() };
    let mut out = vec![0.0; count];
    fill_f64(&source, counter, step, &mut out);
    out
}

fn integers(distribution: Distribution, counter: u64, step: i64, count: usize) -> Vec<i64> {
    let source = Source { seed: 42, distribution, start: 0, steps: SmallVec::new() };
    let mut out = vec![0; count];
    fill_i64(&source, counter, step, &mut out);
    out
}

const FLOATS: [Distribution; 5] = [
    Distribution::Uniform,
    Distribution::Normal,
    Distribution::Exponential,
    Distribution::Gamma { shape: 3.5 },
    Distribution::Gamma { shape: 0.5 },
];

const INTEGERS: [Distribution; 8] = [
    Distribution::Integers { low: -3, high: 4 },
    Distribution::Integers { low: i64::MIN, high: i64::MAX },
    Distribution::Poisson { mean: 2.5 },
    Distribution::Poisson { mean: 40.0 },
    Distribution::Binomial { trials: 12, chance: 0.3 },
    Distribution::Binomial { trials: 90, chance: 0.7 },
    Distribution::Geometric { chance: 0.2 },
    Distribution::Geometric { chance: 1.0 },
];

/// The known-answer vectors published with the generator.
#[test]
fn philox_matches_the_known_answers() {
    let words = |(a, b): (u64, u64)| [a as u32, (a >> 32) as u32, b as u32, (b >> 32) as u32];
    assert_eq!(words(philox(0, 0, 0)), [0x6627_e8d5, 0xe169_c58d, 0xbc57_ac4c, 0x9b00_dbd8]);
    assert_eq!(words(philox(u64::MAX, u64::MAX, u64::MAX)), [0x408f_276d, 0x41c8_3b0e, 0xa20b_c7c6, 0x6d54_51fd]);
    let (index, stream, seed) = (0x85a3_08d3_243f_6a88, 0x0370_7344_1319_8a2e, 0x299f_31d0_a409_3822);
    assert_eq!(words(philox(index, stream, seed)), [0xd16c_fe09, 0x94fd_cceb, 0x5001_e420, 0x2412_6ea1]);
}

#[test]
fn an_element_does_not_depend_on_how_it_is_generated() {
    for distribution in FLOATS {
        let full_sequence = floats(distribution, 0, 1, 500);
        for (counter, step, count) in [(0, 1, 1), (1, 1, 301), (7, 1, 256), (2, 3, 100), (499, -7, 60), (5, 0, 3)] {
            let expected: Vec<f64> = (0..count).map(|at| full_sequence[(counter + at * step) as usize]).collect();
            assert_eq!(floats(distribution, counter as u64, step, count as usize), expected, "{distribution:?}");
        }
    }
    for distribution in INTEGERS {
        let full_sequence = integers(distribution, 0, 1, 500);
        for (counter, step, count) in [(0, 1, 1), (1, 1, 301), (7, 1, 256), (2, 3, 100), (499, -7, 60), (5, 0, 3)] {
            let expected: Vec<i64> = (0..count).map(|at| full_sequence[(counter + at * step) as usize]).collect();
            assert_eq!(integers(distribution, counter as u64, step, count as usize), expected, "{distribution:?}");
        }
    }
    assert_eq!(floats(Distribution::Uniform, u64::MAX, 1, 2)[1], floats(Distribution::Uniform, 0, 1, 1)[0]);
}

/// Checks mean and variance, each within five standard errors.
fn check_moments(values: &[f64], mean: f64, variance: f64, kurtosis: f64, name: &str) {
    let count = values.len() as f64;
    let found = values.iter().sum::<f64>() / count;
    assert!((found - mean).abs() <= 5.0 * (variance / count).sqrt(), "{name}: mean {found}, not {mean}");
    let sample_variance = values.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / count;
    let error = variance * ((kurtosis - 1.0) / count).sqrt();
    assert!((sample_variance - variance).abs() <= 5.0 * error, "{name}: variance {sample_variance}, not {variance}");
}

#[test]
fn continuous_distributions_have_the_expected_moments() {
    let cases = [
        (Distribution::Uniform, 0.5, 1.0 / 12.0, 1.8),
        (Distribution::Normal, 0.0, 1.0, 3.0),
        (Distribution::Exponential, 1.0, 1.0, 9.0),
        (Distribution::Gamma { shape: 3.5 }, 3.5, 3.5, 3.0 + 6.0 / 3.5),
        (Distribution::Gamma { shape: 0.5 }, 0.5, 0.5, 15.0),
        (Distribution::Gamma { shape: 0.0 }, 0.0, 0.0, 3.0),
    ];
    for (distribution, mean, variance, kurtosis) in cases {
        let values = floats(distribution, 0, 1, 200_000);
        check_moments(&values, mean, variance, kurtosis, &format!("{distribution:?}"));
    }
    let box_muller = floats(Distribution::Normal, 0, 1, 200_000);
    let within = box_muller.iter().filter(|value| value.abs() < 1.0).count() as f64 / 200_000.0;
    assert!((within - 0.6827).abs() < 0.005, "{within}");
    let products: Vec<f64> = box_muller.chunks(2).map(|pair| pair[0] * pair[1]).collect();
    check_moments(&products, 0.0, 1.0, 9.0, "products of neighbours");
    assert!(floats(Distribution::Uniform, 0, 1, 100_000).iter().all(|value| (0.0..1.0).contains(value)));
}

/// Compares the frequency of each count with its probability. `ratio(k)` is `P(k) / P(k - 1)`.
fn check_counts(distribution: Distribution, first: f64, ratio: impl Fn(f64) -> f64) {
    let draws = 200_000;
    let mut found = vec![0_u32; 200];
    for value in integers(distribution, 0, 1, draws) {
        found[value as usize] += 1;
    }
    let (mut chance, mut sum, mut found_sum) = (first, 0.0, 0.0);
    for (count, found) in found.iter().enumerate() {
        chance *= if count > 0 { ratio(count as f64) } else { 1.0 };
        sum += chance;
        found_sum += f64::from(*found) / draws as f64;
        // The Kolmogorov-Smirnov threshold for a false-positive rate of about 1 in 10,000.
        let limit = 2.2 / (draws as f64).sqrt();
        assert!((sum - found_sum).abs() < limit, "{distribution:?}: at most {count} in {found_sum}, not {sum}");
    }
}

#[test]
fn discrete_distributions_have_the_expected_frequencies() {
    for mean in [0.0, 0.3, 9.9, 10.0, 35.0, 100.0_f64] {
        check_counts(Distribution::Poisson { mean }, (-mean).exp(), |count| mean / count);
    }
    for (trials, chance) in [(0, 0.5), (5, 0.0), (5, 0.1), (30, 0.3), (40, 0.5), (60, 0.8), (150, 0.2), (199, 0.97_f64)]
    {
        let (all, odds) = (trials as f64, chance / (1.0 - chance));
        let ratio = |count: f64| (all - count + 1.0) / count * odds;
        check_counts(Distribution::Binomial { trials, chance }, (1.0 - chance).powf(all), ratio);
    }
    for chance in [0.01, 0.25, 1.0] {
        let values: Vec<f64> =
            integers(Distribution::Geometric { chance }, 0, 1, 200_000).iter().map(|n| *n as f64).collect();
        check_moments(&values, 1.0 / chance, (1.0 - chance) / chance.powi(2), 10.0, "geometric");
    }
}

#[test]
fn discrete_distributions_with_large_means_have_the_expected_moments() {
    for mean in [1e3, 1e9, 1e15] {
        let values: Vec<f64> =
            integers(Distribution::Poisson { mean }, 0, 1, 50_000).iter().map(|n| *n as f64).collect();
        check_moments(&values, mean, mean, 3.0, "Poisson");
    }
    for (trials, chance) in [(1_000_000_000_000, 1e-10), (1_000_000_000_000, 0.6), (4_000_000_000_000_000_000, 1e-18)] {
        let distribution = Distribution::Binomial { trials, chance };
        let values: Vec<f64> = integers(distribution, 0, 1, 50_000).iter().map(|n| *n as f64).collect();
        let mean = trials as f64 * chance;
        check_moments(&values, mean, mean * (1.0 - chance), 3.3, "binomial");
    }
}

#[test]
fn integers_are_equally_likely_in_their_range() {
    let values = integers(Distribution::Integers { low: -3, high: 4 }, 0, 1, 70_000);
    for expected in -3..4 {
        let count = values.iter().filter(|value| **value == expected).count();
        assert!(count.abs_diff(10_000) < 500, "{expected} occurs {count} times");
    }
    assert!(values.iter().all(|value| (-3..4).contains(value)));
    // A third of all words are rejected for this range, and each must be redrawn.
    let range = Distribution::Integers { low: i64::MIN, high: i64::MIN / 4 };
    let values: Vec<f64> =
        integers(range, 0, 1, 50_000).iter().map(|value| *value as f64 / -(i64::MIN as f64)).collect();
    check_moments(&values, -0.625, 0.75 * 0.75 / 12.0, 1.8, "integers");
    assert_eq!(integers(Distribution::Integers { low: 5, high: 6 }, 0, 1, 3), [5, 5, 5]);
}

#[test]
fn invalid_parameters_are_rejected() {
    let invalid = [
        Distribution::Integers { low: 3, high: 3 },
        Distribution::Gamma { shape: -1.0 },
        Distribution::Gamma { shape: f64::INFINITY },
        Distribution::Poisson { mean: f64::NAN },
        Distribution::Poisson { mean: 1e19 },
        Distribution::Binomial { trials: -1, chance: 0.5 },
        Distribution::Binomial { trials: 1, chance: 1.1 },
        Distribution::Geometric { chance: 0.0 },
    ];
    for distribution in invalid {
        assert!(matches!(distribution.check(), Err(KernelError::Argument(_))), "{distribution:?}");
    }
    assert!(FLOATS.iter().chain(&INTEGERS).all(|distribution| distribution.check().is_ok()));
}

/// A seed must yield the same numbers in later versions and on every machine.
#[test]
fn seeded_output_is_stable_across_versions() {
    let all: Vec<f64> = FLOATS.into_iter().flat_map(|distribution| floats(distribution, 1, 1, 2)).collect();
    let expected = [
        [0.34086154938517876, 0.32706338120338474],
        [0.9461447819697151, -0.853644063311609],
        [0.4168216745658574, 0.39610413089476704],
        [4.0783766235002865, 2.7052708518273927],
        [0.19699146869198209, 0.7903654084825255],
    ];
    assert_eq!(all, expected.concat());
    let all: Vec<i64> = INTEGERS.into_iter().flat_map(|distribution| integers(distribution, 1, 1, 3)).collect();
    let expected = [
        [-1, -1, 0],
        [-2_935_586_270_778_273_620, -3_190_117_547_913_830_106, -842_728_402_957_936_019],
        [2, 2, 2],
        [49, 31, 43],
        [3, 3, 3],
        [57, 69, 61],
        [2, 2, 3],
        [1, 1, 1],
    ];
    assert_eq!(all, expected.concat());
}
