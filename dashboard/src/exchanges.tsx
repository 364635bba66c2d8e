// The table of exchanges, which the dashboard and performance reports share.

import type { Exchange } from "./api";
import { bytes, count, shortName } from "./format";
import { Card, useAnswer } from "./parts";

/** The polling interval. */
const EXCHANGES_MS = 2_000;
/** The ratio of the largest partition to the median from which an exchange is marked as skewed. */
const SKEWED_RATIO = 4;
/** A smaller partition is not marked. */
const SKEWED_BYTES_MIN = 1 << 20;

export function LiveExchanges() {
  return <Exchanges exchanges={useAnswer<Exchange[]>("api/v1/exchanges", EXCHANGES_MS) ?? []} />;
}

export function Exchanges({ exchanges }: { exchanges: Exchange[] }) {
  if (exchanges.length === 0) return null;
  return (
    <Card title="Exchanges" note="shuffles, joins and rechunks, latest first">
      <div class="scroll">
        <table>
          <thead>
            <tr>
              <th>Function</th>
              <th class="number">Sources</th>
              <th class="number">Partitions</th>
              <th class="number">Size</th>
              <th class="number">Sent</th>
              <th class="number">Spilled</th>
              <th class="number">Median partition</th>
              <th class="number">Largest partition</th>
            </tr>
          </thead>
          <tbody>
            {exchanges.toReversed().map((exchange) => (
              <ExchangeRow key={exchange.task} exchange={exchange} />
            ))}
          </tbody>
        </table>
      </div>
    </Card>
  );
}

function ExchangeRow({ exchange }: { exchange: Exchange }) {
  const { name, sources, partitions, partitions_loaded, nbytes, sent, spilled, largest, median } = exchange;
  const isComplete = partitions_loaded >= partitions;
  const withShare = (part: number) => (isComplete && part > 0 && nbytes > 0 ? `${bytes(part)} (${Math.round((100 * part) / nbytes)}%)` : bytes(part));
  const isSkewed = largest >= Math.max(SKEWED_RATIO * median, SKEWED_BYTES_MIN);
  return (
    <tr>
      <td title={name}>{shortName(name)}</td>
      <td class="number">{count(sources)}</td>
      <td class="number">{isComplete ? count(partitions) : `${count(partitions_loaded)} of ${count(partitions)}`}</td>
      <td class="number">{bytes(nbytes)}</td>
      <td class="number">{withShare(sent)}</td>
      <td class="number">{withShare(spilled)}</td>
      <td class="number">{bytes(median)}</td>
      <td class={`number ${isSkewed ? "bad" : ""}`}>
        {bytes(largest)}
        {median > 0 && ` (${(largest / median).toFixed(1)} × median)`}
      </td>
    </tr>
  );
}
