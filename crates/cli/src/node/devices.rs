//! `--devices`: resolves a worker's GPUs within what its environment grants, and divides them among workers.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use clap::Args;
use starling_core::allocation::{GPU, declare_devices};
use starling_core::spec::{Amount, Resources};

use crate::error::devices::{DEVICES_MAX, DeviceError};

/// The maximum length of a device's id, in bytes.
const ID_BYTES_MAX: usize = 128;

/// The options that declare a worker's devices.
#[derive(Debug, Args)]
pub(crate) struct DeviceOptions {
    /// The GPUs of this worker: indices or UUIDs separated by commas, or `auto` for all that are visible. A task that
    /// requests the resource GPU then sees only the GPUs that are assigned to it.
    #[arg(long, value_name = "ID,...")]
    pub(crate) devices: Option<String>,

    /// Use only the share of the devices that falls to worker INDEX of COUNT, counted from 0.
    #[arg(long, value_name = "INDEX/COUNT", value_parser = parse_share, hide = true)]
    device_share: Option<(usize, usize)>,
}

/// The devices that the environment makes visible.
#[derive(Debug, PartialEq, Eq)]
struct Grant {
    variable: &'static str,
    ids: Vec<String>,
}

impl DeviceOptions {
    /// The ids of the declared devices. `default` is the value in the configuration file.
    pub(crate) fn resolve(&self, default: Option<&str>) -> Result<Vec<String>, DeviceError> {
        let Some(text) = self.devices.as_deref().or(default) else { return Ok(Vec::new()) };
        let ids = resolve(text, Grant::read(|name| std::env::var(name).ok()), || find_devices(Path::new("/")))?;
        Ok(match self.device_share {
            Some((index, count)) => share(&ids, index, count).to_vec(),
            None => ids,
        })
    }
}

/// Adds devices to a worker's resources.
pub(crate) fn declare(resources: &mut Resources, ids: &[String]) -> Result<(), DeviceError> {
    // A task that requests `gpu` would be counted, but see no device.
    let conflicts = |(name, amount): &(&String, &Amount)| {
        name.eq_ignore_ascii_case(GPU) && (*name != GPU || **amount != Amount::whole(ids.len() as u64))
    };
    if let Some((name, amount)) = resources.iter().find(conflicts).filter(|_| !ids.is_empty()) {
        return Err(DeviceError::ConflictingResource(format!("{name}={amount}")));
    }
    declare_devices(resources, ids);
    Ok(())
}

/// Divides devices among this many workers. Without a number, each device gets a worker. No share is empty.
pub(crate) fn divide(ids: &[String], workers: usize) -> VecDeque<Vec<String>> {
    let count = if workers == 0 { ids.len() } else { workers.min(ids.len()) };
    (0..count).map(|index| share(ids, index, count).to_vec()).collect()
}

/// The devices of one of `count` workers. The first workers get one more if they do not divide evenly.
fn share(ids: &[String], index: usize, count: usize) -> &[String] {
    let start = |index: usize| index * (ids.len() / count) + index.min(ids.len() % count);
    &ids[start(index)..start(index + 1)]
}

fn parse_share(text: &str) -> Result<(usize, usize), String> {
    let share = text.split_once('/').and_then(|(index, count)| index.parse().ok().zip(count.parse().ok()));
    share.filter(|(index, count)| index < count).ok_or_else(|| "write it as 0/2 or 1/2".to_owned())
}

fn resolve(text: &str, grant: Option<Grant>, find: impl FnOnce() -> Vec<String>) -> Result<Vec<String>, DeviceError> {
    let is_auto = text == "auto";
    let ids = match &grant {
        Some(grant) if is_auto && grant.ids.is_empty() => return Err(DeviceError::EmptyGrant(grant.variable)),
        Some(grant) if is_auto => grant.ids.clone(),
        None if is_auto => find(),
        _ => text
            .split(',')
            .map(|id| parse_id(id).ok_or_else(|| DeviceError::InvalidId(id.to_owned())))
            .collect::<Result<_, _>>()?,
    };
    if ids.is_empty() {
        return Err(DeviceError::NotFound);
    } else if ids.len() > DEVICES_MAX {
        return Err(DeviceError::TooMany);
    }
    for (position, id) in ids.iter().enumerate() {
        if ids[..position].contains(id) {
            return Err(DeviceError::Duplicate(id.clone()));
        }
        if let Some(Grant { variable, ids }) = grant.as_ref().filter(|grant| !grant.ids.contains(id)) {
            return Err(DeviceError::NotGranted { id: id.clone(), variable, grant: ids.join(",") });
        }
    }
    Ok(ids)
}

/// The canonical form of an index, or of the UUID of a GPU or MIG instance.
fn parse_id(text: &str) -> Option<String> {
    let text = text.trim();
    let is_uuid = (text.starts_with("GPU-") || text.starts_with("MIG-"))
        && (5..=ID_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-/".contains(&byte));
    if is_uuid { Some(text.to_owned()) } else { text.parse::<u16>().ok().map(|index| index.to_string()) }
}

impl Grant {
    /// `None` if no variable restricts the devices.
    fn read(variable_value: impl Fn(&str) -> Option<String>) -> Option<Grant> {
        // The drivers ignore everything from the first invalid id on, such as `-1` or Slurm's `NoDevFiles`.
        let read = |variable: &'static str| {
            Some(Grant { variable, ids: variable_value(variable)?.split(',').map_while(parse_id).collect() })
        };
        let inner = read("HIP_VISIBLE_DEVICES").or_else(|| read("CUDA_VISIBLE_DEVICES"));
        let (outer, inner) = match (read("ROCR_VISIBLE_DEVICES"), inner) {
            (Some(outer), Some(inner)) if outer.ids != inner.ids => (outer, inner),
            (outer, inner) => return inner.or(outer),
        };
        // HIP selects by position among ROCr's devices.
        let select = |id: &String| outer.ids.get(id.parse::<usize>().ok()?).cloned();
        let common = || inner.ids.iter().filter(|id| outer.ids.contains(id)).cloned().collect();
        let ids = inner.ids.iter().map(select).collect::<Option<_>>().unwrap_or_else(common);
        Some(Grant { variable: if inner.ids.is_empty() { inner.variable } else { outer.variable }, ids })
    }
}

/// The ids of the devices in the file system at `root`. Only `nvidia-smi` knows those of MIG instances.
fn find_devices(root: &Path) -> Vec<String> {
    let listing = has_mig_instances(root).then(|| Command::new("nvidia-smi").arg("-L").stdin(Stdio::null()).output());
    match listing.and_then(Result::ok).map(|output| parse_listing(&String::from_utf8_lossy(&output.stdout))) {
        Some(ids) if !ids.is_empty() => ids,
        _ => (0..count_devices(root)).map(|index| index.to_string()).collect(),
    }
}

fn has_mig_instances(root: &Path) -> bool {
    let entries = |folder: PathBuf| fs::read_dir(folder).into_iter().flatten().flatten();
    entries(root.join("proc/driver/nvidia/capabilities"))
        .flat_map(|card| entries(card.path().join("mig")))
        .any(|entry| entry.file_name().as_encoded_bytes().starts_with(b"gi"))
}

/// The UUIDs in the output of `nvidia-smi -L`. The MIG instances that follow a card replace it.
fn parse_listing(listing: &str) -> Vec<String> {
    let uuid_of = |line: &str| parse_id(line.split_once("(UUID: ")?.1.trim_end().strip_suffix(')')?);
    let mut ids: Vec<String> = Vec::new();
    for id in listing.lines().filter_map(uuid_of) {
        ids.pop_if(|last| last.starts_with("GPU-") && id.starts_with("MIG-"));
        ids.push(id);
    }
    ids
}

/// The number of GPUs that this process may open, in the file system at `root`. A cgroup may deny others.
fn count_devices(root: &Path) -> usize {
    let entries = |folder: &str| fs::read_dir(root.join(folder)).into_iter().flatten().flatten();
    let is_nvidia = |entry: &fs::DirEntry| {
        let name = entry.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix("nvidia"));
        number.is_some_and(|number| number.parse::<u16>().is_ok()) && fs::File::open(entry.path()).is_ok()
    };
    // AMD's driver lists CPUs too, with the id 0.
    let is_amd =
        |entry: &fs::DirEntry| fs::read_to_string(entry.path().join("gpu_id")).is_ok_and(|id| id.trim() != "0");
    match entries("dev").filter(is_nvidia).count() {
        0 => entries("sys/class/kfd/kfd/topology/nodes").filter(is_amd).count(),
        count => count,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The devices for this option, with variables such as `CUDA=2,3`, on a machine with two.
    fn devices(text: &str, variables: &[&str]) -> Result<String, DeviceError> {
        let value = |name: &str| {
            let mut pairs = variables.iter().filter_map(|variable| variable.split_once('='));
            pairs.find(|(prefix, _)| name.starts_with(prefix)).map(|(_, value)| value.to_owned())
        };
        resolve(text, Grant::read(value), || vec!["0".to_owned(), "1".to_owned()]).map(|ids| ids.join(","))
    }

    #[test]
    fn auto_is_the_grant_or_else_the_machine() {
        let cases: [(&[&str], &str); 8] = [
            (&[], "0,1"),
            (&["CUDA=5, 3"], "5,3"),
            (&["CUDA=GPU-1a,MIG-2b"], "GPU-1a,MIG-2b"),
            (&["CUDA=0,2,-1,1"], "0,2"),
            (&["ROCR=4,5"], "4,5"),
            (&["ROCR=1,2", "CUDA=1,2"], "1,2"),
            (&["ROCR=4,5", "HIP=1", "CUDA=4,5"], "5"),
            (&["ROCR=4,5", "CUDA=5,6"], "5"),
        ];
        for (variables, expected) in cases {
            assert_eq!(devices("auto", variables).as_deref(), Ok(expected), "{variables:?}");
        }
        for variables in [&["CUDA="][..], &["CUDA=NoDevFiles"], &["CUDA=", "ROCR=0"], &["CUDA=0", "ROCR="]] {
            assert!(matches!(devices("auto", variables), Err(DeviceError::EmptyGrant(_))), "{variables:?}");
        }
        assert_eq!(resolve("auto", None, Vec::new), Err(DeviceError::NotFound));
    }

    #[test]
    fn explicit_ids_are_valid_distinct_and_granted() {
        assert_eq!(devices("3", &["CUDA=2,3"]).as_deref(), Ok("3"));
        assert!(matches!(devices("0", &["CUDA=2,3"]), Err(DeviceError::NotGranted { .. })));
        assert_eq!(devices("1,01", &[]), Err(DeviceError::Duplicate("1".to_owned())));
        for text in ["", "0,", "-1", "all", "GPU-", "GPU-a b"] {
            assert!(matches!(devices(text, &[]), Err(DeviceError::InvalidId(_))), "{text}");
        }
    }

    #[test]
    fn each_device_is_in_one_share() {
        for (devices, workers) in (0..9).flat_map(|devices| (1..9).map(move |workers| (devices, workers))) {
            let ids: Vec<String> = (0..devices).map(|id: usize| id.to_string()).collect();
            let shares: Vec<&[String]> = (0..workers).map(|index| share(&ids, index, workers)).collect();
            assert_eq!(shares.concat(), ids);
            assert!(shares.iter().all(|share| share.len().abs_diff(devices / workers) <= 1));
        }
    }

    #[test]
    fn the_devices_of_a_machine_are_counted() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: String, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        for (node, id) in ["0\n", "4711\n"].into_iter().enumerate() {
            write(format!("sys/class/kfd/kfd/topology/nodes/{node}/gpu_id"), id);
        }
        assert_eq!(count_devices(root.path()), 1);
        for name in ["nvidia2", "nvidia10", "nvidiactl", "nvidia-uvm"] {
            write(format!("dev/{name}"), "");
        }
        assert_eq!(count_devices(root.path()), 2);
        write("proc/driver/nvidia/capabilities/mig/config".to_owned(), "");
        assert!(!has_mig_instances(root.path()));
        write("proc/driver/nvidia/capabilities/gpu0/mig/gi1/access".to_owned(), "");
        assert!(has_mig_instances(root.path()));
    }

    #[test]
    fn mig_instances_replace_their_card() {
        let listing = "GPU 0: NVIDIA A100 (UUID: GPU-a0)\n  MIG 3g.20gb     Device  0: (UUID: MIG-b1)\n  \
                       MIG 1g.5gb      Device  1: (UUID: MIG-b2)\nGPU 1: NVIDIA T4 (UUID: GPU-c3)\nNo more.\n";
        assert_eq!(parse_listing(listing), ["MIG-b1", "MIG-b2", "GPU-c3"]);
    }
}
