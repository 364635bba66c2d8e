//! What a service relies on when its actors start, fail, move and stop.

mod bounds;
mod draining;
mod failures;
mod names;
mod order;
mod system;
mod till;

use crate::kinds::ordinary as kind;
