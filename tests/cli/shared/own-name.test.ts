import { expect, test } from "bun:test";
import { warningIfOwnHostIsLoopback } from "../../../src/cli/shared/own-name.ts";

const PEERS = [
  { id: 0, address: "db1:9001" },
  { id: 1, address: "db2:9001" },
];

function warningWith(hosts: Readonly<Record<string, string>>): Promise<string | null> {
  return warningIfOwnHostIsLoopback(0, PEERS, async (host) => {
    const address = hosts[host];
    if (address === undefined) throw new Error("ENOTFOUND");
    return { address };
  });
}

test("a server whose name means localhost only on its own machine is told how to listen", async () => {
  for (const others of [{ db2: "10.0.0.2" }, {}])
    expect(await warningWith({ db1: "127.0.1.1", ...others })).toMatch(
      /^db1 means 127.0.1.1 .* --listen 0.0.0.0:9001/,
    );
});

test("a reachable name, an unknown name and a cluster on one machine get no warning", async () => {
  expect(await warningWith({ db1: "10.0.0.1", db2: "10.0.0.2" })).toBeNull();
  expect(await warningWith({})).toBeNull();
  expect(await warningWith({ db1: "127.0.1.1", db2: "127.0.1.2" })).toBeNull();
});
