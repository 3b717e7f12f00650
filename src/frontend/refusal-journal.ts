/** Records the connections that a frontend refuses, for `raftkv events`. No member ever sees those clients. */
import { randomUUID } from "node:crypto";
import { Journal } from "../api/journal/journal.ts";
import type { Logger } from "../base/observability/logger.ts";
import { systemClock } from "../net/system-clock.ts";
import { journalledLogger } from "../api/journal/logged-events.ts";

interface RefusalJournal {
  /** It is kept only in memory. */
  readonly journal: Pick<Journal, "events">;
  /** Writes to the frontend's log, and copies warnings into the journal. */
  readonly log: Logger;
}

export function createRefusalJournal(log: Logger): RefusalJournal {
  // The member id is unused, because each event names no member.
  const journal = new Journal({
    memberId: 0,
    processId: randomUUID(),
    clock: systemClock,
    nowEpochMs: Date.now,
    log,
  });
  return {
    journal,
    log: journalledLogger(log, {
      storeOrCountRepeat: (topic, event) =>
        journal.storeOrCountRepeat(topic, { ...event, member: null, text: `the frontend ${event.text}` }),
    }),
  };
}
