/** Opens the log outputs that etcd's flags --log-outputs, --log-format and --enable-log-rotation configure. */
import { accessSync, constants, existsSync, openSync } from "node:fs";
import { dirname } from "node:path";
import { describeError, RaftKvError } from "../../base/errors.ts";
import type { LogOutputs } from "../../base/observability/logger.ts";
import { RotatingLogWriter, type RotationPolicy } from "../../base/observability/rotated-log.ts";
import { UsageError } from "../shared/result.ts";
import type { EtcdFlags } from "./flag-table.ts";
import { zod } from "../../base/shapes/lazy-shape.ts";
import { DAY_MS } from "../../base/time.ts";

/**
 * The file descriptors of the standard log targets. They are used directly, because under systemd they are sockets, and
 * opening /dev/stderr fails. "systemd/journal" maps to stderr, which systemd connects to the journal.
 */
const FD_BY_LOG_TARGET: ReadonlyMap<string, number> = new Map([
  ["stdout", 1],
  ["/dev/stdout", 1],
  ["stderr", 2],
  ["/dev/stderr", 2],
  ["default", 2],
  ["systemd/journal", 2],
]);

const DEFAULT_ROTATION_SIZE_MIB = 100;

/** Opens the configured log targets. Throws UsageError or RaftKvError "io". */
export function openLogOutputs(flags: EtcdFlags): LogOutputs {
  const [{ stdioFds, files, rotation }, format] = [parseLogTargets(flags), flags["log-format"]];
  if (rotation === null) {
    const opened = files.map((file) => openLogFileWith(file, (path) => openSync(path, "a", 0o640)));
    return { fileDescriptors: [...stdioFds, ...opened], format };
  }
  const [rotated] = files.map((file) =>
    openLogFileWith(file, (path) => new RotatingLogWriter(path, rotation)),
  );
  return { fileDescriptors: stdioFds, rotatingFileWriter: rotated, format };
}

/** Checks that the log targets are writable, without opening them. Throws like `openLogOutputs`. */
export function checkLogOutputs(flags: EtcdFlags): void {
  const { files, rotation } = parseLogTargets(flags);
  const check = (path: string): void => {
    // Rotation creates missing directories, so only the nearest existing one must be writable.
    if (existsSync(path)) accessSync(path, constants.W_OK);
    else if (rotation === null) accessSync(dirname(path), constants.W_OK);
    else check(dirname(path));
  };
  for (const file of files) openLogFileWith(file, check);
}

interface LogTargets {
  readonly stdioFds: readonly number[];
  readonly files: readonly string[];
  readonly rotation: RotationPolicy | null;
}

function parseLogTargets(flags: EtcdFlags): LogTargets {
  const given = flags["log-outputs"];
  const targets = given.join() === "default" ? (flags["log-output"] ?? given) : given;
  const streams = [...new Set(targets.flatMap((target) => FD_BY_LOG_TARGET.get(target) ?? []))];
  const files = targets.filter((target) => !FD_BY_LOG_TARGET.has(target));
  if (!flags["enable-log-rotation"]) return { stdioFds: streams, files, rotation: null };
  // Refuse only what etcd refuses: several files, or a single target named "default", "stderr" or "stdout". For
  // example, --log-outputs=systemd/journal is accepted, although there is no file to rotate.
  if (files.length > 1 || ["default", "stderr", "stdout"].includes(targets.join())) {
    throw new UsageError("--enable-log-rotation needs exactly one file in --log-outputs");
  }
  return {
    stdioFds: streams,
    files,
    rotation: parseRotationConfig(flags["log-rotation-config-json"] ?? "{}"),
  };
}

function openLogFileWith<T>(target: string, open: (path: string) => T): T {
  try {
    return open(target.replace(/^file:\/\//, ""));
  } catch (error) {
    throw new RaftKvError("io", `cannot open ${target} for --log-outputs: ${describeError(error)}`, {
      cause: error,
    });
  }
}

/**
 * Parses --log-rotation-config-json. As in etcd, keys are case-insensitive, unknown keys are ignored, and 0 means the
 * default.
 */
function parseRotationConfig(json: string): RotationPolicy {
  let parsed: unknown;
  try {
    parsed = JSON.parse(json.replaceAll(/"\w+"/g, (key) => key.toLowerCase()));
  } catch (error) {
    throw invalidRotationConfigError(describeError(error));
  }
  const z = zod();
  const [count, choice] = [z.int().min(0).nullish(), z.boolean().nullish()];
  const shape = { maxsize: count, maxage: count, maxbackups: count, localtime: choice, compress: choice };
  const { data, error } = z.object(shape).safeParse(parsed);
  if (error !== undefined) {
    throw invalidRotationConfigError(
      error.issues.map(({ path, message }) => [...path, message].join(": ")).join("; "),
    );
  }
  return {
    maxBytesPerFile: (data.maxsize || DEFAULT_ROTATION_SIZE_MIB) * 1024 * 1024,
    maxAgeMs: (data.maxage || Infinity) * DAY_MS,
    maxRotatedFiles: data.maxbackups || Infinity,
    usesLocalTimeInNames: data.localtime === true,
    compresses: data.compress === true,
  };
}

function invalidRotationConfigError(why: string): UsageError {
  return new UsageError(`--log-rotation-config-json is not valid: ${why}`);
}
