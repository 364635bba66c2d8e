//! The environment that binds a Python process to its devices and its number of threads.
//!
//! Libraries read these variables once, so a process keeps its [`Allocation`] for life, and runs only tasks that have
//! an equal one.

use std::path::Path;

use starling_core::allocation::Allocation;

/// The variables that limit the threads of OpenMP, BLAS and Numba.
const THREAD_VARIABLES: [&str; 4] = ["OMP_NUM_THREADS", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS", "NUMBA_NUM_THREADS"];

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
        variables.extend(device_variables(&allocated_ids(allocation, worker_devices), has_only_amd_driver()));
        // CUDA numbers the fastest card first, and `nvidia-smi` by bus. A grant has the order of whoever made it.
        if ["CUDA_DEVICE_ORDER", "CUDA_VISIBLE_DEVICES"].iter().all(|name| std::env::var_os(name).is_none()) {
            variables.push(("CUDA_DEVICE_ORDER", "PCI_BUS_ID".to_owned()));
        }
    }
    variables
}

/// The variables that show a process these devices.
fn device_variables(ids: &[&str], is_amd: bool) -> [(&'static str, String); 3] {
    // HIP numbers the devices that ROCr shows it. It takes CUDA's variable as another name of its own, and libraries
    // such as vLLM refuse to load there if the two differ.
    let positions = (0..ids.len()).map(|position| position.to_string()).collect::<Vec<_>>().join(",");
    [
        ("CUDA_VISIBLE_DEVICES", if is_amd { positions.clone() } else { ids.join(",") }),
        ("ROCR_VISIBLE_DEVICES", ids.join(",")),
        ("HIP_VISIBLE_DEVICES", positions),
    ]
}

fn has_only_amd_driver() -> bool {
    Path::new("/dev/kfd").exists()
        && !["/dev/nvidiactl", "/proc/driver/nvidia"].iter().any(|path| Path::new(path).exists())
}

/// True if two allocations have a device in common, but not all.
pub(crate) fn overlap_partly(first: &Allocation, second: &Allocation) -> bool {
    first.devices != second.devices && first.devices.iter().any(|device| second.devices.contains(device))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variables_of_hip_and_cuda_agree_on_amd() {
        let values = |is_amd| device_variables(&["3", "5"], is_amd).map(|(_, value)| value);
        assert_eq!(values(false), ["3,5", "3,5", "0,1"]);
        assert_eq!(values(true), ["0,1", "3,5", "0,1"]);
    }
}
