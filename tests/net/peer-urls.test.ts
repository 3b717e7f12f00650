import { expect, test } from "bun:test";
import { requireDefined } from "../../src/base/assert.ts";
import { formatAddress, parseUrl } from "../../src/base/config/peers.ts";
import { PeerUrlSelector } from "../../src/net/peer-urls.ts";

function setUrls(urls: PeerUrlSelector, ...members: readonly string[]): void {
  urls.members = () =>
    members.map((texts, id) => {
      const parsed = texts.split(",").map((text) => requireDefined(parseUrl(text), text));
      return { id, address: formatAddress(requireDefined(parsed[0], texts)), urls: parsed };
    });
}

/** Returns the URL that is tried. "data": the member answers there. "error": nothing does, or another server. */
function attempt(urls: PeerUrlSelector, address: string, event: "data" | "error"): string {
  const choice = urls.choose(address);
  choice.reportDialResult(event === "data");
  return `${choice.isTls ? "https" : "http"}://${choice.address}`;
}

test("a member is called at its former URL until the new one has answered, and never again", () => {
  const urls = new PeerUrlSelector([], false, true);
  setUrls(urls, "http://a:1");
  expect(attempt(urls, "a:1", "data")).toBe("http://a:1");
  setUrls(urls, "https://b:2");
  const tried = (["data", "error", "error", "error", "data", "error", "error"] as const).map((event) =>
    attempt(urls, "b:2", event),
  );
  const [former, current] = ["http://a:1", "https://b:2"];
  expect(tried).toEqual([former, former, current, former, current, current, current]);
});

test("a former URL is not used if it has never answered, or belongs to another member or cluster", () => {
  for (const reason of ["silent", "member", "cluster"]) {
    const urls = new PeerUrlSelector([], false, false);
    setUrls(urls, "http://a:1");
    attempt(urls, "a:1", reason === "silent" ? "error" : "data");
    setUrls(urls, "http://b:2", reason === "member" ? "http://a:1" : "http://c:3");
    if (reason === "cluster") expect(attempt(urls, "b:2", "error")).toBe("http://a:1");
    expect(attempt(urls, "b:2", "error")).toBe("http://b:2");
  }
});

test("all URLs of a member are tried, and https in place of http, but not the reverse", () => {
  const urls = new PeerUrlSelector([], true, true);
  setUrls(urls, "https://a:1,http://b:2");
  const tried = Array.from({ length: 4 }, () => attempt(urls, "a:1", "error"));
  expect(tried).toEqual(["https://a:1", "http://b:2", "https://b:2", "https://a:1"]);
});

test("a URL that a member has reported is called when the listed one fails", () => {
  const urls = new PeerUrlSelector([], false, false);
  setUrls(urls, "http://a:1");
  urls.recordReportedUrl(0, requireDefined(parseUrl("http://b:2"), "a URL"));
  expect(attempt(urls, "a:1", "error")).toBe("http://a:1");
  expect(attempt(urls, "a:1", "data")).toBe("http://b:2");
});

test.each(["http://b:2", "https://c:3"])(
  "the report %s gives up encryption or names another member, and is not used",
  (text) => {
    const urls = new PeerUrlSelector([], true, true);
    setUrls(urls, "https://a:1", "https://c:3");
    urls.recordReportedUrl(0, requireDefined(parseUrl(text), text));
    expect([attempt(urls, "a:1", "error"), attempt(urls, "a:1", "error")]).toEqual([
      "https://a:1",
      "https://a:1",
    ]);
  },
);
