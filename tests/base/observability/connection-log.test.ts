import { expect, spyOn, test } from "bun:test";
import { throttledConnectionLogger } from "../../../src/base/observability/connection-log.ts";

const EXPIRED = "the certificate of pay has expired";

test.each<[string, (at: number) => string, number]>([
  ["one reason", () => "there was none", 10],
  ["ever new names", (at) => `not signed by a trusted CA (the certificate of n${at.toString(36)})`, 20],
  [
    "ever new quoted names",
    (at) => `not trusted (the certificate of ${JSON.stringify(`" ${at.toString(36)}`)})`,
    20,
  ],
  ["ever new numbers", (at) => `the serial number 0${at.toString(16)} is revoked`, 20],
])("ten seconds of refusals with %s stay bounded, and hide no other refusal", (_, reasonAt, maxLines) => {
  using now = spyOn(performance, "now");
  const lines: unknown[] = [];
  const log = throttledConnectionLogger(
    { warn: (__, fields) => void lines.push(fields?.["reason"]) },
    "refused",
  );
  for (let at = 0; at < 10_000; at += 5) {
    now.mockReturnValue(at);
    log("10.0.0.1", reasonAt(at));
    if (at === 5500) log("10.0.0.2", EXPIRED);
  }
  expect(lines).toContain(EXPIRED);
  expect(lines.length).toBeLessThanOrEqual(maxLines + 1);
});

test("reasons that have nothing in common stay bounded, too", () => {
  using _ = spyOn(performance, "now").mockReturnValue(0);
  let lines = 0;
  const log = throttledConnectionLogger({ warn: () => void lines++ }, "refused");
  for (let at = 0; at < 500; at++) log("10.0.0.1", "x".repeat(at));
  expect(lines).toBe(100);
});
