use super::*;
use crate::copy::copy_tests::TestRng;

/// Sample points in a range.
fn between(rng: &mut TestRng, from: f64, to: f64) -> f64 {
    from + (to - from) * (rng.below(1 << 30) as f64 / (1_u64 << 30) as f64)
}

/// The distance between two numbers in ULPs. NaN equals NaN.
fn distance_f64(one: f64, other: f64) -> u64 {
    let ordered = |x: f64| if x.is_sign_negative() { -((x.to_bits() << 1 >> 1) as i64) } else { x.to_bits() as i64 };
    if one.is_nan() || other.is_nan() {
        return if one.is_nan() && other.is_nan() { 0 } else { u64::MAX };
    }
    ordered(one).abs_diff(ordered(other))
}

fn distance_f32(one: f32, other: f32) -> u64 {
    if one == other || (one.is_nan() && other.is_nan()) {
        return 0;
    }
    let ordered =
        |x: f32| if x.is_sign_negative() { -i64::from(x.to_bits() << 1 >> 1) } else { i64::from(x.to_bits()) };
    ordered(one).abs_diff(ordered(other))
}

/// Angles of all sizes, and the neighbours of multiples of pi/2.
fn angles() -> Vec<f64> {
    let mut rng = TestRng(5);
    let mut angles =
        vec![0.0, -0.0, 5e-324, -5e-324, 1e-300, 1e-9, f64::NAN, f64::INFINITY, f64::NEG_INFINITY, 1e6, -1e6];
    for range in [1.0, 10.0, 1e3, 1e6] {
        angles.extend((0..20_000).map(|_| between(&mut rng, -range, range)));
    }
    for _ in 0..20_000 {
        let multiple = rng.below(600_000) as f64 * FRAC_PI_2;
        angles.extend([multiple.next_down(), multiple, -multiple.next_up()]);
    }
    angles
}

/// Two accurate implementations may differ by 1 ULP, and libm guarantees no more than that.
#[test]
fn trigonometric_functions_are_within_one_ulp_of_libm() {
    for x in angles() {
        let (sine, cosine) = sin_cos_f64(x);
        assert!(distance_f64(sine, x.sin()) <= 1, "sin({x:e}) = {sine:e}, not {:e}", x.sin());
        assert!(distance_f64(cosine, x.cos()) <= 1, "cos({x:e}) = {cosine:e}, not {:e}", x.cos());
        assert!(distance_f64(tan_f64(x), x.tan()) <= 1, "tan({x:e}) = {:e}, not {:e}", tan_f64(x), x.tan());
        let x = x as f32;
        let (sine, cosine) = sin_cos_f32(x);
        assert!(distance_f32(sine, x.sin()) <= 1, "sin({x:e}) = {sine:e}, not {:e}", x.sin());
        assert!(distance_f32(cosine, x.cos()) <= 1, "cos({x:e}) = {cosine:e}, not {:e}", x.cos());
        assert!(distance_f32(tan_f32(x), x.tan()) <= 1, "tan({x:e}) = {:e}, not {:e}", tan_f32(x), x.tan());
    }
    assert_eq!(sin_f64(-0.0).to_bits(), (-0.0_f64).to_bits());
    assert_eq!(tan_f32(-0.0).to_bits(), (-0.0_f32).to_bits());
    assert_eq!((sin_f64(1.0), cos_f64(1.0)), sin_cos_f64(1.0));
    assert_eq!((sin_f32(1.0), cos_f32(1.0)), sin_cos_f32(1.0));
}

#[test]
fn exp_and_ln_are_within_one_ulp_of_libm() {
    let mut rng = TestRng(6);
    let mut exponents =
        vec![0.0, -0.0, f64::NAN, f64::INFINITY, f64::NEG_INFINITY, 709.78, 709.79, -745.13, -745.14, -1e9];
    for range in [1e-8, 1.0, 100.0, 750.0] {
        exponents.extend((0..50_000).map(|_| between(&mut rng, -range, range)));
    }
    let mut numbers =
        vec![0.0, -0.0, -1.0, f64::NAN, f64::INFINITY, f64::NEG_INFINITY, 5e-324, f64::MIN_POSITIVE, f64::MAX];
    numbers.extend((0..50_000).map(|_| between(&mut rng, 0.5, 2.0)));
    numbers.extend(exponents.iter().map(|exponent| exponent.exp()));
    for x in exponents {
        assert!(distance_f64(exp_f64(x), x.exp()) <= 1, "exp({x:e}) = {:e}, not {:e}", exp_f64(x), x.exp());
        let x = x as f32;
        assert!(distance_f32(exp_f32(x), x.exp()) <= 1, "exp({x:e}) = {:e}, not {:e}", exp_f32(x), x.exp());
    }
    for x in numbers {
        assert!(distance_f64(ln_f64(x), x.ln()) <= 1, "ln({x:e}) = {:e}, not {:e}", ln_f64(x), x.ln());
        let x = x as f32;
        assert!(distance_f32(ln_f32(x), x.ln()) <= 1, "ln({x:e}) = {:e}, not {:e}", ln_f32(x), x.ln());
    }
}

#[test]
fn large_angles_do_not_affect_other_elements() {
    let tile = [1.0, 1e9, f64::NAN, -3e300, 2.5];
    let (mut sine, mut cosine, mut tangent) = ([0.0; 5], [0.0; 5], [0.0; 5]);
    sin_cos_tile_f64(&mut sine, &mut cosine, &tile);
    tan_tile_f64(&mut tangent, &tile);
    assert_eq!((sine[1], cosine[3], tangent[1]), (1e9_f64.sin(), (-3e300_f64).cos(), 1e9_f64.tan()));
    assert_eq!((sine[0], cosine[4], tangent[4]), (sin_f64(1.0), cos_f64(2.5), tan_f64(2.5)));
    assert!(sine[2].is_nan() && cosine[2].is_nan() && tangent[2].is_nan());
    let (mut only_sine, mut only_cosine) = ([0.0; 5], [0.0; 5]);
    sin_tile_f64(&mut only_sine, &tile);
    cos_tile_f64(&mut only_cosine, &tile);
    assert_eq!((&only_sine[..2], &only_cosine[3..]), (&sine[..2], &cosine[3..]));

    let tile = [1.0_f32, 1e9];
    let (mut sine, mut cosine, mut both) = ([0.0; 2], [0.0; 2], ([0.0; 2], [0.0; 2]));
    sin_tile_f32(&mut sine, &tile);
    cos_tile_f32(&mut cosine, &tile);
    sin_cos_tile_f32(&mut both.0, &mut both.1, &tile);
    assert_eq!((sine, cosine), both);
    assert_eq!(sine, [sin_f32(1.0), 1e9_f32.sin()]);
    tan_tile_f32(&mut sine, &tile);
    assert_eq!(sine, [tan_f32(1.0), 1e9_f32.tan()]);
}
