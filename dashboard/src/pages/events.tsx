import type { Logs, Overview } from "../api";
import { EarlierEvents, EventText } from "../event-text";
import { things, time } from "../format";
import { model } from "../model";
import { Card, useAnswer } from "../parts";
import { type SimilarEvents, similar } from "../similar";

/** The polling interval for logs. */
const LOGS_MS = 5_000;

export function EventsPage({ data }: { data: Overview }) {
  if (model.connection === "report") {
    return <Card title="Events">{data.events.length === 0 ? <p class="quiet">No task failed, and no worker joined, left or spilled to disk.</p> : <Table events={similar(data.events)} />}</Card>;
  }
  return (
    <>
      <Card title="Events" note={`as ${data.cluster.served_by} has seen them`}>
        {data.events.length === 0 ? (
          <p class="quiet">Nothing has happened. Nodes that join or leave, failures and new leaders appear here.</p>
        ) : (
          <Table events={similar(data.events)} />
        )}
      </Card>
      <NodeLogs />
    </>
  );
}

/** The warnings and errors that nodes retain, even while no dashboard is open. */
function NodeLogs() {
  const logs = useAnswer<Logs>("api/v1/logs", LOGS_MS);
  if (!logs) return null;
  const { lines, silent } = logs;
  return (
    <Card title="Logs" note="the last warnings and errors of the nodes">
      {silent.length > 0 && <p class="notice warning">{silent.length > 3 ? things(silent.length, "node") : silent.join(", ")} did not answer.</p>}
      {lines.length === 0 ? <p class="quiet">No node has logged a warning or an error.</p> : <Table events={similar(lines)} hasNodes />}
    </Card>
  );
}

function Table({ events, hasNodes }: { events: SimilarEvents[]; hasNodes?: boolean }) {
  return (
    <table class="events">
      <thead>
        <tr>
          <th>Time</th>
          {hasNodes && <th>Node</th>}
          <th>{hasNodes ? "Message" : "Event"}</th>
        </tr>
      </thead>
      <tbody>
        {events.map(({ key, last, earlier }) => (
          <tr key={key} class={last.level}>
            <td>
              <time>{time(last.at_ms)}</time>
            </td>
            {hasNodes && <td title={last.node}>{last.node}</td>}
            <td>
              <span class="level">{last.level}</span> <EventText event={last} />
              <EarlierEvents events={earlier} />
            </td>
          </tr>
        ))}
      </tbody>
    </table>
  );
}
