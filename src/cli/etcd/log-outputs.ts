/** Opens what etcd's flags --log-outputs and --log-format name. */
import { openSync } from "node:fs";
import { describeError, RaftKvError } from "../../base/errors.ts";
import type { LogOutputs } from "../../base/observability/logger.ts";
import type { Flags } from "./flags.ts";

/** Under systemd, stderr leads to the journal. The files in /dev cannot be opened then, because it is a socket. */
const STREAMS: ReadonlyMap<string, number> = new Map([
  ["stdout", 1],
  ["/dev/stdout", 1],
  ["stderr", 2],
  ["/dev/stderr", 2],
  ["default", 2],
  ["systemd/journal", 2],
]);

/** Throws RaftKvError "io". */
export function openLogOutputs(flags: Pick<Flags, "log-outputs" | "log-format">): LogOutputs {
  const descriptors = flags["log-outputs"].map((target) => STREAMS.get(target) ?? openLog(target));
  return { descriptors: [...new Set(descriptors)], format: flags["log-format"] };
}

function openLog(target: string): number {
  try {
    return openSync(target.replace(/^file:\/\//, ""), "a", 0o640);
  } catch (error) {
    throw new RaftKvError("io", `cannot open ${target} for --log-outputs: ${describeError(error)}`, {
      cause: error,
    });
  }
}
