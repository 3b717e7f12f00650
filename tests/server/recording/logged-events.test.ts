import { expect, test } from "bun:test";
import type { Journal } from "../../../src/api/journal/journal.ts";
import { journalledLogger } from "../../../src/server/recording/logged-events.ts";
import { VirtualTime } from "../../virtual-time.ts";

test("N3: a new cause of a broken link does not count as a repeat of the former one", () => {
  const topics = new Set<string>();
  const summarise: Journal["summarise"] = (topic) => {
    topics.add(topic);
    return null;
  };
  const log = journalledLogger(new VirtualTime().log, { summarise } as Journal);
  for (const cause of ["refused", "tls", "refused"]) log.warn("cannot connect to a member", { to: 1, cause });
  expect(topics.size).toBe(2);
});
