import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { editableText, preview, utf8Of } from "../../src/web/dashboard/format.ts";
import { describeStamp } from "../../src/web/dashboard/keys/history.ts";
import { hashOfLink, linkOfHash } from "../../src/web/dashboard/keys/key-link.ts";
import { nextTraffic, type Traffic } from "../../src/web/dashboard/traffic.ts";

/** Returns the metrics of `fast` calls that took up to 10 ms, and `slow` calls that took up to 20 ms. */
function metrics(method: string, fast: number, slow = 0): string {
  return Object.entries({ "0.01": fast, "0.02": fast + slow, "+Inf": fast + slow })
    .map(
      ([le, count]) => `grpc_server_handling_seconds_bucket{le="${le}",grpc_method="${method}"} ${count}\n`,
    )
    .join("");
}

test("a sample has the reads and writes since the last poll, without the dashboard's own calls", () => {
  const first = nextTraffic(null, metrics("Put", 1000), 0);
  const { samples } = nextTraffic(
    first,
    metrics("Put", 1010, 50) + metrics("Range", 40) + metrics("Status", 9),
    2000,
  );
  expect(samples).toEqual([{ timeMs: 2000, reads: 20, writes: 30, medianMs: 10, p99Ms: 19.8 }]);
});

test("a restart of the frontend gives no negative sample", () => {
  expect(nextTraffic(nextTraffic(null, metrics("Put", 9), 0), metrics("Put", 1), 2000).samples).toEqual([]);
});

test("samples are kept for 15 minutes", () => {
  let traffic: Traffic | null = null;
  for (let minute = 0; minute < 24 * 60; minute++) traffic = nextTraffic(traffic, "", minute * 60_000);
  expect(traffic?.samples.length).toBe(15);
});

test("a link keeps every byte of a key and a search", () => {
  const bytes = fc.uint8Array({ minLength: 1 }).map((each) => String.fromCharCode(...each));
  fc.assert(
    fc.property(bytes, fc.constantFrom("prefix", "containing"), fc.option(bytes), (search, match, key) => {
      const { hash } = new URL(hashOfLink({ search, match, key }), "http://localhost");
      expect(linkOfHash(hash)).toEqual({ search, match, key });
    }),
  );
  expect(linkOfHash("#keys?key=/ü+100%")).toEqual({ search: "", match: "prefix", key: utf8Of("/ü+100%") });
});

test("a value is edited as text only if a text field keeps every byte", () => {
  for (const text of ["", "a\n\tü😀", "\uFEFFa"]) expect(editableText(utf8Of(text))).toBe(text);
  for (const value of ["a\r\n", "\0", "\xff"]) expect(editableText(value)).toBeNull();
});

test("a preview ends between two characters", () => {
  expect(preview(utf8Of("€".repeat(1000)))).toBe("€".repeat(54));
});

test("a change names its time, its lease, and as much of its author as the member has given", () => {
  const timeMs = new Date(2020, 0, 2, 14, 5, 6).getTime();
  const stamp = { timeMs, user: "", address: "", lease: "", expired: false };
  const stamps = [
    null,
    stamp,
    { ...stamp, user: "alice", address: "10.0.0.1:5" },
    { ...stamp, lease: "9007199254740993", expired: true },
    { ...stamp, lease: "255", user: "alice" },
  ];
  expect(stamps.map(describeStamp)).toEqual([
    "Time and author unknown",
    "Jan 2, 2020, 14:05:06",
    "Jan 2, 2020, 14:05:06 · from 10.0.0.1:5 · by alice",
    "Jan 2, 2020, 14:05:06 · lease 20000000000001 expired",
    "Jan 2, 2020, 14:05:06 · lease ff revoked · by alice",
  ]);
});
