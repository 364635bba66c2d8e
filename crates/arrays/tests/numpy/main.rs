//! Compares arrays with NumPy: with results that `record.py` has recorded, and with a NumPy subprocess.

#![allow(missing_docs, clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

mod comparison;
mod context;
mod expressions;
mod generator;
mod live;
mod methods;
mod recorded;
mod stored;
#[cfg(feature = "zarr")]
mod xarray;
