//! Human-readable formatting of sizes and durations.

use bytesize::ByteSize;

/// A number of bytes in the largest unit that fits, such as `1.5 GiB`.
pub(crate) fn bytes(bytes: u64) -> String {
    // Columns of tables have room for four characters before the unit.
    let in_unit = bytes as f64 / (1_u64 << (bytes.max(1).ilog2() / 10 * 10)) as f64;
    format!("{:.*}", usize::from(in_unit < 99.95), ByteSize(bytes).display())
}

/// A time in microseconds in the unit that fits, such as `1.5 s`.
pub(crate) fn duration(us: u64) -> String {
    match us {
        0..1_000 => format!("{us} us"),
        1_000..1_000_000 => format!("{:.1} ms", us as f64 / 1e3),
        1_000_000..60_000_000 => format!("{:.1} s", us as f64 / 1e6),
        60_000_000..3_600_000_000 => format!("{} min {} s", us / 60_000_000, us / 1_000_000 % 60),
        _ => format!("{} h {} min", us / 3_600_000_000, us / 60_000_000 % 60),
    }
}

/// Formats a duration of seconds to years, such as `90 days`.
pub(crate) fn long_duration(time: std::time::Duration) -> String {
    const DAY_SECS: u64 = 24 * 3_600;
    match time.as_secs() {
        secs if secs >= 2 * DAY_SECS => format!("{} days", secs / DAY_SECS),
        secs => duration(secs * 1_000_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_the_largest_unit_that_fits() {
        let sizes = [0, 1_023, 1_024, 3 << 29, 500 << 20, u64::MAX].map(bytes);
        assert_eq!(sizes, ["0 B", "1023 B", "1.0 KiB", "1.5 GiB", "500 MiB", "16.0 EiB"]);
    }

    #[test]
    fn times_have_the_unit_that_fits() {
        let times = [7, 1_500, 2_000_000, 61_000_000, 3_660_000_000].map(duration);
        assert_eq!(times, ["7 us", "1.5 ms", "2.0 s", "1 min 1 s", "1 h 1 min"]);
    }
}
