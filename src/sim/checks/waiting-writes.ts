/**
 * F7: a member leaves no write waiting while it sends others. The client would only see a timeout, which faults explain as well.
 *
 * An attempt is over when the link's timeout has passed. When a write that began after that is applied, the member has passed the entry of
 * that attempt, too, if there is one. So the write must go with the next that are sent.
 */
import type { Clock } from "../../base/clock.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { WriteRouting } from "../../routing/write-routing.ts";
import { check } from "./violation.ts";

interface WriteObserver {
  readonly id: MemberId;
  readonly clock: Clock;
  readonly linkTimeoutMs: number;
  readonly fail: (error: unknown) => void;
}

interface Waiting {
  readonly deadlineMs: number;
  attemptMs: number;
  /** Since the last attempt. */
  state: "sent" | "overtaken" | "leftBehind";
}

/** Checks all later calls of `writes.write`. It knows an attempt by the question for the writer's rights. */
export function observeWrites(
  writes: Pick<WriteRouting, "write">,
  { id, clock, linkTimeoutMs, fail }: WriteObserver,
): void {
  const all = new Set<Waiting>();
  const write = writes.write.bind(writes);
  writes.write = (command, writer) => {
    const beganMs = clock.nowMs();
    const own: Waiting = { deadlineMs: writer.deadlineMs, attemptMs: beganMs, state: "sent" };
    const isAllowed = (): boolean => {
      const nowMs = clock.nowMs();
      for (const each of all)
        if (each.state === "overtaken" && nowMs < each.deadlineMs) each.state = "leftBehind";
      own.attemptMs = nowMs;
      own.state = "sent";
      return writer.isAllowed();
    };
    all.add(own);
    const outcome = write(command, { ...writer, isAllowed });
    const judge = ({ kind }: { readonly kind: string }): void => {
      all.delete(own);
      check("Pending requests are answered", own.state !== "leftBehind", () => {
        return `server ${id} has not sent a ${command.kind} again for ${Math.round(clock.nowMs() - own.attemptMs)} ms, while later writes were applied`;
      });
      // The call of a frontend may have reached the log through another member, and earlier.
      if (kind !== "done" || command.routed !== null) return;
      for (const each of all) {
        if (each.state === "sent" && each.attemptMs + linkTimeoutMs + 1 < beganMs) each.state = "overtaken";
      }
    };
    outcome.then(judge).catch(fail);
    return outcome;
  };
}
