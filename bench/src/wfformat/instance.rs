//! A parser for WfFormat, the JSON workflow format of WfCommons. Errors name the offending task.
//!
//! There are two forms. Schemas 1.5 and 1.6 have `workflow.specification` with the dependencies, and
//! `workflow.execution` with the run times. Schemas 1.0 to 1.4 have one list for both, `workflow.tasks` or
//! `workflow.jobs`. <https://github.com/wfcommons/WfFormat>

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;

use anyhow::{Context, bail, ensure};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// A workflow with its recorded run times.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Workflow {
    /// The tasks. Each comes after its parents.
    pub(super) tasks: Vec<WorkflowTask>,
    /// The number of output files without a size. They count as empty.
    pub(super) unsized_files: usize,
}

/// A task of a workflow.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct WorkflowTask {
    pub(super) id: String,
    /// The run time in seconds, finite and not negative.
    pub(super) run_s: f64,
    /// The size of its output files in bytes, finite and not negative.
    pub(super) nbytes: f64,
    /// The indices of the parents, which come before this task. Each is listed once, in rising order.
    pub(super) parents: Vec<usize>,
}

/// Reads a workflow from a file.
///
/// # Errors
/// Each error names the file, and the task if one is wrong: the file does not exist or is not JSON, the schema version
/// is unknown, a task has no run time or a negative one, a parent or child does not exist, the dependencies have a
/// cycle.
pub(super) fn read(path: &Path) -> anyhow::Result<Workflow> {
    let text = std::fs::read(path).with_context(|| format!("{} cannot be read", path.display()))?;
    parse(&text).with_context(|| path.display().to_string())
}

/// Parses the content of a file for [`read`].
pub(super) fn parse(text: &[u8]) -> anyhow::Result<Workflow> {
    let document: Value = serde_json::from_slice(text).context("this is not JSON")?;
    let version = document.get("schemaVersion").and_then(Value::as_str);
    let version = version.context("there is no schemaVersion: this is not a workflow in WfFormat")?;
    let workflow = document.get("workflow").context("there is no workflow")?;
    let mut raw = match version {
        "1.0" | "1.1" | "1.2" | "1.3" | "1.4" => parse_legacy_schema(workflow)?,
        "1.5" | "1.6" => parse_current_schema(workflow)?,
        _ => bail!("schema version {version:?} is unknown: 1.0 to 1.6 are known"),
    };
    ensure!(!raw.tasks.is_empty(), "there are no tasks");
    let parents = parents_of(&raw.tasks)?;
    let order = topological_order(&raw.tasks, &parents)?;
    let mut position_of = vec![0; order.len()];
    for (position, &index) in order.iter().enumerate() {
        position_of[index] = position;
    }
    let tasks = order.into_iter().map(|index| {
        let task = &mut raw.tasks[index];
        let parents: BTreeSet<usize> = parents[index].iter().map(|parent| position_of[*parent]).collect();
        let parents = parents.into_iter().collect();
        WorkflowTask { id: std::mem::take(&mut task.id), run_s: task.run_s, nbytes: task.nbytes, parents }
    });
    Ok(Workflow { tasks: tasks.collect(), unsized_files: raw.unsized_files })
}

/// The content of a file of either form, before dependencies are checked.
#[derive(Default)]
struct RawWorkflow {
    tasks: Vec<RawTask>,
    unsized_files: usize,
}

struct RawTask {
    id: String,
    /// Another name by which parents and children may refer to the task.
    name: Option<String>,
    parents: Vec<String>,
    children: Vec<String>,
    run_s: f64,
    nbytes: f64,
}

/// A task in `workflow.specification`, from schema 1.5 on.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SpecificationTask {
    id: String,
    name: Option<String>,
    #[serde(default)]
    parents: Vec<String>,
    #[serde(default)]
    children: Vec<String>,
    #[serde(default)]
    output_files: Vec<String>,
}

/// A task in `workflow.execution`, from schema 1.5 on.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ExecutionTask {
    id: String,
    runtime_in_seconds: Option<f64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SizedFile {
    id: String,
    size_in_bytes: f64,
}

/// A task in the one list of the schemas before 1.5. Some files have a field under both its old and its new name.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct LegacyTask {
    name: String,
    id: Option<String>,
    #[serde(default)]
    parents: Vec<String>,
    #[serde(default)]
    children: Vec<String>,
    #[serde(default)]
    files: Vec<LegacyFile>,
    runtime: Option<f64>,
    runtime_in_seconds: Option<f64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct LegacyFile {
    link: String,
    /// The schema says kilobytes. But files have bytes, and WfCommons' own converter reads bytes.
    size: Option<f64>,
    size_in_bytes: Option<f64>,
}

fn parse_current_schema(workflow: &Value) -> anyhow::Result<RawWorkflow> {
    let specification = workflow.get("specification").context("there is no workflow.specification")?;
    let execution = workflow.get("execution");
    let execution = execution.context("there is no workflow.execution, hence no run times: it was never run")?;
    let mut sizes: BTreeMap<String, f64> = BTreeMap::new();
    if specification.get("files").is_some() {
        for file in items::<SizedFile>(specification, "files")? {
            sizes.insert(file.id, file.size_in_bytes);
        }
    }
    let mut run_times: BTreeMap<String, Option<f64>> = BTreeMap::new();
    for ExecutionTask { id, runtime_in_seconds } in items(execution, "tasks")? {
        ensure!(!run_times.contains_key(&id), "task {id:?} is listed twice in workflow.execution");
        run_times.insert(id, runtime_in_seconds);
    }
    let mut raw = RawWorkflow::default();
    for task in items::<SpecificationTask>(specification, "tasks")? {
        let SpecificationTask { id, name, parents, children, output_files } = task;
        let run_s = run_time(&id, run_times.remove(&id).flatten())?;
        let nbytes = output_bytes(&id, output_files.iter().map(|file| sizes.get(file).copied()), &mut raw)?;
        raw.tasks.push(RawTask { id, name, parents, children, run_s, nbytes });
    }
    if let Some(id) = run_times.keys().next() {
        bail!("task {id:?} of workflow.execution is not in workflow.specification");
    }
    Ok(raw)
}

fn parse_legacy_schema(workflow: &Value) -> anyhow::Result<RawWorkflow> {
    let field = if workflow.get("tasks").is_some() { "tasks" } else { "jobs" };
    let mut raw = RawWorkflow::default();
    for task in items::<LegacyTask>(workflow, field)? {
        let LegacyTask { name, id, parents, children, files, runtime, runtime_in_seconds } = task;
        let run_s = run_time(&name, runtime_in_seconds.or(runtime))?;
        let outputs = files.iter().filter(|file| file.link.eq_ignore_ascii_case("output"));
        let nbytes = output_bytes(&name, outputs.map(|file| file.size_in_bytes.or(file.size)), &mut raw)?;
        // In files with ids, several tasks may have the same name.
        let (id, name) = match id {
            Some(id) => (id, Some(name)),
            None => (name, None),
        };
        raw.tasks.push(RawTask { id, name, parents, children, run_s, nbytes });
    }
    Ok(raw)
}

/// Reads the objects of the list in `field`.
fn items<T: DeserializeOwned>(object: &Value, field: &str) -> anyhow::Result<Vec<T>> {
    let list = object.get(field).and_then(Value::as_array);
    let list = list.with_context(|| format!("there is no list of {field}"))?;
    let read = |(position, item): (usize, &Value)| {
        let label = item.get("id").or_else(|| item.get("name")).and_then(Value::as_str);
        T::deserialize(item).with_context(|| format!("{field}[{position}] ({:?})", label.unwrap_or("without a name")))
    };
    list.iter().enumerate().map(read).collect()
}

fn run_time(id: &str, run_s: Option<f64>) -> anyhow::Result<f64> {
    let run_s = run_s.with_context(|| format!("task {id:?} has no run time"))?;
    ensure!(run_s.is_finite() && run_s >= 0.0, "task {id:?} has a run time of {run_s} s");
    Ok(run_s)
}

fn output_bytes(id: &str, sizes: impl Iterator<Item = Option<f64>>, raw: &mut RawWorkflow) -> anyhow::Result<f64> {
    let mut sum = 0.0;
    for size in sizes {
        let Some(size) = size else {
            raw.unsized_files += 1;
            continue;
        };
        ensure!(size.is_finite() && size >= 0.0, "an output file of task {id:?} has a size of {size} bytes");
        sum += size;
    }
    Ok(sum)
}

/// The parents of each task by index, from the lists of parents and of children.
fn parents_of(tasks: &[RawTask]) -> anyhow::Result<Vec<BTreeSet<usize>>> {
    let mut ids: BTreeMap<&str, usize> = BTreeMap::new();
    for (task_index, task) in tasks.iter().enumerate() {
        ensure!(ids.insert(&task.id, task_index).is_none(), "two tasks have the id {:?}", task.id);
    }
    let mut names: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (task_index, task) in tasks.iter().enumerate() {
        names.entry(task.name.as_deref().unwrap_or(&task.id)).or_default().push(task_index);
    }
    let find = |task_id: &str, relation: &str, reference: &str| -> anyhow::Result<usize> {
        match (ids.get(reference), names.get(reference).map(Vec::as_slice)) {
            (Some(task_index), _) | (None, Some([task_index])) => Ok(*task_index),
            (None, Some([_, _, ..])) => {
                bail!("task {task_id:?} has a {relation} {reference:?}, which is the name of several tasks")
            }
            (None, None | Some([])) => bail!("task {task_id:?} has a {relation} {reference:?}, which does not exist"),
        }
    };
    let mut parents = vec![BTreeSet::new(); tasks.len()];
    for (task_index, task) in tasks.iter().enumerate() {
        for parent in &task.parents {
            parents[task_index].insert(find(&task.id, "parent", parent)?);
        }
        for child in &task.children {
            parents[find(&task.id, "child", child)?].insert(task_index);
        }
    }
    Ok(parents)
}

/// The tasks' indices in an order in which parents come first, otherwise in the order of the file.
fn topological_order(tasks: &[RawTask], parents: &[BTreeSet<usize>]) -> anyhow::Result<Vec<usize>> {
    let mut children = vec![Vec::new(); tasks.len()];
    for (task_index, parents) in parents.iter().enumerate() {
        for &parent in parents {
            children[parent].push(task_index);
        }
    }
    let mut pending_parents: Vec<usize> = parents.iter().map(BTreeSet::len).collect();
    let mut ready: VecDeque<usize> = (0..tasks.len()).filter(|task_index| pending_parents[*task_index] == 0).collect();
    let mut order = Vec::with_capacity(tasks.len());
    while let Some(task_index) = ready.pop_front() {
        order.push(task_index);
        for &child in &children[task_index] {
            pending_parents[child] -= 1;
            if pending_parents[child] == 0 {
                ready.push_back(child);
            }
        }
    }
    if let Some(start) = pending_parents.iter().position(|pending_parents| *pending_parents > 0) {
        let names: Vec<String> = cycle_from(start, parents, &pending_parents)
            .iter()
            .map(|task_index| format!("{:?}", tasks[*task_index].id))
            .collect();
        bail!("a cycle: task {}", names.join(" needs "));
    }
    Ok(order)
}

/// A cycle, with its first task at both ends. Every blocked task has a blocked parent, so following parents ends in a
/// cycle.
fn cycle_from(start: usize, parents: &[BTreeSet<usize>], pending_parents: &[usize]) -> Vec<usize> {
    let mut path = vec![start];
    loop {
        let last = path[path.len() - 1];
        let Some(&parent) = parents[last].iter().find(|parent| pending_parents[**parent] > 0) else { return path };
        let seen = path.iter().position(|task_index| *task_index == parent);
        path.push(parent);
        if let Some(first) = seen {
            return path.split_off(first);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const SCHEMA_1_5: &str = include_str!("../../instances/diamond-1.5.json");
    const SCHEMA_1_4: &str = include_str!("../../instances/diamond-1.4.json");

    fn parse_value(document: &Value) -> anyhow::Result<Workflow> {
        parse(document.to_string().as_bytes())
    }

    fn error(document: &Value) -> String {
        format!("{:#}", parse_value(document).unwrap_err())
    }

    /// The example in the new form with one change.
    fn modified_example(change: impl FnOnce(&mut Value)) -> Value {
        let mut document = serde_json::from_str(SCHEMA_1_5).unwrap();
        change(&mut document);
        document
    }

    fn specification_tasks(document: &mut Value) -> &mut Value {
        &mut document["workflow"]["specification"]["tasks"]
    }

    fn execution_tasks(document: &mut Value) -> &mut Value {
        &mut document["workflow"]["execution"]["tasks"]
    }

    #[test]
    fn an_instance_is_read_parents_first() {
        let workflow = parse(SCHEMA_1_5.as_bytes()).unwrap();
        let position_of = |id: &str| workflow.tasks.iter().position(|task| task.id.starts_with(id)).unwrap();
        assert_eq!(workflow.tasks.len(), 6);
        assert_eq!(workflow.unsized_files, 0);
        let split = &workflow.tasks[position_of("split")];
        assert_eq!((split.run_s, split.nbytes, split.parents.len()), (10.5, 4e6, 0));
        let merge = &workflow.tasks[position_of("merge")];
        assert_eq!((merge.run_s, merge.nbytes), (8.0, 1e5));
        assert_eq!(
            BTreeSet::from_iter(merge.parents.clone()),
            BTreeSet::from([position_of("count"), position_of("map")])
        );
        assert_eq!(workflow.tasks[position_of("report")].nbytes, 0.0);
        for (position, task) in workflow.tasks.iter().enumerate() {
            assert!(task.parents.iter().all(|parent| *parent < position), "{task:?}");
        }
    }

    #[test]
    fn both_schemas_give_the_same_workflow() {
        let old = parse(SCHEMA_1_4.as_bytes()).unwrap();
        let new = parse(SCHEMA_1_5.as_bytes()).unwrap();
        let shapes = |workflow: &Workflow| -> Vec<_> {
            workflow.tasks.iter().map(|task| (task.run_s, task.nbytes, task.parents.clone())).collect()
        };
        assert_eq!(shapes(&old), shapes(&new));
    }

    #[test]
    fn the_newest_schema_has_the_same_form() {
        let document = modified_example(|document| document["schemaVersion"] = json!("1.6"));
        assert_eq!(parse_value(&document).unwrap(), parse(SCHEMA_1_5.as_bytes()).unwrap());
    }

    #[test]
    fn the_oldest_form_has_jobs_with_runtime_and_size() {
        let workflow = parse_value(&json!({"name": "w", "schemaVersion": "1.0", "workflow": {"jobs": [
            {"name": "b", "type": "compute", "runtime": 2, "parents": ["a"]},
            {"name": "a", "type": "compute", "runtime": 1.5, "files": [
                {"name": "f", "size": 7, "link": "output"}, {"name": "g", "size": 9, "link": "input"}]},
        ]}}));
        let task = |id: &str, run_s, nbytes, parents| WorkflowTask { id: id.into(), run_s, nbytes, parents };
        assert_eq!(workflow.unwrap().tasks, [task("a", 1.5, 7.0, vec![]), task("b", 2.0, 0.0, vec![0])]);
    }

    #[test]
    fn a_child_that_only_its_parent_names_is_a_child() {
        let document = modified_example(|document| specification_tasks(document)[2]["parents"] = json!([]));
        assert_eq!(parse_value(&document).unwrap(), parse(SCHEMA_1_5.as_bytes()).unwrap());
    }

    #[test]
    fn a_file_without_a_size_is_counted_and_empty() {
        let document = modified_example(|document| {
            document["workflow"]["specification"]["files"]
                .as_array_mut()
                .unwrap()
                .retain(|file| file["id"] != "map.bin");
        });
        let workflow = parse_value(&document).unwrap();
        assert_eq!(workflow.unsized_files, 1);
        assert_eq!(workflow.tasks.iter().find(|task| task.id.starts_with("map")).unwrap().nbytes, 0.0);
    }

    #[test]
    fn invalid_documents_are_rejected() {
        assert!(format!("{:#}", parse(b"{\"name\": ").unwrap_err()).starts_with("this is not JSON: EOF"));
        assert!(error(&json!([1, 2])).contains("no schemaVersion"));
        assert!(error(&json!({"schemaVersion": "2.0", "workflow": {}})).contains("schema version \"2.0\" is unknown"));
        assert!(error(&json!({"schemaVersion": "1.5"})).contains("there is no workflow"));
        assert!(error(&json!({"schemaVersion": "1.4", "workflow": {}})).contains("there is no list of jobs"));
        assert!(error(&json!({"schemaVersion": "1.4", "workflow": {"tasks": []}})).contains("there are no tasks"));
        let never_run =
            modified_example(|document| drop(document["workflow"].as_object_mut().unwrap().remove("execution")));
        assert!(error(&never_run).contains("no workflow.execution"));
    }

    #[test]
    fn an_error_names_the_file() {
        let error = read(Path::new("/nowhere/w.json")).unwrap_err();
        assert!(format!("{error:#}").starts_with("/nowhere/w.json cannot be read: No such file"));
        let mut file = tempfile::NamedTempFile::new().unwrap();
        std::io::Write::write_all(&mut file, b"no").unwrap();
        let error = format!("{:#}", read(file.path()).unwrap_err());
        assert!(error.starts_with(&format!("{}: this is not JSON", file.path().display())), "{error}");
    }

    #[test]
    fn an_error_names_the_task() {
        let error_after = |change: &dyn Fn(&mut Value)| error(&modified_example(change));
        let missing = error_after(&|document| drop(execution_tasks(document).as_array_mut().unwrap().remove(1)));
        assert_eq!(missing, "task \"sort_ID0000002\" has no run time");
        let null = error_after(&|document| execution_tasks(document)[0]["runtimeInSeconds"] = Value::Null);
        assert_eq!(null, "task \"split_ID0000001\" has no run time");
        let negative = error_after(&|document| execution_tasks(document)[3]["runtimeInSeconds"] = json!(-1.5));
        assert_eq!(negative, "task \"map_ID0000004\" has a run time of -1.5 s");
        let text = error_after(&|document| execution_tasks(document)[3]["runtimeInSeconds"] = json!("long"));
        assert!(text.starts_with("tasks[3] (\"map_ID0000004\"): invalid type: string"), "{text}");
        let nameless =
            error_after(&|document| drop(specification_tasks(document)[1].as_object_mut().unwrap().remove("id")));
        assert!(nameless.contains("tasks[1] (\"split\"): missing field `id`"), "{nameless}");
        let dangling = error_after(&|document| specification_tasks(document)[4]["parents"] = json!(["nobody"]));
        assert_eq!(dangling, "task \"map_ID0000004\" has a parent \"nobody\", which does not exist");
        let childless = error_after(&|document| specification_tasks(document)[4]["children"] = json!(["nobody"]));
        assert_eq!(childless, "task \"map_ID0000004\" has a child \"nobody\", which does not exist");
        let twice = error_after(&|document| specification_tasks(document)[5]["id"] = json!("map_ID0000004"));
        assert!(twice.contains("\"map_ID0000004\""), "{twice}");
        let unknown_task = error_after(&|document| {
            execution_tasks(document).as_array_mut().unwrap().push(json!({"id": "x", "runtimeInSeconds": 1}))
        });
        assert_eq!(unknown_task, "task \"x\" of workflow.execution is not in workflow.specification");
        let size =
            error_after(&|document| document["workflow"]["specification"]["files"][5]["sizeInBytes"] = json!(-3));
        assert_eq!(size, "an output file of task \"map_ID0000004\" has a size of -3 bytes");
    }

    #[test]
    fn an_ambiguous_parent_name_is_rejected() {
        let legacy_task =
            |id: &str, name: &str, parents: &[&str]| json!({"id": id, "name": name, "runtime": 1, "parents": parents});
        let document = |parent: &str| {
            json!({"schemaVersion": "1.3", "workflow": {"tasks": [
                legacy_task("1", "a", &[]), legacy_task("2", "a", &[]), legacy_task("3", "b", &[parent])]}})
        };
        assert_eq!(error(&document("a")), "task \"3\" has a parent \"a\", which is the name of several tasks");
        assert_eq!(parse_value(&document("2")).unwrap().tasks[2].parents, [1]);
    }

    #[test]
    fn a_cycle_error_lists_only_the_tasks_in_the_cycle() {
        let legacy_task = |name: &str, parents: &[&str]| json!({"name": name, "runtime": 1, "parents": parents});
        let document = |tasks: Value| json!({"schemaVersion": "1.4", "workflow": {"tasks": tasks}});
        let with_dependent = document(json!([
            legacy_task("d", &["c"]),
            legacy_task("a", &["c"]),
            legacy_task("b", &["a", "root"]),
            legacy_task("c", &["b"]),
            legacy_task("root", &[]),
        ]));
        assert_eq!(error(&with_dependent), "a cycle: task \"c\" needs \"b\" needs \"a\" needs \"c\"");
        let self_loop = document(json!([legacy_task("a", &["a"])]));
        assert_eq!(error(&self_loop), "a cycle: task \"a\" needs \"a\"");
    }
}
