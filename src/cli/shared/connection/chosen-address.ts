/** Chooses which of the given addresses a command calls. */
import { describeError, RaftKvError } from "../../../base/errors.ts";
import { FrontendConnection } from "../../../client/commands/frontend-connection.ts";
import { isCausedByCertificateRefusal } from "../../../client/core/classify.ts";
import type { Dialer } from "../../../net/dialer.ts";
import { nativeRpcDescriptor } from "../../../net/rpc-client.ts";
import { waitUntilStarted } from "./starting-server.ts";

/** The delay between dialing one address and dialing the next. */
const DIAL_STAGGER_MS = 200;

/**
 * The call that distinguishes a member from a frontend: a member answers it, and a frontend refuses it. Both respond
 * without contacting any other process.
 */
const MEMBER_PROBE_RPC = nativeRpcDescriptor("KeyValueStore", "Status");

/**
 * Resolves to the first of the addresses that responds. With `waitsForStart`, closed ports are dialed again until the
 * timeout. Rejects with RaftKvError.
 */
export async function chooseAddress(
  addresses: readonly string[],
  timeoutMs: number,
  dialer: Dialer,
  waitsForStart: boolean = false,
): Promise<string> {
  if (addresses.length === 1) {
    if (waitsForStart) await waitUntilStarted(addresses.join(), timeoutMs, dialer);
    return addresses.join();
  }
  const choice = new AbortController();
  const { signal } = choice;
  const attempts = addresses.map(async (address, at) => {
    await Bun.sleep(at * DIAL_STAGGER_MS);
    if (!signal.aborted && waitsForStart) await waitUntilStarted(address, timeoutMs, dialer, signal);
    if (!signal.aborted) await probeIsMember(address, timeoutMs, dialer);
    choice.abort();
    return address;
  });
  return Promise.any(attempts).catch(({ errors }: AggregateError) => {
    // A refusal outweighs the addresses that are down, because trying again later will not help.
    const cause: unknown = errors.find(isCausedByCertificateRefusal);
    throw new RaftKvError("unavailable", errors.map(describeError).join("; "), { cause });
  });
}

/** Resolves to whether `address` is a cluster member rather than a frontend. Rejects with RaftKvError if it does not respond. */
export async function probeIsMember(address: string, timeoutMs: number, dialer: Dialer): Promise<boolean> {
  using connection = new FrontendConnection(address, timeoutMs, dialer);
  try {
    await connection.call(MEMBER_PROBE_RPC, {});
    return true;
  } catch (error) {
    // "unavailable" means that nothing responded. Any other RaftKvError is a refusal, which is how a frontend answers
    // this probe.
    if (!(error instanceof RaftKvError) || error.code === "unavailable") throw error;
    return false;
  }
}
