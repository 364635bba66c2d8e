import { useMemo } from "preact/hooks";

import type { Cluster, Node, Overview, RoundTrip } from "../api";
import { duration, things } from "../format";
import { model } from "../model";
import { Card, UnknownState, useAnswer } from "../parts";
import { Rows } from "../rows";

/** The interval between round-trip measurements. */
const ROUND_TRIPS_MS = 5_000;

const ROLES = {
  scheduler: "leads, runs no tasks",
  auto: "runs tasks, leads if elected",
  worker: "runs tasks",
  service: "hosts actors",
};

function state(node: Node): string {
  if (!node.is_up) return "down";
  if (node.leads) return "leads";
  return node.votes ? "votes" : "up";
}

export function MeshPage({ data }: { data: Overview }) {
  const { cluster } = data;
  const answer = useAnswer<RoundTrip[]>("api/v1/round-trips", ROUND_TRIPS_MS);
  const trips = useMemo(() => new Map(answer?.map(({ node, round_trip_us }) => [node, round_trip_us])), [answer]);
  return (
    <>
      {model.connection === "lost" ? <UnknownState /> : <Leadership cluster={cluster} />}
      {cluster.losses.length > 0 && (
        <Card title="If nodes are lost">
          <ul>
            {cluster.losses.map((text) => (
              <li key={text}>{text}</li>
            ))}
          </ul>
        </Card>
      )}
      <Card title="Nodes" note={`round trips are from ${cluster.served_by}`}>
        <Rows
          all={cluster.nodes}
          thing="node"
          name={(node) => node.name}
          heights={[33, 33]}
          draw={({ rows, above, below }) => (
            <table>
              <thead>
                <tr>
                  <th>Node</th>
                  <th>State</th>
                  <th>Role</th>
                  <th class="number">Round trip</th>
                  <th>Addresses</th>
                </tr>
              </thead>
              <tbody>
                {above > 0 && <tr key="above" style={{ height: `${above}px` }} />}
                {rows.map((node) => (
                  <NodeRow key={node.node} node={node} trip_us={trips.get(node.node)} />
                ))}
                {below > 0 && <tr key="below" style={{ height: `${below}px` }} />}
              </tbody>
            </table>
          )}
        />
      </Card>
    </>
  );
}

function Leadership({ cluster: { leader, term, nodes, is_stale } }: { cluster: Cluster }) {
  const voters = nodes.filter((node) => node.votes);
  const up = voters.filter((node) => node.is_up).length;
  if (leader && is_stale) {
    return (
      <p class="notice error">
        {leader} was elected in term {term}, but does not answer.
      </p>
    );
  }
  return (
    <p class={`notice ${leader ? "good" : "error"}`}>
      {leader ? `${leader} leads, in term ${term}.` : "There is no leader. Tasks wait until more than half of the voters are up."}
      {voters.length > 0 && ` ${up} of ${things(voters.length, "voter")} ${up === 1 ? "is" : "are"} up.`}
    </p>
  );
}

/** `trip_us` is null for a node that did not answer, and undefined for one that was not asked. */
function NodeRow({ node, trip_us }: { node: Node; trip_us?: number | null }) {
  const addresses = node.addrs.map(readable).join(", ") || "opens no port";
  return (
    <tr class={node.is_up ? "" : "error"}>
      <td title={node.node}>{node.name}</td>
      <td>
        <span class={`badge ${state(node)}`}>{state(node)}</span>
      </td>
      <td>{ROLES[node.role]}</td>
      <td class={`number ${trip_us === null ? "bad" : ""}`}>{trip_us === null ? "no answer" : trip_us === undefined ? "–" : duration(trip_us)}</td>
      <td class="addresses" title={addresses}>
        {addresses}
      </td>
    </tr>
  );
}

/** `/ip4/10.12.0.10/tcp/8786` as `10.12.0.10:8786`. */
function readable(addr: string): string {
  return addr.replace(/^\/(?:ip4|dns4|dns)\/([^/]+)\/tcp\/(\d+)$/, "$1:$2").replace(/^\/ip6\/([^/]+)\/tcp\/(\d+)$/, "[$1]:$2");
}
