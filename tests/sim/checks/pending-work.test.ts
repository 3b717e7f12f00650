/** The simulator audits only what declares itself, so these tests look for queues and waits that would escape it. */
import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";

const SOURCE = join(import.meta.dir, "../../../src");

/** The code of members and frontends. The consensus core and the state machine hold no calls. */
const SERVING_FILES = /^(?:api|auth|engine\/(?:lease|node|watch)|frontend|net|routing|server)\//;
/** A field with a collection whose name says that its items wait. */
const FIELD_OF_WAITING_ITEMS =
  /^ {2}(?:readonly )?#?\w*(?:pending|wait|queue|inflight|held|unanswered|unsent)\w*(?:: .+)? = (?:new (?:Map|Set|SequentialIdMap|CallMap)\b|\[\])/im;

const ENDS_WITH_ITS_CALL = "ends with its call, whose memory is audited";
/** Files with such a field that declare nothing, and why. */
const NOT_DECLARED: Readonly<Record<string, string>> = {
  "api/etcd/watch/catch-up-queue.ts": ENDS_WITH_ITS_CALL,
  "api/journal/record-file.ts": "holds records, not calls",
  "api/limits/rate-reservation.ts": ENDS_WITH_ITS_CALL,
  "api/limits/rates.ts": "lists queues, which declare themselves",
  "engine/lease/pending-revocations.ts": "caches what the log says",
  "frontend/relayed-renewals.ts": ENDS_WITH_ITS_CALL,
  "frontend/relayed-watches.ts": ENDS_WITH_ITS_CALL,
  "net/grpc/client/client-call.ts": ENDS_WITH_ITS_CALL,
  "net/grpc/client/client.ts": "calls wait there whenever a peer is down",
  "net/grpc/http2/stream.ts": ENDS_WITH_ITS_CALL,
  "net/grpc/message-stream.ts": ENDS_WITH_ITS_CALL,
  "net/grpc/server/answering-method.ts": ENDS_WITH_ITS_CALL,
  "net/grpc/server/gzip-requests.ts": ENDS_WITH_ITS_CALL,
  "routing/writes/forward-handler.ts": "lists handlers, not calls",
  "server/recording/recorder.ts": "holds events, not calls",
};

function filesMatching(files: RegExp, matches: (text: string) => boolean): readonly string[] {
  const paths = [...new Bun.Glob("**/*.ts").scanSync(SOURCE)].filter((path) => files.test(path));
  expect(paths).not.toBeEmpty();
  return paths.filter((path) => matches(readFileSync(join(SOURCE, path), "utf8"))).toSorted();
}

test("I3: every queue and table of waiting items is declared for the simulator's audit", () => {
  const undeclared = filesMatching(
    SERVING_FILES,
    (text) => FIELD_OF_WAITING_ITEMS.test(text) && !text.includes("declarePendingWork("),
  );
  expect(undeclared).toEqual(Object.keys(NOT_DECLARED).toSorted());
});

test("no run drops the result of a poll, which is the only sign of its timeout", () => {
  const dropsResult =
    /[;{}]\n(?:\s*\/\/.*\n)*\s*(?:(?:if|for) \(.*\) |else )?(?:await|void) [\w.#]+\.pollUntil\(/;
  expect(filesMatching(/^sim\//, (text) => dropsResult.test(text))).toEqual([]);
});
