/** The messages of the service Load in raft.proto, which documents the fields. */
import type { Rpc } from "./wire.ts";

export const TOP = "/raft.Load/Top";

/** The highest `seconds` and `limit`. */
export const MAX_SECONDS = 30;
export const MAX_ROWS = 200;

export interface TopArgs {
  readonly seconds: number;
  readonly limit: number;
  readonly clusterId: string;
  readonly to?: number;
}

export interface LoadFigures {
  readonly cost: number;
  readonly calls: number;
  readonly writes: number;
  readonly events: number;
  readonly bytesIn: number;
  readonly bytesOut: number;
  readonly timeUs: number;
  readonly errors: number;
  readonly watches: number;
  readonly laggingWatches: number;
  readonly isEstimate: boolean;
}

export interface ClientLoad {
  readonly address: string;
  readonly port: number;
  readonly user: string;
  readonly load: LoadFigures;
  readonly method: string;
  readonly key: Buffer;
}

export interface PrefixLoad {
  readonly prefix: Buffer;
  readonly load: LoadFigures;
  readonly isRest: boolean;
  readonly isNested: boolean;
}

export interface MemberLoad {
  readonly id: number;
  readonly name: string;
  readonly error: string;
  readonly load: LoadFigures | null;
}

export interface TopReply {
  readonly windowMs: number;
  readonly total: LoadFigures;
  readonly clients: readonly ClientLoad[];
  readonly hosts: readonly ClientLoad[];
  readonly prefixes: readonly PrefixLoad[];
  readonly members: readonly MemberLoad[];
}

export interface LoadRpcs {
  readonly Top: Rpc<TopArgs, TopReply>;
}
