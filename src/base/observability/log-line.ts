/**
 * Log lines have two formats. The machine-readable format has one JSON object per line, and omits an empty `fields`:
 *
 *   {"time":"2025-01-31T12:00:00.000Z","level":"warn","logger":"server.storage","message":"…","fields":{…}}
 *
 * The format for terminals is shorter:
 *
 *   12:00:00.000 WARN  server.storage  removed an incomplete record  file=log-1.bin bytes=17
 */
import { escapeUnprintable } from "./printable.ts";

/** Log levels in ascending order of severity. */
export const LOG_LEVELS = ["debug", "info", "warn", "error"] as const;

export type LogLevel = (typeof LOG_LEVELS)[number];

/** The structured fields of a log line. They must never contain stored values, passwords or tokens. */
export type LogFields = Readonly<Record<string, unknown>>;

export interface LogEvent {
  /** Milliseconds since the epoch. */
  readonly timeMs: number;
  readonly level: LogLevel;
  /** The part of the program that logs, such as "server.storage". */
  readonly logger: string;
  readonly message: string;
  readonly fields: LogFields;
}

/** Formats a log event as one line of JSON, including the newline. */
export function formatJsonLogLine({ timeMs, level, logger, message, fields }: LogEvent): string {
  const head = { time: new Date(timeMs).toISOString(), level, logger, message };
  if (Object.keys(fields).length === 0) return `${escapeUnprintable(JSON.stringify(head))}\n`;
  try {
    return `${escapeUnprintable(JSON.stringify({ ...head, fields }, jsonReplacer))}\n`;
  } catch (error) {
    return `${JSON.stringify({ ...head, fields: { unprintable: String(error) } })}\n`;
  }
}

/** Returns the line for a terminal, with its newline. Its time is UTC, as in the JSON form. */
export function formatConsoleLogLine({ timeMs, level, logger, message, fields }: LogEvent): string {
  const time = new Date(timeMs).toISOString().slice(11, 23);
  const parts = [
    `${time} ${level.toUpperCase().padEnd(5)} ${logger}`,
    escapeUnprintable(message),
    fieldsText(fields),
  ];
  return `${parts.filter((part) => part !== "").join("  ")}\n`;
}

/** Returns "name=value" for each field, on one line. */
export function fieldsText(fields: LogFields): string {
  return Object.entries(fields)
    .map(([name, value]) => `${escapeUnprintable(name)}=${escapeUnprintable(formatConsoleValue(value))}`)
    .join(" ");
}

interface SerializableError {
  readonly code?: unknown;
  readonly message: string;
  readonly stack?: string;
  readonly cause?: SerializableError;
}

/** Limits how many nested causes are logged, because a chain of causes can be cyclic. */
const MAX_ERROR_CAUSE_DEPTH = 4;

function toSerializableError(error: Error, causes = MAX_ERROR_CAUSE_DEPTH): SerializableError {
  const { cause } = error;
  return {
    ...("code" in error && error.code !== undefined && { code: error.code }),
    message: error.message,
    ...(error.stack !== undefined && { stack: error.stack }),
    ...(cause instanceof Error && causes > 0 && { cause: toSerializableError(cause, causes - 1) }),
  };
}

/** Replaces values that JSON.stringify would drop or refuse. */
function jsonReplacer(_name: string, value: unknown): unknown {
  if (value instanceof Error) return toSerializableError(value);
  return typeof value === "bigint" ? String(value) : value;
}

/** Formats a log field's value for a terminal. A string is quoted unless it is a single word. */
function formatConsoleValue(value: unknown): string {
  if (value instanceof Error) {
    const code = "code" in value && value.code !== undefined ? ` (${String(value.code)})` : "";
    return `${value.message}${code}`;
  }
  if (typeof value === "string") return /^[\w.:/@+-]+$/.test(value) ? value : JSON.stringify(value);
  try {
    return JSON.stringify(value, jsonReplacer) ?? String(value);
  } catch (error) {
    return `unprintable: ${String(error)}`;
  }
}
