import { render } from "preact";
import type { ComponentType } from "preact";
import { useEffect, useReducer } from "preact/hooks";

import type { Overview } from "./api";
import { signIn } from "./api";
import { time } from "./format";
import { connect, isCurrent, model, reportSignInError, start, subscribe } from "./model";
import { ActorsPage } from "./pages/actors";
import { EntitiesPage } from "./pages/entities";
import { EventsPage } from "./pages/events";
import { JobPage } from "./pages/job";
import { MemoryPage } from "./pages/memory";
import { MeshPage } from "./pages/mesh";
import { OverviewPage } from "./pages/overview";
import { ProfilePage } from "./pages/profile";
import { ReportPage } from "./pages/report";
import { TasksPage } from "./pages/tasks";
import { WaitedPage, WaitingPage } from "./pages/waiting";
import "./style.css";

interface Page {
  path: string;
  title: string;
  question: string;
  show: ComponentType<{ data: Overview; rest: string }>;
  /** True if the page stays up to date without a scheduler. */
  needsNoLeader?: boolean;
}

const PAGES: Page[] = [
  { path: "", title: "Overview", question: "Is it healthy, and how far along is the work?", show: OverviewPage },
  { path: "tasks", title: "Tasks", question: "What is each worker doing?", show: TasksPage },
  { path: "memory", title: "Memory", question: "Where does memory go?", show: MemoryPage },
  { path: "waiting", title: "Waiting", question: "Why is it slow or stuck?", show: WaitingPage },
  { path: "profile", title: "Profile", question: "What do the tasks spend their time on?", show: ProfilePage },
  { path: "actors", title: "Actors", question: "Do the actors keep up with their messages?", show: ActorsPage },
  { path: "entities", title: "Entities", question: "Are the entities answering, and stored?", show: EntitiesPage },
  { path: "nodes", title: "Nodes", question: "Which machines are there, and which is the leader?", show: MeshPage, needsNoLeader: true },
  { path: "events", title: "Events", question: "What has happened?", show: EventsPage, needsNoLeader: true },
];
/** The pages of a performance report. */
const REPORT_PAGES: Page[] = [
  { path: "", title: "Summary", question: "What did the cluster do?", show: ReportPage },
  { path: "tasks", title: "Tasks", question: "What did each worker do?", show: TasksPage },
  { path: "memory", title: "Memory", question: "Where did memory go?", show: MemoryPage },
  { path: "waiting", title: "Waiting", question: "Why was it slow?", show: WaitedPage },
  { path: "events", title: "Events", question: "What happened?", show: EventsPage },
];
const JOB: Page = { path: "job", title: "Job", question: "", show: JobPage };

function shownPages(): Page[] {
  return model.connection === "report" ? REPORT_PAGES : PAGES;
}

/** The current route: the page named in the URL, and the rest of the path. */
function place(): [Page, string] {
  const [name = "", rest = ""] = location.hash.replace(/^#\/?/, "").split("/");
  const pages = shownPages();
  return [[...pages, JOB].find((page) => page.path === name) ?? pages[0]!, rest];
}

function App() {
  const [, redraw] = useReducer((count: number) => count + 1, 0);
  useEffect(() => {
    const stop = subscribe(() => redraw(undefined as never));
    // The data of a report is there before this listens.
    redraw(undefined as never);
    const move = () => {
      redraw(undefined as never);
      window.scrollTo(0, 0);
    };
    window.addEventListener("hashchange", move);
    return () => {
      stop();
      window.removeEventListener("hashchange", move);
    };
  }, []);
  const { connection, data } = model;
  const [page, rest] = place();
  useEffect(() => {
    const isBad = data && !isCurrent();
    document.title = `${isBad ? "⚠ " : ""}${page.title} – Starling`;
  });
  if (connection === "no-token") return <SignIn />;
  const isStale = connection === "lost" || (!isCurrent() && !page.needsNoLeader);
  return (
    <>
      <button type="button" class="skip" onClick={() => document.getElementById("main")?.focus()}>
        Skip to the content
      </button>
      <header>
        <a class="brand" href="#/">
          Starling
        </a>
        <nav aria-label="Pages">
          {shownPages().map(({ path, title, question }) => (
            <a key={path} href={`#/${path}`} title={question} aria-current={page.path === path ? "page" : undefined}>
              {title}
            </a>
          ))}
        </nav>
        <Status />
      </header>
      <main id="main" tabIndex={-1}>
        {data && <Staleness data={data} isStale={isStale} />}
        {page.question && <h1>{page.question}</h1>}
        {data ? (
          <div class={isStale ? "stale" : undefined}>
            <page.show data={data} rest={rest} />
          </div>
        ) : (
          <NoData />
        )}
      </main>
    </>
  );
}

function Status() {
  const { connection, data } = model;
  const state = connection === "live" && !isCurrent() ? "outdated" : connection;
  const outdated = data?.cluster.leader ? "scheduler does not answer" : "no leader";
  const text = { connecting: "connecting", live: "live", outdated, lost: "not connected", "no-token": "", report: `report of ${new Date(data?.at_ms ?? 0).toLocaleString("en-GB")}` }[state];
  const from = data?.cluster.served_by && `from ${data.cluster.served_by}, `;
  return (
    <span class={`status ${state}`} title={data && `${from}release ${data.cluster.version}`}>
      {text}
    </span>
  );
}

function NoData() {
  const { connection, problem } = model;
  if (connection !== "lost") return <p class="quiet">Loading …</p>;
  if (!problem) return <p class="quiet">The node does not answer. Retrying …</p>;
  return (
    <p class="notice error" role="alert">
      The node refused the request: {problem}.
    </p>
  );
}

/** The notice that the page, or a part of it, is not up to date. */
function Staleness({ data, isStale }: { data: Overview; isStale: boolean }) {
  if (model.connection === "lost") return <Lost data={data} />;
  const [failedPoll] = model.failedPolls.values();
  if (!isStale && !failedPoll) return null;
  const cause = data.cluster.leader ? "The scheduler does not answer." : "The cluster has no leader. Tasks wait until more than half of the voters are up.";
  return (
    <p class="notice warning" role="alert">
      {isStale ? `${cause} The figures below are the last that a leader reported.` : `A part of this page is not up to date: ${failedPoll}.`}
    </p>
  );
}

/** The notice that the node is unreachable, with other nodes that may serve the dashboard. */
function Lost({ data }: { data: Overview }) {
  const hosts = data.cluster.nodes
    .filter((node) => node.is_up && node.name !== data.cluster.served_by && node.role !== "worker")
    .flatMap((node) => node.addrs.map((addr) => ({ name: node.name, host: /^\/(?:ip4|dns4)\/([^/]+)/.exec(addr)?.[1] })))
    .filter(({ host }) => host && !host.startsWith("127."));
  return (
    <div class="notice warning" role="alert">
      <p>
        {data.cluster.served_by} has not answered since {time(data.at_ms)}. The figures below are from then. This page reconnects once the node is
        back.
      </p>
      {hosts.length > 0 && (
        <p>
          Other nodes may show the cluster:{" "}
          {hosts.slice(0, 4).map(({ name, host }) => (
            <a key={name} href={`http://${host}:${location.port || 8787}/${location.hash}`}>
              {name}
            </a>
          ))}
        </p>
      )}
    </div>
  );
}

function SignIn() {
  const submit = (event: SubmitEvent) => {
    event.preventDefault();
    const text = String(new FormData(event.target as HTMLFormElement).get("token")).trim();
    // A full link is accepted as well as a bare token.
    const token = /token=([0-9a-f]+)/.exec(text)?.[1] ?? text;
    signIn(token).then(resume, reportSignInError);
  };
  return (
    <main class="sign-in">
      <h1>This cluster asks for a token</h1>
      <p>
        Run <code>starling dashboard</code> (or <code>node dashboard</code>) on a machine of the cluster. It prints a link that opens this page.
      </p>
      <form onSubmit={submit}>
        <label for="token">Link or token</label>
        <input id="token" name="token" type="password" autocomplete="off" required />
        <button type="submit">Open</button>
      </form>
      {model.signInError && <p role="alert">{model.signInError}</p>}
    </main>
  );
}

function resume() {
  model.connection = "connecting";
  connect();
}

/** Signs in with the token in the URL, and removes it from the URL. False if there is none. */
function openLink(): boolean {
  const token = /^#token=(.+)$/.exec(location.hash)?.[1];
  if (!token) return false;
  history.replaceState(null, "", location.pathname);
  // The page may open in spite of a wrong token: in a cluster without a secret, or with the cookie of an earlier visit.
  signIn(token).catch(reportSignInError).then(start);
  return true;
}

function main() {
  const app = document.getElementById("app")!;
  app.textContent = "";
  render(<App />, app);
  if (!openLink()) start();
  // A link that is pasted into the address of an open page does not load it again.
  window.addEventListener("hashchange", () => model.connection === "no-token" && openLink());
}

// Feature detection for the newest API that the page needs. Older browsers keep the fallback text of index.html.
if ("toReversed" in Array.prototype) main();
