//! The thread's floating-point exception flags, from which NumPy derives warnings such as "divide by zero".

use std::ffi::c_int;

/// C's flags for an invalid value, a division by zero, and an overflow. We report them as the bits 0, 1 and 2.
const C_FLAGS: [c_int; 3] = if cfg!(target_arch = "x86_64") { [1, 4, 8] } else { [1, 2, 4] };

#[link(name = "m")]
unsafe extern "C" {
    safe fn fetestexcept(flags: c_int) -> c_int;
    safe fn feclearexcept(flags: c_int) -> c_int;
}

/// Returns the flags, and clears them.
pub(crate) fn take() -> u8 {
    let raised = fetestexcept(C_FLAGS.iter().sum());
    if raised == 0 {
        return 0;
    }
    feclearexcept(raised);
    C_FLAGS.iter().enumerate().map(|(bit, flag)| u8::from(raised & flag != 0) << bit).sum()
}
