import type { ChangeFeed, Entities, EntityHost } from "../api";
import { bytes, count, things } from "../format";
import { Card, Loading, useAnswer } from "../parts";
import { Rows } from "../rows";

const ENTITIES_PATH = "api/v1/entities";
/** The polling interval. */
const ENTITIES_MS = 2_000;

export function EntitiesPage() {
  const entities = useAnswer<Entities>(ENTITIES_PATH, ENTITIES_MS);
  if (!entities) return <Loading path={ENTITIES_PATH} />;
  const { hosts, undelivered_posts, dead_letters, table_bytes, log_bytes, lagging, feeds } = entities;
  const storage = `${bytes(table_bytes)} in the table, ${bytes(log_bytes)} in the log; ${things(undelivered_posts, "undelivered post")}`;
  return (
    <>
      {dead_letters > 0 && (
        <p class="notice error">
          {things(dead_letters, "message is", "messages are")} set aside. <code>starling entities dead-letters</code> lists them.
        </p>
      )}
      {lagging.length > 0 && <p class="notice warning">The copy on these nodes is behind: {lagging.join(", ")}.</p>}
      <Card title="Entities" note={hosts.length > 0 ? storage : undefined}>
        {hosts.length === 0 ? <p class="quiet">No node hosts entities.</p> : <HostTable hosts={hosts} />}
      </Card>
      {feeds.length > 0 && <Feeds feeds={feeds} />}
    </>
  );
}

function Feeds({ feeds }: { feeds: ChangeFeed[] }) {
  return (
    <Card title="Change feeds" note="the lag is the number of entities whose changes are not acknowledged">
      <div class="scroll">
        <table class="actors">
          <thead>
            <tr>
              <th>Feed</th>
              <th>Type</th>
              <th class="number">Lag</th>
            </tr>
          </thead>
          <tbody>
            {feeds.map(({ type_name, name, pending }) => (
              <tr key={JSON.stringify([type_name, name])}>
                <td title={name}>{name}</td>
                <td title={type_name}>{type_name}</td>
                <td class="number">{count(pending)}</td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </Card>
  );
}

function HostTable({ hosts }: { hosts: EntityHost[] }) {
  return (
    <Rows
      all={hosts}
      thing="type"
      name={(host) => host.type_name}
      heights={[33, 33]}
      draw={({ rows, above, below }) => (
        <table class="actors">
          <thead>
            <tr>
              <th>Type</th>
              <th>Node</th>
              <th>Version</th>
              {["Shards", "Active", "In memory", "Handled", "Failed", "Stuck"].map((title) => (
                <th key={title} class="number">
                  {title}
                </th>
              ))}
            </tr>
          </thead>
          <tbody>
            {above > 0 && <tr key="above" style={{ height: `${above}px` }} />}
            {rows.map((host) => (
              <HostRow key={JSON.stringify([host.type_name, host.node])} host={host} />
            ))}
            {below > 0 && <tr key="below" style={{ height: `${below}px` }} />}
          </tbody>
        </table>
      )}
    />
  );
}

function HostRow({ host: { type_name, hosted_version, node, version, load } }: { host: EntityHost }) {
  const remark = version > hosted_version ? ", waits for the other nodes" : version < hosted_version ? ", too old" : "";
  return (
    <tr>
      <td title={type_name}>{type_name}</td>
      <td>{node}</td>
      <td>{version === 0 ? "volatile" : `${version}${remark}`}</td>
      {load ? (
        <>
          <td class="number">{count(load.shards)}</td>
          <td class="number">{count(load.active)}</td>
          <td class="number">{bytes(load.bytes)}</td>
          <td class="number">{count(load.handled)}</td>
          <td class="number">{count(load.failed)}</td>
          <td class={`number ${load.stuck > 0 ? "bad" : ""}`}>{count(load.stuck)}</td>
        </>
      ) : (
        <td colSpan={6}>absent</td>
      )}
    </tr>
  );
}
