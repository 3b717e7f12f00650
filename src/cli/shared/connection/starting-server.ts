/** Waits for a member or a frontend that a script has started just before the command. */
import { backoffMs, type Backoff } from "../../../base/backoff.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { FrontendClient } from "../../../client/commands/frontend-client.ts";
import {
  FrontendConnection,
  NotListeningError,
  TlsHandshakeError,
} from "../../../client/commands/frontend-connection.ts";
import type { Dialer } from "../../../net/dialer.ts";
import { leaderOf } from "../../../net/wire/leader-of.ts";

const POLL_BACKOFF: Backoff = { firstMs: 25, maxMs: 250 };
/** The share of the timeout after which a silent port counts as open. The command's first call then waits for it. */
const SILENT_PORT_SHARE = 0.1;

/**
 * Resolves at once if the port is open. Otherwise resolves when the server has started, the timeout has passed, or
 * `signal` is aborted. It never rejects: the command's first call reports what is wrong.
 */
export async function waitUntilStarted(
  address: string,
  timeoutMs: number,
  dialer: Dialer,
  signal?: AbortSignal,
): Promise<void> {
  const deadlineMs = performance.now() + timeoutMs;
  const leftMs = (): number => Math.ceil(deadlineMs - performance.now());
  if (!(await isClosed(address, Math.ceil(timeoutMs * SILENT_PORT_SHARE), dialer))) return;
  for (let polls = 1; ; polls++) {
    await Bun.sleep(backoffMs(POLL_BACKOFF, polls));
    if (signal?.aborted || leftMs() <= 0 || !(await isStarting(address, leftMs(), dialer))) return;
  }
}

async function isClosed(address: string, timeoutMs: number, dialer: Dialer): Promise<boolean> {
  using connection = new FrontendConnection(address, timeoutMs, dialer);
  return await connection.connect().then(
    () => false,
    (error: unknown) => error instanceof NotListeningError,
  );
}

/** A member without a leader is still starting, because it refuses calls after a few seconds. A frontend holds them. */
async function isStarting(address: string, timeoutMs: number, dialer: Dialer): Promise<boolean> {
  using client = new FrontendClient(address, timeoutMs, dialer);
  try {
    const status = await client.call("Status", {});
    return status.memberId !== undefined && leaderOf(status) === null;
  } catch (error) {
    return (
      error instanceof RaftKvError && error.code === "unavailable" && !(error instanceof TlsHandshakeError)
    );
  }
}
