// What workers have counted for the blocks of a job's arrays.

import type { CallCount } from "./api";
import { count, things } from "./format";
import { Card, useAnswer } from "./parts";

/** The polling interval, at which workers also publish. */
const NATIVE_CALLS_MS = 3_000;

export function NativeCalls({ job }: { job: string }) {
  const rows = useAnswer<CallCount[]>(`api/v1/jobs/${job}/native-calls`, NATIVE_CALLS_MS) ?? [];
  if (rows.length === 0) return null;
  const native = rows.filter((row) => row.outcome === "native");
  return (
    <Card title="Blocks of arrays" note={`${count(total(native))} of ${things(total(rows), "call")} ran natively`}>
      <div class="scroll">
        <table>
          <thead>
            <tr>
              <th>Function</th>
              <th class="number">Calls</th>
              <th>Outcome</th>
              <th>Why the original ran</th>
            </tr>
          </thead>
          <tbody>
            {[...rows].sort(failuresFirst).map((row) => (
              <tr key={`${row.function} ${row.outcome} ${row.reason}`}>
                <td>
                  <code>{row.function}</code>
                </td>
                <td class="number">{count(row.count)}</td>
                <td>{row.outcome}</td>
                <td>{row.reason}</td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </Card>
  );
}

function total(rows: CallCount[]): number {
  return rows.reduce((sum, row) => sum + row.count, 0);
}

function failuresFirst(one: CallCount, other: CallCount): number {
  return Number(other.outcome === "failed") - Number(one.outcome === "failed") || other.count - one.count;
}
