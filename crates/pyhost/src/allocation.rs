//! The environment that binds a Python process to its devices and its number of threads.
//!
//! Libraries read these variables once, so a process keeps its [`Allocation`] for life, and runs only tasks that have
//! an equal one.

use starling_core::allocation::Allocation;

/// The variables that limit the threads of OpenMP and BLAS.
const THREAD_VARIABLES: [&str; 3] = ["OMP_NUM_THREADS", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS"];

/// The ids of an allocation's devices, on a worker with these.
pub(crate) fn allocated_ids<'a>(allocation: &Allocation, worker_devices: &'a [String]) -> Vec<&'a str> {
    allocation.devices.iter().filter_map(|index| worker_devices.get(*index)).map(String::as_str).collect()
}

/// The variables of a process. On a worker with devices, a process without any sees none.
pub(crate) fn environment(allocation: &Allocation, worker_devices: &[String]) -> Vec<(&'static str, String)> {
    let mut variables = Vec::new();
    if let Some(cores) = allocation.cores {
        variables.extend(THREAD_VARIABLES.map(|name| (name, cores.to_string())));
    }
    if !worker_devices.is_empty() {
        let ids = allocated_ids(allocation, worker_devices);
        // HIP numbers the devices that ROCr shows it, and would otherwise look up CUDA's variable among these.
        let positions: Vec<String> = (0..ids.len()).map(|position| position.to_string()).collect();
        variables.extend([
            ("CUDA_VISIBLE_DEVICES", ids.join(",")),
            ("ROCR_VISIBLE_DEVICES", ids.join(",")),
            ("HIP_VISIBLE_DEVICES", positions.join(",")),
        ]);
    }
    variables
}

/// True if two allocations have a device in common, but not all.
pub(crate) fn overlap_partly(first: &Allocation, second: &Allocation) -> bool {
    first.devices != second.devices && first.devices.iter().any(|device| second.devices.contains(device))
}
