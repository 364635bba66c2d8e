import type { Overview, TaskFunction } from "../api";
import { EarlierEvents, EventText } from "../event-text";
import { Exchanges } from "../exchanges";
import { bytes, count, duration, percent, things } from "../format";
import { model } from "../model";
import { Card, Chart } from "../parts";
import { similar } from "../similar";

const WORKERS_SHOWN = 100;

/** The first page of a performance report. */
export function ReportPage({ data }: { data: Overview }) {
  const workers = Object.entries(model.report?.by_worker ?? {}).sort(([, one], [, other]) => other.run_us - one.run_us);
  const all = workers.map(([, sums]) => sums);
  const sum = (value: (sums: TaskFunction) => number) => all.reduce((sum, one) => sum + value(one), 0);
  const threadsOf = (id: string) => data.workers[id]?.threads ?? 0;
  const threads = Object.values(data.workers).reduce((sum, worker) => sum + worker.threads, 0);
  const wall = (data.at_ms - data.bars.from_ms) * 1_000;
  const failures = data.events.filter((event) => event.level === "error");
  const figures = [
    ["Duration", duration(wall)],
    ["Tasks", count(sum((one) => one.finished))],
    ["Failed attempts", count(sum((one) => one.failed))],
    ["Total run time", duration(sum((one) => one.run_us))],
    ["Threads busy", percent(sum((one) => one.run_us), wall * threads)],
    ["Size of outputs", bytes(sum((one) => one.nbytes))],
  ];
  return (
    <>
      {model.report?.is_partial && <p class="notice warning">Another scheduler took over during the work. Tasks that ended before are missing.</p>}
      {data.bars.forgotten > 0 && <p class="notice warning">{things(data.bars.forgotten, "task")} more ended. They are missing here, because there were too many.</p>}
      <dl class="figures">
        {figures.map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
      </dl>
      <div class="columns">
        <Card title="Throughput">
          <Chart history={data.history} unit="count" isPast lines={[{ label: "tasks per second", value: (sample) => sample.rate, colour: "--accent", isFilled: true }]} />
        </Card>
        <Card title="Threads">
          <Chart
            history={data.history}
            unit="count"
            isPast
            lines={[
              { label: "busy", value: (sample) => sample.busy, colour: "--accent", isFilled: true },
              { label: "total", value: (sample) => sample.threads, colour: "--quiet" },
            ]}
          />
        </Card>
      </div>
      <Exchanges exchanges={model.report?.exchanges ?? []} />
      <Card title="By worker">
        <div class="scroll">
          <table>
            <thead>
              <tr>
                <th>Worker</th>
                <th class="number">Threads</th>
                <th class="number">Tasks</th>
                <th class="number">Failed</th>
                <th class="number">Run time</th>
                <th class="number">Busy</th>
                <th class="number">Output size</th>
              </tr>
            </thead>
            <tbody>
              {workers.slice(0, WORKERS_SHOWN).map(([id, one]) => (
                <tr key={id}>
                  <td>{one.name || "a lost worker"}</td>
                  <td class="number">{count(threadsOf(id))}</td>
                  <td class="number">{count(one.finished)}</td>
                  <td class={`number ${one.failed > 0 ? "bad" : ""}`}>{count(one.failed)}</td>
                  <td class="number">{duration(one.run_us)}</td>
                  <td class="number">{percent(one.run_us, wall * threadsOf(id))}</td>
                  <td class="number">{bytes(one.nbytes)}</td>
                </tr>
              ))}
            </tbody>
          </table>
        </div>
        {workers.length > WORKERS_SHOWN && <p class="quiet">and {things(workers.length - WORKERS_SHOWN, "worker")} more, which did less</p>}
      </Card>
      {failures.length > 0 && (
        <Card title="Failures">
          <ul class="plain failures">
            {similar(failures).map(({ key, last, earlier }) => (
              <li key={key}>
                <EventText event={last} />
                <EarlierEvents events={earlier} />
              </li>
            ))}
          </ul>
        </Card>
      )}
    </>
  );
}
