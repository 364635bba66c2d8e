//! Integration test support: tasks, multi-process clusters, and hosts in network namespaces.

pub mod hosts;
pub mod processes;
pub mod tasks;

/// Keeps the linker from dropping the tests' tasks in a program that calls this.
pub fn link() {
    std::hint::black_box(tasks::add);
}
