import { RaftKvError } from "../../base/errors.ts";
import type { StandbyState } from "../../net/wire/wire.ts";
import { notesOf } from "../claim.ts";
import type { Link } from "../link.ts";
import type { FollowParts } from "../parts.ts";
import type { StandbyClient } from "../standby-client.ts";
import { advertisedMembers } from "./source-members.ts";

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

/**
 * A copy of the source has its cluster id and its history, but its members advertise other addresses. So do those of a source that has
 * moved: then the former ones are closed, and SOURCE does not name them.
 */
export async function requireNoCopy(parts: FollowParts, source: Link, state: StandbyState): Promise<void> {
  const { advertised } = notesOf(state);
  if (advertised.length === 0 || advertised.includes(source.address)) return;
  const present = (await advertisedMembers(source)).flatMap(({ clientAddresses }) => clientAddresses);
  if (present.some((address) => advertised.includes(address))) return;
  const former = advertised.filter((address) => !parts.standby.addresses.includes(address));
  const isNamed = former.some((address) => parts.source.addresses.includes(address));
  if (isNamed || (await Promise.all(former.map(parts.probePort))).includes("open"))
    throw refusal(
      `${source.address} may be a copy: it has no member of the source at ${former.join(",")}. Check SOURCE, or replace the standby's data with "raftkv follow run --reload"`,
    );
}

export const ALREADY_OPEN: Plan = { lines: [], run: async () => "The standby has already taken over." };
