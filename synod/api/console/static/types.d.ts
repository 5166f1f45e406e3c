// What the API process sends. Times are seconds since 1970, CPU is in units of 1/1024 core, memory in MiB.

type Measure = "cpu" | "memory";
type Amounts = Record<Measure, number>;
type Params = Record<string, string | number | null | undefined>;
type Said = { time: number; text: string };
type Why = { reasons: string[]; help: string[]; task?: string; nextAttempt?: number | null };
/** From cluster/status/health.py. */
type Health = { health: string; reason?: string; since?: number };
type Point = [time: number, value: number];

interface Scaling {
  minimum: number;
  maximum: number;
  suspended: string[];
  policies: { name: string; rule: string }[];
  actions: { name: string; rule: string }[];
}

interface Machine {
  pool?: string;
  id: string;
  host: string;
  zone: string;
  state: string;
  /** Why it is not ready. */
  reason?: string;
  draining: boolean;
  since: number | null;
  has: Amounts;
  left: Amounts;
  /** In resource offers to Mesos frameworks: neither claimed nor left. */
  offered?: Amounts;
}
interface Task extends Amounts, Health {
  id: string;
  machine: string;
  name: string;
  ofService: boolean;
  job?: string;
  mesos?: { framework?: string; framework_id: string; task_id?: string; executor_id?: string };
  definition: string;
  /** Its phase: pending, running, stopping or stopped. People are shown `health`. */
  state: string;
  created: number;
  ended?: number;
  exit?: number | null;
}
/** The times at a plot's edges. A point holds for `step` seconds; without it, until the next. */
type Axis = { from: number; to: number; step?: number };
interface Service extends Health {
  id: string;
  /** Its Compose project, if it has one. */
  project: string;
  definition: string;
  daemon: boolean;
  deleted: boolean;
  wanted: number;
  running: number;
  pending: number;
  unplaced: number;
  created: number;
  events: Said[];
}
type Tally = Record<"waiting" | "running" | "succeeded" | "failed" | "skipped" | "cancelled", number>;
interface Failure {
  step: string;
  index: number;
  attempt: number;
  exit_code: number | null;
  reason: string;
  command: string | null;
  lines: string[];
  log_trouble: string;
}

interface Job {
  id: string;
  name: string;
  state: string;
  tasks: Tally;
  /** Tasks whose dependencies in this job have ended, and that wait. */
  waiting: number;
  /** Only of a stored queued run. */
  placed?: string[];
  priority: number;
  team: string;
  owner: string;
  created: number;
  started: number | null;
  ended: number | null;
  reason: string;
}
interface JobStep {
  step: string;
  state: string;
  after: string[];
  when: string;
  count: number;
  tasks: Tally;
  waiting: string;
  reason: string;
}
interface JobAttempt {
  step: string;
  index: number;
  attempt: number;
  state: string;
  task: string;
  started_at: number | null;
  ended_at: number | null;
  reason: string;
}
interface Standing {
  id: string;
  weight: number;
  guaranteed: Record<string, number>;
  maximum: Record<string, number>;
  used: Record<string, number>;
  dominant: number;
  waiting: number;
}
interface Turn {
  section: string;
  name: string;
  step: string;
  team: string;
  priority: number;
  count: number;
  reason: string;
}
interface Schedule {
  id: string;
  expression: string;
  timezone: string;
  definition: string;
  enabled: boolean;
  last: { time: number; state: string } | null;
}
interface Rows {
  machines: Machine;
  tasks: Task;
  services: Service;
  jobs: Job;
  schedules: Schedule;
}
type Kind = keyof Rows;
type Head = { revision: number; epoch: string; whole: boolean; time?: number; next?: number | null };
type Part = { kind: Kind; rows: (Rows[Kind] | string)[] };

interface JournalNode {
  id: number;
  endpoint: string;
  role: string;
  health: string;
  revision?: number;
  lag?: number;
  ballot?: string;
  uptime?: number;
  disk?: number;
  bounds?: number[];
  commits?: number[];
  syncs?: number[];
}
type Conflict = { revision: number; who: string; label: string; lostTo: number; winner: string; why: string };
type Commit = { revision: number; time: number; who: string; label: string; keys: string[]; changes: number };
type Container = {
  name: string;
  image: string;
  command: string;
  state: string;
  health: string;
  ports: string[];
};
type Deployment = {
  id: string;
  definition: string;
  created: number;
  running: number;
  failed: number;
  state: string;
  /** Such as `1 pulling, 2 healthy`, while it is in progress. */
  progress?: string;
};
/** At a balancer, or at a port of a task. */
type Address = {
  protocol: string;
  host: string;
  port: number;
  path: string;
  balancer?: string;
  unserved?: Health | null;
  states?: [string, number][];
  task?: string;
};
type Definition = { id: string; state: string; created: number | null; images: string[] };
type Setting = {
  container: string;
  name: string;
  value: string | null;
  was: string | null;
  changed: boolean;
};
type LogLine = Said & { place: string };
type ScheduledRun = { time: number; state: string; ended: number | null; reason: string; task: string };
type Target = { address: string; cluster: string; task: string; state: string; reason: string };
type Route = { listener: string; when: string; action: string; groups: string[] };
type User = {
  id: string;
  role: boolean;
  policies: string[];
  clusters: string[];
  keys: number;
  created: number;
};
type StyledText = [text: string, colour: string, background: string, styles: string];

/** By path below /_synod/console/. */
interface Answers {
  session: {
    user: string;
    region: string;
    clusters: { name: string; may: string[] }[];
    journal: boolean;
    balancers: boolean;
    /** Present while the journal is unreachable; null if it never answered. */
    staleSeconds?: number | null;
    warnings: string[];
  };
  timeline: { marks: [revision: number, time: number][] };
  machines: { may: string[]; address: string; attributes: [string, string][]; usage: boolean };
  services: {
    may: string[];
    why: Why | null;
    events: Said[];
    containers: { name: string; image: string }[];
    deployments: Deployment[];
    addresses: Address[];
    scaling: Scaling | null;
    volumes: { name: string; machine: string }[];
  };
  deployments: { deployments: Deployment[]; compacted: boolean };
  definitions: { families: Definition[]; more: boolean };
  definition: Definition & { against: string | null; settings: Setting[]; revisions: Definition[] };
  tasks: {
    may: string[];
    why: Why | null;
    events: Said[];
    containers: Container[];
    startedBy: string;
    tags: [string, string][];
  };
  jobs: { may: string[]; why: Why | null; steps: JobStep[] };
  attempts: { attempts: JobAttempt[]; more: boolean };
  shares: { teams: Standing[]; waiting: Turn[] };
  schedules: {
    may: string[];
    next: number | null;
    overlap: string;
    description: string;
    runs: ScheduledRun[];
  };
  rollback: { definition: string; isSame: boolean };
  balancers: {
    balancers: ({ id: string; type: string; routes: Route[] } & Health)[];
    /** Whether any balancer checks the targets at present. */
    checked: boolean;
    groups: { id: string; states: [string, number][]; targets: Target[] }[];
    processes: ({ id: string; host?: string; address?: string } & Health)[];
  };
  teams: { all: boolean; users: User[] };
  nodes: { time: number; nodes: JournalNode[]; conflicts: Conflict[] };
  commits: { commits: Commit[] };
  logs: { lines: LogLine[]; next: string; older: boolean };
  usage: { cpu: Point[]; memory: Point[]; missing: number; axis: Axis };
  traffic: { requests: Point[]; errors: Point[]; latency: Point[]; missing: number; axis: Axis };
  "terminal/open": { terminal: string };
  "terminal/screen": { lines: StyledText[][]; applicationKeys: boolean; version: number; ended: string };
  "terminal/type": {};
  "terminal/close": {};
}

// What pages return; see dom.js.

type Child = View | string | number | false | null | undefined | Child[];
type View = { tag: string; props: Props; children: (View | string)[] };
interface Props {
  /** An element is made anew when this changes. */
  key?: string;
  style?: Record<string, string | number>;
  /** Called after each drawing. */
  drawn?: (element: any) => void;
  onclick?: (event: MouseEvent) => void;
  onmousemove?: (event: MouseEvent) => void;
  onmousedown?: (event: MouseEvent) => void;
  onkeydown?: (event: KeyboardEvent) => void;
  onsubmit?: (event: SubmitEvent & { target: HTMLFormElement }) => void;
  oninput?: (event: InputEvent & { target: HTMLInputElement }) => void;
  onchange?: (event: Event & { target: HTMLInputElement }) => void;
  onscroll?: (event: Event & { target: HTMLElement }) => void;
  [attribute: string]: unknown;
}
/** A minor column is left out on a phone. Without `order`, a column sorts by its text, unless it is a number. */
type Column<T> = [
  title: string,
  cell: (row: T) => Child,
  classes?: "" | "minor" | "number" | "number minor",
  order?: (row: T) => string | number,
];
