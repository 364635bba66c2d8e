// A job's latest traffic with object stores.

import type { StoreTraffic } from "./api";
import { bytes, percent, precise, things, time } from "./format";
import { Card, useAnswer } from "./parts";

/** The polling interval, at which workers also publish. */
const STORE_TRAFFIC_MS = 3_000;
/** From this share of idle time on, the store sets the job's pace. */
const WAITING_SHARE_MIN = 0.5;

export function ObjectStores({ job }: { job: string }) {
  const workers = useAnswer<StoreTraffic[]>(`api/v1/jobs/${job}/store-traffic`, STORE_TRAFFIC_MS) ?? [];
  const latest = workers[0];
  if (latest === undefined) return null;
  const total = (name: keyof StoreTraffic) => workers.reduce((sum, worker) => sum + worker[name], 0);
  const rate = (name: keyof StoreTraffic) => `${bytes(Math.round(total(name)))}/s`;
  const throttled = total("throttled_per_second");
  return (
    <Card title="Object stores" note={`last used at ${time(latest.at_ms)}`}>
      <p class="traffic">
        {things(Math.round(total("requests_in_flight")), "request")} in flight, {rate("read_bytes_per_second")} read,{" "}
        {rate("written_bytes_per_second")} written. The threads were idle for {percent(total("waiting_slots"), total("slots"))} of the time.
      </p>
      {total("waiting_slots") >= WAITING_SHARE_MIN * total("slots") && <p>The job waits for its store.</p>}
      {throttled > 0 && <p>The store throttles {precise(throttled)} requests a second, so the workers send fewer.</p>}
    </Card>
  );
}
