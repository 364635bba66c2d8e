// The text of an event, and of those that are grouped with it. All strings are a user's text, and never become markup.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";

import type { ClusterEvent } from "./api";
import { count, time } from "./format";

/** The message, and for a failed task the link to its explanation and its traceback. */
export function EventText({ event: { text, task, traceback }, showsTraceback }: { event: ClusterEvent; showsTraceback?: boolean }) {
  const calls = <pre class="traceback">{traceback}</pre>;
  return (
    <>
      <span class="message">{text}</span> {task && <a href={`#/waiting/${task}`}>Explain</a>}
      {traceback && (showsTraceback ? calls : <Expandable summary="Traceback">{calls}</Expandable>)}
    </>
  );
}

/** The earlier events of a group, which a click shows. */
export function EarlierEvents({ events }: { events: ClusterEvent[] }) {
  const first = events.at(-1);
  if (!first) return null;
  return (
    <Expandable summary={`and ${count(events.length)} similar since ${time(first.at_ms)}`}>
      <ul class="plain earlier">
        {events.map((event) => (
          <li key={`${event.at_ms} ${event.text}`}>
            <time>{time(event.at_ms)}</time> <EventText event={event} />
          </li>
        ))}
      </ul>
    </Expandable>
  );
}

/** Its content is rendered only while it is open. */
function Expandable({ summary, children }: { summary: string; children: ComponentChildren }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <details onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>{summary}</summary>
      {isOpen && children}
    </details>
  );
}
