/**
 * Checks that a member resends a lost write, at the latest together with its next writes (rule F7). To a client, a
 * missing resend looks like any timeout from an injected fault, so the check observes the member instead.
 *
 * Example with `forwardToLeaderTimeoutMs` = 500: a member forwards write A at 0 ms. At 600 ms, after that attempt has
 * timed out, it forwards write B. If B is applied and A is not, A never reached the log, and must be resent.
 */
import type { Clock } from "../../base/clock.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { WriteRouting } from "../../routing/writes/write-routing.ts";
import { check } from "./violation.ts";

interface ResendCheckOptions {
  readonly serverId: MemberId;
  readonly clock: Clock;
  readonly forwardToLeaderTimeoutMs: number;
  readonly fail: (error: unknown) => void;
}

interface WaitingWrite {
  readonly deadlineMs: number;
  lastAttemptAtMs: number;
  /**
   * What has happened since this write was last sent. "overtaken": a later write was applied. "leftBehind": after that,
   * the member sent other writes without resending this one.
   */
  state: "sent" | "overtaken" | "leftBehind";
}

/**
 * Wraps `writes.write` to check that lost writes are resent. The wrapper detects sends by intercepting
 * `writer.hasPermission`, which is called before each send.
 */
export function installCheckThatLostWritesAreResent(
  writes: Pick<WriteRouting, "write">,
  { serverId, clock, forwardToLeaderTimeoutMs, fail }: ResendCheckOptions,
): void {
  const all = new Set<WaitingWrite>();
  const write = writes.write.bind(writes);
  writes.write = (command, writer) => {
    const beganMs = clock.nowMs();
    const own: WaitingWrite = { deadlineMs: writer.deadlineMs, lastAttemptAtMs: beganMs, state: "sent" };
    const isAllowed = (): boolean => {
      const nowMs = clock.nowMs();
      for (const each of all)
        if (each.state === "overtaken" && nowMs < each.deadlineMs) each.state = "leftBehind";
      own.lastAttemptAtMs = nowMs;
      own.state = "sent";
      return writer.hasPermission();
    };
    all.add(own);
    const outcome = write(command, { ...writer, hasPermission: isAllowed });
    const judge = ({ kind }: { readonly kind: string }): void => {
      all.delete(own);
      check("Pending requests are answered", own.state !== "leftBehind", () => {
        return `server ${serverId} has not sent a ${command.kind} again for ${Math.round(clock.nowMs() - own.lastAttemptAtMs)} ms, while later writes were applied`;
      });
      // An applied write proves the loss of each waiting write whose last attempt timed out before this one began. A
      // write from a frontend proves nothing, because it may have reached the log earlier through another member.
      if (kind !== "done" || command.routed !== null) return;
      for (const each of all) {
        if (each.state === "sent" && each.lastAttemptAtMs + forwardToLeaderTimeoutMs + 1 < beganMs)
          each.state = "overtaken";
      }
    };
    outcome.then(judge).catch(fail);
    return outcome;
  };
}
