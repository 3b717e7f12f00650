/**
 * Copies a process's logged warnings and errors into its event journal. If a log call names no event kind, a generic one
 * is used.
 */
import type { Journal } from "./journal.ts";
import type { EventKind } from "../../base/observability/event-kinds.ts";
import { fieldsText, type LogFields } from "../../base/observability/log-line.ts";
import type { JournalEventKindOverride, Logger } from "../../base/observability/logger.ts";

/** Returns a logger that writes to `log`, and summarises its warnings and errors in the journal. */
export function journalledLogger(log: Logger, journal: Pick<Journal, "storeOrCountRepeat">): Logger {
  const logAt =
    (level: "warn" | "error", otherwise: EventKind) =>
    (message: string, fields: LogFields = {}, kind: JournalEventKindOverride = otherwise): void => {
      log[level](message, fields);
      if (kind === null) return;
      // Warnings with the same `topic` are merged into one journal event. The topic includes these fields so that
      // warnings about different peers, connection errors, limits or files remain separate.
      const { to, cause, what, path, measure, prefix, user, address, reason } = fields;
      const isAboutConnection = address !== undefined && reason !== undefined;
      const topic = [
        message,
        to,
        to === undefined ? "" : cause,
        isAboutConnection ? reason : "",
        what,
        path,
        ...(kind === "limitReached" ? [measure, prefix, user] : []),
      ].join();
      const text = `logged: ${message}  ${fieldsText(fields)}`.trim();
      // A full journal evicts by kind and cause, so a flood of refused connections cannot evict other warnings.
      journal.storeOrCountRepeat(topic, { kind, text, ...(isAboutConnection && { cause: "connection" }) });
    };
  return { debug: log.debug, info: log.info, warn: logAt("warn", "warning"), error: logAt("error", "error") };
}
