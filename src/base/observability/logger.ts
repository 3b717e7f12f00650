import { writeSync } from "node:fs";
import { isatty } from "node:tty";
import { humanLine, jsonLine, LOG_LEVELS, type LogFields, type LogLevel } from "./log-line.ts";
import type { RotatedLog } from "./rotated-log.ts";

/** Writes log lines under one name. Its methods never throw. */
export interface Logger {
  /** For developers who look for a fault in RaftKV. */
  debug(message: string, fields?: LogFields): void;
  /** Normal events that operators want to know about. */
  info(message: string, fields?: LogFields): void;
  /** Events that operators should look into. */
  warn(message: string, fields?: LogFields): void;
  error(message: string, fields?: LogFields): void;
}

const STDERR = 2;

/** Lines below this level are not written. Before `configureLogging` none is. */
let leastLevel: number = LOG_LEVELS.length;

export interface LogOutputs {
  readonly descriptors: readonly number[];
  /** A further file, which is never a terminal. */
  readonly rotated?: Pick<RotatedLog, "write"> | undefined;
  /** null: JSON for programs, and the short form at a terminal. */
  readonly format: "json" | "console" | null;
}

const TO_STDERR: LogOutputs = { descriptors: [STDERR], format: null };

let outputs: LogOutputs = TO_STDERR;

/** Starts logging, from `level` on. */
export function configureLogging(level: LogLevel, to: LogOutputs = TO_STDERR): void {
  leastLevel = LOG_LEVELS.indexOf(level);
  outputs = to;
}

/** Returns the logger with that name, for example "server.storage" for `createLogger("server", "storage")`. */
export function createLogger(...name: readonly string[]): Logger {
  const logger = name.join(".");
  const logAt =
    (level: LogLevel) =>
    (message: string, fields: LogFields = {}): void => {
      if (LOG_LEVELS.indexOf(level) < leastLevel) return;
      const line = { timeMs: Date.now(), level, logger, message, fields };
      for (const descriptor of outputs.descriptors) {
        const isShort = outputs.format === null ? isatty(descriptor) : outputs.format === "console";
        writeAll(descriptor, isShort ? humanLine(line) : jsonLine(line));
      }
      outputs.rotated?.write(outputs.format === "console" ? humanLine(line) : jsonLine(line));
    };
  return { debug: logAt("debug"), info: logAt("info"), warn: logAt("warn"), error: logAt("error") };
}

const MAX_ATTEMPTS = 100;
const PAUSE_MS = 1;

/**
 * Writes the line before it returns, so that the last lines before an exit are not lost. If the output is a full
 * pipe, it waits up to 100 ms, and then drops the rest: a reader that hangs must not stop a server.
 */
function writeAll(descriptor: number, line: string): void {
  let rest: Uint8Array = Buffer.from(line);
  for (let attempt = 0; rest.length > 0 && attempt < MAX_ATTEMPTS;) {
    try {
      rest = rest.subarray(writeSync(descriptor, rest));
    } catch (error) {
      // Without a reader, or with a full disk, there is nowhere to report that.
      if (!(error instanceof Error && "code" in error && error.code === "EAGAIN")) return;
      attempt += 1;
      Bun.sleepSync(PAUSE_MS);
    }
  }
}
