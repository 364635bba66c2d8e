//! Profile results, and their compact wire format.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};
use starling_core::ids::TaskId;

use super::{FRAMES_MAX, STACKS_MAX};

/// The largest number of different names that are sent.
const NAMES_MAX: usize = 100_000;

/// The length to which a table's names are cut, since each frame gets a copy of its name.
const RECEIVED_NAME_BYTES_MAX: usize = 512;

/// The placeholder for frame names that do not fit in the table.
const OTHER_FUNCTIONS: &str = "(other functions)";
/// The placeholder function of the merged stacks beyond the limit.
const OTHER_STACKS: &str = "(other stacks)";
/// Precedes a task's id in place of its function, which a worker does not know.
const UNNAMED_TASK_PREFIX: &str = "task ";

/// The functions in which running tasks have spent their time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// The number of samples. A task that runs for a second gives about a hundred.
    pub samples: u64,
    /// The different stacks, the most frequent first.
    pub stacks: Vec<ProfileStack>,
}

/// A stack that tasks had when they were sampled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProfileStack {
    /// The task's function.
    pub function: String,
    /// The functions that were called, the outermost first, without the runtime's own. A note in parentheses, such as
    /// `(waits)`, stands for functions that are not known.
    pub frames: Vec<String>,
    /// The number of samples with this stack.
    pub samples: u64,
}

impl ProfileStack {
    /// The stack of a Python task whose process cannot be sampled. The client [names](Self::with_label) it.
    #[doc(hidden)]
    pub fn of_unsampled(task: TaskId, samples: u64) -> ProfileStack {
        ProfileStack { samples, ..ProfileStack::default() }.with_label(&format!("{UNNAMED_TASK_PREFIX}{task}"))
    }

    /// The text of the task's id, for a stack from [`ProfileStack::of_unsampled`].
    #[doc(hidden)]
    pub fn unsampled_task(&self) -> Option<&str> {
        self.function.strip_prefix(UNNAMED_TASK_PREFIX)
    }

    /// The stack of an unsampled task under the name of its function.
    #[doc(hidden)]
    pub fn with_label(&self, label: &str) -> ProfileStack {
        let frames = vec![format!("{label} (holds the GIL)")];
        ProfileStack { function: label.to_owned(), frames, samples: self.samples }
    }
}

impl Profile {
    /// Builds a profile, merging identical stacks. Beyond [`STACKS_MAX`], the rarest stacks are merged into one entry.
    pub fn of(stacks: impl IntoIterator<Item = ProfileStack>) -> Profile {
        Profile::merge_stacks(&mut stacks.into_iter())
    }

    fn merge_stacks(stacks: &mut dyn Iterator<Item = ProfileStack>) -> Profile {
        let mut counts: HashMap<(String, Vec<String>), u64> = HashMap::new();
        for ProfileStack { function, frames, samples } in stacks {
            let count = counts.entry((function, frames)).or_default();
            *count = count.saturating_add(samples);
        }
        let stacks = counts.into_iter().map(|((function, frames), samples)| ProfileStack { function, frames, samples });
        let mut stacks: Vec<ProfileStack> = stacks.collect();
        stacks.sort_unstable_by(|a, b| {
            let by_name = || (&a.function, &a.frames).cmp(&(&b.function, &b.frames));
            b.samples.cmp(&a.samples).then_with(by_name)
        });
        if stacks.len() > STACKS_MAX {
            let samples = total(&stacks.split_off(STACKS_MAX - 1));
            stacks.push(ProfileStack { function: OTHER_STACKS.to_owned(), frames: Vec::new(), samples });
        }
        Profile { samples: total(&stacks), stacks }
    }

    /// The profile with the stacks of both.
    pub fn with(self, stacks: impl IntoIterator<Item = ProfileStack>) -> Profile {
        Profile::of(self.stacks.into_iter().chain(stacks))
    }
}

fn total(stacks: &[ProfileStack]) -> u64 {
    stacks.iter().fold(0, |sum, stack| sum.saturating_add(stack.samples))
}

/// A [`Profile`] with interned names, which is smaller to send.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProfileTable {
    names: Vec<String>,
    /// For each stack: the name indices of its function and of its frames, and its sample count.
    stacks: Vec<(u32, Vec<u32>, u64)>,
}

impl From<&Profile> for ProfileTable {
    fn from(profile: &Profile) -> ProfileTable {
        let mut names = Vec::new();
        let mut indices: HashMap<&str, u32> = HashMap::new();
        let mut stacks = Vec::with_capacity(profile.stacks.len());
        for ProfileStack { function, frames, samples } in &profile.stacks {
            let function = intern(function, &mut indices, &mut names);
            let frames = frames.iter().map(|frame| intern(frame, &mut indices, &mut names)).collect();
            stacks.push((function, frames, *samples));
        }
        ProfileTable { names, stacks }
    }
}

/// Interns a name, unless the table is full, and returns its index.
fn intern<'a>(name: &'a str, indices: &mut HashMap<&'a str, u32>, names: &mut Vec<String>) -> u32 {
    let has_capacity = names.len() < NAMES_MAX || indices.contains_key(name);
    let name = if has_capacity { name } else { OTHER_FUNCTIONS };
    *indices.entry(name).or_insert_with(|| {
        names.push(name.to_owned());
        names.len() as u32 - 1
    })
}

impl ProfileTable {
    /// The stacks with their names. Leaves out what is beyond the bounds of a profile, and names that are missing.
    pub fn into_stacks(self) -> Vec<ProfileStack> {
        let name = |index: u32| {
            self.names
                .get(index as usize)
                .map(|name| name[..name.floor_char_boundary(RECEIVED_NAME_BYTES_MAX)].to_owned())
        };
        let stacks = self.stacks.iter().take(STACKS_MAX).filter_map(|(function, frames, samples)| {
            let frames = frames.iter().take(FRAMES_MAX).filter_map(|frame| name(*frame)).collect();
            Some(ProfileStack { function: name(*function)?, frames, samples: *samples })
        });
        stacks.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stack(function: &str, frames: &[&str], samples: u64) -> ProfileStack {
        let frames = frames.iter().map(|frame| (*frame).to_owned()).collect();
        ProfileStack { function: function.to_owned(), frames, samples }
    }

    #[test]
    fn a_long_name_in_a_table_is_not_copied_into_each_frame() {
        let table = ProfileTable { names: vec!["€".repeat(1000)], stacks: vec![(0, vec![0; FRAMES_MAX], 1)] };
        assert_eq!(table.into_stacks()[0].frames, vec!["€".repeat(RECEIVED_NAME_BYTES_MAX / 3); FRAMES_MAX]);
    }

    #[test]
    fn equal_stacks_are_added_up() {
        let profile = Profile::of([stack("f", &["a"], 1), stack("f", &["b"], 2), stack("f", &["a"], 5)]);
        assert_eq!(profile, Profile { samples: 8, stacks: vec![stack("f", &["a"], 6), stack("f", &["b"], 2)] });
    }

    #[test]
    fn the_rarest_stacks_beyond_the_bound_are_counted_together() {
        let numbers = 1..=STACKS_MAX as u64 + 2;
        let profile = Profile::of(numbers.map(|number| stack(&number.to_string(), &[], number)));
        assert_eq!((profile.stacks.len(), profile.stacks.last()), (STACKS_MAX, Some(&stack(OTHER_STACKS, &[], 6))));
    }

    #[test]
    fn stacks_round_trip_through_a_table() {
        let profile = Profile::of([stack("f", &["a", "b", "a"], 2), stack("a", &[], 1)]);
        assert_eq!(ProfileTable::from(&profile).into_stacks(), profile.stacks);
    }

    #[test]
    fn a_stack_whose_function_has_no_name_is_left_out() {
        let table = ProfileTable { names: vec!["f".to_owned()], stacks: vec![(0, vec![7, 0], 1), (1, vec![], 1)] };
        assert_eq!(table.into_stacks(), [stack("f", &["f"], 1)]);
    }
}
