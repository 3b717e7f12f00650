import { RaftKvError } from "../../base/errors.ts";
import type { StandbyState } from "../../net/wire/wire.ts";
import { notesOf } from "../claim.ts";
import type { Link } from "../link.ts";
import type { StandbyClient } from "../standby-client.ts";

/** Making a plan changes no data, and raises no fence. */
export interface Plan {
  /** What the operator must agree to. Empty: nothing. */
  readonly lines: readonly string[];
  /** Resolves to what was achieved. `tell` gets what the operator must know meanwhile. Rejects with RaftKvError. */
  run(tell: (line: string) => void): Promise<string>;
}

export function refusal(why: string): RaftKvError {
  return new RaftKvError("failedPrecondition", why);
}

export async function requireStandby(standby: StandbyClient): Promise<StandbyState> {
  const { state } = await standby.read();
  if (state === null) throw refusal('the cluster at --address is no standby: begin with "raftkv follow run"');
  return state;
}

export function requireItsSource(source: Link, state: StandbyState): void {
  const { sourceClusterId, source: addresses } = notesOf(state);
  if (source.clusterId !== sourceClusterId)
    throw refusal(
      `the source at ${source.address} is not the cluster that the standby has followed at ${addresses.join(",")}`,
    );
}

export const ALREADY_OPEN: Plan = { lines: [], run: async () => "The standby has already taken over." };
