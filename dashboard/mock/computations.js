// The computations of a mock's Python clients. Markup in their strings must stay text.

const FIRST_JOB = 1_576_326_952;
const TASKS = 400;
const TASKS_PER_SECOND = 2;

const FINISHED = {
  client: "notebook",
  job: null,
  is_stale: false,
  kind: "compute",
  seconds: 3.2,
  outcome: "finished",
  tasks: 41,
  finished_tasks: 41,
  failed_tasks: 0,
  is_exact: true,
  seconds_left: null,
  functions: [
    { name: "destripe", tasks: 40, finished_tasks: 40, seconds: 21.5 },
    { name: "mean_agg", tasks: 1, finished_tasks: 1, seconds: 0.004 },
  ],
  error: null,
};

const FAILED = {
  name: "<b>analysis</b>.py:12",
  outcome: "failed",
  finished_tasks: 7,
  failed_tasks: 1,
  functions: [{ name: "<lambda>", tasks: 41, finished_tasks: 7, seconds: 2.5 }],
  error: {
    type: "ValueError",
    message: "<img src=x> is no gain",
    note: "Raised in calibrate, on block (7,) = [700:800], from <img src=y>.nc",
    traceback: [
      { file: "/home/ada/projects/satellites/calibration/<b>analysis</b>.py", line: 12, function: "<module>" },
      { file: "sensors.py", line: 31, function: "calibrate" },
    ],
    cause: { type: "KeyError", message: "'<i>gain</i>'", note: null, traceback: [{ file: "sensors.py", line: 29, function: "calibrate" }], cause: null },
  },
};

/** The answer at `now_ms` of a mock that has started at `started_ms`. */
export function computations(scenario, now_ms, started_ms) {
  if (!["busy", "trouble", "notebook"].includes(scenario)) return [];
  /** A computation whose last report was so many seconds before the mock's start. */
  const past = (number, age_seconds, fields) => {
    const at_ms = started_ms - 1_000 * age_seconds;
    return { ...FINISHED, number, name: `In[${number}]:1`, at_ms, started_ms: at_ms - 3_200, ...fields };
  };
  return [
    { ...running(now_ms, started_ms - 20_000), job: scenario === "notebook" ? FIRST_JOB : null },
    past(1, 90, { client: "killed", name: "nightly.py:40", outcome: "running", is_stale: true, finished_tasks: 12, is_exact: false, functions: [] }),
    past(8, 30, { outcome: "cancelled", kind: "sql", tasks: null, finished_tasks: null, failed_tasks: null, functions: [] }),
    ...[7, 6, 5, 4, 3].map((number) => past(number, 80 - 5 * number, {})),
    past(2, scenario === "busy" ? 3_600 : 100, FAILED),
  ];
}

function running(now_ms, started_ms) {
  const seconds = (now_ms - started_ms) / 1_000;
  const finished_tasks = Math.floor(seconds * TASKS_PER_SECOND) % TASKS;
  const functions = [
    { name: "destripe", tasks: TASKS - 1, finished_tasks, seconds: 4 * finished_tasks },
    { name: "mean_agg", tasks: 1, finished_tasks: 0, seconds: 0 },
  ];
  const seconds_left = (TASKS - finished_tasks) / TASKS_PER_SECOND;
  return { ...FINISHED, number: 9, name: "In[9]:2", outcome: "running", at_ms: now_ms, started_ms, seconds, seconds_left, tasks: TASKS, finished_tasks, functions };
}
