// The answers of the HTTP API, as far as the page uses them. Only the type check reads this file.

export type Status = 'alive' | 'suspect' | 'dead' | 'left';

export interface Ready {
  ready: boolean;
  reason: string;
  seeds_reachable: number;
  /** The number of seeds. */
  of: number;
  disk_full?: boolean;
}

export interface Member {
  address: string;
  status: Status;
  incarnation: number;
  joined: string | null;
  gone: string | null;
  tags?: Record<string, string>;
}

export interface Members {
  members: Member[];
  /** Only at a peer. */
  neighbours?: string[];
}

export interface SlowMember {
  address: string;
  lag_ms: number;
  unsent_ms: number;
  sync_ms: number;
}

export interface Seed {
  address: string;
  identity: string | null;
  reachable: boolean | null;
  number: number | null;
}

export interface Seeds {
  number: number;
  seeds: Seed[];
}

export interface Topology {
  links: [string, string][];
}

export interface Vote {
  seed: string;
  accept: boolean;
  reason: string;
}

/** An open proposal has none of the fields after `peer`. A member's history has no `peer`. */
export interface Decision {
  change: string;
  incarnation: number;
  proposer: string;
  reporters: string[];
  votes: Vote[];
  peer?: string;
  committed?: boolean;
  undecided?: boolean;
  unreachable?: string[];
  time?: string;
  reason?: string;
}

export interface Registry {
  address: string;
  records: number;
  digest: string;
}

export interface Votes {
  registries: Registry[];
  open: Decision[];
  decisions: Decision[];
}

export interface History {
  identity: string | null;
  history: Decision[];
  since: string;
  reports: { reporter: string; time: string; refuted: boolean }[];
  reports_needed: number;
  more_reports?: boolean;
}

export interface Message {
  id: string;
  message: string;
  origin: string;
  received: string;
  topic?: string;
}

export interface Arrival {
  address: string;
  received: string;
  after_us: number;
  fetched?: boolean;
}

export interface Spread {
  members: number;
  arrivals: Arrival[];
  origin_missing: boolean;
  missing: string[];
  silent: { address: string; reason: string }[];
}

export interface Keys {
  keys: string[];
  conflicts: string[];
}

export interface Version {
  value: unknown;
  /** Seconds since the Unix epoch. */
  ts: string;
  node_id: string;
  lamport: unknown;
  ttl?: string;
  expires_in?: string;
}

/** The last two fields are absent if the seeds do not report the line. */
export interface Claim {
  name: string;
  holder: string;
  token: number;
  waiters?: string[];
  waiting?: number;
}

export interface Link {
  address: string;
  opened_here: boolean;
  since: string;
  mode: string;
  parent: boolean;
  congested: boolean;
  round_trip_us: number | null;
  waiting_bytes: number;
  waiting_messages: number;
  waiting_writes: number;
}

export interface LogLine {
  time: string;
  level: string;
  who: string;
  address: string;
  event: string;
  /** The event and its keys, as in the log file. */
  text: string;
  [key: string]: string;
}

export interface Log {
  lines: LogLine[];
  position: number;
  missed: boolean;
}
