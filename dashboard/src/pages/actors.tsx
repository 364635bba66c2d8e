import type { Actor } from "../api";
import { count, duration, shortName } from "../format";
import { Card, Loading, useAnswer } from "../parts";
import { Rows } from "../rows";

const ACTORS_PATH = "api/v1/actor-metrics";
/** The polling interval. */
const ACTORS_MS = 2_000;
/** The number of waiting actors whose problems are spelled out above the table. */
const NOTICES_MAX = 5;
/** The mailbox depth from which a row is marked: a quarter of what one node may send before it waits. */
const DEEP_MAILBOX = 1_024;
/** The last bound of the histogram of handling times. */
const BOUND_US_MAX = 10_000_000;

export function ActorsPage() {
  const actors = useAnswer<Actor[]>(ACTORS_PATH, ACTORS_MS);
  const waiting = actors?.filter((actor) => actor.state === "waiting" && actor.problem) ?? [];
  return (
    <>
      {waiting.slice(0, NOTICES_MAX).map(({ name, problem }) => (
        <p key={name} class="notice error actor-problem">
          <b>{name}</b> does not run: {problem}.
        </p>
      ))}
      <Card title="Actors" note="deepest mailboxes first; counts and times are since each actor's start">
        {!actors ? <Loading path={ACTORS_PATH} /> : actors.length === 0 ? <p class="quiet">No actor has a name or is in a group.</p> : <ActorTable actors={actors} />}
      </Card>
    </>
  );
}

function ActorTable({ actors }: { actors: Actor[] }) {
  return (
    <Rows
      all={actors}
      thing="name"
      name={(actor) => actor.name}
      heights={[33, 33]}
      draw={({ rows, above, below }) => (
        <table class="actors">
          <thead>
            <tr>
              <th>Name</th>
              <th>Type</th>
              <th>Node</th>
              <th>State</th>
              <th class="number">Mailbox</th>
              <th class="number">Handled</th>
              <th class="number" title="without the wait in the mailbox">
                Mean time
              </th>
              <th class="number">99 % within</th>
              <th class="number">Restarts</th>
              <th>Last problem</th>
            </tr>
          </thead>
          <tbody>
            {above > 0 && <tr key="above" style={{ height: `${above}px` }} />}
            {rows.map((actor) => (
              <ActorRow key={JSON.stringify([actor.name, actor.is_group, actor.type_name, actor.node])} actor={actor} />
            ))}
            {below > 0 && <tr key="below" style={{ height: `${below}px` }} />}
          </tbody>
        </table>
      )}
    />
  );
}

function ActorRow({ actor }: { actor: Actor }) {
  const { name, type_name, is_group, node, state, mailbox_depth, handled, mean_us, p99_us_max, restarts, problem } = actor;
  return (
    <tr class={state === "waiting" ? "error" : ""}>
      <td title={name}>{name}</td>
      <td title={type_name}>{shortName(type_name)}</td>
      <td>{node ?? "–"}</td>
      <td>{is_group ? "group" : (state ?? "–")}</td>
      <td class={`number ${(mailbox_depth ?? 0) >= DEEP_MAILBOX ? "bad" : ""}`}>{mailbox_depth === null ? "–" : count(mailbox_depth)}</td>
      <td class="number">{handled === null ? "–" : count(handled)}</td>
      <td class="number">{mean_us === null ? "–" : duration(mean_us)}</td>
      <td class="number">{mean_us === null ? "–" : p99_us_max === null ? `over ${duration(BOUND_US_MAX)}` : duration(p99_us_max)}</td>
      <td class="number">{is_group ? "–" : count(restarts)}</td>
      <td title={problem ?? undefined}>{problem}</td>
    </tr>
  );
}
