// The types that the JSDoc annotations share. Only `.ci/console` reads this file; the node does not serve it.

/** A string with one character per byte. See `js/bytes.js`. */
type Bytes = string;

/** The content of an element. `null`, `undefined` and `false` are skipped. */
type Child = Node | string | number | false | null | undefined | Child[];

/** The attributes and listeners of an element. */
type Attributes = Record<string, string | number | boolean | null | undefined | ((event: any) => unknown)>;

/** The element that `h` creates from `tag.class.class`. */
type ElementOf<Name extends string> = Name extends `${infer Tag}.${string}`
  ? ElementOf<Tag>
  : Name extends keyof HTMLElementTagNameMap
    ? HTMLElementTagNameMap[Name]
    : HTMLElement;

type Tone = "good" | "info" | "neutral" | "warn" | "bad";

type Route = { name: string; argument: Bytes };

/** Renders a route's argument. The signal ends the page's requests and subscriptions. */
type Page = (signal: AbortSignal, argument: Bytes) => HTMLElement;

type KeyChange = { key: Bytes; kind: Api.Kind };

/** The state of a poll: its latest data, its error, or that the data is too old to rely on. */
type Polled<Data> = { data?: Data; error?: Error; isOutdated?: boolean };

/** The load of the cluster at one time: requests per second, and latencies in milliseconds. */
type Sample = { at: number; writes: number; reads: number; p50: number; p99: number };

/** The fields that the page uses of the JSON from `../api/` and `../overview.rs`. */
declare namespace Api {
  type Base64 = string;
  /** A string if it is too large for a number. */
  type NodeId = number | string;
  type Kind = "created" | "updated" | "deleted";
  type Stamp = { unix_ms: number | null; user: string | null };
  type Count = { count: number; is_capped: boolean };
  type Change = { key: Base64; kind: Kind };
  type History<Entry> = { revisions: (Entry & { revision: number; stamp: Stamp })[]; oldest: number; next: number | null };
  type Lease = { id: string; ttl_ms: number; left_ms: number; keys: Base64[]; has_more_keys: boolean };
  type LockClient = { key: Base64; preview: Base64; fence: number; lease: string | null };
  type ListedKey = { key: Base64; preview: Base64; size: number; revision: number; lease: string | null };
  type Sizes = { keys: number; live_bytes: number; history_bytes: number; stored_bytes: number };
  type Limit = { subject: string; resource: string; used: string | null; user: string | null; max: string; percent: number | null; is_per_node: boolean };
  type Client = Record<"user" | "address" | "protocol", string> & Record<"id" | "age_s" | "requests" | "bytes" | "watches" | "leases" | "unsent_bytes", number>;
  type Event = { unix_ms: number; kind: string; text: string; is_incident: boolean };
  type Period = [writes: number, reads: number, p50_ms: number, p99_ms: number];

  /** The responses to `GET /api/ROUTE`. */
  interface Routes {
    access: Access;
    backups: { backups: Backup[] };
    changes: History<{ count: number; changes: Change[] }>;
    clients: { clients: { node: string; client: Client }[]; total: number; missing: string[] };
    count: Count & { revision?: number; is_stale?: boolean };
    events: { events: { event: Event; nodes: string[] }[]; total: number; missing: string[] };
    export: { lines: string; next: Base64 | null };
    history: History<{ kind: Kind; size: number | null }>;
    key: { item: Item | null; may_write: boolean };
    keys: { keys: ListedKey[]; next: Base64 | null };
    lease: Lease;
    leased: Count;
    leases: { leases: Lease[]; total: number; next: string | null };
    limits: { limits: Limit[]; total: number };
    locks: { locks: { name: Base64; kind: string; count: number; clients: LockClient[] }[]; total: number };
    search: { keys: Base64[]; searched: number; next: Base64 | null };
    session: Session;
    space: { folders: { prefix: Base64; sizes: Sizes }[]; largest_keys: { key: Base64; sizes: Sizes }[]; count: number; total: Sizes; quota: { used_bytes: number; limit_bytes: number } | null };
    tree: { entries: { name: Base64; folder?: Count }[]; next: Base64 | null };
    undo: Record<"after" | "upto" | "revision" | "changed_later" | "locks" | "expired" | "owned", number> & {
      steps: { key: Base64; action: string; lease: string | null }[];
      /** It has no fields if the node could not check all changes. */
      split: { revision?: number; key?: Base64 } | null;
    };
    watch: { revision: number; changes: Change[] | null };
  }

  interface Access {
    is_enabled: boolean;
    requires_tls: boolean;
    users: { name: string; roles: string[]; login: string }[];
    roles: { name: string; permissions: string[] }[];
    revocations: number;
  }

  interface Backup {
    name: string;
    mode: string;
    until_ms: number;
    lag_s: number;
    held_bytes: number;
    has_lost_hold: boolean;
    gaps: number;
    failure: string;
  }

  interface Session {
    revision: number;
    has_users: boolean;
    user: string | null;
    accepts_passwords: boolean;
    may_operate: boolean;
    may_administer: boolean;
    may_read: boolean;
    may_read_all: boolean;
    may_disconnect: boolean;
    may_edit: boolean;
  }

  interface Item {
    /** `getKey` decodes it. */
    value: Base64 | Bytes;
    revision: number;
    create_revision: number;
    version: number;
    lease: string | null;
    stamp: Stamp;
    object?: KubernetesObject;
  }

  /** The revisions to compare. One that is left out stands for no value, and `draft` is a new value that is not saved yet. */
  interface Versions {
    old?: number | "now" | null;
    new?: number | null;
    draft?: Bytes;
  }

  type DiffRow =
    | { kind: "removed" | "added" | "context"; content: { label: string; parts: [string, string, string] } }
    | { kind: "note"; content: string };

  interface KubernetesObject {
    text: string;
    /** The same with the data of a Secret. It is null for any other object. */
    with_secrets: string | null;
  }

  /** The response to `GET /cluster.json`. */
  interface Cluster {
    id: string;
    leader: NodeId | null;
    revision: number;
    to_spare: number | null;
    problem: string | null;
    nodes: Member[];
  }

  interface Member {
    id: NodeId;
    address: string;
    is_voter: boolean;
    is_up: boolean;
    is_superseded: boolean;
    view: NodeSummary | null;
    error: string;
    restart: { is_safe: boolean; reason: string };
    is_healthy: boolean;
    problem: string | null;
    certificate_expires: number | null;
  }

  interface NodeSummary {
    release: string;
    role: string;
    leads_for_s: number;
    priority: number;
    revision: number;
    data_age_ms: number | null;
    last_index: number;
    applied_index: number;
    alarms: Alarm[];
    connections: number;
    disk_free: number | null;
    figures: Rates;
    data_bytes: number | null;
    quota_bytes: number;
    slow_requests: SlowRequest[];
  }

  type Alarm = { name: string; text: string; for_s: number };

  interface Rates {
    writes: number;
    reads: number;
    p50_ms: number;
    p99_ms: number;
    log_write_p99_ms: number;
    disk_full_in_s: number | null;
    /** A client, and its share of the requests. */
    busiest: [string, number] | null;
    latency: Latency;
    load: { users: Consumer[]; prefixes: Consumer[] };
    last_hour: Period[];
  }

  interface Latency {
    parts: Record<"disk_ms" | "network_ms" | "queue_ms" | "apply_ms", number | null>;
    /** By the id of the peer. */
    round_trips_ms: Record<string, number>;
  }

  /** A user or a key prefix, with its requests and CPU time per second. */
  type Consumer = { name: string; requests: number; cost_ms: number };

  interface SlowRequest {
    ago_s: number;
    op: string;
    key: string | null;
    from: string;
    ok: boolean;
    took_ms: number;
    queue_ms: number | null;
    quorum_ms: number | null;
    data_ms: number | null;
  }
}
