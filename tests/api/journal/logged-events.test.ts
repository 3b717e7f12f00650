import { expect, test } from "bun:test";
import type { Journal } from "../../../src/api/journal/journal.ts";
import { journalledLogger } from "../../../src/api/journal/logged-events.ts";
import { VirtualTime } from "../../virtual-time.ts";

test("N3: a new cause of a broken link does not count as a repeat of the former one", () => {
  const topics = new Set<string>();
  const summarise: Journal["storeOrCountRepeat"] = (topic) => {
    topics.add(topic);
    return null;
  };
  const log = journalledLogger(new VirtualTime().log, { storeOrCountRepeat: summarise } as Journal);
  for (const cause of ["refused", "tls", "refused"]) log.warn("cannot connect to a member", { to: 1, cause });
  expect(topics.size).toBe(2);
});

test("the caller decides the kind of an event, and no word in its text does", () => {
  const kinds: string[] = [];
  const summarise: Journal["storeOrCountRepeat"] = (_, { kind }) => {
    kinds.push(kind);
    return null;
  };
  const log = journalledLogger(new VirtualTime().log, { storeOrCountRepeat: summarise } as Journal);
  log.warn("--force-new-cluster is ignored, because /mnt/undamaged has no data");
  log.error("a file has rotted", {}, "damage");
  log.warn("routine", {}, null);
  expect(kinds).toEqual(["warning", "damage"]);
});
